//! The elements that bridges have in the host's sets. They are kept between two changes of the rules, so that
//! a change builds and compares only the elements of the bridges that it concerns.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine_sys::nft::{Datum, Elements, Kind, Set, Value, Values, Verdict};

use super::host::BridgeRules;
use super::names;
use crate::addresses::gateway_mode::GatewayMode;

#[derive(Debug, Default)]
pub struct BridgeSets {
    bridges: Vec<BridgeRules>,
    /// Elements of `bridges`, by the name of their set.
    sets: BTreeMap<String, Elements>,
}

impl BridgeSets {
    /// Changes the elements to those of `bridges`. This is fastest if their order stays the same.
    pub(super) fn update(&mut self, bridges: &[BridgeRules]) {
        let is_equal = |(old, new): &(&BridgeRules, &BridgeRules)| old == new;
        let pairs = self.bridges.iter().zip(bridges);
        let start = pairs.take_while(is_equal).count();
        let (old, new) = (&self.bridges[start..], &bridges[start..]);
        let pairs = old.iter().rev().zip(new.iter().rev());
        let end = pairs.take_while(is_equal).count();
        let (old, new) = (start..self.bridges.len() - end, &new[..new.len() - end]);

        let gone: Vec<_> = self.bridges.splice(old, new.iter().cloned()).collect();
        for (name, key, _) in gone.iter().flat_map(elements_of) {
            self.sets.entry(name).or_default().remove(&key);
        }

        // The options of the default bridge can give it the link or the subnet of another network.
        let links: BTreeSet<_> = gone.iter().map(|bridge| &bridge.link).collect();
        let subnets: BTreeSet<_> = gone.iter().map(|bridge| bridge.subnet).collect();
        let is_twin =
            |one: &&BridgeRules| links.contains(&one.link) || subnets.contains(&one.subnet);
        let added = new.iter().chain(bridges.iter().filter(is_twin));
        for (name, key, value) in added.flat_map(elements_of) {
            self.sets.entry(name).or_default().insert(key, value);
        }
    }

    /// Returns a plain set.
    pub(super) fn set(&self, name: &str, key: &[Kind]) -> Set {
        Set {
            key: key.to_vec(),
            values: Values::None,
            elements: self.sets.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Returns a map from links to verdicts.
    pub(super) fn verdicts(&self, name: &str) -> Set {
        Set {
            values: Values::Verdicts,
            ..self.set(name, &[Kind::Interface])
        }
    }
}

/// Returns the elements of a bridge, each with the name of its set.
fn elements_of(bridge: &BridgeRules) -> Vec<(String, Vec<Datum>, Value)> {
    let link = || Datum::Interface(bridge.link.clone());
    let jump = |chain: &str| Value::Verdict(Verdict::Jump(chain.to_owned()));

    let mut elements = Vec::new();
    let mut add = |name: &str, key, value| elements.push((name.to_owned(), key, value));
    add(names::BRIDGES, vec![link()], Value::None);
    if let Some(subnet) = bridge.subnet {
        let address = || Datum::Address(subnet.network());
        add(
            &names::subnets(subnet.prefix_len()),
            vec![address(), link()],
            Value::None,
        );
        if bridge.hides_containers() {
            add(
                &names::masquerade(subnet.prefix_len()),
                vec![address()],
                Value::None,
            );
        }
    }
    if bridge.internal {
        add(names::INWARD, vec![link()], jump(names::TO_INTERNAL));
        add(names::OUTWARD, vec![link()], jump(names::FROM_INTERNAL));
        add(names::CLOSED, vec![link()], Value::None);
        add(names::INTERNAL, vec![link(), link()], Value::None);
    } else if bridge.mode == GatewayMode::Routed {
        add(names::INWARD, vec![link()], jump(names::TO_ROUTED));
        add(names::ROUTED, vec![link(), link()], Value::None);
    } else if bridge.mode == GatewayMode::NatUnprotected {
        add(names::INWARD, vec![link()], jump(names::TO_UNPROTECTED));
        add(names::UNPROTECTED, vec![link()], Value::None);
    } else {
        add(names::INWARD, vec![link()], jump(names::TO_NETWORK));
    }
    if bridge.icc {
        add(names::NEIGHBOURS, vec![link(), link()], Value::None);
    }
    if bridge.mode == GatewayMode::Isolated {
        add(names::ISOLATED, vec![link()], Value::None);
    }
    elements
}

#[cfg(test)]
mod tests {
    use super::super::host::HostRules;
    use super::*;

    #[test]
    fn kept_elements_give_the_same_rules_as_new_ones() {
        let bridge = |number: u32, flags: u32| BridgeRules {
            link: format!("br-{number}"),
            subnet: format!("10.{}.0.0/{}", number % 3, 16 + number % 3)
                .parse()
                .ok(),
            internal: flags & 1 != 0,
            mode: [
                GatewayMode::Nat,
                GatewayMode::Routed,
                GatewayMode::Isolated,
                GatewayMode::NatUnprotected,
            ][flags as usize / 2 % 4],
            icc: flags & 4 != 0,
            masquerade: flags & 8 != 0,
            source: None,
        };
        // The bits of `present` say which of four bridges exist.
        let rules = |present: u32, flags: u32| HostRules {
            bridges: (0..4)
                .filter(|number| present >> number & 1 != 0)
                .map(|number| bridge(number, flags * number))
                .collect(),
            ..HostRules::default()
        };

        let mut kept = BridgeSets::default();
        for (before, after) in (0..16).flat_map(|before| (0..16).map(move |after| (before, after)))
        {
            for wanted in [
                rules(before, before),
                rules(after, before),
                rules(after, after),
            ] {
                let fresh = wanted.ruleset(&mut BridgeSets::default(), &mut Default::default());
                assert_eq!(wanted.ruleset(&mut kept, &mut Default::default()), fresh);
            }
        }
    }
}
