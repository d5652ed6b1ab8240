//! Derives the number of replicas from the samples since the last change of that number.
//!
//! ## Design notes
//! Growth needs two samples in a row above the tolerance. Shrinking leaves the peak of five minutes below the
//! tolerance. Noise would have to cross that whole gap twice in a row to make a service swing.

use std::collections::VecDeque;

const TOLERANCE: f64 = 0.1;
/// Number of samples in five minutes.
const CALM_SAMPLES: usize = 20;
/// A step may double the tasks that run, or add this many.
const SMALL_STEP: u64 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The load, as a number of tasks at their target.
    pub(super) demand: f64,
    /// False during an update, and if a part of the load is unknown. The known part can still justify growth.
    pub(super) allows_shrinking: bool,
    pub(super) replicas: u64,
    pub(super) warm_tasks: u64,
}

/// The newest sample comes first.
#[derive(Debug, Default)]
pub(super) struct Window(VecDeque<Sample>);

impl Window {
    /// Returns the wanted number of replicas, and the demand that justifies it; `None` if the number should stay.
    pub(super) fn add(&mut self, sample: Sample) -> Option<(u64, f64)> {
        self.0.retain(|one| one.replicas == sample.replicas);
        self.0.truncate(CALM_SAMPLES - 1);
        self.0.push_front(sample);
        self.growth(sample).or_else(|| self.shrinkage(sample))
    }

    fn growth(&self, newest: Sample) -> Option<(u64, f64)> {
        let lasting = newest.demand.min(self.0.get(1)?.demand);
        let is_overloaded = lasting > newest.replicas as f64 * (1.0 + TOLERANCE);

        // Requests pile up while new tasks lack a node or crash. Further replicas would not help then.
        let warm = newest.warm_tasks;
        let limit = warm + warm.max(SMALL_STEP);
        let wanted = (newest.demand.ceil() as u64).min(limit);
        (is_overloaded && warm > 0 && wanted > newest.replicas).then_some((wanted, newest.demand))
    }

    fn shrinkage(&self, newest: Sample) -> Option<(u64, f64)> {
        let is_known =
            self.0.len() == CALM_SAMPLES && self.0.iter().all(|one| one.allows_shrinking);
        let peak = self.0.iter().map(|one| one.demand).fold(0.0, f64::max);
        let wanted = (peak / (1.0 - TOLERANCE)).ceil() as u64;
        // A large service would otherwise lose one task after each calm spell.
        let is_worthwhile = wanted as f64 <= newest.replicas as f64 * (1.0 - TOLERANCE);
        (is_known && is_worthwhile).then_some((wanted, peak))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::decisions::testing::Dice;

    /// Returns the steps, each with the index of its sample. New tasks run at once.
    fn steps(mut replicas: u64, demands: impl IntoIterator<Item = f64>) -> Vec<(usize, u64)> {
        let mut window = Window::default();
        let mut steps = Vec::new();
        for (index, demand) in demands.into_iter().enumerate() {
            let sample = Sample {
                demand,
                allows_shrinking: true,
                replicas,
                warm_tasks: replicas,
            };
            if let Some((wanted, _)) = window.add(sample) {
                replicas = wanted;
                steps.push((index, wanted));
            }
        }
        steps
    }

    #[test]
    fn the_tolerance_and_a_single_spike_change_nothing() {
        assert_eq!(steps(20, [21.9; 50]), []);
        assert_eq!(steps(20, [16.3; 50]), []);
        assert_eq!(steps(4, [4.0, 40.0, 4.0, 40.0, 4.0]), []);
    }

    #[test]
    fn a_service_grows_in_doublings_and_shrinks_to_its_peak() {
        assert_eq!(steps(2, [20.0; 9]), [(1, 6), (3, 12), (5, 20)]);
        let fading = (0..60).map(|index| if index == 10 { 8.0 } else { 1.0 });
        assert_eq!(steps(20, fading), [(19, 9), (39, 2)]);
    }

    #[test]
    fn a_day_of_steady_noisy_load_makes_no_swing() {
        for seed in 0..100 {
            let mut dice = Dice(seed);
            let mean = 0.5 * 1.05_f64.powi(seed as i32);
            let start = 1 + (dice.unit() * 2.0 * mean) as u64;
            let day = (0..5760).map(|_| mean * (1.0 + 0.1 * dice.normal()));

            let mut numbers = vec![start];
            numbers.extend(steps(start, day).iter().map(|(_, replicas)| replicas));
            let swings = |three: &[u64]| three[0] > three[1] && three[1] < three[2];
            assert!(!numbers.windows(3).any(swings), "{mean}: {numbers:?}");
            assert!(numbers.len() <= 6, "{mean}: {numbers:?}");
        }
    }
}
