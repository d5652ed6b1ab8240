//! Counts the requests of one update's canaries and old tasks, and chooses the moments for a verdict.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::object::Service;
use shoal_proto::rollout::{Comparison, Hold, Verdict};
use shoal_proto::time::Timestamp;

use super::Answers;
use super::meter::Meter;
use super::verdict::{FEWEST_REQUESTS, judge, next_look};
use crate::slot::Freshness;
use crate::slot::direction::{awaits_verdict, hold};
use crate::store::Store;

/// Time after which the pace of the requests is known.
const PACE_KNOWN: Duration = Duration::from_secs(30);
/// If the verdict takes longer at that pace, the update says that it lacks requests, and commands stop waiting.
const PATIENCE: Duration = Duration::from_secs(300);
/// Canaries that have failed all of this many requests need not wait for the first look.
const FEWEST_OF_DEAD: u64 = 10;
/// Shortest time between two such notes, each of which is a write to raft.
const NOTE_PERIOD: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Trial {
    spec_version: u64,
    began: Timestamp,
    meter: Meter,
    tally: Tally,
    /// The clients' requests for each serving task. A canary that refuses connections is avoided, and gets far fewer.
    fair_share: f64,
    noted_at: Timestamp,
}

/// The figures of a trial, and the looks at them.
#[derive(Debug, Default)]
struct Tally {
    seen: Comparison,
    /// Number of the canaries' requests at the last look.
    looked_at: u64,
    /// Whether the last look was allowed to promote.
    was_ripe: bool,
}

impl Trial {
    /// Continues the `former` trial, or begins one when the first canary serves. Returns `None` if none is needed.
    pub(super) fn of(
        store: &Store,
        service: &Service,
        former: Option<Self>,
        now: Timestamp,
    ) -> Option<Self> {
        if !awaits_verdict(service) {
            return None;
        }

        let spec_version = service.spec_version;
        let former = former.filter(|trial| trial.spec_version == spec_version);
        former.or_else(|| {
            let mut tasks = store.tasks_of_service(service.id);
            let has_canary =
                tasks.any(|task| task.is_serving() && task.spec_version == spec_version);
            // Canaries that wait without running need a note, too.
            (has_canary || hold(service).is_some()).then(|| Self {
                spec_version,
                began: now,
                ..Self::default()
            })
        })
    }

    pub(super) fn observe(
        &mut self,
        store: &Store,
        service: &Arc<Service>,
        answers: &Answers,
        now: Timestamp,
    ) -> Option<ControlRequest> {
        self.count(store, service, answers);

        let is_ripe = hold(service) == Some(Hold::Canary);
        let verdict = self.tally.look(is_ripe);
        if verdict == Verdict::Wait {
            if !is_ripe || !self.needs_note(service, now) {
                return None;
            }
            self.noted_at = now;
        }
        Some(ControlRequest::JudgeCanaries {
            id: service.id,
            spec_version: self.spec_version,
            verdict,
            comparison: self.tally.seen,
        })
    }

    fn count(&mut self, store: &Store, service: &Arc<Service>, answers: &Answers) {
        let mut freshness = Freshness::new(service);
        let traffic = self.meter.read(service.id, &answers.requests);
        let serving = store
            .tasks_of_service(service.id)
            .filter(|task| task.is_serving());
        self.fair_share += traffic.requests as f64 / serving.count().max(1) as f64;

        let seen = &mut self.tally.seen;
        for (task, counts) in traffic.tasks {
            let (requests, errors) = match store.task(task) {
                None => continue,
                Some(task) if freshness.is_dirty(store, task) => {
                    (&mut seen.old_requests, &mut seen.old_errors)
                }
                Some(_) => (&mut seen.canary_requests, &mut seen.canary_errors),
            };
            *requests = requests.saturating_add(counts.requests);
            *errors = errors.saturating_add(counts.errors.min(counts.requests));
        }
    }

