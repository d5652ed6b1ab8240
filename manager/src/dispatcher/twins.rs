//! Keeps a copy of a machine from taking over the session of the original.
//!
//! ## Design notes
//! A node may get another address at any time, so a new address alone proves nothing. The newcomer merely waits while
//! the session at the stored address lives. It is a twin once that session has outlived its first attempt. Only the
//! manager with the session can tell, and the newcomer tries every manager.
//!
//! The copy of a manager never calls the original, so the other managers pass its announcement on
//! ([`crate::membership::announce`]).
//!
//! A twin is stored, so that it stays out while the original reboots. It would start tasks with old copies of volumes.

use std::net::IpAddr;
use std::time::Duration;

use shoal_kit::ca_client::NODE_TWIN;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeDescription};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::inner::Inner;

/// Time without an attempt after which a twin is gone. An agent tries again within seconds.
const GONE_AFTER: Duration = Duration::from_secs(120);

/// The attempts of other machines to replace a session.
#[derive(Debug)]
pub(crate) struct Attempts {
    began: Instant,
    /// One of the machines, with the times of its first and its last attempt.
    rival: Option<(IpAddr, Instant, Instant)>,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            rival: None,
        }
    }

    pub(super) fn note(&mut self, addr: IpAddr) {
        let now = Instant::now();
        self.rival
            .take_if(|(.., last)| now > *last + GONE_AFTER / 2);
        let (known, _, last) = self.rival.get_or_insert((addr, now, now));
        if *known == addr {
            *last = now;
        }
    }

    /// Returns the twin of a node that has just sent a heartbeat. The heartbeat may have been under way for `delay`.
    pub(super) fn twin(&self, stored: Option<IpAddr>, delay: Duration) -> Option<IpAddr> {
        let last = self.rival.map_or(self.began, |(.., last)| last);
        let proven = self.rival.filter(|(_, first, _)| first.elapsed() > delay);
        let twin = proven.map(|(addr, ..)| addr).or(stored);
        twin.filter(|_| last.elapsed() <= GONE_AFTER)
    }
}

/// Returns whether a session comes from another daemon, at another address, than the node's last one.
fn is_newcomer(node: &Node, addr: IpAddr, description: &NodeDescription) -> bool {
    // A copy with the machine's memory has the same start, but takes another address for its traffic.
    let daemon = |own: &NodeDescription| (own.started_at, own.data_path_addr);
    let is_other =
        |last: &NodeDescription| !last.started_at.is_zero() && daemon(last) != daemon(description);
    node.status.addr.is_some_and(|stored| stored != addr) && node.description.iter().any(is_other)
}

/// Fails if another machine is this node.
pub(super) fn check(
    inner: &Inner,
    id: NodeId,
    addr: IpAddr,
    description: &NodeDescription,
) -> Result<(), Status> {
    let store = inner.store();
    let is_judged = id != inner.node_id();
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
    let is_taken =
        session.is_some() || is_elsewhere && status.is_responsive() && !status.restarting;
    // Only one twin is stored, and there may be more.
    if is_taken || status.twin.is_some() {
        let reason = format!("node {name} is still a machine with another address");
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

        sleep(DELAY).await;
        attempts.note(HOME);
        attempts.note(AWAY);
        sleep(GONE_AFTER).await;
        assert_eq!(attempts.twin(None, DELAY), Some(AWAY));
        sleep(DELAY).await;
        assert_eq!(attempts.twin(Some(AWAY), DELAY), None);
    }
}
