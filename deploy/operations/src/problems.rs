//! Gathers the facts for the list of problems, and runs the leader's loop that records them.

pub mod delivery;
mod request;

use std::sync::Arc;
use std::time::Duration;

use shoal_manager::{ManagerHandle, MemberStatus};
use shoal_manager_core::report::health::ManagerFault;
use shoal_manager_core::report::problems::{self, Outside, ledger};
use shoal_manager_core::store::Store;
use shoal_node::control::NodeControl;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::problem::{Problem, ProblemRequest};
use shoal_proto::time::Timestamp;

use crate::admission::send_own;
use crate::certificates;

/// An election takes less time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the present problems; `members` is `None` without a leader. Reads every node and service, so a large
/// cluster needs a thread that may block.
pub fn find(store: &Store, members: Option<&[MemberStatus]>, now: Timestamp) -> Vec<Problem> {
    problems::find(store, &outside(store, members, now), now)
}

pub fn outside(store: &Store, members: Option<&[MemberStatus]>, now: Timestamp) -> Outside {
    let voters = |members: &[MemberStatus]| {
        let voters = members.iter().filter(|member| !member.joining);
        voters.map(|one| (one.node_id, fault_of(one))).collect()
    };
    Outside {
        voters: members.map(voters),
        certificates: certificates::statuses(store, now),
    }
}

const fn fault_of(member: &MemberStatus) -> Option<ManagerFault> {
    match (member.diverged, member.reachable) {
        (true, _) => Some(ManagerFault::Diverged),
        (false, false) => Some(ManagerFault::Unreachable),
        (false, true) => None,
    }
}

/// Returns the problems with the state that has them. Without a leader, that is the last state of this manager.
pub async fn list(manager: &ManagerHandle) -> Result<(Store, Vec<Problem>), Failure> {
    let reading = tokio::time::timeout(LEADER_TIMEOUT, manager.read());
    let members = match reading.await {
        Ok(Ok(_)) => Some(manager.members().await),
        _ => None,
    };
    find_off_thread(manager, members).await
}

async fn find_off_thread(
    manager: &ManagerHandle,
    members: Option<Vec<MemberStatus>>,
) -> Result<(Store, Vec<Problem>), Failure> {
    let store = manager.local();
    let now = manager.now();
    let finding = tokio::task::spawn_blocking(move || {
        let found = find(&store, members.as_deref(), now);
        (store, found)
    });
    finding.await.map_err(|error| Failure::internal(&error))
}

/// Runs until the caller drops the future.
pub async fn run(node: Arc<dyn NodeControl>) {
    loop {
        tokio::time::sleep(ledger::PERIOD).await;
        let leader = node.manager().filter(ManagerHandle::is_leader);
        if let Some(leader) = leader
            && let Err(failure) = record(&leader).await
        {
            tracing::debug!(%failure, "cannot record the problems; trying again");
        }
    }
}

async fn record(leader: &ManagerHandle) -> Result<(), Failure> {
    let (store, present) = find_off_thread(leader, Some(leader.members().await)).await?;
    // A deposed leader would forward its old view to the new one.
    if ledger::observe(&store, &present, leader.now()).is_empty() || !leader.is_leader() {
        return Ok(());
    }
    let request = ControlRequest::Problems(ProblemRequest::Observe(present));
    send_own(leader, request).await
}
