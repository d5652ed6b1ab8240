//! Keeps the raft messages of a manager with another history away from the state of this one.

use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::PERIOD;
use crate::inner::Inner;
use crate::raft::types::{LogId, TypeConfig};

/// Longest delay of a leader's first message. The leader may have an address that only its entries tell.
const FIRST_LOOK: Duration = Duration::from_secs(1);

fn refusal() -> Status {
    Status::failed_precondition("the states of both managers differ")
}

/// Returns whether the leader has an entry of a later term in the place of an applied one.
fn contradicts(request: &AppendEntriesRequest<TypeConfig>, applied: LogId) -> bool {
    let ids = request.entries.iter().map(|entry| entry.log_id);
    ids.chain(request.prev_log_id)
        .any(|id| id.index <= applied.index && id > applied)
}

impl Inner {
    /// Fails if the sender has another state, unless the group has no majority without one of both.
    pub(crate) fn admit_sender(&self, sender: u64) -> Result<(), Status> {
        let known = self.raft.view().agreement;
        if known.is_outvoted() || (known.differs_from(sender) && known.majority.is_some()) {
            return Err(refusal());
        }
        Ok(())
    }

    /// Fails if the leader has another state, because its snapshot would replace this one.
    pub(crate) async fn admit_snapshot(&self, leader: u64) -> Result<(), Status> {
        self.check_leader(leader).await;
        if self.raft.view().agreement.differs_from(leader) {
            return Err(refusal());
        }
        self.admit_sender(leader)
    }

    /// Fails unless the raft core may get these entries. Removes those that would replace applied ones.
    pub(crate) async fn admit_entries(
        &self,
        request: &mut AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Status> {
        let leader = request.vote.leader_id.voted_for;
        let Some(applied) = self.raft.cell().load().applied else {
            return Ok(());
        };

        let is_contrary = contradicts(request, applied);
        let was_known = self.raft.view().agreement.differs_from(leader);
        // Another history can only have begun while this manager was away.
        if !self.has_leader() {
            self.check_leader(leader).await;
        }
        self.admit_sender(leader)?;

        if is_contrary {
            // The digests differ only after the leader has applied its entry.
            if !was_known {
                return Err(refusal());
            }
            request
                .entries
                .retain(|entry| entry.log_id.index > applied.index);
            request.prev_log_id = Some(applied);
        }
        Ok(())
    }

    async fn check_leader(&self, leader: u64) {
        let checked = *self.comparisons.leader_checked.lock();
        let is_recent = checked.is_some_and(|(id, at)| id == leader && at.elapsed() < PERIOD);
        if !is_recent {
            let index = self.raft.cell().load().index();
            let _ = timeout(FIRST_LOOK, self.compare_with(leader, index)).await;
            *self.comparisons.leader_checked.lock() = Some((leader, Instant::now()));
        }

        let known = self.raft.view().agreement;
        if known.differs_from(leader) && !known.is_judged {
            self.compare_with_all().await;
        }
    }
}
