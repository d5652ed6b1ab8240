//! Keeps a copy of a machine from taking over the session of the original.
//!
//! ## Design notes
//! A node may get another address at any time, so a new address alone proves nothing. The newcomer merely waits while
//! the session at the stored address lives. It is a twin once that session has outlived its first attempt. Only the
//! manager with the session can tell, and the newcomer tries every manager.
//!
//! A twin is stored, so that it stays out while the original reboots. It would start tasks with old copies of volumes.

use std::net::IpAddr;
use std::time::Duration;

use shoal_kit::ca_client::NODE_TWIN;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, NodeDescription};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::inner::Inner;

/// Time without an attempt after which a twin is gone. An agent tries again within seconds.
const GONE_AFTER: Duration = Duration::from_secs(120);

/// The attempts of another machine to replace a session.
#[derive(Debug)]
pub(crate) struct Attempts {
    /// Address of the machine, and the time of its first attempt.
    first: Option<(IpAddr, Instant)>,
    /// Time of the last attempt, or else of the session's start.
    last: Instant,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self {
            first: None,
            last: Instant::now(),
        }
    }

    fn note(&mut self, addr: IpAddr) {
        self.last = Instant::now();
        self.first.get_or_insert((addr, self.last));
    }

    /// Returns the twin of a node that has just sent a heartbeat. The heartbeat may have been under way for `delay`.
    pub(super) fn twin(&mut self, stored: Option<IpAddr>, delay: Duration) -> Option<IpAddr> {
        if self.last.elapsed() > GONE_AFTER {
            self.first = None;
            return None;
        }
        let proven = self.first.filter(|(_, at)| at.elapsed() > delay);
        proven.map(|(addr, _)| addr).or(stored)
    }
}

/// Returns whether a session comes from another daemon, at another address, than the node's last one.
fn is_newcomer(node: &Node, addr: IpAddr, description: &NodeDescription) -> bool {
    let last_start = node.description.as_ref().map(|own| own.started_at);
    node.status.addr.is_some_and(|stored| stored != addr)
        && last_start.is_some_and(|at| !at.is_zero() && at != description.started_at)
}

/// Fails if another machine is this node.
pub(super) fn check(
    inner: &Inner,
    id: NodeId,
    addr: IpAddr,
    description: &NodeDescription,
) -> Result<(), Status> {
    let store = inner.store();
    let is_judged = store.allows(Feature::Upkeep) && id != inner.node_id();
    let node = store.node(id);
    let Some(node) = node.filter(|node| is_judged && is_newcomer(node, addr, description)) else {
        return Ok(());
    };

    let status = &node.status;
    let session = inner.dispatcher.responsive_session(id);
    let session = session.filter(|session| session.addr != addr);
    if let Some(session) = &session {
        session.attempts.lock().note(addr);
    }

    let name = store.node_name(id);
    if status.twin == Some(addr) {
        // The copy of a manager could take the original out of the raft group.
        let cure = match node.manager {
            Some(_) => "give this daemon an empty data root",
            None => "run `shoal swarm leave` here",
        };
        let reason = format!(
            "another machine is node {name}, and this one has the same identity: {cure}, and join again"
        );
        return Err(Status::with_details(
            Code::AlreadyExists,
            reason,
            NODE_TWIN.into(),
        ));
    }

    let is_elsewhere = status.session_manager != Some(inner.raft.id());
    if session.is_some() || is_elsewhere && status.is_responsive() && !status.restarting {
        let reason = format!("node {name} still has a session from another address");
        return Err(Status::unavailable(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::time::Timestamp;
    use tokio::time::sleep;

    use super::*;

    const DELAY: Duration = Duration::from_secs(2);
    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const AWAY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    #[test]
    fn a_newcomer_has_both_another_address_and_another_daemon() {
        let started = |at| NodeDescription {
            started_at: Timestamp(at),
            ..NodeDescription::default()
        };
        let mut node = Node::default();
        node.status.addr = Some(HOME);
        node.description = Some(started(1));
        let sessions = [(HOME, 1), (HOME, 2), (AWAY, 1), (AWAY, 2)];
        let found = sessions.map(|(addr, at)| is_newcomer(&node, addr, &started(at)));
        assert_eq!(found, [false, false, false, true]);

        node.description = Some(started(0));
        assert!(!is_newcomer(&node, AWAY, &started(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_twin_needs_a_later_heartbeat_and_is_gone_when_it_stops_trying() {
        let mut attempts = Attempts::new();
        assert_eq!(attempts.twin(Some(AWAY), DELAY), Some(AWAY));
        attempts.note(AWAY);
        assert_eq!(attempts.twin(None, DELAY), None);

        sleep(GONE_AFTER).await;
        attempts.note(AWAY);
        sleep(GONE_AFTER).await;
        assert_eq!(attempts.twin(None, DELAY), Some(AWAY));
        sleep(DELAY).await;
        assert_eq!(attempts.twin(Some(AWAY), DELAY), None);
    }
}
