//! The tasks that log lines come from, also after their deletion.
//!
//! ## Design notes
//! The last lines of a task may arrive after the cluster has deleted it. The docker CLI inspects a task when it
//! reads its first line, and gives up if it is not found. So the API remembers such tasks for a short time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::{Task, TaskState};
use tokio::time::Instant;

/// Time for which a task is remembered after its deletion, and after its first line.
const MEMORY: Duration = Duration::from_secs(60);

/// Tasks whose first line a client has just received, the oldest first. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamedTasks(Arc<Mutex<Named>>);

type Named = VecDeque<(Instant, Arc<Task>)>;

impl NamedTasks {
    fn recent(&self) -> MutexGuard<'_, Named> {
        let mut named = self.0.lock();
        let old = named.partition_point(|(at, _)| at.elapsed() > MEMORY);
        named.drain(..old);
        named
    }

    /// Returns a task that the store no longer has, in the state that its deletion implies.
    pub(crate) fn deleted(&self, id: TaskId) -> Option<Task> {
        let named = self.recent();
        let (_, task) = named.iter().rfind(|(_, task)| task.id == id)?;
        let mut task = Task::clone(task);
        task.desired_state = TaskState::Remove;
        if !task.status.state.is_terminal() {
            task.status.state = TaskState::Shutdown;
        }
        Some(task)
    }
}

struct Origin {
    task: Arc<Task>,
    is_named: bool,
    /// Time at which the task was first missed in the store.
    missed: Option<Instant>,
}

impl Origin {
    const fn new(task: Arc<Task>) -> Self {
        Self {
            task,
            is_named: false,
            missed: None,
        }
    }
}

/// The tasks whose logs one client reads.
pub(crate) struct Origins {
    known: BTreeMap<TaskId, Origin>,
    /// The tasks that were deleted before the request. A slow client may take any time to reach their lines.
    former: BTreeMap<TaskId, Origin>,
    named: NamedTasks,
}

impl Origins {
    pub(crate) fn new(named: NamedTasks) -> Self {
        Self {
            known: BTreeMap::new(),
            former: BTreeMap::new(),
            named,
        }
    }

    /// Remembers the tasks that are read now, and forgets those that were deleted long ago.
    pub(crate) fn refresh(&mut self, store: &Store, read: impl Iterator<Item = TaskId>) {
        for task in read.filter_map(|id| store.task(id)) {
            self.known
                .entry(task.id)
                .or_insert_with(|| Origin::new(Arc::clone(task)));
        }
        self.known.retain(|id, origin| {
            store.task(*id).is_some()
                || origin.missed.get_or_insert_with(Instant::now).elapsed() <= MEMORY
        });
    }

    /// Remembers those of the tasks that the store lacks, and returns their ids.
    pub(crate) fn add_deleted(&mut self, store: &Store, tasks: Vec<Task>) -> Vec<TaskId> {
        let deleted = tasks
            .into_iter()
            .filter(|task| store.task(task.id).is_none());
        self.former = deleted
            .map(|task| (task.id, Origin::new(task.into())))
            .collect();
        self.former.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: TaskId) -> Option<NodeId> {
        self.known.get(&id).or(self.former.get(&id))?.task.node_id
    }

    /// Returns the task of a line that is about to be sent.
    pub(crate) fn name(&mut self, id: TaskId) -> Option<&Task> {
        let origin = self.known.get_mut(&id).or(self.former.get_mut(&id))?;
        if !std::mem::replace(&mut origin.is_named, true) {
            let task = Arc::clone(&origin.task);
            self.named.recent().push_back((Instant::now(), task));
        }
        Some(&origin.task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::test_store::{self, NODE};

    #[tokio::test(start_paused = true)]
    async fn a_deleted_task_is_known_for_a_while_after_its_first_line() {
        let id = TaskId::from_bits(11);
        let named = NamedTasks::default();
        let mut origins = Origins::new(named.clone());
        origins.refresh(&test_store::store(), [id].into_iter());
        origins.refresh(&Store::new(), std::iter::empty());
        assert!(named.deleted(id).is_none());

        assert_eq!(origins.name(id).expect("a task").node_id, Some(NODE));
        let shown = named.deleted(id).expect("a task");
        assert_eq!(shown.status.state, TaskState::Shutdown);

        tokio::time::advance(MEMORY * 2).await;
        origins.refresh(&Store::new(), std::iter::empty());
        assert!(origins.name(id).is_none() && named.deleted(id).is_none());
    }
}
