//! The timing of release 0.1 is fixed: after 0.45 s without a heartbeat, it starts an election. While such a member
//! responds, heartbeats stay as frequent as in a local network.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// The members with a fixed timing, each with the time of its last message.
#[derive(Debug, Default)]
pub(in crate::raft) struct FixedMembers(HashMap<u64, Instant>);

impl FixedMembers {
    /// Notes a message. Only release 0.1 tells no delay.
    pub(in crate::raft) fn note(&mut self, member: u64, now: Instant, delay_ms: u32) {
        if delay_ms == 0 {
            self.0.insert(member, now);
        } else {
            self.0.remove(&member);
        }
    }

    pub(in crate::raft) fn is_any_heard(&self, now: Instant, within: Duration) -> bool {
        self.0.values().any(|at| now.duration_since(*at) < within)
    }
}
