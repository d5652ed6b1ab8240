//! The tasks of a service, grouped by slot.

use std::ops::Range;
use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::Task;

use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;

/// All tasks of a service, sorted by slot, in a single list with the range of each slot. A map of
/// lists would cost more than the whole check of a service without changes.
pub(crate) struct Slots {
    tasks: Vec<Arc<Task>>,
    places: Vec<(SlotKey, Range<usize>)>,
    revision: u64,
}

impl Slots {
    /// Reads the slots of a service from the draft.
    pub(crate) fn of(draft: &Draft<'_>, service: ServiceId) -> Self {
        let mut slots = Self::read(&draft.store, service);
        slots.revision = draft.revision();
        slots
    }

    pub(crate) fn read(store: &Store, service: ServiceId) -> Self {
        let mut tasks: Vec<Arc<Task>> = store.tasks_of_service(service).cloned().collect();
        if tasks
            .first()
            .is_some_and(|task| task.slot().node().is_some())
        {
            tasks.sort_by_key(|task| (task.slot(), task.id));
        }

        let mut places: Vec<(SlotKey, Range<usize>)> = Vec::with_capacity(tasks.len());
        for (index, task) in tasks.iter().enumerate() {
            let key = SlotKey::of(task);
            match places.last_mut() {
                Some((last, range)) if *last == key => range.end = index + 1,
                _ => places.push((key, index..index + 1)),
            }
        }

        Self {
            tasks,
            places,
            revision: 0,
        }
    }

    /// Reads the slots again if the draft changed since.
    pub(crate) fn refresh(&mut self, draft: &Draft<'_>, service: ServiceId) {
        if self.revision != draft.revision() {
            *self = Self::of(draft, service);
        }
    }

    /// Iterates over the slots in order, each with its tasks.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotKey, &[Arc<Task>])> {
        self.places
            .iter()
            .map(|(key, range)| (*key, self.tasks.get(range.clone()).unwrap_or_default()))
    }

    pub(crate) fn tasks(&self) -> &[Arc<Task>] {
        &self.tasks
    }
}
