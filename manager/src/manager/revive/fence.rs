//! Tells managers of a former raft group that the cluster was recovered without them.
//!
//! ## Design notes
//! When the lost managers of a cluster come back, they may have a majority in their former group, and
//! could lead a second cluster with the same identity. So every manager compares its group with that of
//! each other member after its start, and the leader of a recovered cluster looks for the former
//! managers. Both ask until they get an answer. An answer without members does not count, because that
//! manager is still loading its files and could not compare.
//!
//! Of two groups, the one with the later recovery is valid. A manager that is not in this group stops at
//! once and keeps its files.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_kit::ca_client::NODE_REMOVED;
use shoal_kit::call_format::CallFormat;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;
use shoal_proto::wire::RaftGroup;
use tokio::task::JoinSet;
use tonic::Status;

use crate::inner::Inner;
use crate::raft::peers::Lane;

/// Pause between two searches for former managers.
const PERIOD: Duration = Duration::from_secs(2);
/// Time limit for the answer of a manager.
const ANSWER: Duration = Duration::from_secs(2);

/// Returns whether the member `own`, whose group has had its last recovery at version `recovery`, lost
/// its membership by a later recovery.
fn is_former(own: u64, recovery: u64, other: &RaftGroup) -> bool {
    other.recovery > recovery && !other.members.contains(&own)
}

impl Inner {
    /// Returns the raft group of this manager. It has no members while the manager has no state.
    pub(crate) fn raft_group(&self) -> RaftGroup {
        let store = self.store();
        let Some(cluster) = store.cluster() else {
            return RaftGroup::default();
        };
        let recovery = cluster.recovery.as_ref();
        RaftGroup {
            recovery: recovery.map_or(0, |recovery| recovery.version),
            members: self.raft.view().members().into_keys().collect(),
        }
    }

    /// Compares the group of this manager with that of the manager on `node`. Stops this manager if it
    /// is no member any more.
    pub(crate) fn compare_groups(&self, node: NodeId, other: &RaftGroup) {
        // A manager that has just joined has no state yet, so it cannot compare.
        let store = self.store();
        if store.cluster().is_some() && is_former(self.raft.id(), self.raft_group().recovery, other)
        {
            let name = store.node_name(node);
            self.retire(format!(
                "the cluster was recovered without it, on node {name}"
            ));
        }
    }

    /// Returns whether the node of another manager in this group was removed. The list of removed nodes
    /// forgets a node when its certificates have expired, but a manager renews its own.
    pub(crate) async fn has_dropped(&self, node: NodeId, other: &RaftGroup) -> bool {
        let is_unknown =
            || self.store().node(node).is_none() && self.raft_group().recovery == other.recovery;
        // The node may also be newer than the state of this manager.
        is_unknown() && self.is_current().await.is_ok() && is_unknown()
    }

    /// Stops this manager. The daemon logs the reason, see [`crate::ManagerHandle::retired`].
    pub(super) fn retire(&self, reason: String) {
        self.retired.send_replace(Some(reason));
        self.stop.cancel();
    }

    /// Asks another manager for its group. Returns whether both have compared their groups.
    async fn ask(&self, node: NodeId, addr: SocketAddr) -> bool {
        let Ok(mut peer) = self.peers.client(node, addr, Lane::Requests) else {
            return false;
        };
        // A former manager may not support the level that the cluster has reached without it.
        let request = CallFormat::oldest(self.options.level).request(self.raft_group());
        match tokio::time::timeout(ANSWER, peer.compare_groups(request)).await {
            Ok(Ok(answer)) => {
                let group = answer.into_inner();
                self.compare_groups(node, &group);
                !group.members.is_empty()
            }
            Ok(Err(status)) if is_removal(&status) => {
                self.retire("its node was removed from the cluster".to_owned());
                true
            }
            _ => false,
        }
    }
}

fn is_removal(status: &Status) -> bool {
    status.details() == NODE_REMOVED
}

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    let stop = inner.stop.clone();
    tokio::select! {
        () = stop.cancelled() => {}
        () = watch(inner) => {}
    }
}

async fn watch(inner: Arc<Inner>) {
    let mut views = inner.raft.views();
    let known = views.wait_for(|view| view.failure.is_none() && !view.members().is_empty());
    if known.await.is_ok() {
        tokio::join!(ask_members(&inner), seek_former_managers(&inner));
    }
}

/// Compares the group of this manager with those of the other members. Some may refuse its certificate
/// until it has renewed it.
async fn ask_members(inner: &Arc<Inner>) {
    let mut answered = HashSet::from([inner.node_id()]);
    loop {
        let members = inner.raft.view().members().into_values();
        let missing: Vec<_> = members
            .map(|member| (member.node_id, member.addr))
            .filter(|(node, _)| !answered.contains(node))
            .collect();
        if missing.is_empty() {
            return;
        }

        answered.extend(ask_all(inner, missing.into_iter()).await);
        tokio::time::sleep(PERIOD).await;
    }
}

/// Tells the former managers of the recovery while this manager leads.
async fn seek_former_managers(inner: &Arc<Inner>) {
    let mut views = inner.raft.views();
    let mut answered = HashSet::new();
    while views.wait_for(|view| view.leads).await.is_ok() {
        let missing = former_managers(inner, &answered);
        answered.extend(ask_all(inner, missing.into_iter()).await);
        tokio::time::sleep_until(inner.raft.pace.next(PERIOD)).await;
    }
}

/// Returns the former managers that may still believe in their old group.
fn former_managers(inner: &Inner, answered: &HashSet<NodeId>) -> Vec<(NodeId, SocketAddr)> {
    let store = inner.store();
    let is_settled = |id: NodeId| {
        let node = store.node(id);
        node.is_some_and(|node| node.manager.is_some() || node.certificate_role == NodeRole::Worker)
    };
    let recovery = store
        .cluster()
        .and_then(|cluster| cluster.recovery.as_ref())
        .filter(|recovery| !recovery.is_unconfirmed);
    let former = recovery
        .iter()
        .flat_map(|recovery| &recovery.former_managers);
    // After a restore, a new manager often has the address of a lost one, and would log each attempt.
    let members = inner.raft.view().members();
    former
        .filter(|(id, _)| !answered.contains(id) && !is_settled(**id))
        .filter(|(_, addr)| members.values().all(|member| member.addr != **addr))
        .map(|(id, addr)| (*id, *addr))
        .collect()
}

/// Asks several managers at the same time. Returns those that have compared their groups.
async fn ask_all(
    inner: &Arc<Inner>,
    managers: impl Iterator<Item = (NodeId, SocketAddr)>,
) -> Vec<NodeId> {
    let mut asking = JoinSet::new();
    for (node, addr) in managers {
        let inner = Arc::clone(inner);
        asking.spawn(async move { inner.ask(node, addr).await.then_some(node) });
    }

    let answers = asking.join_all().await;
    answers.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_recovery_without_this_member_ends_its_membership() {
        let group = |recovery, members: &[u64]| RaftGroup {
            recovery,
            members: members.to_vec(),
        };
        assert!(is_former(1, 0, &group(5, &[7])));
        assert!(!is_former(1, 0, &group(0, &[7])), "there was no recovery");
        assert!(!is_former(1, 5, &group(5, &[7])), "it has just joined");
        assert!(!is_former(1, 9, &group(5, &[7])), "its own group is newer");
        assert!(
            !is_former(7, 0, &group(5, &[7])),
            "it has not caught up yet"
        );
    }
}
