//! Lists the problems for users, and calls receivers. `manager/src/duty/problems.rs` records the problems.

pub mod delivery;
mod request;

use std::time::Duration;

use shoal_manager::duty::problems::voters;
use shoal_manager::{ManagerHandle, MemberStatus};
use shoal_manager_core::report::problems::{self, Outside};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::problem::Problem;
use shoal_proto::time::Timestamp;

use crate::certificates;

/// An election takes less time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait on a node that has had no manager for longer than an election takes.
const LEADER_TIMEOUT_ALONE: Duration = Duration::from_secs(1);

/// Returns whether a leader confirms the state of this manager in time.
pub async fn has_leader(manager: &ManagerHandle, is_alone: bool) -> bool {
    let limit = match is_alone {
        true => LEADER_TIMEOUT_ALONE,
        false => LEADER_TIMEOUT,
    };
    matches!(tokio::time::timeout(limit, manager.read()).await, Ok(Ok(_)))
}

/// Returns the result of [`problems::find`], with the dates of own certificates.
pub fn find(store: &Store, members: Option<&[MemberStatus]>, now: Timestamp) -> Vec<Problem> {
    problems::find(store, &outside(store, members, now), now)
}

pub fn outside(store: &Store, members: Option<&[MemberStatus]>, now: Timestamp) -> Outside {
    Outside {
        voters: members.map(voters),
        certificates: certificates::statuses(store, now),
    }
}

/// Returns the problems with the state that has them. Without a leader, that is the last state of this manager.
pub async fn list(
    manager: &ManagerHandle,
    is_alone: bool,
) -> Result<(Store, Vec<Problem>), Failure> {
    let members = match has_leader(manager, is_alone).await {
        true => Some(manager.members().await),
        false => None,
    };

    let store = manager.local();
    let now = manager.now();
    let finding = tokio::task::spawn_blocking(move || {
        let found = find(&store, members.as_deref(), now);
        (store, found)
    });
    finding.await.map_err(|error| Failure::internal(&error))
}
