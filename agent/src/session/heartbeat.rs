//! The signs of life in a session: the agent's heartbeats, and the manager's answers.
//!
//! ## Design notes
//! The agent watches its manager with these messages instead of HTTP/2 keep-alives. A keep-alive
//! cannot tell a stall of its own process from a dead peer, and under load, thousands of new
//! sessions would prolong the stall.

use std::time::Duration;

use futures::Stream;
use futures::stream::{self, PollNext};
use shoal_kit::silence::Silence;
use shoal_proto::wire::agent_message::Message;
use shoal_proto::wire::{AgentMessage, Heartbeat, HeartbeatAnswer, SessionState};
use tokio::sync::watch;
use tokio::time::Instant;

/// Time that a manager of a small cluster has for its answer. The rest of a node's time until it is suspect is
/// enough to connect to another manager.
const ANSWER: Duration = Duration::from_secs(2);
/// Period until the manager names one.
const FIRST_PERIOD: Duration = Duration::from_secs(1);

/// The time between two heartbeats.
#[derive(Debug, Clone, Copy)]
struct Period {
    configured: Duration,
    /// The part that grows with the cluster.
    stretch: Duration,
}

impl Period {
    fn total(self) -> Duration {
        self.configured + self.stretch
    }
}

/// Sends heartbeats, and watches whether the manager lives.
pub(crate) struct Heartbeats {
    period: watch::Sender<Period>,
    heard: Silence,
}

impl Heartbeats {
    pub(crate) fn new() -> Self {
        Self {
            period: watch::Sender::new(Period {
                configured: FIRST_PERIOD,
                stretch: Duration::ZERO,
            }),
            heard: Silence::begin(),
        }
    }

    /// Adds heartbeats to the agent's messages. The connection takes a due heartbeat first, whatever else waits.
    pub(crate) fn add_to<S>(&self, messages: S) -> impl Stream<Item = AgentMessage> + use<S>
    where
        S: Stream<Item = AgentMessage>,
    {
        let beats = stream::unfold(self.period.subscribe(), next_beat);
        stream::select_with_strategy(beats, messages, |(): &mut ()| PollNext::Left)
    }

    /// Adopts the manager's settings.
    pub(crate) fn follow(&mut self, state: &SessionState) {
        let millis = state.heartbeat_period_ms.clamp(20, 3_600_000);
        self.period
            .send_modify(|period| period.configured = Duration::from_millis(millis));
    }

    /// Adopts the time that a large cluster adds to the period.
    pub(crate) fn stretch(&self, answer: &HeartbeatAnswer) {
        let stretch = Duration::from_millis(answer.stretch_ms.min(60_000));
        self.period
            .send_if_modified(|period| std::mem::replace(&mut period.stretch, stretch) != stretch);
    }

    /// Records a message of the manager.
    pub(crate) fn hear(&mut self) {
        self.heard = Silence::begin();
    }

    /// Waits until the manager has been silent for too long. The caller may drop the future.
    pub(crate) async fn silence(&mut self, slack: Duration) {
        let limit = self.period.borrow().total() + ANSWER + slack;
        loop {
            tokio::time::sleep_until(self.heard.end(limit)).await;
            if !self.heard.is_excused(limit) {
                return;
            }
        }
    }
}

async fn next_beat(
    mut period: watch::Receiver<Period>,
) -> Option<(AgentMessage, watch::Receiver<Period>)> {
    let last = Instant::now();
    let mut latest = *period.borrow_and_update();
    let configured = latest.configured;
    // The manager applies a new setting from the next heartbeat on, so that one is due at once.
    while latest.configured == configured {
        tokio::select! {
            () = tokio::time::sleep_until(last + latest.total()) => break,
            changed = period.changed() => changed.ok()?,
        }
        latest = *period.borrow_and_update();
    }

    let message = Some(Message::Heartbeat(Heartbeat {}));
    Some((AgentMessage { message }, period))
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_overtakes_waiting_messages() {
        let heartbeats = Heartbeats::new();
        let mut sent = heartbeats
            .add_to(stream::repeat(AgentMessage::default()))
            .boxed();
        assert_eq!(sent.next().await.unwrap().message, None);
        tokio::time::sleep(FIRST_PERIOD).await;
        assert_eq!(
            sent.next().await.unwrap().message,
            Some(Message::Heartbeat(Heartbeat {}))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_stretch_moves_the_heartbeat_that_waits() {
        let heartbeats = Heartbeats::new();
        let mut sent = heartbeats.add_to(stream::pending()).boxed();
        for stretch_ms in [9_000, 2_000] {
            let last = Instant::now();
            assert!(futures::poll!(sent.next()).is_pending());
            heartbeats.stretch(&HeartbeatAnswer {
                slack_ms: 0,
                stretch_ms,
            });
            sent.next().await.unwrap();
            assert_eq!(
                last.elapsed(),
                FIRST_PERIOD + Duration::from_millis(stretch_ms)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_the_agent_is_not_blamed_on_the_manager() {
        let mut heartbeats = Heartbeats::new();
        tokio::time::advance(Duration::from_secs(60)).await;
        let awake = Instant::now();
        heartbeats.silence(Duration::from_secs(5)).await;
        assert_eq!(awake.elapsed(), Duration::from_secs(8));
    }
}
