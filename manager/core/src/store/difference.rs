//! The difference between two versions of the store, for a reader that the log of changes has left behind.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::{Event, Store};
use crate::store::change::Object;

impl Store {
    /// Returns one event for each object that differs from `old`. The comparison skips the branches that both versions
    /// share, so its cost grows with the difference.
    pub fn difference_from(&self, old: &Self) -> Vec<Event> {
        let cluster = (old.cluster != self.cluster).then(|| Event {
            version: self.version,
            before: old.cluster.clone().map(Object::from),
            after: self.cluster.clone().map(Object::from),
        });
        let tables = old.tables.iter().zip(&self.tables);
        tables
            .flat_map(|(old, new)| self.compare(old, new))
            .chain(self.compare(&old.tasks, &self.tasks))
            .chain(cluster)
            .collect()
    }

    fn compare<'a, K: Ord, T: PartialEq + Clone>(
        &'a self,
        old: &'a OrdMap<K, T>,
        new: &'a OrdMap<K, T>,
    ) -> impl Iterator<Item = Event>
    where
        Object: From<T>,
    {
        old.diff(new).map(|item| {
            let (before, after) = match item {
                DiffItem::Add(_, new) => (None, Some(new)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, old) => (Some(old), None),
            };
            Event {
                version: self.version,
                before: before.cloned().map(Object::from),
                after: after.cloned().map(Object::from),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use shoal_proto::id::NodeId;
    use shoal_proto::object::certificate::Certificate;
    use shoal_proto::object::{Cluster, Node};
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::store::change::{Change, ObjectKey};

    fn change((bits, is_put): (u128, bool)) -> Change {
        let id = NodeId::from_bits(bits);
        match is_put {
            true => Change::put(Node {
                id,
                ..Node::default()
            }),
            false => Change::delete(ObjectKey::Node(id)),
        }
    }

    #[test]
    fn the_difference_includes_certificates_and_the_cluster() {
        let mut new = Store::new();
        let changes = [
            Change::put(Certificate::default()),
            Change::put(Cluster::default()),
        ];
        new.apply(1, Timestamp(1), &changes).unwrap();

        let found = new.difference_from(&Store::new());
        let keys = Vec::from_iter(found.iter().filter_map(Event::key));
        assert_eq!(keys, Vec::from_iter(changes.iter().map(Change::key)));
    }

    #[test]
    fn the_difference_has_exactly_the_changed_objects() {
        let mut old = Store::new();
        let many = Vec::from_iter((0..2_000).map(|bits| change((bits * 2, true))));
        old.apply(1, Timestamp(1), &many).unwrap();

        proptest!(|(steps in prop::collection::vec((0..4_100_u128, any::<bool>()), 0..300))| {
            let mut new = old.clone();
            let changes = Vec::from_iter(steps.into_iter().map(change));
            new.apply(2, Timestamp(2), &changes).unwrap();

            let keys = changes.iter().map(Change::key);
            let expected = BTreeSet::from_iter(keys.filter(|key| old.get(*key) != new.get(*key)));
            let found = new.difference_from(&old);
            prop_assert!(found.iter().filter_map(Event::key).eq(expected));
        });
    }
}
