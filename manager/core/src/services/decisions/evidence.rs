//! Compares canaries with old tasks in each class of outcome.
//!
//! ## Design notes
//! Failures are the fault of a task, and may also be judged without old tasks. Clients cause 4xx and leave on any
//! site, so these two classes mean something only beside the old tasks.
//!
//! A rate is a share of the attempts that have begun. Among those that have ended, a new task would have only the
//! quick ones, and would look bad beside old tasks whose long polls and streams come to their good ends.

use shoal_proto::network::requests::{Outcome, Outcomes};
use shoal_proto::object::rollout::{Comparison, Verdict};
use strum::IntoEnumIterator;

use super::verdict::{
    FEWEST_REQUESTS, LARGEST_EXCESS, MOST_REQUESTS, highest_excess, is_worse, judge, lacks_measure,
    rate,
};

/// The five classes together have the chance of a wrong rollback that the sum of the failures has.
const SIGNIFICANCE: f64 = 0.0002;
/// Scanners come in bursts, so two rates on both sides of one half must also be this far apart.
const SMALLEST_GAP: f64 = 0.25;
/// Canaries whose attempts have all ended in one bad way need only this many for a look.
const FEWEST_OF_DEAD: u64 = 10;

/// The outcomes of the attempts that no cookie has pinned.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) canaries: Outcomes,
    pub(super) old: Outcomes,
    /// Those of the old tasks before the trial.
    pub(super) earlier: Outcomes,
}

/// Attempts that began before the count may end during it.
fn attempts(outcomes: Outcomes) -> u64 {
    outcomes.begun.max(outcomes.all_ended())
}

/// Returns whether the class is the usual outcome of the canaries, and not that of the old tasks.
fn is_newly_usual(seen: Comparison) -> bool {
    let canary_rate = rate(seen.canary_errors, seen.canary_requests);
    let old_rate = rate(seen.old_errors, seen.old_requests);
    canary_rate > 0.5 && old_rate < 0.5 && canary_rate - old_rate > SMALLEST_GAP
}

impl Evidence {
    pub(super) fn requests(&self) -> u64 {
        attempts(self.canaries)
    }

    /// Returns the figures of one class, or with `None` those of all failures.
    pub(super) fn comparison(&self, class: Option<Outcome>) -> Comparison {
        let count = |all: Outcomes| class.map_or_else(|| all.failures(), |one| all.get(one));
        let old = match class {
            Some(_) if !self.has_measure() => self.earlier,
            _ => self.old,
        };
        Comparison {
            canary_requests: self.requests(),
            canary_errors: count(self.canaries),
            old_requests: attempts(old),
            old_errors: count(old),
        }
    }

    fn has_measure(&self) -> bool {
        !lacks_measure(self.comparison(None))
    }

    pub(super) fn is_dead(&self) -> bool {
        let ended = self.canaries.all_ended();
        let ways = [
            self.canaries.failures(),
            self.canaries.get(Outcome::ClientError),
            self.canaries.get(Outcome::Abandoned),
        ];
        ended >= FEWEST_OF_DEAD && ways.contains(&ended)
    }

    /// Returns whether too few attempts of the canaries are open to change the verdict.
    pub(super) fn is_settled(&self) -> bool {
        let open = self.requests() - self.canaries.all_ended();
        rate(open, self.requests()) < LARGEST_EXCESS
    }

    /// Returns the verdict, with the class that has decided it; `None` if the sum of the failures has.
    pub(super) fn judge(&self) -> (Verdict, Option<Outcome>) {
        let mut classes = Outcome::iter();
        match judge(self.comparison(None)) {
            Verdict::RollBack => (Verdict::RollBack, None),
            _ if let Some(class) = classes.find(|one| self.is_worse_in(*one)) => {
                (Verdict::RollBack, Some(class))
            }
            Verdict::Promote if self.leaves_doubt() => (Verdict::Wait, None),
            verdict => (verdict, None),
        }
    }

