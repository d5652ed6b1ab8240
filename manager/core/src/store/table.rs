//! The tables that hold the objects, one for each [kind](super::kinds).
//!
//! ## Design notes
//! A table holds [`Object`]s, not the type of its kind, because the compiler would copy the code of the map for each
//! type. Two kinds leave their tables empty: there is only one cluster, and a million tasks need smaller entries.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use imbl::OrdMap;
use shoal_proto::id::Id;

use super::Store;
use super::kinds::{Kind, Object, ObjectKey};

/// The objects of one kind, by the bits of their ids.
pub(super) type Table = OrdMap<u128, Object>;

impl Store {
    /// Finds no task and no cluster: use [`Store::task`] and [`Store::cluster`].
    pub(super) fn find<T: Kind>(&self, id: T::Id) -> Option<&Arc<T>> {
        self.tables[T::ROW].get(&id.bits()).and_then(T::of)
    }

    /// All objects of a kind, ordered by id.
    #[expect(clippy::expect_used, reason = "`insert` chooses the table by the kind")]
    pub(super) fn all<T: Kind>(&self) -> impl ExactSizeIterator<Item = &Arc<T>> {
        let objects = self.tables[T::ROW].values();
        objects.map(|object| T::of(object).expect("an object of the table's kind"))
    }

    /// The other objects of a kind in the order of their ids, beginning after `id` and ending before it.
    pub(super) fn around<T: Kind>(&self, id: T::Id) -> impl DoubleEndedIterator<Item = &Arc<T>> {
        let table = &self.tables[T::ROW];
        let later = table.range((Excluded(id.bits()), Unbounded));
        let objects = later.chain(table.range(..id.bits()));
        objects.filter_map(|(_, object)| T::of(object))
    }

    pub fn get(&self, key: ObjectKey) -> Option<Object> {
        let (row, bits) = key.parts();
        match key {
            ObjectKey::Cluster(id) => {
                let cluster = self.cluster.clone().filter(|cluster| cluster.id == id);
                cluster.map(Object::Cluster)
            }
            ObjectKey::Task(id) => self.task(id).cloned().map(Object::Task),
            _ => self.tables[row].get(&bits).cloned(),
        }
    }

    /// Changes neither the indexes nor the log.
    pub(super) fn insert(&mut self, object: Object) {
        let (row, bits) = object.key().parts();
        match object {
            Object::Cluster(cluster) => {
                self.index.routes.cluster_changed(&cluster.spec);
                self.cluster = Some(cluster);
            }
            Object::Task(task) => drop(self.tasks.insert(task.id, task)),
            _ => drop(self.tables[row].insert(bits, object)),
        }
    }

    /// Changes neither the indexes nor the log. The cluster is never removed.
    pub(super) fn remove(&mut self, key: ObjectKey) -> Option<Object> {
        let (row, bits) = key.parts();
        match key {
            ObjectKey::Task(id) => self.tasks.remove(&id).map(Object::Task),
            _ => self.tables[row].remove(&bits),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::backup::Protection;
    use shoal_proto::object::certificate::Certificate;
    use shoal_proto::object::image::{KeptImage, Tag};
    use shoal_proto::object::problem::ProblemRecord;
    use shoal_proto::object::problem::receiver::Receiver;
    use shoal_proto::object::stack::Stack;
    use shoal_proto::object::{Cluster, Config, Network, Node, Secret, Service};
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::store::change::Change;
    use crate::store::check_indexes;

    /// Several kinds share the bits of their ids here.
    #[test]
    fn each_kind_is_written_snapshotted_in_order_and_deleted() {
        let in_snapshot: [Object; 13] = [
            Cluster::default().into(),
            Network::default().into(),
            Node::default().into(),
            Secret::default().into(),
            Config::default().into(),
            Service::default().into(),
            Tag::default().into(),
            KeptImage::default().into(),
            Stack::default().into(),
            Protection::default().into(),
            Certificate::default().into(),
            ProblemRecord::default().into(),
            Receiver::default().into(),
        ];
        let keys = in_snapshot.each_ref().map(Object::key);
        let puts = Vec::from_iter(in_snapshot.into_iter().rev().map(Change::put));
        let mut store = Store::new();
        store.apply(1, Timestamp(10), &puts).unwrap();
        store.apply(2, Timestamp(20), &puts).unwrap();

        check_indexes(&store);
        assert!(store.small_objects().iter().map(Object::key).eq(keys));
        for key in keys {
            let meta = *store.get(key).unwrap().meta();
            assert_eq!(
                (meta.version, meta.created_at.0, meta.updated_at.0),
                (2, 10, 20),
                "{key}"
            );
        }

        let deletes = Vec::from_iter(keys[1..].iter().copied().map(Change::delete));
        assert_eq!(store.apply(3, Timestamp(30), &deletes).unwrap().skipped, 0);
        assert_eq!(store.apply(4, Timestamp(40), &deletes).unwrap().changed, 0);
        assert_eq!(store.small_objects().len(), 1);
        check_indexes(&store);
    }
}
