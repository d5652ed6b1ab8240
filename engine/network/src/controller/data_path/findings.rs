//! Chooses the probes of each round, and judges their results.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use shoal_proto::id::NodeId;
use shoal_proto::object::host_network::{PathFault, SMALLEST_PATH_MTU};

use super::Peers;

/// Number of peers whose turn comes in one round.
const TURNS: usize = 4;
/// Largest number of failing peers that are probed in every round. Further ones are not reported.
const FAILING_LIMIT: usize = 8;
/// Number of failed rounds in a row that make a fault. The managers notice a lost node in less time.
pub(super) const ROUNDS: u32 = 8;
/// Usual MTUs of clouds and tunnels in bytes.
const USUAL_MTUS: [u32; 14] = [
    1000, 1200, 1280, 1300, 1350, 1380, 1400, 1420, 1440, 1450, 1460, 1480, 1492, 1500,
];

/// Rounds in a row in which a path has failed in the same way.
#[derive(Debug, Default)]
struct Streak {
    rounds: u32,
    /// Size in bytes of the largest probe that has passed; 0 if none has.
    carried: u32,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The peer whose turn came last; `None` before the first round.
    last: Option<NodeId>,
    failing: BTreeMap<NodeId, Streak>,
}

impl Findings {
    /// Returns the peers to probe, each with the sizes of its probes. The turns begin after the `own` id, so
    /// that the nodes do not all probe the same peer at once.
    pub(super) fn next_round(&mut self, own: NodeId, peers: &Peers) -> BTreeMap<NodeId, Vec<u32>> {
        self.failing.retain(|id, _| peers.contains_key(id));
        let last = self.last.unwrap_or(own);
        let order = peers
            .range((Excluded(last), Unbounded))
            .chain(peers.range(..=last));
        let turns: Vec<NodeId> = order.take(TURNS).map(|(id, _)| *id).collect();
        self.last = turns.last().copied();

        let due = turns.iter().chain(self.failing.keys());
        due.map(|id| (*id, self.sizes(*id, peers[id].needed)))
            .collect()
    }

    fn sizes(&self, peer: NodeId, needed: u32) -> Vec<u32> {
        let mut sizes = vec![SMALLEST_PATH_MTU, needed];
        if let Some(streak) = self.failing.get(&peer).filter(|one| one.carried > 0) {
            let untested = streak.carried + 1..needed;
            sizes.extend(USUAL_MTUS.iter().filter(|mtu| untested.contains(*mtu)));
        }
        sizes
    }

    /// Records the size of the largest probe that a peer has answered in a round, or 0.
    pub(super) fn note(&mut self, peer: NodeId, carried: u32, needed: u32) {
        let earlier = self.failing.remove(&peer);
        if carried >= needed || self.failing.len() >= FAILING_LIMIT {
            return;
        }

        let alike = earlier.filter(|streak| (streak.carried == 0) == (carried == 0));
        let mut streak = alike.unwrap_or_default();
        streak.rounds = streak.rounds.saturating_add(1);
        streak.carried = streak.carried.max(carried);
        self.failing.insert(peer, streak);
    }

    pub(super) fn faults(&self) -> BTreeMap<NodeId, PathFault> {
        let lasting = self.failing.iter().filter(|(_, one)| one.rounds >= ROUNDS);
        let faults = lasting.map(|(id, streak)| match streak.carried {
            0 => (*id, PathFault::Blocked),
            mtu => (*id, PathFault::Narrow { mtu }),
        });
        faults.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::Peer;
    use super::*;

    /// Runs rounds with `count` peers over paths of this MTU. Returns the probed peers.
    fn run(findings: &mut Findings, count: u128, rounds: u32, mtu: u32) -> BTreeSet<NodeId> {
        let peer = Peer {
            addr: [192, 0, 2, 1].into(),
            host: [192, 0, 2, 1].into(),
            needed: 1500,
            is_probed: true,
        };
        let peers = (1..=count)
            .map(|id| (NodeId::from_bits(id * 2), peer))
            .collect();
        let mut probed = BTreeSet::new();
        for _ in 0..rounds {
            let due = findings.next_round(NodeId::from_bits(77), &peers);
            assert!(due.len() <= TURNS + FAILING_LIMIT);
            for (id, sizes) in due {
                let carried = sizes.into_iter().filter(|size| *size <= mtu).max();
                findings.note(id, carried.unwrap_or(0), peer.needed);
                probed.insert(id);
            }
        }
        probed
    }

    #[test]
    fn only_lasting_faults_of_present_peers_count() {
        let mut findings = Findings::default();
        for (peers, rounds, mtu, expected) in [
            (1, ROUNDS - 1, 0, None),
            (1, 1, 1500, None),
            (1, ROUNDS - 1, 0, None),
            (1, 1, 0, Some(PathFault::Blocked)),
            (1, 1, 1410, None),
            (1, ROUNDS, 1410, Some(PathFault::Narrow { mtu: 1400 })),
            (1, 1, 1500, None),
            (1, ROUNDS, 0, Some(PathFault::Blocked)),
            (0, 1, 0, None),
        ] {
            run(&mut findings, peers, rounds, mtu);
            assert_eq!(findings.faults().into_values().next(), expected);
        }
    }

    #[test]
    fn every_peer_gets_its_turn_at_a_bounded_rate() {
        let mut findings = Findings::default();
        assert_eq!(run(&mut findings, 5000, 1250, 0).len(), 5000);
        assert_eq!(findings.faults().len(), FAILING_LIMIT);
    }
}
