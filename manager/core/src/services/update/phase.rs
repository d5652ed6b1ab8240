//! The phase of each slot in an update.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::{Availability, UpdateConfig};
use shoal_proto::time::Timestamp;

use super::failure::{counts_as_failed, deadline, first_new, probation};
use super::losses::watched_since;
use super::{config, is_of_update};
use crate::slot::SlotView;
use crate::slot::{Eligible, Freshness, Slots, newest};
use crate::store::Store;
use crate::store::constraint::all_match;
use crate::store::draft::Draft;
use crate::store::fate::began;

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
    pub(crate) slot: SlotView<'a>,
    pub(crate) phase: Phase<'a>,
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
        let node = self.slot.key.slot.node().and_then(|id| store.node(id));
        node.is_none_or(|node| all_match(&service.spec.task.placement.constraints, node))
    }
}

/// Classifies all slots of a service.
pub(crate) fn survey<'a>(
    draft: &Draft<'_>,
    service: &Arc<Service>,
    slots: &'a Slots,
) -> Vec<SlotState<'a>> {
    let store = &draft.store;
    let now = draft.now;
    let classifier = Classifier {
        store,
        service,
        config: config(service),
        eligible: Eligible::new(service),
        now,
        contact: draft.contact,
    };
    let mut freshness = Freshness::new(service);
    let views = slots
        .iter()
        .map(|slot| SlotView::of(store, &mut freshness, slot, now));
    views.map(|slot| classifier.classify(slot)).collect()
}

struct Classifier<'s> {
    store: &'s Store,
    service: &'s Service,
    config: UpdateConfig,
    eligible: Eligible,
    now: Timestamp,
    contact: Option<Duration>,
}

impl Classifier<'_> {
    fn classify<'a>(&self, slot: SlotView<'a>) -> SlotState<'a> {
        let (phase, delay_start) = match self.takes_part(&slot) {
            true => self.phase(&slot),
            false => (Phase::Excluded, None),
        };
        let delay_end = delay_start.map(|start| start.after(self.config.delay));
        SlotState {
            slot,
            phase,
            rests_until: delay_end.filter(|end| *end > self.now),
        }
    }

    /// A slot on a paused node, or on one that the service has left, takes part only if it already has a task of
    /// this update. A task that waits for the end of a drain is never replaced.
    fn takes_part(&self, slot: &SlotView<'_>) -> bool {
        let Some(id) = slot.key.slot.node() else {
            return true;
        };

        let node = self.store.node(id).map(Arc::as_ref);
        if node.is_some_and(|node| node.drain.is_some()) && slot.is_serving() {
            return false;
        }

        let is_paused = node.is_some_and(|node| node.spec.availability == Availability::Pause);
        let is_left = !self.eligible.keeps(node) && slot.current.is_none();
        let is_placed = |task: &Arc<Task>| task.is_placed() && is_of_update(self.service, task);
        !(is_paused || is_left) || slot.tasks.iter().any(is_placed)
    }

    /// Returns the phase, and the time from which the update's delay counts.
    fn phase<'a>(&self, slot: &SlotView<'a>) -> (Phase<'a>, Option<Timestamp>) {
        let service = self.service;
        let first_start = || first_new(service, slot.tasks).map(|task| began(task));
        let has_failed = |task: &&Arc<Task>| counts_as_failed(service, slot.tasks, task, self.now);
        let failed = slot.tasks.iter().filter(has_failed);
        if let Some(culprit) = failed.rev().max_by_key(|task| task.ended_at) {
            return (Phase::Failed { culprit }, first_start());
        }

        let mut new = slot.new.iter().filter(|task| task.is_alive()).peekable();
        if new.peek().is_none() && slot.is_outdated {
            return (Phase::Outdated, None);
        }
        if new.peek().is_none() {
            let has_exited =
                newest(slot.tasks).is_some_and(|task| task.status.state == TaskState::Complete);
            return (Phase::Done, first_start().filter(|_| has_exited));
        }

        // Later restarts do not hold the update up. Tasks that crash in turn would never let it end.
        let has_passed = |task: &Arc<Task>| {
            is_of_update(service, task)
                && !task.status.is_interrupted
                && task.ended_at.since(began(task)) > probation(&self.config)
        };
        let has_old = slot.old.iter().any(|task| task.is_alive());
        match new.find(|task| is_of_update(service, task)) {
            None if has_old => (Phase::Starting, None),
            Some(task) if has_old || !slot.tasks.iter().any(has_passed) => self.phase_of(task),
            None | Some(_) => (Phase::Done, None),
        }
    }

    fn phase_of(&self, task: &Task) -> (Phase<'static>, Option<Timestamp>) {
        let since = task.running_since;
        let Some(watched) = watched_since(self.store, task, self.now, self.contact) else {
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
