//! Seeded chance and short forms for the tests of decisions.

use shoal_proto::network::requests::{Outcome, Outcomes};
use shoal_proto::object::rollout::Comparison;

/// The chances of outcomes. The other requests succeed.
pub(crate) type Mix = [(Outcome, f64)];

/// The generator SplitMix64, with its seed.
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    /// Returns a number from 0 to 1.
    pub(crate) fn unit(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as f64 / u64::MAX as f64
    }

    pub(crate) fn outcomes(&mut self, requests: u64, mix: &Mix) -> Outcomes {
        let mut all = Outcomes::default();
        for _ in 0..requests {
            let mut rest = self.unit();
            let drawn = mix.iter().find(|(_, chance)| {
                rest -= chance;
                rest < 0.0
            });
            all.begun += 1;
            all.ended[drawn.map_or(Outcome::Success, |one| one.0) as usize] += 1;
        }
        all
    }

    /// Returns a nearly normal number with the mean 0 and the standard deviation 1.
    pub(crate) fn normal(&mut self) -> f64 {
        (0..12).map(|_| self.unit()).sum::<f64>() - 6.0
    }
}

/// Each pair has the errors and the requests.
pub(crate) fn seen(canaries: (u64, u64), old: (u64, u64)) -> Comparison {
    Comparison {
        canary_errors: canaries.0,
        canary_requests: canaries.1,
        old_errors: old.0,
        old_requests: old.1,
    }
}
