//! The phase of each slot in an update.

use std::sync::Arc;

use shoal_proto::object::{Service, Task};
use shoal_proto::spec::{Availability, UpdateConfig};
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::failure::{counts_as_failed, deadline, first_new, probation};
use super::losses::watched_since;
use super::{config, is_of_update};
use crate::slot::{
    Eligible, Freshness, Slots, began, is_alive, is_finished, is_runnable, is_serving, newest,
};
use crate::store::Store;
use crate::store::constraint::all_match;
use crate::store::plan::SlotKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase<'a> {
    /// The slot's node takes no new task. The slot catches up in an update of its own, as in Swarm.
    Excluded,
    /// The slot has no task with the new spec.
    Outdated,
    /// The new task waits for a node, its image or its predecessor, and fails at the deadline.
    Preparing {
        deadline: Timestamp,
    },
    /// The new task has not taken over yet.
    Starting,
    /// The new task runs, and its end would count as a failure.
    Monitored {
        until: Timestamp,
    },
    Done,
    /// The update is finished with the slot. The restart policy decides when the task is replaced.
    Failed {
        culprit: &'a Arc<Task>,
    },
}

#[derive(Debug)]
pub(crate) struct SlotState<'a> {
    pub(crate) key: SlotKey,
    pub(crate) tasks: &'a [Arc<Task>],
    pub(crate) phase: Phase<'a>,
    /// Whether a task with an old spec still has to be replaced, whatever has become of its successor.
    pub(crate) has_old_task: bool,
    /// End of the update's delay after this slot; `None` if the delay has not begun, or is over.
    pub(crate) rests_until: Option<Timestamp>,
}

impl<'a> SlotState<'a> {
    /// Returns the time at which the state changes by itself.
    pub(crate) fn changes_at(&self) -> Option<Timestamp> {
        let end = match self.phase {
            Phase::Preparing { deadline } => Some(deadline),
            Phase::Monitored { until } => Some(until),
            _ => None,
        };
        end.into_iter().chain(self.rests_until).min()
    }

    pub(crate) const fn culprit(&self) -> Option<&'a Arc<Task>> {
        match self.phase {
            Phase::Failed { culprit } => Some(culprit),
            _ => None,
        }
    }

    /// Returns whether the new task exists, but does not run yet.
    pub(crate) const fn is_changing(&self) -> bool {
        matches!(self.phase, Phase::Preparing { .. } | Phase::Starting)
    }

    /// Returns whether the new task has neither failed nor outlived the monitoring period.
    pub(crate) const fn is_watched(&self) -> bool {
        self.is_changing() || matches!(self.phase, Phase::Monitored { .. })
    }

    /// Returns false if the constraints of a global service exclude the slot's node.
    pub(crate) fn is_included(&self, store: &Store, service: &Service) -> bool {
        let node = self.key.slot.node().and_then(|id| store.node(id));
        node.is_none_or(|node| all_match(&service.spec.task.placement.constraints, node))
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.tasks.iter().any(|task| is_serving(task))
    }
}

/// Classifies all slots of a service.
pub(crate) fn survey<'a>(
    store: &Store,
    service: &Arc<Service>,
    slots: &'a Slots,
    now: Timestamp,
) -> Vec<SlotState<'a>> {
    let mut classifier = Classifier {
        store,
        service,
        config: config(service),
        eligible: Eligible::new(service),
        freshness: Freshness::new(service),
        now,
    };
    slots
        .iter()
        .map(|(key, tasks)| classifier.classify(key, tasks))
        .collect()
}

struct Classifier<'s> {
    store: &'s Store,
    service: &'s Service,
    config: UpdateConfig,
    eligible: Eligible,
    freshness: Freshness,
    now: Timestamp,
}

