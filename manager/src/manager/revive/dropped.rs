//! Finds out that this manager has to join its raft group as a new member: because the group has removed
//! it, or because its files are damaged.
//!
//! ## Design notes
//! A node that is demoted and promoted again at once may never hear of its demotion, because its session
//! names the role that the node has now. By then, the group has removed the node's member, which gets no
//! messages any more. Its list of members may be outdated, and a manager with damaged files has none. So a
//! manager without a leader asks the managers that the session of the node's agent names.
//!
//! Only the leader answers, and only after a majority has confirmed that it leads. So its list of members
//! is as new as the question, and it has every committed entry. This manager then stops, and the node
//! keeps the files under another name and joins again.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::call_format::CallFormat;
use shoal_kit::tls::{self, DialOptions};
use shoal_proto::flaw::Flaw;
use shoal_proto::wire::{Member, MembersRequest, ReadIndexRequest};

use crate::inner::Inner;
use crate::raft::peers::client_over;

/// Pause between two looks for a leader.
const PERIOD: Duration = Duration::from_secs(2);
/// Time limit for the answers of one manager.
const ANSWER: Duration = Duration::from_secs(5);

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    if let Some(reason) = inner.stop.run_until_cancelled(watch(&inner)).await {
        inner.retire(reason.to_owned());
    }
}

/// Waits until this manager has to join again. Returns the reason.
async fn watch(inner: &Inner) -> &'static str {
    loop {
        tokio::time::sleep_until(inner.raft.pace.next(PERIOD)).await;
        if inner.has_leader() {
            continue;
        }

        let managers = inner.session_managers.borrow().clone();
        for addr in managers {
            let Ok(Some(members)) = tokio::time::timeout(ANSWER, inner.members_at(&addr)).await
            else {
                continue;
            };
            if inner.raft.view().is_damaged && !Flaw::DamageStays.is_planted() {
                return "its files are damaged: it gets the state from the other managers";
            }
            if members
                .iter()
                .all(|member| member.raft_id != inner.raft.id())
            {
                return "its node was demoted and promoted again";
            }
        }
    }
}

impl Inner {
    /// Returns the members of the raft group if the manager at this address is its leader.
    async fn members_at(&self, addr: &str) -> Option<Vec<Member>> {
        let channel = tls::connect(self.identity(), addr, DialOptions::default()).await;
        let mut peer = client_over(channel.ok()?, CallFormat::oldest(self.options.level));
        peer.read_index(ReadIndexRequest {}).await.ok()?;

        // The leader of a group from before a recovery has no say.
        let own = self.raft_group();
        if own.recovery > 0 {
            let other = peer.compare_groups(own.clone()).await.ok()?;
            if other.get_ref().recovery < own.recovery {
                return None;
            }
        }

        let answer = peer.members(MembersRequest {}).await.ok()?;
        Some(answer.into_inner().members)
    }
}
