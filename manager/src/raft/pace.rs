//! Adapts the timing of the raft group to its network and its disks.
//!
//! ## Design notes
//! [`Timing`] suits a fast local network. All its times grow with the delays beyond [`EASY`] that
//! [`Pace`] measures. Two factors are needed, see [`Stretch`]:
//!
//! - The longest round trip decides how often the leader sends heartbeats and how long followers
//!   wait for them. Heartbeats reach followers even while their disks are busy, so a slow disk does
//!   not delay the replacement of a failed leader.
//! - A vote, or the answer to new entries, also has to wait for a sync. So the time limits for
//!   answers, the duration of an election, and the leader's own lease depend on both.
//!
//! The slowest manager decides, because any of them may be needed for a majority. Followers adopt
//! the round trip that the leader's messages tell, so that they wait at least as long as it plans.
//! They forget their own round trips then: a follower measures only during elections, so it would keep the
//! delays of the fault that caused the last one, and refuse to replace the next failed leader.
//!
//! The timing affects only speed, never data.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::blocking;
use shoal_proto::flaw::Flaw;
use shoal_proto::spec::RaftSpec;
use shoal_proto::wire::RaftMessage;
use tokio::time::Instant;

use crate::raft::pulse::PULSES;
use crate::raft::runtime::{Factor, Stretch};

/// Longest delay for which the timing of a local network allows.
const EASY: Duration = Duration::from_millis(100);
/// Longest delay to which the timing adapts.
const LIMIT: Duration = Duration::from_secs(3);
/// Longest scale of the times that a user can select.
const SCALE_LIMIT: f64 = 20.0;
/// Time in which all managers apply a new scale. It is longer than the longest pause between two heartbeats in
/// a local network.
const RESCALING: Duration = Duration::from_secs(10);
/// Number of measured delays that are kept, and the time after which they are forgotten.
const SAMPLES: usize = 8;
const MEMORY: Duration = Duration::from_secs(60);
/// Lowest speed of the network between managers, in bytes per second, for which the time limits allow.
const SLOWEST: usize = 64 << 10;

/// Returns the time that a large message gets in addition to its usual limit.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / SLOWEST) as u64)
}

/// Timing of heartbeats and elections in a fast local network.
#[derive(Debug, Clone)]
pub struct Timing {
    /// Interval between two heartbeats of the leader.
    pub heartbeat: Duration,
    /// The same for all messages to a healthy group, most of which are pulses.
    pub pulse: Duration,
    /// Time limit for the answer to a heartbeat.
    pub answer: Duration,
    /// The leader's lease: a follower that had contact with the leader within this time does not
    /// vote for another manager. An election gets as much time.
    pub lease: Duration,
    /// Time from one follower's election to the next follower's election.
    pub stagger: Duration,
}

impl Default for Timing {
    /// With these values, a failed leader is replaced after about half a second, and a slow one has
    /// at least 0.25 s to respond.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            pulse: Duration::from_millis(250),
            answer: Duration::from_millis(250),
            lease: Duration::from_millis(500),
            stagger: Duration::from_millis(60),
        }
    }
}

/// The latest delays of a disk or of a member.
#[derive(Debug, Default)]
pub(crate) struct Delays(VecDeque<(Instant, Duration)>);

impl Delays {
    pub(crate) fn add(&mut self, now: Instant, delay: Duration) {
        if self.0.len() == SAMPLES {
            self.0.pop_front();
        }

        self.0.push_back((now, delay));
    }

    /// Records the round trip of a message. Answers that were held up arrive together, for example after a
    /// pause of the member, and count as one: the last of them had the shortest delay.
    fn add_round_trip(&mut self, now: Instant, delay: Duration) {
        match self.0.back_mut() {
            Some((at, last)) if now.duration_since(*at) < EASY / 2 => *last = delay.min(*last),
            _ => self.add(now, delay),
        }
    }

    fn recent(&self, now: Instant) -> impl Iterator<Item = Duration> {
        self.0
            .iter()
            // A simulated sync is recorded before its end.
            .filter(move |(at, _)| *at <= now && now.duration_since(*at) < MEMORY)
            .map(|(_, delay)| *delay)
    }

