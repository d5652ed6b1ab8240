//! Counts the requests of one update's canaries and old tasks, and chooses the moments for a verdict.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::object::Service;
use shoal_proto::object::rollout::{Hold, Judgement, Verdict};
use shoal_proto::time::Timestamp;

use super::Answers;
use super::evidence::Evidence;
use super::meter::Meter;
use super::verdict::{FEWEST_REQUESTS, next_look};
use crate::slot::Freshness;
use crate::slot::direction::{awaits_verdict, hold};
use crate::store::Store;

/// Time after which the pace of the requests is known.
const PACE_KNOWN: Duration = Duration::from_secs(30);
/// If the verdict takes longer at that pace, the update says that it lacks requests, and commands stop waiting.
const PATIENCE: Duration = Duration::from_secs(300);
/// Time in which open attempts delay a promotion. They may hang, or be streams that never end.
const SETTLING: Duration = Duration::from_secs(60);
/// Shortest time between two such notes, each of which is a write to raft.
const NOTE_PERIOD: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Trial {
    spec_version: u64,
    began: Timestamp,
    meter: Meter,
    tally: Tally,
    /// The unpinned requests for each serving task. A canary that refuses connections is avoided, and gets far fewer.
    fair_share: f64,
    noted_at: Timestamp,
}

/// The figures of a trial, and the looks at them.
#[derive(Debug, Default)]
struct Tally {
    seen: Evidence,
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
        let is_settled = self.tally.seen.is_settled() || now.since(self.began) >= SETTLING;
        let verdict = self.tally.look(is_ripe && is_settled);
        if verdict == Verdict::Wait {
            if !is_ripe || !self.needs_note(service, now) {
                return None;
            }
            self.noted_at = now;
        }

        let class = self.tally.seen.judge().1;
        let class = class.filter(|_| verdict == Verdict::RollBack);
        Some(ControlRequest::JudgeCanaries(Judgement {
            id: service.id,
            spec_version: self.spec_version,
            verdict,
            comparison: self.tally.seen.comparison(class),
            class,
        }))
    }

    fn count(&mut self, store: &Store, service: &Arc<Service>, answers: &Answers) {
        let mut freshness = Freshness::new(service);
        let traffic = self.meter.read(service.id, &answers.requests);
        let serving = store
            .tasks_of_service(service.id)
            .filter(|task| task.is_serving());
        let tasks = traffic.tasks.values();
        let pinned = tasks.map(|one| one.requests.saturating_sub(one.outcomes.begun));
        let unpinned = pinned.fold(traffic.requests, u64::saturating_sub);
        self.fair_share += unpinned as f64 / serving.count().max(1) as f64;

        let seen = &mut self.tally.seen;
        let mut is_old = |task| Some(freshness.is_dirty(store, store.task(task)?));
        for (task, counts) in traffic.tasks {
            match is_old(task) {
                Some(true) => seen.old = seen.old.plus(counts.outcomes),
                Some(false) => seen.canaries = seen.canaries.plus(counts.outcomes),
                None => {}
            }
        }
        for (task, outcomes) in traffic.earlier {
            if is_old(task) == Some(true) {
                seen.earlier = seen.earlier.plus(outcomes);
            }
        }
    }

    fn needs_note(&self, service: &Service, now: Timestamp) -> bool {
        let requests = self.tally.seen.requests();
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
        let requests = self.seen.requests();
        let (verdict, _) = self.seen.judge();
        if verdict == Verdict::RollBack && self.seen.is_dead() {
            return verdict;
        }

        let has_ripened = is_ripe && !self.was_ripe && requests >= FEWEST_REQUESTS;
        if requests < next_look(self.looked_at) && !has_ripened {
            return Verdict::Wait;
        }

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
    use shoal_proto::network::requests::{Outcome, Outcomes};

    use super::super::testing::{Dice, Mix};
    use super::*;

    const TRIALS: u64 = 1000;

    fn rollbacks(canary_rate: f64, old_rate: f64, old_tasks: u64, ripe_at: u64) -> usize {
        let [canary, old] = [canary_rate, old_rate].map(|rate| [(Outcome::ServerError, rate)]);
        mixed_rollbacks(&canary, &old, old_tasks, ripe_at)
    }

    /// Returns the number of rollbacks. Each canary is ripe after `ripe_at` requests.
    fn mixed_rollbacks(canary: &Mix, old: &Mix, old_tasks: u64, ripe_at: u64) -> usize {
        let verdicts = (0..TRIALS).map(|seed| {
            let mut dice = Dice(seed);
            let mut tally = Tally::default();
            loop {
                let requests = 1 + (dice.unit() * 30.0) as u64;
                let seen = &mut tally.seen;
                seen.canaries = seen.canaries.plus(dice.outcomes(requests, canary));
                seen.old = seen.old.plus(dice.outcomes(requests * old_tasks, old));

                let is_ripe = seen.requests() >= ripe_at;
                match tally.look(is_ripe) {
                    Verdict::Wait => {}
                    verdict => return verdict,
                }
            }
        });
        let count = verdicts.filter(|one| *one == Verdict::RollBack).count();
        println!("{canary:?} against {old:?} of {old_tasks} old tasks: {count} of {TRIALS}");
        count
    }

    #[test]
    fn a_canary_that_answers_nothing_is_rolled_back_early_unless_the_old_tasks_fail_too() {
        for (old_outcome, verdict) in [
            (Outcome::Success, Verdict::RollBack),
            (Outcome::ServerError, Verdict::Wait),
        ] {
            let mut tally = Tally {
                seen: Evidence {
                    canaries: Outcomes::of(Outcome::ServerError, 11),
                    old: Outcomes::of(old_outcome, 800),
                    ..Evidence::default()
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
    fn at_most_1_of_100_good_canaries_is_rolled_back_among_impatient_clients_and_scanners() {
        for old_tasks in [0, 1, 3] {
            for (impatient, scanners) in [(0.05, 0.1), (0.3, 0.0), (0.1, 0.5), (0.02, 0.9)] {
                let mix = [
                    (Outcome::ServerError, 0.01),
                    (Outcome::BrokenOff, 0.002),
                    (Outcome::Abandoned, impatient),
                    (Outcome::ClientError, scanners),
                ];
                assert!(mixed_rollbacks(&mix, &mix, old_tasks, 0) <= 10);
            }
        }
    }

    #[test]
    fn canaries_that_hang_cut_pages_off_or_lack_them_are_rolled_back_among_such_clients() {
        let old = [(Outcome::Abandoned, 0.05), (Outcome::ClientError, 0.2)];
        for fault in [
            (Outcome::Abandoned, 0.1),
            (Outcome::BrokenOff, 0.1),
            (Outcome::ClientError, 0.75),
        ] {
            assert!(mixed_rollbacks(&[old[0], old[1], fault], &old, 1, 0) >= 950);
        }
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