    fn needs_note(&self, service: &Service, now: Timestamp) -> bool {
        let requests = self.tally.seen.canary_requests;
        let elapsed = now.since(self.began);
        let status = service.update_status.as_ref();
        match status.and_then(|status| status.comparison) {
            _ if elapsed < PACE_KNOWN => false,
            Some(noted) => {
                noted.canary_requests != requests && now.since(self.noted_at) >= NOTE_PERIOD
            }
            None => {
                let pace = self.fair_share.max(requests as f64);
                let expected = pace * PATIENCE.div_duration_f64(elapsed);
                expected < next_look(requests).max(FEWEST_REQUESTS) as f64
            }
        }
    }
}

impl Tally {
    /// Canaries are ripe after their monitoring period. Until then they can only be rolled back.
    fn look(&mut self, is_ripe: bool) -> Verdict {
        let requests = self.seen.canary_requests;
        let is_dead = requests >= FEWEST_OF_DEAD && self.seen.canary_errors == requests;
        if is_dead && judge(self.seen) == Verdict::RollBack {
            return Verdict::RollBack;
        }

        let has_ripened = is_ripe && !self.was_ripe && requests >= FEWEST_REQUESTS;
        if requests < next_look(self.looked_at) && !has_ripened {
            return Verdict::Wait;
        }

        let verdict = judge(self.seen);
        // A verdict that is lost on its way to the store has to come again, so it uses up no look.
        if verdict == Verdict::RollBack || verdict == Verdict::Promote && is_ripe {
            return verdict;
        }
        self.looked_at = requests;
        self.was_ripe = is_ripe;
        Verdict::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Dice;
    use super::*;

    const TRIALS: u64 = 1000;

    /// Returns the number of rollbacks. Each canary is ripe after `ripe_at` requests.
    fn rollbacks(canary_rate: f64, old_rate: f64, old_tasks: u64, ripe_at: u64) -> usize {
        let verdicts = (0..TRIALS).map(|seed| {
            let mut dice = Dice(seed);
            let mut tally = Tally::default();
            loop {
                let requests = 1 + (dice.unit() * 30.0) as u64;
                let seen = &mut tally.seen;
                seen.canary_requests += requests;
                seen.canary_errors += dice.hits(requests, canary_rate);
                seen.old_requests += requests * old_tasks;
                seen.old_errors += dice.hits(requests * old_tasks, old_rate);

                let is_ripe = seen.canary_requests >= ripe_at;
                match tally.look(is_ripe) {
                    Verdict::Wait => {}
                    verdict => return verdict,
                }
            }
        });
        let count = verdicts.filter(|one| *one == Verdict::RollBack).count();
        println!("{canary_rate} against {old_rate} of {old_tasks} old tasks: {count} of {TRIALS}");
        count
    }

    #[test]
    fn a_canary_that_answers_nothing_is_rolled_back_early_unless_the_old_tasks_fail_too() {
        for (old_errors, verdict) in [(0, Verdict::RollBack), (800, Verdict::Wait)] {
            let mut tally = Tally {
                seen: Comparison {
                    canary_requests: 11,
                    canary_errors: 11,
                    old_requests: 800,
                    old_errors,
                },
                ..Tally::default()
            };
            assert_eq!(tally.look(false), verdict);
        }
    }

    #[test]
    fn at_most_1_of_100_good_canaries_is_rolled_back() {
        for old_tasks in [0, 1, 3, 9] {
            for rate in [0.0, 0.01, 0.05] {
                assert!(rollbacks(rate, rate, old_tasks, 0) <= 10);
            }
        }
        assert!(rollbacks(0.3, 0.3, 1, 0) <= 10);
        assert!(rollbacks(0.05, 0.05, 1, 7000) <= 10);
    }

    #[test]
    fn at_least_95_of_100_canaries_with_a_tenth_of_errors_are_rolled_back() {
        for old_tasks in [0, 1, 3, 9] {
            for old_rate in [0.0, 0.01, 0.05] {
                assert!(rollbacks(0.1, old_rate, old_tasks, 0) >= 950);
            }
        }
    }
}
