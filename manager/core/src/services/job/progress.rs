//! Counts the slots of a job by their states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::job::{JobFailure, Run};
use shoal_proto::object::{Service, Slot, Task};

use super::attempts::{Outcome, decisive, is_attempt, is_away, takes_new_nodes, takes_part};
use super::failure::name_slots;
use crate::slot::Eligible;
use crate::store::Store;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub completed: u64,
    pub failed: u64,
    /// Slots whose task waits, runs or stops.
    pub active: u64,
    /// Slots that need a task, in order. Slots are filled in this order, so retries come first.
    pub(super) open: Vec<Slot>,
    /// The active and the open slots.
    pub(super) unfinished: Vec<Slot>,
    /// Reason why the first of the failed slots has failed.
    pub(super) error: Option<String>,
    /// The failure of the first unfinished slot in which a retry has failed, too.
    pub(super) repeated: Option<JobFailure>,
}

impl Progress {
    /// Counts the slots of the latest run, and the late nodes of earlier ones.
    pub(crate) fn of(store: &Store, service: &Service) -> Self {
        let mut progress = Self::of_latest(store, service);
        progress.add_late_runs(store, service);
        progress
    }

    /// Counts the slots that work for this run.
    pub(super) fn of_run(store: &Store, service: &Service, run: &Run) -> Self {
        if service.job.is_current(run.iteration) {
            return Self::of_latest(store, service);
        }

        let mut progress = Self::default();
        progress.add_late_nodes(store, service, run);
        progress
    }

    pub(super) fn of_latest(store: &Store, service: &Service) -> Self {
        let mut progress = Self::default();
        let Some(run) = service.job.run() else {
            return progress;
        };

        let mut slots: BTreeMap<Slot, Vec<Arc<Task>>> = BTreeMap::new();
        for task in store
            .tasks_of_service(service.id)
            .filter(|task| is_attempt(service, task))
        {
            slots.entry(task.slot()).or_default().push(Arc::clone(task));
        }
        let mut count = |slot: Slot, can_fill: bool| {
            let attempts = slots.remove(&slot).unwrap_or_default();
            progress.count(store, service, run, slot, &attempts, can_fill);
        };

        if service.spec.mode.is_global() {
            let is_open = takes_new_nodes(service);
            let eligible = Eligible::new(service);
            for node in store.nodes() {
                let slot = Slot::OnNode(node.id);
                let own = service.job.run_of(slot);
                if own.is_some_and(|own| own.iteration == run.iteration) {
                    count(slot, is_open && takes_part(&eligible, node));
                }
            }
        } else {
            for number in 1..=run.completions {
                count(Slot::Numbered(number), true);
            }
        }
        progress
    }

    pub(super) fn add_late_runs(&mut self, store: &Store, service: &Service) {
        for run in service.job.late_runs() {
            self.add_late_nodes(store, service, run);
        }
    }

    fn add_late_nodes(&mut self, store: &Store, service: &Service, run: &Run) {
        let eligible = Eligible::new(service);
        for node in run.late_nodes.iter().filter_map(|id| store.node(*id)) {
            let tasks = store.tasks_of_service_on(service.id, node.id);
            let attempts = Vec::from_iter(tasks.filter(|task| is_attempt(service, task)).cloned());
            let can_fill = takes_part(&eligible, node);
            self.count(
                store,
                service,
                run,
                Slot::OnNode(node.id),
                &attempts,
                can_fill,
            );
        }
    }

    /// Returns the number of slots that were counted.
    pub(crate) fn total(&self) -> u64 {
        self.completed + self.failed + self.active + self.open.len() as u64
    }

    pub(super) fn unfinished_nodes(&self) -> BTreeSet<NodeId> {
        self.unfinished
            .iter()
            .filter_map(|slot| slot.node())
            .collect()
    }

    fn count(
        &mut self,
        store: &Store,
        service: &Service,
        run: &Run,
        slot: Slot,
        attempts: &[Arc<Task>],
        can_fill: bool,
    ) {
        let is_active = attempts
            .iter()
            .any(|task| Outcome::of(store, task).is_none());
        let decided = decisive(store, service, attempts);
        match decided {
            _ if is_active => self.active += 1,
            Some((Outcome::Completed, _)) => self.completed += 1,
            Some((outcome, task)) if outcome == Outcome::GivenUp || !can_fill => {
                self.failed += 1;
                self.error.get_or_insert_with(|| describe(store, task));
            }
            _ if !can_fill => {}
            _ if run.is_timed_out => self.failed += 1,
            _ => self.open.push(slot),
        }

        let is_unfinished = is_active || self.open.last() == Some(&slot);
        if !is_unfinished || run.is_timed_out {
            return;
        }
        self.unfinished.push(slot);
        if let Some((Outcome::Failed, task)) = decided
            && task.restart.attempts > 0
        {
            self.repeated.get_or_insert_with(|| JobFailure {
                iteration: run.iteration,
                reason: format!("a run has failed repeatedly: {}", describe(store, task)),
            });
        }
    }
}

fn describe(store: &Store, task: &Task) -> String {
    let reason = if is_away(store, task) {
        "the node is down"
    } else if task.status.error.is_empty() {
        "the task ended before it had completed"
    } else {
        &task.status.error
    };
    format!("{}: {reason}", name_slots(store, &[task.slot()]))
}