    fn longest(&self, now: Instant) -> Duration {
        self.recent(now).max().unwrap_or_default()
    }

    /// Returns the second longest delay. The longest one may be an exception: for example, the
    /// first message over a new connection has to wait for the handshake.
    fn usual(&self, now: Instant) -> Duration {
        let mut delays: Vec<Duration> = self.recent(now).collect();
        delays.sort_unstable_by(|a, b| b.cmp(a));
        let usual = delays.get(1).or(delays.first());
        usual.copied().unwrap_or_default()
    }
}

/// Measures the time for syncing the log to disk.
#[derive(Debug, Default)]
pub(crate) struct DiskDelays {
    ended: Mutex<Delays>,
    /// Start of the write in progress; `None` while the log is idle.
    pub(crate) writing_since: Mutex<Option<Instant>>,
}

impl DiskDelays {
    /// Runs a write and records its duration.
    pub(crate) fn measure<T>(&self, write: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = write();
        let end = Instant::now() + blocking::spent();
        self.ended.lock().add(end, end.duration_since(start));
        result
    }

    fn longest(&self, now: Instant) -> Duration {
        self.ended.lock().longest(now)
    }
}

/// What this manager knows about another member.
#[derive(Debug, Default)]
struct Peer {
    round_trips: Delays,
    /// The member's time for a sync, and when the member told it.
    disk: Option<(Instant, Duration)>,
    /// Time of the last message.
    heard: Option<Instant>,
}

/// The factor that the user has selected. The managers apply a new one at different moments. Until all have
/// done so, leaders keep the shorter pause between heartbeats, and followers the longer lease.
#[derive(Debug)]
struct Scale {
    selected: f64,
    /// The smallest and the largest factor that a manager may be using.
    low: f64,
    high: f64,
    changed: Instant,
}

impl Default for Scale {
    fn default() -> Self {
        Self {
            selected: 1.0,
            low: 1.0,
            high: 1.0,
            changed: Instant::now(),
        }
    }
}

