//! Finds out that the raft group has removed this manager although its node is a manager.
//!
//! ## Design notes
//! A node that is demoted and promoted again at once may never hear of its demotion, because its session
//! names the role that the node has now. By then, the group has removed the node's member, which gets no
//! messages any more. A manager without a leader therefore asks the other managers for its membership.
//!
//! Only the leader answers, and only after a majority has confirmed that it leads. Its list of members is
//! therefore as new as the question. If this manager is not in the list, it stops, and the daemon lets the
//! node join the group as a new member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::NodeId;
use shoal_proto::wire::{MembersRequest, ReadIndexRequest};

use crate::inner::Inner;
use crate::peers::Lane;

/// Pause between two looks for a leader.
const PERIOD: Duration = Duration::from_secs(1);
/// Time limit for the answers of one manager.
const ANSWER: Duration = Duration::from_secs(5);

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    let stop = inner.stop.clone();
    tokio::select! {
        () = stop.cancelled() => {}
        () = watch(&inner) => {}
    }
}

async fn watch(inner: &Inner) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if inner.has_leader() {
            continue;
        }
        for member in inner.raft.view().members().into_values() {
            if member.node_id != inner.node_id()
                && inner.is_dropped_by(member.node_id, member.addr).await
            {
                return inner.retire("its node was demoted and promoted again".to_owned());
            }
        }
    }
}

impl Inner {
    fn has_leader(&self) -> bool {
        let silence = self.raft.pace.silence();
        let contact = self.raft.contact();
        contact.is_some_and(|at| at.elapsed() < silence)
    }

    /// Returns whether the manager on `node` leads the group, and this manager is no member of it.
    async fn is_dropped_by(&self, node: NodeId, addr: SocketAddr) -> bool {
        let Ok(mut peer) = self.peers.client(node, addr, Lane::Requests) else {
            return false;
        };
        let members = async {
            peer.read_index(ReadIndexRequest {}).await?;
            peer.members(MembersRequest {}).await
        };
        match tokio::time::timeout(ANSWER, members).await {
            Ok(Ok(answer)) => {
                let members = answer.into_inner().members;
                members
                    .iter()
                    .all(|member| member.raft_id != self.raft.id())
            }
            _ => false,
        }
    }
}
