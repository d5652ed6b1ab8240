//! Follows a trial of the tunnel, after which the cluster encrypts all networks.

use std::collections::BTreeSet;

use shoal_proto::id::NodeId;
use shoal_proto::network::encryption::PassedTrial;

#[derive(Debug, Default)]
pub(super) struct Trial {
    /// The report to earn; `None` outside a trial.
    aim: Option<PassedTrial>,
    /// The peers that have answered their last probe of full size.
    reached: BTreeSet<NodeId>,
}

impl Trial {
    /// Answers from before the trial, or on another port, do not count.
    pub(super) fn aim_at(&mut self, aim: Option<PassedTrial>) {
        if self.aim.as_ref().map(|old| old.port) != aim.as_ref().map(|new| new.port) {
            self.reached.clear();
        }
        self.aim = aim;
    }

    pub(super) fn note(&mut self, peer: NodeId, has_answered: bool) {
        if has_answered && self.aim.is_some() {
            self.reached.insert(peer);
        } else {
            self.reached.remove(&peer);
        }
    }

    pub(super) fn passed(&self) -> Option<PassedTrial> {
        let aim = self.aim.as_ref();
        aim.filter(|aim| aim.neighbours.is_subset(&self.reached))
            .cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_answers_on_the_present_port_count() {
        let peer = NodeId::from_bits(2);
        let aim = |port| {
            let neighbours = [peer].into();
            Some(PassedTrial { port, neighbours })
        };
        let mut trial = Trial::default();
        trial.note(peer, true);
        trial.aim_at(aim(7946));
        assert_eq!(trial.passed(), None);

        for (has_answered, expected) in [(true, aim(7946)), (false, None), (true, aim(7946))] {
            trial.note(peer, has_answered);
            assert_eq!(trial.passed(), expected);
        }
        trial.aim_at(aim(7947));
        assert_eq!(trial.passed(), None);
    }
}
