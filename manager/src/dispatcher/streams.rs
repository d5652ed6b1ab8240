//! Byte streams to the nodes that have their sessions with this manager. The manager asks in the session, and
//! the agent calls back.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::byte_stream::{self, ByteStream};
use shoal_proto::id::NodeId;
use shoal_proto::wire::manager_message::Message;
use tokio::sync::oneshot;
use tonic::Status;

use crate::dispatcher::logs::NOT_CONNECTED;
use crate::dispatcher::{Dispatcher, OUTBOUND, Outbound, message};

/// Time limit for the call of the agent.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause while the queue of a session is crowded.
const PAUSE: Duration = Duration::from_millis(10);

/// A node and the id of one of its streams.
type Key = (NodeId, String);

/// The streams that wait for the calls of their agents.
#[derive(Debug, Default)]
pub(crate) struct Streams(Mutex<HashMap<Key, oneshot::Sender<ByteStream>>>);

/// Dropping the value withdraws the request for a stream.
struct Awaited<'a> {
    key: Key,
    streams: &'a Streams,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.streams.0.lock().remove(&self.key);
    }
}

impl Streams {
    fn expect(&self, key: Key) -> (Awaited<'_>, oneshot::Receiver<ByteStream>) {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(key.clone(), sender);
        (Awaited { key, streams: self }, receiver)
    }

    /// Returns the node's end of a stream that this node was asked for.
    pub(crate) fn accept(&self, node: NodeId, id: String) -> Result<ByteStream, Status> {
        let waiting = self.0.lock().remove(&(node, id));
        let (of_manager, of_node) = byte_stream::pair();
        waiting
            .and_then(|waiting| waiting.send(of_manager).ok())
            .ok_or_else(|| Status::not_found("nobody waits for this stream"))?;
        Ok(of_node)
    }
}

impl Dispatcher {
    /// Opens a stream to a node. Fails with `NotFound` if the node has no live session with this manager.
    pub(crate) async fn open_stream(&self, node: NodeId, id: u64) -> Result<ByteStream, Status> {
        let session = self
            .responsive_session(node)
            .ok_or_else(|| Status::not_found(NOT_CONNECTED))?;

        let (_awaited, call) = self.streams.expect((node, id.to_string()));
        let opened = async {
            ask(&session.outbound, id.to_string()).await?;
            call.await.ok()
        };
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
        opened
            .unwrap_or(None)
            .ok_or_else(|| Status::unavailable("the node does not answer"))
    }
}

/// Leaves half of the queue to assignments, so that a burst of streams costs no agent its session.
async fn ask(outbound: &Outbound, id: String) -> Option<()> {
    while outbound.capacity() <= OUTBOUND / 2 {
        tokio::time::sleep(PAUSE).await;
    }
    let request = message(Message::OpenStream(id));
    outbound.try_send(Ok(request)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_asked_node_opens_a_stream_and_only_once() {
        let streams = Streams::default();
        let asked = NodeId::default();
        let other = "1".repeat(25).parse().unwrap();
        let (_awaited, mut call) = streams.expect((asked, "7".into()));

        assert!(streams.accept(other, "7".into()).is_err());
        assert!(streams.accept(asked, "8".into()).is_err());
        assert!(streams.accept(asked, "7".into()).is_ok());
        assert!(call.try_recv().is_ok());
        assert!(streams.accept(asked, "7".into()).is_err());

        drop(streams.expect((asked, "9".into())));
        assert!(streams.0.lock().is_empty());
    }
}
