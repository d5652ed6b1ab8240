//! Computes the netlink messages that change one ruleset into another.

use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::wire::{self, TableId};
use super::{Ruleset, Set};
use crate::netlink::Request;

/// Returns messages that replace the whole table.
pub(super) fn replace(table: TableId<'_>, wanted: &Ruleset, next_set: &mut u32) -> Vec<Request> {
    // Deleting a missing table would fail. The table is therefore created first.
    let mut out = vec![
        wire::table(wire::NEWTABLE, table),
        wire::table(wire::DELTABLE, table),
        wire::table(wire::NEWTABLE, table),
    ];

    fill(table, &Ruleset::default(), wanted, next_set, &mut out);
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
    next_set: &mut u32,
) -> Option<Vec<Request>> {
    let moved = have
        .chains
        .diff(&wanted.chains)
        .any(|change| matches!(change, DiffItem::Update { old, new } if old.1.base != new.1.base));
    let retyped = wanted.sets.iter().any(|(name, set)| {
        have.sets
            .get(name)
            .is_some_and(|old| (&old.key, &old.values) != (&set.key, &set.values))
    });

    if moved || retyped {
        return None;
    }

    let mut out = Vec::new();
    fill(table, have, wanted, next_set, &mut out);
    Some(out)
}

fn fill(
    table: TableId<'_>,
    have: &Ruleset,
    wanted: &Ruleset,
    next_set: &mut u32,
    out: &mut Vec<Request>,
) {
    let mut flushed = Vec::new();
    let mut filled = Vec::new();
    let mut deleted = Vec::new();
    for change in have.chains.diff(&wanted.chains) {
        match change {
            DiffItem::Add(name, chain) => {
                out.push(wire::new_chain(table, name, chain));
                filled.push((name, chain));
            }
            DiffItem::Update { old, new } => {
                flushed.push(old);
                filled.push(new);
            }
            DiffItem::Remove(name, chain) => {
                flushed.push((name, chain));
                deleted.push(name);
            }
        }
    }

    for (name, set) in wanted
        .sets
        .iter()
        .filter(|(name, _)| !have.sets.contains_key(*name))
    {
        out.push(wire::new_set(table, name, set, *next_set));
        *next_set = next_set.wrapping_add(1);
    }

    flushed.retain(|(_, old)| !old.rules.is_empty());
    out.extend(
        flushed
            .iter()
            .map(|(name, _)| wire::flush_chain(table, name)),
    );

    for (name, old) in &have.sets {
        match wanted.sets.get(name) {
            Some(new) => remove_elements(table, name, old, new, out),
            None => wire::elements(wire::DELSETELEM, table, name, &old.elements, out),
        }
    }

    for (name, new) in &wanted.sets {
        add_elements(table, name, have.sets.get(name), new, out);
    }

    for (name, chain) in filled {
        for rule in &chain.rules {
            wire::new_rule(table, name, rule, next_set, out);
        }
    }

    for name in have
        .sets
        .keys()
        .filter(|name| !wanted.sets.contains_key(*name))
    {
        out.push(wire::delete_set(table, name));
    }

    out.extend(deleted.iter().map(|name| wire::delete_chain(table, name)));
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
