//! Fisher's exact test.

use std::f64::consts::TAU;

use shoal_proto::object::rollout::Comparison;

/// Returns the chance that the canaries get at least their share of all errors, if both versions are equally good.
/// Returns 1 unless the canaries have the higher rate of errors.
pub(super) fn chance(seen: Comparison) -> f64 {
    let mut canary_errors = seen.canary_errors as f64;
    let mut canary_successes = seen.canary_requests.saturating_sub(seen.canary_errors) as f64;
    let mut old_errors = seen.old_errors as f64;
    let mut old_successes = seen.old_requests.saturating_sub(seen.old_errors) as f64;
    if canary_errors * old_successes <= old_errors * canary_successes {
        return 1.0;
    }

    let this_table = ln_choose(canary_errors, canary_successes)
        + ln_choose(old_errors, old_successes)
        - ln_choose(canary_errors + old_errors, canary_successes + old_successes);
    let mut term = this_table.exp();
    let mut sum = 0.0;
    // Each further table moves one error to the canaries, and is less likely than the one before.
    while term > sum * 1e-9 {
        sum += term;
        canary_errors += 1.0;
        old_successes += 1.0;
        term *= canary_successes * old_errors / (canary_errors * old_successes);
        canary_successes -= 1.0;
        old_errors -= 1.0;
    }
    sum
}

/// Returns the logarithm of the number of orders in which these errors and successes can occur.
fn ln_choose(errors: f64, successes: f64) -> f64 {
    ln_factorial(errors + successes) - ln_factorial(errors) - ln_factorial(successes)
}

/// Stirling's series, which is off by less than 0.0001 from 2 on.
fn ln_factorial(n: f64) -> f64 {
    if n < 2.0 {
        return 0.0;
    }
    n * n.ln() - n + (TAU * n).ln() / 2.0 + 1.0 / (12.0 * n) - 1.0 / (360.0 * n.powi(3))
}

#[cfg(test)]
mod tests {
    use super::super::testing::seen;
    use super::*;

    /// The expected values are sums of exact fractions. The first is that of Fisher's lady who tastes tea.
    #[test]
    fn the_chances_are_those_of_the_hypergeometric_distribution() {
        for (comparison, exact) in [
            (seen((3, 4), (1, 4)), 17.0 / 70.0),
            (seen((5, 200), (0, 600)), 9.4029e-04),
            (seen((20, 200), (30, 600)), 1.1408e-02),
            (seen((600, 10000), (1500, 30000)), 7.0238e-05),
            (seen((2, 200), (6, 600)), 1.0),
            (seen((0, 0), (0, 0)), 1.0),
        ] {
            let found = chance(comparison);
            assert!(
                (found / exact - 1.0).abs() < 1e-3,
                "{comparison:?}: {found}"
            );
        }
    }
}
