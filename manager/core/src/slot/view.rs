//! The parts that the tasks of one slot play. Planners read [`SlotView`], and reports read [`Lineage`].
//!
//! ## Design notes
//! A slot has a successor only while two of its tasks are runnable. A restart, or the loss of a node, stops the old task
//! in the plan that creates the next one, so the replacement is the current task from the start.

use std::sync::Arc;

use shoal_proto::object::rollout::MoveReason;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::time::Timestamp;

use super::wait::is_blocked;
use super::{Freshness, finished};
use crate::store::Store;
use crate::store::plan::SlotKey;

/// The reason for a successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Move(MoveReason),
    Update,
    /// The successor finds no node or address. The current task is restarted as if it were alone.
    BlockedUpdate,
}

#[derive(Debug)]
pub(crate) struct SlotView<'a> {
    pub(crate) key: SlotKey,
    /// Includes the tasks that have been told to stop.
    pub(crate) tasks: &'a [Arc<Task>],
    /// The runnable tasks that an update has to replace. An update that interrupts another one can find two.
    pub(crate) old: Vec<&'a Arc<Task>>,
    /// The runnable tasks that are up to date.
    pub(crate) new: Vec<&'a Arc<Task>>,
    /// The runnable task that holds the slot. It may have terminated since the last pass.
    pub(crate) current: Option<&'a Arc<Task>>,
    /// The runnable task that will take the slot from `current`.
    pub(crate) successor: Option<(&'a Arc<Task>, Purpose)>,
    /// Whether an update has to replace a runnable task, or the last task of a finished slot.
    pub(crate) is_outdated: bool,
}

impl<'a> SlotView<'a> {
    pub(crate) fn of(
        store: &Store,
        freshness: &mut Freshness,
        (key, tasks): (SlotKey, &'a [Arc<Task>]),
        now: Timestamp,
    ) -> Self {
        let runnable = || tasks.iter().filter(|task| task.is_runnable());
        let (old, new): (Vec<_>, Vec<_>) =
            runnable().partition(|task| freshness.is_dirty(store, task));

        let moving = runnable().find_map(|new| {
            let purpose = new.by_move.as_ref()?;
            let old = runnable().find(|task| task.id == purpose.from)?;
            Some((Some(old), Some((new, Purpose::Move(purpose.reason)))))
        });
        let (current, successor) = moving.unwrap_or_else(|| match (&old[..], &new[..]) {
            ([], _) => (new.first().copied(), None),
            (&[old], &[new]) if is_blocked(store, new) => {
                (Some(old), Some((new, Purpose::BlockedUpdate)))
            }
            _ => (
                old.iter().copied().min_by_key(|task| task.spec_version),
                new.first().map(|new| (*new, Purpose::Update)),
            ),
        });

        Self {
            is_outdated: !old.is_empty()
                || finished(tasks, now).is_some_and(|last| freshness.is_dirty(store, last)),
            key,
            tasks,
            old,
            new,
            current,
            successor,
        }
    }

    pub(crate) fn runnable(&self) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.tasks.iter().filter(|task| task.is_runnable())
    }

    pub(crate) fn serving(&self) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.tasks.iter().filter(|task| task.is_serving())
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving().next().is_some()
    }

    /// Returns `old` and `new` without the tasks that have terminated.
    pub(crate) fn living(&self) -> [Vec<&'a Arc<Task>>; 2] {
        let alive = |task: &&Arc<Task>| task.is_alive();
        [&self.old, &self.new].map(|tasks| tasks.iter().copied().filter(alive).collect())
    }

    /// Returns the new task of a move whose old task has not been told to stop.
    pub(crate) fn moving(&self) -> Option<&'a Arc<Task>> {
        let (task, purpose) = self.successor?;
        matches!(purpose, Purpose::Move(_)).then_some(task)
    }
}

/// Some tasks of a slot, in the order in which they have followed each other.
#[derive(Debug)]
pub(crate) struct Lineage<'a> {
    pub(crate) tasks: Vec<&'a Arc<Task>>,
    /// The newest task that is alive.
    pub(crate) living: Option<&'a Arc<Task>>,
    /// The newest task that has terminated, or has been told to stop.
    pub(crate) former: Option<&'a Arc<Task>>,
}

impl<'a> Lineage<'a> {
    /// Leaves out the tasks that scaling has removed.
    pub(crate) fn of(tasks: impl Iterator<Item = &'a Arc<Task>>) -> Self {
        let kept = tasks.filter(|task| task.desired_state != TaskState::Remove);
        let mut tasks = Vec::from_iter(kept);
        tasks.sort_by_key(|task| {
            let attempt = (task.spec_version, task.restart.attempts);
            (task.meta.created_at, attempt, task.id)
        });
        Self {
            living: tasks.iter().copied().rfind(|task| task.is_alive()),
            former: tasks.iter().copied().rfind(|task| !task.is_alive()),
            tasks,
        }
    }
}
