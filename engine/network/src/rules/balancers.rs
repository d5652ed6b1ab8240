//! Keeps the chains and set elements of load balancers from one ruleset to the next.
//!
//! A network can have thousands of services. Only those that differ are built again, and the new ruleset shares the
//! others with the last one, so that the comparison of the two skips them.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use shoal_engine_sys::nft::{
    Chain, Chains, Datum, Elements, Kind, Rule, Set, Value, Values, Verdict,
};
use shoal_proto::assignment::cluster_network::changes;

/// What one virtual address or one port adds to a ruleset.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    chain: Option<(String, Vec<Rule>)>,
    elements: Vec<(&'static str, Vec<Datum>, Value)>,
}

impl Balancer {
    /// Returns a balancer whose `key` in a verdict map leads to its own chain.
    pub(super) fn served(
        map: &'static str,
        key: Vec<Datum>,
        chain: String,
        rules: Vec<Rule>,
    ) -> Self {
        let jump = Value::Verdict(Verdict::Jump(chain.clone()));
        Self {
            chain: Some((chain, rules)),
            elements: vec![(map, key, jump)],
        }
    }

    pub(super) fn add_keys(
        &mut self,
        set: &'static str,
        keys: impl IntoIterator<Item = Vec<Datum>>,
    ) {
        self.elements
            .extend(keys.into_iter().map(|key| (set, key, Value::None)));
    }
}

#[derive(Debug, Clone)]
pub struct Balancers<K: Ord, V> {
    sources: Vec<OrdMap<K, V>>,
    rotation: u64,
    chains: Chains,
    sets: BTreeMap<&'static str, Elements>,
    /// Number of the balancers that need each element.
    counts: BTreeMap<(&'static str, Vec<Datum>), usize>,
}

impl<K: Ord, V> Default for Balancers<K, V> {
    fn default() -> Self {
        Self {
            sources: Vec::new(),
            rotation: 0,
            chains: Chains::new(),
            sets: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone, V: PartialEq + Clone> Balancers<K, V> {
    /// Moves to the balancers of these maps. Apart from the rotation, `build` must depend only on its arguments.
    pub(super) fn follow(
        &mut self,
        wanted: &[OrdMap<K, V>],
        rotation: u64,
        build: impl Fn(&K, &V) -> Balancer,
    ) {
        if rotation != self.rotation {
            *self = Self {
                rotation,
                ..Self::default()
            };
        }

        let known = std::mem::replace(&mut self.sources, wanted.to_vec());
        let empty = OrdMap::new();
        let mut added = Vec::new();
        for index in 0..known.len().max(wanted.len()) {
            let [old, new] = [&known[..], wanted].map(|maps| maps.get(index).unwrap_or(&empty));
            for (key, old, new) in changes(old, new) {
                self.remove(old.map(|old| build(key, old)).unwrap_or_default());
                added.extend(new.map(|new| build(key, new)));
            }
        }

        // A key may have moved to another map, so the additions come last.
        added.into_iter().for_each(|balancer| self.add(balancer));
    }

    fn add(&mut self, balancer: Balancer) {
        if let Some((name, rules)) = balancer.chain {
            self.chains.insert(name, Arc::new(Chain::regular(rules)));
        }
        for (set, key, value) in balancer.elements {
            *self.counts.entry((set, key.clone())).or_default() += 1;
            self.sets.entry(set).or_default().insert(key, value);
        }
    }

    fn remove(&mut self, balancer: Balancer) {
        if let Some((name, _)) = balancer.chain {
            self.chains.remove(&name);
        }
        for (set, key, _) in balancer.elements {
            let element = (set, key);
            match self.counts.remove(&element) {
                Some(count @ 2..) => drop(self.counts.insert(element, count - 1)),
                _ => drop(self.sets.entry(set).or_default().remove(&element.1)),
            }
        }
    }

    /// A ruleset has to begin with these chains, because adding them one by one would lose their sharing.
    pub(super) fn chains(&self) -> Chains {
        self.chains.clone()
    }

    pub(super) fn set(&self, name: &str, key: &[Kind], values: Values) -> Set {
        Set {
            key: key.to_vec(),
            values,
            elements: self.sets.get(name).cloned().unwrap_or_default(),
        }
    }

    pub(super) fn has_elements(&self, name: &str) -> bool {
        self.sets
            .get(name)
            .is_some_and(|elements| !elements.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Ports with an even value have a chain, and all share few elements.
    fn build(port: &u16, value: &u16) -> Balancer {
        let mut balancer = match value % 2 {
            0 => Balancer::served(
                "map",
                vec![Datum::Port(*port)],
                format!("c{port}"),
                Vec::new(),
            ),
            _ => Balancer::default(),
        };
        balancer.add_keys("shared", [vec![Datum::Port(*value)]]);
        balancer
    }

    fn contents(balancers: &Balancers<u16, u16>) -> (Chains, [Set; 2]) {
        let sets = ["map", "shared"].map(|name| balancers.set(name, &[], Values::None));
        (balancers.chains(), sets)
    }

    proptest! {
        #[test]
        fn following_changes_equals_a_new_beginning(
            versions in prop::collection::vec((prop::collection::btree_map(0..12u16, 0..4u16, 0..9), 1..4u16), 1..6),
        ) {
            let mut kept = Balancers::default();
            for (ports, count) in versions {
                let part = |rest| ports.clone().into_iter().filter(|(port, _)| port % count == rest).collect();
                let maps = Vec::from_iter((0..count).map(part));
                let mut fresh = Balancers::default();
                fresh.follow(&maps, 0, build);
                kept.follow(&maps, 0, build);
                prop_assert_eq!(contents(&kept), contents(&fresh));
            }
        }
    }
}
