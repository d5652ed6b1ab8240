//! Merges a later file into an earlier one, and a service into its base.

use std::collections::BTreeMap;
use std::mem::take;

use crate::node::{Node, Tag, Value};
use crate::shape::{Identity, Shape};

/// Merges two canonical nodes. An extension has no shape. The tags of `later` stay in the result,
/// because a service that has extended its base may still have to override an earlier file.
pub(crate) fn merge(earlier: &mut Node, mut later: Node, shape: Option<&Shape>) {
    let shape = shape.map(Shape::bare);
    if later.tag.is_some() || is_replaced(earlier, &later, shape) {
        *earlier = later;
        return;
    }

    match (&mut earlier.value, &mut later.value) {
        (_, Value::Null) => {}
        (Value::Map(entries), Value::Map(additions)) => {
            for (key, node) in take(additions) {
                if let Some(entry) = entries.get_mut(&key) {
                    merge(entry, node, shape.and_then(|shape| shape.child(&key)));
                } else {
                    entries.insert(key, node);
                }
            }
        }
        (Value::List(items), Value::List(additions)) => {
            *items = lists(take(items), take(additions), shape);
        }
        _ => *earlier = later,
    }
}

fn is_replaced(earlier: &Node, later: &Node, shape: Option<&Shape>) -> bool {
    match shape {
        Some(Shape::Command | Shape::Test | Shape::Ulimit | Shape::Variable) => true,
        // The options of one log driver mean nothing to another.
        Some(Shape::Keys([("driver", _), ("options", _)], _)) => {
            let drivers = earlier.get("driver").zip(later.get("driver"));
            drivers.is_some_and(|(earlier, later)| earlier != later)
        }
        _ => false,
    }
}

fn lists(mut earlier: Vec<Node>, mut later: Vec<Node>, shape: Option<&Shape>) -> Vec<Node> {
    let identity = match shape {
        Some(Shape::List(_, identity)) => *identity,
        Some(Shape::Hosts) => Identity::Text,
        _ => Identity::None,
    };
    if identity != Identity::Subnet {
        earlier.append(&mut later);
        return distinct(earlier, identity);
    }

    for pool in &mut later {
        if let Some(same) = earlier
            .iter_mut()
            .find(|old| old.get("subnet") == pool.get("subnet"))
        {
            merge(same, take(pool), None);
            *pool = take(same);
        }
    }
    later
}

/// Puts each item in the place of an earlier item with the same identity.
pub(crate) fn distinct(items: Vec<Node>, identity: Identity) -> Vec<Node> {
    let mut places = BTreeMap::new();
    let mut kept = Vec::new();
    for item in items {
        let place = identify(&item, identity).map(|key| *places.entry(key).or_insert(kept.len()));
        match place.and_then(|place| kept.get_mut(place)) {
            Some(earlier) => *earlier = item,
            None => kept.push(item),
        }
    }
    kept
}

fn identify(item: &Node, identity: Identity) -> Option<String> {
    Some(match identity {
        Identity::None | Identity::Subnet => return None,
        Identity::Text => item.text()?.to_owned(),
        Identity::MountPoint => item.text()?.split(':').next()?.to_owned(),
        Identity::Key(key) => item.text_of(key)?.to_owned(),
        Identity::File(folder) => match item.text_of("target") {
            Some(target) => target.to_owned(),
            None => format!("{folder}{}", item.text_of("source")?),
        },
        Identity::Port => format!(
            "{}:{}:{}/{}",
            item.text_of("host_ip").unwrap_or("0.0.0.0"),
            item.text_of("published").unwrap_or_default(),
            item.get("target")?.scalar()?,
            item.text_of("protocol").unwrap_or("tcp"),
        ),
    })
}

/// Removes the values that were reset, and all tags.
pub(crate) fn settle(node: &mut Node) {
    node.tag = None;
    node.retain(&mut |_, child| {
        let is_kept = child.tag != Some(Tag::Reset);
        settle(child);
        is_kept
    });
}
