//! Computes the netlink messages that change one ruleset into another.

use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::wire::{self, TableId};
use super::{Chain, Ruleset, Set};
use crate::netlink::Request;

/// Returns messages that replace the whole table.
pub(super) fn replace(table: TableId<'_>, wanted: &Ruleset) -> Vec<Request> {
    // Deleting a missing table would fail. The table is therefore created first.
    let mut out = vec![
        wire::table(wire::NEWTABLE, table),
        wire::table(wire::DELTABLE, table),
        wire::table(wire::NEWTABLE, table),
    ];

    fill(table, &Ruleset::default(), wanted, &mut out);
    out
}

/// Returns messages that change the ruleset `have` into `wanted`. Old rules and elements are
/// removed before new ones are added.
///
/// Returns `None` if a chain moved to another hook or a set changed its type. The kernel cannot
/// change these properties, so the caller must [`replace`] the table.
pub(super) fn difference(
    table: TableId<'_>,
    have: &Ruleset,
    wanted: &Ruleset,
) -> Option<Vec<Request>> {
    let moved = wanted.chains.iter().any(|(name, chain)| {
        have.chains
            .get(name)
            .is_some_and(|old| old.base != chain.base)
    });

    let retyped = wanted.sets.iter().any(|(name, set)| {
        have.sets
            .get(name)
            .is_some_and(|old| (&old.key, &old.values) != (&set.key, &set.values))
    });

    if moved || retyped {
        return None;
    }

    let mut out = Vec::new();
    fill(table, have, wanted, &mut out);
    Some(out)
}

fn fill(table: TableId<'_>, have: &Ruleset, wanted: &Ruleset, out: &mut Vec<Request>) {
    let mut next_set = 1;
    for (name, chain) in wanted
        .chains
        .iter()
        .filter(|(name, _)| !have.chains.contains_key(*name))
    {
        out.push(wire::new_chain(table, name, chain));
    }

    for (name, set) in wanted
        .sets
        .iter()
        .filter(|(name, _)| !have.sets.contains_key(*name))
    {
        out.push(wire::new_set(table, name, set, next_set));
        next_set += 1;
    }

    for (name, old) in &have.chains {
        if !old.rules.is_empty()
            && wanted
                .chains
                .get(name)
                .is_none_or(|new| changed_chain(old, new))
        {
            out.push(wire::flush_chain(table, name));
        }
    }

    for (name, old) in &have.sets {
        match wanted.sets.get(name) {
            Some(new) => remove_elements(table, name, old, new, out),
            None => wire::elements(wire::DELSETELEM, table, name, &old.elements, out),
        }
    }

    for (name, new) in &wanted.sets {
        add_elements(table, name, have.sets.get(name), new, out);
    }

    for (name, new) in &wanted.chains {
        if have
            .chains
            .get(name)
            .is_none_or(|old| changed_chain(old, new))
        {
            for rule in &new.rules {
                wire::new_rule(table, name, rule, &mut next_set, out);
            }
        }
    }

    for name in have
        .sets
        .keys()
        .filter(|name| !wanted.sets.contains_key(*name))
    {
        out.push(wire::delete_set(table, name));
    }

    for name in have
        .chains
        .keys()
        .filter(|name| !wanted.chains.contains_key(*name))
    {
        out.push(wire::delete_chain(table, name));
    }
}

fn changed_chain(old: &Arc<Chain>, new: &Arc<Chain>) -> bool {
    !Arc::ptr_eq(old, new) && old.rules != new.rules
}

fn remove_elements(
    table: TableId<'_>,
    name: &str,
    old: &Arc<Set>,
    new: &Arc<Set>,
    out: &mut Vec<Request>,
) {
    if Arc::ptr_eq(old, new) {
        return;
    }

    let changes = old.elements.diff(&new.elements);
    let gone = changes.filter_map(|change| match change {
        DiffItem::Add(..) => None,
        DiffItem::Update { old, .. } => Some(old),
        DiffItem::Remove(key, value) => Some((key, value)),
    });

    wire::elements(wire::DELSETELEM, table, name, gone, out);
}

fn add_elements(
    table: TableId<'_>,
    name: &str,
    old: Option<&Arc<Set>>,
    new: &Arc<Set>,
    out: &mut Vec<Request>,
) {
    let Some(old) = old else {
        return wire::elements(wire::NEWSETELEM, table, name, &new.elements, out);
    };

    let changes = old.elements.diff(&new.elements);
    let fresh = changes.filter_map(|change| match change {
        DiffItem::Add(key, value) => Some((key, value)),
        DiffItem::Update { new, .. } => Some(new),
        DiffItem::Remove(..) => None,
    });

    wire::elements(wire::NEWSETELEM, table, name, fresh, out);
}

#[cfg(test)]
mod tests {
    use super::super::{Datum, Elements, Value};

    /// The firewall relies on the comparison of maps that share their nodes.
    #[test]
    fn a_changed_copy_of_many_elements_shows_each_change() {
        let mut state = 1_u32;
        let mut elements = Elements::new();
        for round in 0..3000 {
            let before = elements.clone();
            let mut changed = std::collections::BTreeSet::new();
            for _ in 0..=round % 4 {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let key = vec![Datum::Port(u16::try_from(state >> 20).unwrap())];
                if elements.remove(&key).is_none() {
                    elements.insert(key.clone(), Value::None);
                }
                if !changed.remove(&key) {
                    changed.insert(key);
                }
            }
            assert_eq!(before.diff(&elements).count(), changed.len(), "{round}");
        }
    }
}
