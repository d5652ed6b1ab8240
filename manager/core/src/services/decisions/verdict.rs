//! Concludes from the errors of canaries and old tasks.
//!
//! ## Design notes
//! A fixed limit of errors would blame the canaries for a failing database, and for bad luck: with 1 % of errors
//! everywhere, a quarter of all good versions has more than one error in 100 requests. So the canaries are compared
//! with the old tasks, and both verdicts need evidence. Each look at the figures is another chance of a wrong
//! rollback, so the next look waits for twice as many requests.

use shoal_proto::network::requests::Outcome;
use shoal_proto::object::rollout::{Comparison, Verdict};

use super::fisher;

/// Number of the canaries' requests at the first look, which can only roll back.
const FIRST_LOOK: u64 = 50;
/// A promotion needs this many requests.
pub(super) const FEWEST_REQUESTS: u64 = 200;
/// Canaries that are not provably worse after this many requests are promoted.
pub(super) const MOST_REQUESTS: u64 = 3200;

/// A rollback needs this many errors, this much more in the rate of errors, and a chance of bad luck below this.
const FEWEST_ERRORS: u64 = 5;
const SMALLEST_EXCESS: f64 = 0.01;
const SIGNIFICANCE: f64 = 0.001;

/// An early promotion needs 99 % confidence that the canaries' rate of errors is not higher by this much.
pub(super) const LARGEST_EXCESS: f64 = 0.03;
const STANDARD_ERRORS: f64 = 2.33;

/// Fewer requests of old tasks are no measure, unless the canaries have few, too.
const FEWEST_OLD_REQUESTS: u64 = 100;
/// The rate of errors that is allowed without a measure, as in a service with one replica.
const ALLOWED_RATE: f64 = 0.05;

/// Returns the number of the canaries' requests at which the look after one at `requests` is due.
pub(super) fn next_look(requests: u64) -> u64 {
    if requests < FIRST_LOOK {
        return FIRST_LOOK;
    }
    let factor = (requests / FEWEST_REQUESTS + 1).next_power_of_two();
    FEWEST_REQUESTS.saturating_mul(factor)
}

pub(super) fn judge(seen: Comparison) -> Verdict {
    let (seen, largest_excess) = match lacks_measure(seen) {
        true => (against_allowed_rate(seen), 0.0),
        false => (seen, LARGEST_EXCESS),
    };

    match seen.canary_requests {
        _ if is_worse(seen, SIGNIFICANCE) => Verdict::RollBack,
        MOST_REQUESTS.. => Verdict::Promote,
        FEWEST_REQUESTS.. if highest_excess(seen) < largest_excess => Verdict::Promote,
        _ => Verdict::Wait,
    }
}

pub(super) fn is_worse(seen: Comparison, significance: f64) -> bool {
    let canary_rate = rate(seen.canary_errors, seen.canary_requests);
    seen.canary_errors >= FEWEST_ERRORS
        && canary_rate > rate(seen.old_errors, seen.old_requests) + SMALLEST_EXCESS
        && fisher::chance(seen) < significance
}

pub(super) fn rate(errors: u64, requests: u64) -> f64 {
    errors as f64 / requests.max(1) as f64
}

pub(super) fn lacks_measure(seen: Comparison) -> bool {
    seen.old_requests < FEWEST_OLD_REQUESTS.min(seen.canary_requests / 10)
}

/// Replaces the old tasks by imagined ones with so many requests that their rate of errors is certain.
fn against_allowed_rate(seen: Comparison) -> Comparison {
    const REQUESTS: u64 = 1_000_000;
    let allowed = rate(seen.old_errors, seen.old_requests).max(ALLOWED_RATE);
    Comparison {
        old_requests: REQUESTS,
        old_errors: (allowed * REQUESTS as f64) as u64,
        ..seen
    }
}

/// Returns the upper end of Agresti and Caffo's interval for the difference of the rates, which holds without errors, too.
pub(super) fn highest_excess(seen: Comparison) -> f64 {
    let estimate = |errors: u64, requests: u64| {
        let requests = requests as f64 + 2.0;
        let rate = (errors as f64 + 1.0) / requests;
        (rate, rate * (1.0 - rate) / requests)
    };
    let (canary_rate, canary_variance) = estimate(seen.canary_errors, seen.canary_requests);
    let (old_rate, old_variance) = estimate(seen.old_errors, seen.old_requests);
    canary_rate - old_rate + STANDARD_ERRORS * (canary_variance + old_variance).sqrt()
}

/// Returns the figures as text for users. `class` is the only outcome that they count, if there is one.
pub(crate) fn figures(seen: Comparison, class: Option<Outcome>) -> String {
    let errors = match class {
        None | Some(Outcome::Success) => "errors",
        Some(Outcome::ClientError) => "answers with 4xx",
        Some(Outcome::ServerError) => "answers with 5xx",
        Some(Outcome::BrokenOff) => "broken answers",
        Some(Outcome::Refused) => "refused connections",
        Some(Outcome::Abandoned) => "clients that gave up waiting",
    };
    format!(
        "{} {errors} in {} requests of the canaries, against {} in {} of the old tasks",
        seen.canary_errors, seen.canary_requests, seen.old_errors, seen.old_requests
    )
}

/// Returns the reason why the figures allow no verdict yet, as text for users.
pub(crate) fn shortage(seen: Comparison) -> String {
    let needed = next_look(seen.canary_requests).max(FEWEST_REQUESTS);
    format!(
        "update waits until its canaries have had {needed} requests (so far {})",
        figures(seen, None)
    )
}

#[cfg(test)]
mod tests {
    use super::super::testing::seen;
    use super::*;

    #[test]
    fn each_look_needs_twice_the_requests() {
        let looks = [0, 49, 50, 199, 200, 399, 400, 799, 800, 5000].map(next_look);
        assert_eq!(looks, [50, 50, 200, 200, 400, 400, 800, 800, 1600, 6400]);
    }

    #[test]
    fn both_verdicts_need_evidence() {
        for (canaries, old, expected) in [
            ((0, 199), (0, 600), Verdict::Wait),
            ((0, 200), (0, 600), Verdict::Promote),
            ((50, 50), (0, 150), Verdict::RollBack),
            ((4, 50), (0, 5000), Verdict::Wait),
            ((14, 200), (30, 600), Verdict::Wait),
            // The database fails for both versions.
            ((200, 200), (600, 600), Verdict::Promote),
            // The difference is certain, but too small.
            ((500, 100_000), (0, 300_000), Verdict::Promote),
            // No old task is left, or the old tasks get almost no requests.
            ((1, 200), (0, 0), Verdict::Promote),
            ((10, 200), (0, 0), Verdict::Wait),
            ((30, 200), (0, 0), Verdict::RollBack),
            ((1600, 3200), (0, 3), Verdict::RollBack),
        ] {
            assert_eq!(judge(seen(canaries, old)), expected, "{canaries:?} {old:?}");
        }
    }
}
