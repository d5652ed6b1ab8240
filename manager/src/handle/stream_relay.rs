//! Opens a byte stream to any node, through the manager that holds the node's session.

use shoal_kit::byte_stream::{self, Answer, ByteStream, Carrier};
use shoal_kit::reason::describe;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::wire::StreamChunk;
use tonic::{Code, Response, Status, Streaming};

use crate::dispatcher::logs::NOT_CONNECTED;
use crate::dispatcher::streams::OPEN_TIMEOUT;
use crate::inner::Inner;
use crate::raft::peers::Lane;

impl Inner {
    pub(crate) async fn connect_node(&self, node: NodeId) -> Result<ByteStream, Failure> {
        // A session with this manager may be newer than the store.
        let opened = match self.open_stream(node).await {
            Err(status) if status.code() == Code::NotFound => self.open_relayed(node).await,
            opened => opened.map_err(|status| describe(&status)),
        };
        opened.map_err(|reason| {
            let name = self.store().node_name(node);
            Failure::unavailable(format!("cannot reach node {name}: {reason}"))
        })
    }

    /// Opens a stream to a node that has its session with this manager.
    pub(crate) async fn open_stream(&self, node: NodeId) -> Result<ByteStream, Status> {
        let id = self.options.entropy.next_u64();
        self.dispatcher.open_stream(node, id).await
    }

    async fn open_relayed(&self, node: NodeId) -> Result<ByteStream, String> {
        let member = self
            .store()
            .node(node)
            .filter(|node| node.status.is_responsive())
            .and_then(|node| node.status.session_manager)
            .filter(|holder| *holder != self.raft.id())
            .and_then(|holder| self.raft.view().member(holder).cloned())
            .ok_or(NOT_CONNECTED)?;
        let client = self
            .peers
            .client(member.node_id, member.addr, Lane::Streams);
        let mut client = client.map_err(|error| error.to_string())?;

        let (carrier, request) = Carrier::calling(node.to_string());
        let answer = tokio::time::timeout(OPEN_TIMEOUT * 2, client.relay_stream(request))
            .await
            .map_err(|_| "the manager with its session does not answer")?
            .map_err(|status| describe(&status))?;

        let (opened, carried) = byte_stream::pair();
        self.carry(carrier, carried, answer.into_inner());
        Ok(opened)
    }

    /// Returns the answer that connects a call with `stream`.
    pub(crate) fn answer_with(
        &self,
        stream: ByteStream,
        incoming: Streaming<StreamChunk>,
    ) -> Response<Answer> {
        let (carrier, answer) = Carrier::answering();
        self.carry(carrier, stream, incoming);
        Response::new(answer)
    }

    fn carry(&self, carrier: Carrier, stream: ByteStream, incoming: Streaming<StreamChunk>) {
        let carrying = carrier.carry(stream, incoming);
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(carrying));
    }
}
