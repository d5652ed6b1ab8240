//! Messages that share their encoded parts.
//!
//! ## Design notes
//! A changed endpoint of a network goes to every node on the network. So it is encoded once, and the
//! messages contain the same bytes.

use std::sync::Arc;

use shoal_proto::assignment::compact::Part;
use shoal_proto::assignment::{AssignmentItem, AssignmentKey, AssignmentSet};
use shoal_proto::object::Task;
use shoal_proto::wire::PackedAssignments;

/// A part of messages that is equal for several nodes.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Items to add or replace.
    put: Vec<Arc<AssignmentItem>>,
    /// Keys of the items to delete.
    remove: Vec<AssignmentKey>,
    /// The encoded form. It depends on the parts before it, so it cannot wait for a message.
    compact: Part,
}

impl Shared {
    pub(super) fn new(
        put: Vec<Arc<AssignmentItem>>,
        remove: Vec<AssignmentKey>,
        compact: Part,
    ) -> Self {
        Self {
            put,
            remove,
            compact,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.remove.is_empty()
    }
}

/// An [`AssignmentSet`] for one node, whose shared parts are encoded only once.
#[derive(Debug, Clone, Default)]
pub struct Message {
    /// The items that only this node gets, and the number and version of the message.
    pub(super) own: AssignmentSet,
    /// Further items for `own`. The messages of a large deployment exist all at once, and an item is much larger than a
    /// pointer.
    pub(super) tasks: Vec<Arc<Task>>,
    pub(super) shared: Vec<Arc<Shared>>,
}

impl Message {
    /// Number of items that the node adds or replaces.
    pub fn put_count(&self) -> usize {
        let shared = self.shared.iter().map(|part| part.put.len());
        shared.sum::<usize>() + self.tasks.len() + self.own.put.len()
    }

    fn with_tasks(&self) -> AssignmentSet {
        let mut set = self.own.clone();
        set.put
            .splice(..0, self.tasks.iter().cloned().map(AssignmentItem::Task));
        set
    }

    pub fn compact(&self) -> PackedAssignments {
        PackedAssignments {
            own: self.with_tasks().encode_sparse().into(),
            parts: self
                .shared
                .iter()
                .map(|part| part.compact.clone())
                .collect(),
        }
    }

    /// Returns the set that the message stands for.
    #[cfg(test)]
    pub(crate) fn decoded(&self) -> AssignmentSet {
        let mut set = self.with_tasks();
        let put = self.shared.iter().flat_map(|part| &part.put);
        set.put
            .splice(..0, put.map(|item| AssignmentItem::clone(item)));
        let removed = self.shared.iter().flat_map(|part| &part.remove);
        set.remove.splice(..0, removed.copied());
        shoal_proto::codec::decode(&shoal_proto::codec::encode(&set)).expect("an assignment set")
    }
}
