//! The tables that hold the objects, one for each [kind](super::kinds).
//!
//! ## Design notes
//! A table holds [`Object`]s, not the type of its kind, because the compiler would copy the code of the map for each
//! type. Two kinds leave their tables empty: there is only one cluster, and a million tasks need smaller entries.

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
            Object::Cluster(cluster) => self.cluster = Some(cluster),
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
