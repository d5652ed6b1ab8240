//! Sends heartbeats while this manager leads, and starts elections while it does not.
//!
//! ## Design notes
//! Elections are staggered: after the leader's lease has expired, the followers start an election
//! one after the other, in the order of their ids, some milliseconds apart. So the first one
//! usually wins at once; random timeouts would take longer and sometimes split the vote. When the
//! term changes, another manager's election is under way and gets some time to succeed.
//! The safety of raft depends neither on this order nor on the timing.

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::raft::node::{RaftNode, View};
use crate::raft::pulse::PULSES;

impl RaftNode {
    /// Runs the heartbeats and elections of this manager until it stops.
    pub(crate) async fn run_elections(&self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.send_heartbeats() => {}
            () = self.receive_pulses() => {}
            () = self.start_elections() => {}
        }
        self.pulses.close();
    }

    /// Records a change of the term or of the leader.
    pub(super) fn follow_changes(&self, before: &View, now: &View) {
        if now.leads != before.leads {
            self.pace.set_leads(now.leads);
        }

        // The first known term is no sign of an election.
        let mut began = self.election_began.lock();
        if now.leader.is_some() {
            *began = None;
        } else if now.term != before.term && before.term > 0 {
            *began = Some(Instant::now());
        }
    }

    async fn send_heartbeats(&self) {
        let mut views = self.view.subscribe();
        let has_followers = |view: &View| view.leads && view.membership.nodes().count() > 1;
        while views.wait_for(has_followers).await.is_ok() {
            let sent = Instant::now();
            if let Ok(raft) = self.raft() {
                let _ = raft.trigger().heartbeat().await;
            }

            // The time counts, not the number of pulses, because a busy manager misses some of them.
            loop {
                let pause = if self.leads_healthy_group() {
                    self.pace.pulse()
                } else {
                    self.pace.heartbeat()
                };
                tokio::time::sleep_until(self.pace.next(pause)).await;
                if sent.elapsed() > pause * PULSES + pause / 2 || !self.send_pulse(sent) {
                    break;
                }
            }
        }
    }

    /// Returns the time at which this manager should start an election; `None` if it has no vote or
    /// is the leader.
    fn turn(&self) -> Option<Instant> {
        let view = self.view();
        if !view.follows {
            return None;
        }

        let mut rivals: Vec<u64> = view
            .membership
            .membership()
            .voter_ids()
            .filter(|id| *id == self.id() || view.leader != Some(*id))
            .collect();
        rivals.sort_unstable();
        let place = u32::try_from(rivals.iter().position(|id| *id == self.id())?).ok()?;
        if view.is_only_voter(self.id()) {
            return Some(Instant::now());
        }

        // Other followers may have received the leader's last message slightly later, so their
        // lease expires later. The extra time covers this.
        let heard = *self.heard.borrow();
        let began = *self.election_began.lock();
        let free = (heard + self.pace.lease())
            .max(began.map_or(heard, |began| began + self.pace.election()));
        let stagger = self.pace.stagger();
        Some(free + stagger / 10 + stagger * place)
    }

    /// Starts elections when it is this manager's turn. If the others refuse, because they heard of
    /// the leader later, they get their turn first.
    async fn start_elections(&self) {
        let mut views = self.view.subscribe();
        let mut heard = self.heard.subscribe();
        let mut last_try: Option<Instant> = None;
        loop {
            let Some(turn) = self.turn() else {
                last_try = None;
                if views.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let voters = self.view.borrow().membership.nodes().count().max(2);
            let pause = self.pace.stagger() * u32::try_from(voters).unwrap_or(u32::MAX);
            let at = last_try.map_or(turn, |last| turn.max(last + pause));
            if at > Instant::now() {
                // The turn may come earlier after a change, for example if this manager becomes the
                // only voter. A message of the leader moves the timer, which saves its wake-up.
                tokio::select! {
                    () = tokio::time::sleep_until(at) => {}
                    _ = views.changed() => {}
                    _ = heard.changed() => {}
                }
                continue;
            }

            last_try = Some(Instant::now());
            let alone = self.view.borrow().is_only_voter(self.id());
            if let Ok(raft) = self.raft() {
                let _ = raft.trigger().elect(!alone).await;
            }
        }
    }
}
