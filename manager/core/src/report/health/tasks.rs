//! Decides whether the tasks of a service need a person, or only time.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Service, Slot, Task, TaskState, UpdateState};
use shoal_proto::time::Timestamp;

use super::TaskCounts;
use super::slot::{SlotState, judge};
use crate::report::trouble::Kind;
use crate::services::update::blocked_task;
use crate::slot::{Eligible, tasks_in};
use crate::store::plan::SlotKey;
use crate::store::{Store, start_deadline};
use crate::volumes::moves::awaits_move;

/// A slot that has been calm for this time is well. No crash loop is remembered for so long.
const CALM: Duration = Duration::from_mins(6);
/// Time in which the leader creates the tasks of a changed service.
const PLAN_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskFault {
    Looping,
    /// Tasks are missing, and not merely starting.
    Missing,
    StuckUpdate,
}

#[derive(Debug, Default)]
pub struct TaskHealth {
    pub running: u64,
    /// Number of tasks that should run now. Slots that are done do not count, and given up ones do.
    pub needed: u64,
    /// The slots whose program has done its work.
    pub done: BTreeSet<Slot>,
    pub fault: Option<TaskFault>,
    /// The newest task that explains a fault.
    pub(super) culprit: Option<Arc<Task>>,
}

impl TaskHealth {
    /// Jobs have [troubles of their own](crate::report::trouble::jobs).
    pub fn of(store: &Store, service: &Arc<Service>, now: Timestamp) -> Self {
        let mode = service.spec.mode;
        if mode.is_job() || mode.is_stopped() {
            return Self::default();
        }

        let counts = TaskCounts::of(store, service);
        let mut health = Self {
            running: counts.running,
            needed: counts.desired,
            ..Self::default()
        };
        let mut is_looping = false;
        // A global service keeps old tasks on the nodes that it has left.
        let eligible = LazyCell::new(|| Eligible::new(service));
        let is_kept = |node| eligible.keeps(store.node(node).map(Arc::as_ref));
        let long_ago = Timestamp(now.0.saturating_sub(Timestamp::ZERO.after(CALM).0));
        let slots = BTreeSet::from_iter(store.restless_slots(service.id, long_ago));
        for slot in slots
            .into_iter()
            .filter(|slot| slot.node().is_none_or(is_kept))
        {
            is_looping |= health.add(store, service, slot, now) == SlotState::Looping;
        }

        health.fault = if is_looping {
            Some(TaskFault::Looping)
        } else if let Some(task) = blocked_task(store, service).filter(|_| health.running > 0) {
            health.culprit = Some(Arc::clone(task));
            Some(TaskFault::StuckUpdate)
        } else {
            health.shortage(store, service, now)
        };
        health
    }

    fn add(
        &mut self,
        store: &Store,
        service: &Arc<Service>,
        slot: Slot,
        now: Timestamp,
    ) -> SlotState {
        let key = SlotKey {
            service: service.id,
            slot,
        };
        let tasks = tasks_in(store, key);
        let is_counted = slot.node().is_none() || tasks.iter().any(|task| task.is_runnable());
        let (state, task) = judge(store, service, &tasks, now);
        if state == SlotState::Done {
            self.done.insert(slot);
            self.needed = self.needed.saturating_sub(is_counted.into());
        } else if state != SlotState::Well {
            self.needed += u64::from(!is_counted);
            let both = self.culprit.iter().chain(task);
            self.culprit = both.max_by_key(|task| task.meta.created_at).cloned();
        }
        state
    }

    pub(in crate::report) fn trouble(&self) -> Option<Kind> {
        let is_down = self.running == 0 || self.needed == 0;
        Some(match self.fault? {
            TaskFault::StuckUpdate if self.running == 0 => Kind::UpdateStuckDown,
            TaskFault::StuckUpdate => Kind::UpdateStuck,
            TaskFault::Missing if is_down => Kind::AllTasksMissing,
            TaskFault::Missing => Kind::TasksMissing,
            TaskFault::Looping if is_down => Kind::CrashLoopDown,
            TaskFault::Looping if self.running < self.needed => Kind::CrashLoopDegraded,
            TaskFault::Looping => Kind::CrashLoop,
        })
    }

    /// Returns whether the task that explains the fault has died because its node had no memory left.
    pub(in crate::report) fn is_shortage(&self) -> bool {
        self.culprit
            .as_ref()
            .is_some_and(|task| task.status.is_shortage)
    }

    /// Explains the fault.
    pub fn reason(&self) -> &str {
        match (&self.culprit, self.fault) {
            (Some(task), _) => error_of(task),
            (None, Some(TaskFault::Looping)) => "tasks fail soon after their start",
            (None, _) if self.needed == 0 => "no node has a task",
            (None, _) => "a task does not start, or was not replaced",
        }
    }

    pub fn cause(&self) -> Option<Cause> {
        self.culprit.as_ref()?.status.cause()
    }

    fn shortage(&self, store: &Store, service: &Service, now: Timestamp) -> Option<TaskFault> {
        let is_rolling = service.update_status.as_ref().is_some_and(|status| {
            let is_moving = matches!(
                status.state,
                UpdateState::Updating | UpdateState::RollbackStarted
            );
            is_moving && status.hold.is_none()
        });
        let is_short = self.running < self.needed;
        let has_error = is_short && self.culprit.is_some();

        let has_late_task = || has_late_task(store, service, now);
        let lacks_replacement = now.since(service.meta.updated_at) > PLAN_PATIENCE
            && store.wanted_tasks(service.id) < self.needed;

        if self.needed == 0 && self.done.is_empty() || self.running == 0 && has_error {
            Some(TaskFault::Missing)
        } else if is_rolling {
            has_late_task().then_some(TaskFault::StuckUpdate)
        } else {
            (has_error || is_short && (lacks_replacement || has_late_task()))
                .then_some(TaskFault::Missing)
        }
    }
}

pub(super) fn error_of(task: &Task) -> &str {
    match task.status.state {
        TaskState::Complete => "the container exited with code 0",
        _ => &task.status.error,
    }
}

/// A move may take any time. The tasks that wait for one have an error, so no other task has to be read.
fn has_late_task(store: &Store, service: &Service, now: Timestamp) -> bool {
    let late = store.late_tasks(service.id, now);
    let is_excused = |task: &&Arc<Task>| {
        start_deadline(task).is_some_and(|deadline| deadline < now) && awaits_move(store, task)
    };
    late > 0 && late > store.hindered_tasks(service.id).filter(is_excused).count() as u64
}