impl Scale {
    fn select(&mut self, factor: f64, now: Instant) {
        if factor != self.selected {
            self.selected = factor;
            self.changed = now;
            self.low = self.low.min(factor);
            self.high = self.high.max(factor);
        } else if now.duration_since(self.changed) >= RESCALING {
            self.low = factor;
            self.high = factor;
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// Delays of this manager's disk. Each core opens the log anew.
    disk: Arc<DiskDelays>,
    peers: HashMap<u64, Peer>,
    /// Round trip for which the leader's timing allows.
    leader: Duration,
    leads: bool,
    scale: Scale,
}

impl State {
    fn peer(&mut self, id: u64, now: Instant) -> &mut Peer {
        let peer = self.peers.entry(id).or_default();
        peer.heard = Some(now);
        peer
    }

    fn recent_peers(&self, now: Instant) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(move |peer| {
            peer.heard
                .is_some_and(|heard| now.duration_since(heard) < MEMORY)
        })
    }

    /// Returns the round trip for which the timing has to allow.
    fn round_trip(&self, now: Instant) -> Duration {
        let leader = if self.leads {
            Duration::ZERO
        } else {
            self.leader
        };
        self.recent_peers(now)
            .map(|peer| peer.round_trips.usual(now))
            .fold(leader, Duration::max)
    }

    /// Returns the factors for messages alone, and for messages and syncs, in percent.
    fn percents(&self, now: Instant) -> (u32, u32) {
        let disks = self.peers.values().filter_map(|peer| peer.disk);
        let disks =
            disks.filter_map(|(at, disk)| (now.duration_since(at) < MEMORY).then_some(disk));
        let disk = disks.fold(self.disk.longest(now), Duration::max);
        let round_trip = self.round_trip(now);
        let both = self.percent(round_trip + disk);

        (self.percent(round_trip), both)
    }

    fn percent(&self, delay: Duration) -> u32 {
        let factor = delay.min(LIMIT).div_duration_f64(EASY).max(1.0) * self.scale.high;

        // The factor is between 1 and `SCALE_LIMIT` times `LIMIT / EASY`, so it fits.
        (factor * 100.0).round() as u32
    }
}

/// The current timing of this manager's raft core.
#[derive(Debug)]
pub(crate) struct Pace {
    /// The start of all regular work.
    start: Instant,
    timing: Timing,
    /// Factor for messages alone.
    messages: Factor,
    /// Factors inside of the core.
    stretch: Arc<Stretch>,
    state: Mutex<State>,
}

impl Pace {
    pub(crate) fn new(timing: Timing) -> Self {
        Self {
            start: Instant::now(),
            timing,
            messages: Factor::default(),
            stretch: Arc::default(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn stretch(&self) -> Arc<Stretch> {
        Arc::clone(&self.stretch)
    }

    /// Returns the next time for work that is due in regular intervals: the next multiple of `interval`
    /// since the start. So the heartbeats and checks of a manager mostly fall together, and an idle
    /// processor wakes less often.
    pub(crate) fn next(&self, interval: Duration) -> Instant {
        let now = Instant::now();
        let passed = now.duration_since(self.start).as_nanos() % interval.as_nanos().max(1);
        now + interval.saturating_sub(Duration::from_nanos_u128(passed))
    }

    /// Returns the interval between two heartbeats of the leader.
    pub(crate) fn heartbeat(&self) -> Duration {
        let state = self.state.lock();
        let share = state.scale.low / state.scale.high;
        let pause = self.messages.apply(self.timing.heartbeat).mul_f64(share);
        pause.max(self.timing.heartbeat)
    }

    /// Returns the interval between two messages of a leader that sends pulses.
    pub(crate) fn pulse(&self) -> Duration {
        self.timing.pulse
    }

    /// Returns the time between two heartbeats while the leader sends pulses. So long, it may be cut off
    /// without knowing.
    pub(crate) fn unconfirmed(&self) -> Duration {
        self.timing.pulse * (PULSES + 1)
    }

    /// Returns whether messages have the timing of a fast local network.
    pub(crate) fn is_local(&self) -> bool {
        self.lease() == self.timing.lease
    }

    /// Returns the time limit for the answer to a heartbeat.
    pub(crate) fn answer(&self) -> Duration {
        if Flaw::HastyHeartbeat.is_planted() {
            return Duration::from_millis(50);
        }
        self.messages.apply(self.timing.answer)
    }

    /// Returns how long a follower waits for a message of the leader.
    pub(crate) fn lease(&self) -> Duration {
        self.messages.apply(self.timing.lease)
    }

    /// Returns the time without an answer after which a member counts as unreachable.
    pub(crate) fn silence(&self) -> Duration {
        self.lease() * 2 + self.election()
    }

    /// Returns by how much slow networks and disks have lengthened an election.
    pub(crate) fn slowness(&self) -> Duration {
        self.election().saturating_sub(self.timing.lease)
    }

    /// Returns the time that an election gets to succeed.
    pub(crate) fn election(&self) -> Duration {
        self.with_sync(self.timing.lease)
    }

    /// Returns the time limit for the answer to a vote. It is shorter than that of the core, so that
    /// the network can report a silent member.
    pub(crate) fn vote_answer(&self) -> Duration {
        if Flaw::HastyVote.is_planted() {
            return Duration::from_millis(150);
        }
        self.election().mul_f64(0.9)
    }

    /// Returns the time from one follower's election to the next follower's election.
    pub(crate) fn stagger(&self) -> Duration {
        self.with_sync(self.timing.stagger)
    }

    /// Stretches the time limit of an exchange in which the receiver has to sync its disk.
    pub(crate) fn with_sync(&self, limit: Duration) -> Duration {
        self.stretch.answers.apply(limit)
    }

    fn change(&self, change: impl FnOnce(&mut State, Instant)) {
        let now = Instant::now();
        let mut state = self.state.lock();
        change(&mut state, now);
        let (messages, both) = state.percents(now);
        self.messages.set_percent(messages);
        self.stretch.answers.set_percent(both);

        // Followers confirm the leader's lease only after a sync, and not at all while it sends pulses.
        let pulses = self.unconfirmed().div_duration_f64(self.timing.lease);
        let leading = both + (pulses * 100.0).round() as u32;
        let lease = if state.leads { leading } else { messages };
        self.stretch.lease.set_percent(lease);
    }

    /// Sets the delays of the log that the core has opened.
    pub(crate) fn watch_disk(&self, disk: Arc<DiskDelays>) {
        self.change(|state, _| state.disk = disk);
    }

    /// Applies the ticks in the cluster's spec. Their defaults select the automatic timing, larger
    /// ones scale it. Has to be called regularly.
    pub(crate) fn set_ticks(&self, spec: &RaftSpec) {
        let usual = RaftSpec::default();
        let ratio = |ticks: u32, usual: u32| f64::from(ticks) / f64::from(usual.max(1));
        let scale = ratio(spec.heartbeat_tick, usual.heartbeat_tick)
            .max(ratio(spec.election_tick, usual.election_tick))
            .clamp(1.0, SCALE_LIMIT);
        self.change(|state, now| state.scale.select(scale, now));
    }

    /// Records whether this manager is the leader.
    pub(crate) fn set_leads(&self, leads: bool) {
        self.change(|state, _| state.leads = leads);
    }

    /// Records the answer of a member that arrived after this time.
    pub(crate) fn answered(&self, member: u64, took: Duration, answer: &RaftMessage) {
        let processing = Duration::from_millis(answer.processing_ms.into());
        self.change(|state, now| {
            let peer = state.peer(member, now);
            let round_trip = took.saturating_sub(processing);
            peer.round_trips.add_round_trip(now, round_trip);
            peer.disk = Some((now, Duration::from_millis(answer.delay_ms.into())));
        });
    }

    /// Records a request of a candidate.
    pub(crate) fn asked(&self, candidate: u64) {
        self.change(|state, now| {
            state.peer(candidate, now);
        });
    }

    /// Records a request of the leader.
    pub(crate) fn led(&self, leader: u64, request: &RaftMessage) {
        self.change(|state, now| {
            state.peer(leader, now);
            state.leader = Duration::from_millis(request.delay_ms.into());
            for peer in state.peers.values_mut() {
                peer.round_trips.0.clear();
            }
        });
    }

    /// Returns how long the write to the log that is in progress has taken so far; zero if there is none.
    pub(crate) fn present_write(&self) -> Duration {
        let since = *self.state.lock().disk.writing_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the longest recent time of a sync, as answers tell it.
    pub(crate) fn disk_ms(&self) -> u32 {
        let now = Instant::now();
        to_message(self.state.lock().disk.longest(now))
    }

    /// Returns the round trip for which the timing allows, as requests tell it.
    pub(crate) fn round_trip_ms(&self) -> u32 {
        let now = Instant::now();
        to_message(self.state.lock().round_trip(now))
    }
}

fn to_message(delay: Duration) -> u32 {
    // Release 0.5 takes 0 for a fixed timing.
    u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(delay_ms: u32, processing_ms: u32) -> RaftMessage {
        RaftMessage {
            delay_ms,
            processing_ms,
            ..RaftMessage::default()
        }
    }

    /// The member answers three times after `round_trip` milliseconds.
    fn answer(pace: &Pace, member: u64, round_trip: u64, disk: u32) {
        for _ in 0..3 {
            let took = Duration::from_millis(round_trip);
            pace.answered(member, took, &message(disk, 0));
        }
    }

    /// Returns the factors for leases and for elections in percent.
    fn factors(pace: &Pace) -> (u128, u128) {
        let percent = |time: Duration| time.as_millis() * 100 / Timing::default().lease.as_millis();
        (percent(pace.lease()), percent(pace.election()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_local_network_keeps_the_shortest_times() {
        let pace = Pace::new(Timing::default());
        answer(&pace, 2, 30, 20);
        assert_eq!(factors(&pace), (100, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn regular_work_falls_together() {
        let pace = Pace::new(Timing::default());
        let start = Instant::now();
        let millis = Duration::from_millis;
        assert_eq!(pace.next(millis(200)), start + millis(200));
        tokio::time::advance(millis(730)).await;
        assert_eq!(pace.next(millis(200)), start + millis(800));
        assert_eq!(pace.next(millis(400)), start + millis(800));
        assert_eq!(pace.next(millis(1000)), start + millis(1000));
        assert_eq!(pace.next(Duration::ZERO), Instant::now());
    }

    #[tokio::test(start_paused = true)]
    async fn the_times_follow_the_slowest_member_and_return_to_normal() {
        let pace = Pace::new(Timing::default());
        answer(&pace, 2, 1, 1);
        answer(&pace, 3, 300, 200);
        assert_eq!(factors(&pace), (300, 500));
        assert_eq!(pace.round_trip_ms(), 300);
        assert!(pace.answer() > Duration::from_millis(300));
        assert!(pace.lease() > pace.heartbeat() + Duration::from_millis(300) * 2);

        tokio::time::advance(MEMORY).await;
        answer(&pace, 2, 1, 1);
        assert_eq!(factors(&pace), (100, 100), "the slow member is gone");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sync_does_not_count_as_distance() {
        let pace = Pace::new(Timing::default());
        for _ in 0..3 {
            pace.answered(2, Duration::from_millis(1005), &message(995, 1000));
        }
        assert_eq!(factors(&pace), (100, 1000));
        assert_eq!(pace.stretch().lease.apply(EASY), EASY, "as a follower");
        pace.set_leads(true);
        let lease = pace.stretch().lease.apply(EASY);
        assert_eq!(lease, EASY * 14, "as the leader");
    }

    #[tokio::test(start_paused = true)]
    async fn one_exception_changes_nothing() {
        let pace = Pace::new(Timing::default());
        pace.answered(2, Duration::from_secs(2), &message(1, 0));
        answer(&pace, 2, 5, 1);
        assert_eq!(factors(&pace), (100, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn answers_after_a_pause_count_as_one() {
        let pace = Pace::new(Timing::default());
        for late in (0..=10).rev() {
            pace.answered(2, Duration::from_millis(200 * late), &message(1, 0));
        }
        assert_eq!(factors(&pace), (100, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_waits_at_least_as_long_as_its_leader_plans_for() {
        let pace = Pace::new(Timing::default());
        pace.led(1, &message(600, 0));
        assert_eq!(factors(&pace), (600, 600));
        pace.set_leads(true);
        assert_eq!(factors(&pace), (100, 100), "it measures itself now");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_forgets_the_delays_of_the_last_election() {
        let pace = Pace::new(Timing::default());
        answer(&pace, 1, 2000, 1000);
        assert_eq!(factors(&pace), (2000, 3000));
        pace.led(1, &message(1, 0));
        assert_eq!(factors(&pace), (100, 1001));

        tokio::time::advance(MEMORY).await;
        pace.led(1, &message(1, 0));
        assert_eq!(factors(&pace), (100, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn larger_ticks_scale_all_times() {
        let pace = Pace::new(Timing::default());
        pace.set_ticks(&RaftSpec::default());
        assert_eq!(factors(&pace), (100, 100));
        let spec = RaftSpec {
            election_tick: 30,
            ..RaftSpec::default()
        };
        pace.set_ticks(&spec);
        assert_eq!(factors(&pace), (300, 300));
        answer(&pace, 2, 200, 1);
        assert_eq!(factors(&pace).0, 600);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_suit_the_old_and_the_new_ticks_for_a_while() {
        let pace = Pace::new(Timing::default());
        for (election_tick, meanwhile, at_last) in [
            (200, (200, 10_000), (4000, 10_000)),
            (10, (200, 10_000), (200, 500)),
        ] {
            let spec = RaftSpec {
                election_tick,
                ..RaftSpec::default()
            };
            for expected in [meanwhile, at_last] {
                pace.set_ticks(&spec);
                let found = (pace.heartbeat().as_millis(), pace.lease().as_millis());
                assert_eq!(found, expected);
                tokio::time::advance(RESCALING).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_is_told_to_the_others() {
        let pace = Pace::new(Timing::default());
        assert_eq!(pace.disk_ms(), 1, "0 is reserved");
        let disk = Arc::new(DiskDelays::default());
        let delay = Duration::from_secs(60);
        disk.ended.lock().add(Instant::now(), delay);
        pace.watch_disk(disk);
        assert_eq!(pace.disk_ms(), 60_000);
        assert_eq!(factors(&pace), (100, 3000), "the limit");
    }
}