impl Classifier<'_> {
    fn classify<'a>(&mut self, key: SlotKey, tasks: &'a [Arc<Task>]) -> SlotState<'a> {
        let takes_part = self.takes_part(key, tasks);
        let has_old_task = takes_part && self.has_old_task(tasks);
        let (phase, delay_start) = if takes_part {
            self.phase(tasks, has_old_task)
        } else {
            (Phase::Excluded, None)
        };
        let delay_end = delay_start.map(|start| start.after(self.config.delay));
        SlotState {
            key,
            tasks,
            phase,
            has_old_task,
            rests_until: delay_end.filter(|end| *end > self.now),
        }
    }

    /// A slot on a paused node, or on one that the service has left, takes part only if it already has a task of
    /// this update. A task that waits for the end of a drain is never replaced.
    fn takes_part(&self, key: SlotKey, slot: &[Arc<Task>]) -> bool {
        let Some(id) = key.slot.node() else {
            return true;
        };
        let node = self.store.node(id).map(Arc::as_ref);
        if node.is_some_and(|node| node.drain.is_some()) && slot.iter().any(|task| is_serving(task))
        {
            return false;
        }

        let is_paused = node.is_some_and(|node| node.spec.availability == Availability::Pause);
        let is_left = !self.eligible.keeps(node) && !slot.iter().any(|task| is_runnable(task));
        let is_placed = |task: &Arc<Task>| {
            task.status.state >= TaskState::Assigned && is_of_update(self.service, task)
        };
        !(is_paused || is_left) || slot.iter().any(is_placed)
    }

    fn has_old_task(&mut self, slot: &[Arc<Task>]) -> bool {
        if is_finished(slot, self.now) {
            return newest(slot).is_some_and(|task| self.freshness.is_dirty(self.store, task));
        }
        slot.iter()
            .any(|task| is_runnable(task) && self.freshness.is_dirty(self.store, task))
    }

    /// Returns the phase, and the time from which the update's delay counts.
    fn phase<'a>(
        &mut self,
        slot: &'a [Arc<Task>],
        has_old_task: bool,
    ) -> (Phase<'a>, Option<Timestamp>) {
        let service = self.service;
        let first_start = || first_new(service, slot).map(|task| began(task));
        let failed = slot
            .iter()
            .filter(|task| counts_as_failed(service, slot, task, self.now));
        if let Some(culprit) = failed.rev().max_by_key(|task| task.ended_at) {
            return (Phase::Failed { culprit }, first_start());
        }

        let (old, new) = self.freshness.split(self.store, slot, is_alive);
        if new.is_empty() && has_old_task {
            return (Phase::Outdated, None);
        }
        if new.is_empty() {
            let has_exited =
                newest(slot).is_some_and(|task| task.status.state == TaskState::Complete);
            return (Phase::Done, first_start().filter(|_| has_exited));
        }

        match new.iter().find(|task| is_of_update(service, task)) {
            None if !old.is_empty() => (Phase::Starting, None),
            Some(task) if !old.is_empty() || !slot.iter().any(|one| self.has_passed(one)) => {
                self.phase_of(task)
            }
            None | Some(_) => (Phase::Done, None),
        }
    }

    /// Later restarts do not hold the update up. Tasks that crash in turn would never let it end.
    fn has_passed(&self, task: &Task) -> bool {
        is_of_update(self.service, task)
            && !task.running_since.is_zero()
            && !task.status.is_interrupted
            && task.ended_at.since(task.running_since) > probation(&self.config)
    }

    fn phase_of(&self, task: &Task) -> (Phase<'static>, Option<Timestamp>) {
        let since = task.running_since;
        let Some(watched) = watched_since(self.store, task, self.now) else {
            return (Phase::Starting, Some(since));
        };
        let until = watched.after(self.config.monitor);
        match task.status.state {
            TaskState::Running if until > self.now => (Phase::Monitored { until }, Some(since)),
            TaskState::Running => (Phase::Done, Some(since)),
            TaskState::Starting => (Phase::Starting, None),
            _ => {
                let deadline = deadline(task);
                (Phase::Preparing { deadline }, None)
            }
        }
    }
}