    fn is_worse_in(&self, class: Outcome) -> bool {
        let seen = self.comparison(Some(class));
        let counts = match class {
            Outcome::Success => false,
            // Other visitors came at another time, so only canaries that serve nobody are provably worse.
            _ if !self.has_measure() => {
                let serves_nobody = self.canaries.get(Outcome::Success) == 0;
                serves_nobody && self.requests() >= FEWEST_REQUESTS && is_newly_usual(seen)
            }
            Outcome::ClientError => is_newly_usual(seen),
            _ => true,
        };
        counts && is_worse(seen, SIGNIFICANCE)
    }

    /// Returns whether further requests may show that the canaries hang or lack pages.
    fn leaves_doubt(&self) -> bool {
        let abandoned = self.comparison(Some(Outcome::Abandoned));
        // A fixed margin would need thousands of requests on a site that many clients leave.
        let margin = LARGEST_EXCESS + rate(abandoned.old_errors, abandoned.old_requests) / 4.0;
        let may_hang = highest_excess(abandoned) >= margin;
        let may_lack_pages = is_newly_usual(self.comparison(Some(Outcome::ClientError)));
        self.has_measure() && self.requests() < MOST_REQUESTS && (may_hang || may_lack_pages)
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::network::requests::Outcome::{
        Abandoned, BrokenOff, ClientError, ServerError, Success,
    };
    use shoal_proto::object::rollout::Verdict::{Promote, RollBack, Wait};

    use super::*;

    /// Returns `all` attempts, which have succeeded except for `count`.
    fn among(class: Outcome, count: u64, all: u64) -> Outcomes {
        Outcomes::of(class, count).plus(Outcomes::of(Success, all - count))
    }

    #[test]
    fn clients_count_against_canaries_only_beside_the_old_tasks() {
        for (class, of_200, of_600, expected) in [
            (BrokenOff, 20, 0, (RollBack, None)),
            (Abandoned, 20, 0, (RollBack, Some(Abandoned))),
            (Abandoned, 4, 0, (Wait, None)),
            (Abandoned, 100, 300, (Promote, None)),
            (ClientError, 200, 60, (RollBack, Some(ClientError))),
            (ClientError, 80, 0, (Promote, None)),
            (ClientError, 200, 400, (Promote, None)),
        ] {
            let evidence = Evidence {
                canaries: among(class, of_200, 200),
                old: among(class, of_600, 600),
                ..Evidence::default()
            };
            assert_eq!(evidence.judge(), expected, "{evidence:?}");
        }
    }

    #[test]
    fn the_errors_of_old_tasks_hide_no_failures_of_another_class() {
        let evidence = Evidence {
            canaries: among(BrokenOff, 20, 200),
            old: among(ServerError, 60, 600),
            ..Evidence::default()
        };
        assert_eq!(evidence.judge(), (RollBack, Some(BrokenOff)));
    }

    #[test]
    fn open_long_polls_do_not_leave_a_canary_with_only_the_impatient_clients() {
        let mut evidence = Evidence {
            canaries: Outcomes::of(Abandoned, 30),
            old: among(Abandoned, 120, 600),
            ..Evidence::default()
        };
        evidence.canaries.begun = 200;
        assert_ne!(evidence.judge().0, RollBack);
        assert!(!evidence.is_settled());
    }

    #[test]
    fn a_single_replica_that_serves_nobody_is_compared_with_the_time_before() {
        for class in [ClientError, Abandoned] {
            for (of_200, of_600, expected) in
                [(200, 60, RollBack), (199, 60, Promote), (200, 500, Promote)]
            {
                let evidence = Evidence {
                    canaries: among(class, of_200, 200),
                    earlier: among(class, of_600, 600),
                    ..Evidence::default()
                };
                assert_eq!(evidence.judge().0, expected, "{evidence:?}");
            }
        }
    }
}
