//! Finds the present problems, and records their course in the ledger.

use shoal_kit::blocking;
use shoal_manager_core::report::health::ManagerFault;
use shoal_manager_core::report::problems::{self, ledger};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::problem::ProblemRequest;
use shoal_proto::time::Timestamp;

use super::{Duty, Work, once, write};
use crate::inner::ManagerHandle;
use crate::membership::MemberStatus;

/// Returns the managers that have a vote, each with its fault.
pub fn voters(members: &[MemberStatus]) -> Vec<(NodeId, Option<ManagerFault>)> {
    let voters = members.iter().filter(|member| !member.joining);
    voters.map(|one| (one.node_id, fault_of(one))).collect()
}

const fn fault_of(member: &MemberStatus) -> Option<ManagerFault> {
    match (member.diverged, member.reachable) {
        (true, _) => Some(ManagerFault::Diverged),
        (false, false) => Some(ManagerFault::Unreachable),
        (false, true) => None,
    }
}

#[derive(Default)]
pub(super) struct Ledger;

impl Duty for Ledger {
    const NAME: &str = "record of problems";
    type Job = ();

    fn due(_: &Store, _: Timestamp, running: &[()]) -> Vec<()> {
        once(running)
    }

    fn acts_outside((): &()) -> bool {
        false
    }

    async fn pause(_: &ManagerHandle) {
        tokio::time::sleep(ledger::PERIOD).await;
    }

    async fn work(&self, work: Work, (): ()) -> Result<(), Failure> {
        let members = work.manager.members().await;
        let store = work.manager.local();
        let now = work.manager.now();
        let finding = blocking::run(move || {
            let outside = problems::Outside {
                voters: Some(voters(&members)),
                certificates: work.outside.certificates(&store, now),
            };
            problems::find(&store, &outside, now)
        });
        let present = finding.await.map_err(|error| Failure::internal(&error))?;

        let request = ControlRequest::Problems(ProblemRequest::Observe(present));
        write(&work.manager, request).await
    }
}
