//! Pulses: cheap signs of life that the leader sends in the place of most heartbeats.
//!
//! ## Design notes
//! Followers replace a leader that has been silent for half a second, so the leader has to send four messages a
//! second. A heartbeat passes through the raft cores of both sides and is answered, which takes most of the
//! processor time of an idle manager. A pulse is a few bytes on an open stream, without an answer.
//!
//! Pulses delay elections, and count as contact between the managers. They never confirm a write or a
//! read. The leader sends them only while the group is healthy: every member has opened the stream, and
//! has answered since the last heartbeat was sent. In all other cases, the leader sends heartbeats.

use std::collections::HashMap;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::{Mutex, MutexGuard};
use shoal_proto::wire::{Pulse, PulsesRequest};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use super::peers::Lane;
use crate::raft::node::{RaftNode, View};
use crate::raft::types::RaftMember;

/// Largest number of pulses between two heartbeats.
pub(super) const PULSES: u32 = 7;
/// Pause before a follower opens the stream again.
const RETRY: Duration = Duration::from_secs(5);
/// Longest wait for the answers to a roll call.
const ROLL_CALL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct State {
    /// The streams to the followers, by raft id.
    streams: HashMap<u64, mpsc::Sender<Result<Pulse, Status>>>,
    sent: Option<Instant>,
    received: Option<Instant>,
}

/// The pulses of this manager, as the leader and as a follower.
#[derive(Debug, Default)]
pub(crate) struct Pulses(Mutex<State>);

impl Pulses {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the stream of pulses for a member. Its previous stream ends.
    pub(crate) fn subscribe(&self, member: u64) -> mpsc::Receiver<Result<Pulse, Status>> {
        let (sender, receiver) = mpsc::channel(1);
        let mut state = self.state();
        state.streams.retain(|_, stream| !stream.is_closed());
        state.streams.insert(member, sender);
        receiver
    }

    /// Returns the time of the last pulse that this manager has sent. All members counted as reachable then.
    pub(crate) fn sent(&self) -> Option<Instant> {
        self.state().sent
    }

    /// Sends a pulse to all of these members, or to none if one of them cannot get it. Returns whether the
    /// pulse was sent.
    fn send(&self, members: &[u64], pulse: Pulse) -> bool {
        let mut state = self.state();
        let reserve = |member| state.streams.get(member)?.try_reserve().ok();
        let Some(places) = members.iter().map(reserve).collect::<Option<Vec<_>>>() else {
            return false;
        };

        places.into_iter().for_each(|place| place.send(Ok(pulse)));
        state.sent = Some(Instant::now());
        true
    }

    /// Ends all streams, which would otherwise delay the stop of the server.
    pub(super) fn close(&self) {
        self.state().streams.clear();
    }
}

impl RaftNode {
    /// Sends a pulse if the group is healthy. `heartbeat` is the time of the last heartbeat. Returns whether
    /// the pulse was sent.
    pub(super) fn send_pulse(&self, heartbeat: Instant) -> bool {
        let view = self.view();
        let members = view.membership.nodes().map(|(id, _)| *id);
        let others: Vec<u64> = members.filter(|id| *id != self.id()).collect();
        let pulse = Pulse {
            term: view.term,
            leader: self.id(),
        };
        self.pace.is_local()
            && self.have_answered(&others, heartbeat)
            && self.pulses.send(&others, pulse)
    }

    /// Sends a heartbeat, and returns the members that answer it and have all committed entries.
    /// A member that has just failed still
    /// counts as reachable for some seconds, which is too vague for a change that could cost the majority.
    pub(crate) async fn roll_call(&self, mut members: Vec<u64>) -> Vec<u64> {
        let (begin, applied) = (Instant::now(), self.applied_index());
        if let Ok(raft) = self.raft() {
            let _ = raft.trigger().heartbeat().await;
        }

        let is_present = |id: &u64| {
            *id == self.id() || (self.have_answered(&[*id], begin) && !self.lacks(*id, applied))
        };
        while !members.iter().all(is_present) && begin.elapsed() < ROLL_CALL {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        members.retain(is_present);
        members
    }

    /// Returns whether all of these members have answered a message that was sent at `since` or later.
    fn have_answered(&self, members: &[u64], since: Instant) -> bool {
        let Ok(raft) = self.raft() else {
            return false;
        };
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        members.iter().all(|member| {
            let answered = now
                .heartbeat
                .as_ref()
                .and_then(|all| all.get(member)?.as_ref());
            answered.is_some_and(|sent| sent.elapsed() <= since.elapsed())
        })
    }

    /// Returns whether this manager is alone, or knows from a recent pulse that all members answer it.
    pub(crate) fn leads_healthy_group(&self) -> bool {
        let sent = self.pulses.sent();
        sent.is_some_and(|at| at.elapsed() < self.pace.lease())
            || self.view.borrow().is_only_member(self.id())
    }

    /// Returns whether a recent pulse shows that the leader is alive. The core knows only of heartbeats.
    pub(crate) fn feels_pulse(&self) -> bool {
        let received = self.pulses.state().received;
        received.is_some_and(|at| at.elapsed() < self.pace.lease())
    }

    /// Receives the pulses of each leader that this manager follows.
    pub(super) async fn receive_pulses(&self) {
        let leader_in = |view: &View| {
            let leader = view.leader.filter(|id| *id != self.id())?;
            view.member(leader).cloned()
        };
        let mut views = self.views();
        loop {
            let leader = leader_in(&views.borrow_and_update());
            tokio::select! {
                () = self.follow_pulses(leader.as_ref()) => {}
                changed = views.wait_for(|view| leader_in(view) != leader) => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    async fn follow_pulses(&self, leader: Option<&RaftMember>) {
        let Some(leader) = leader else {
            return std::future::pending().await;
        };

        // Without the stream, the leader sends heartbeats. They tell the log if something is wrong.
        let _ = self.read_pulses(leader).await;
        tokio::time::sleep(RETRY).await;
    }

    async fn read_pulses(&self, leader: &RaftMember) -> Option<()> {
        let client = self.peers.client(leader.node_id, leader.addr, Lane::Urgent);
        let request = PulsesRequest { member: self.id() };
        let mut pulses = client.ok()?.pulses(request).await.ok()?.into_inner();
        loop {
            let pulse = pulses.message().await.ok()??;
            if self.follows(pulse.term, pulse.leader) {
                self.pulses.state().received = Some(Instant::now());
                self.heard_of_leader(leader.node_id, false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PULSE: Pulse = Pulse { term: 3, leader: 1 };

    #[tokio::test]
    async fn a_pulse_goes_to_all_members_or_to_none() {
        let pulses = Pulses::default();
        let mut second = pulses.subscribe(2);
        assert!(!pulses.send(&[2, 3], PULSE), "one member has no stream");
        assert!(second.is_empty() && pulses.sent().is_none());

        let mut third = pulses.subscribe(3);
        assert!(pulses.send(&[2, 3], PULSE));
        assert_eq!(second.recv().await.unwrap().unwrap(), PULSE);
        assert!(!pulses.send(&[2, 3], PULSE), "one stream is blocked");

        third.recv().await.unwrap().unwrap();
        drop(third);
        assert!(!pulses.send(&[2, 3], PULSE), "one stream has ended");
        assert!(second.is_empty());
    }
}
