//! Counts the slots of a job's latest run by their states.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::object::{Service, Slot, Task};

use super::attempts::{Outcome, decisive, is_attempt, is_away, takes_new_nodes, takes_part};
use crate::slot::Eligible;
use crate::store::Store;

#[derive(Debug, Default)]
pub struct Progress {
    pub completed: u64,
    pub failed: u64,
    /// Slots whose task waits, runs or stops.
    pub active: u64,
    /// Slots that need a task, in order. Slots are filled in this order, so retries come first.
    pub(super) open: Vec<Slot>,
    /// Reason why the first of the failed slots has failed.
    pub(super) error: Option<String>,
}

impl Progress {
    pub fn of(store: &Store, service: &Service) -> Self {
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
            progress.count(store, service, slot, &attempts, can_fill);
        };

        if service.spec.mode.is_global() {
            let is_open = takes_new_nodes(service);
            let eligible = Eligible::new(service);
            for node in store.nodes() {
                count(
                    Slot::OnNode(node.id),
                    is_open && takes_part(&eligible, node),
                );
            }
        } else {
            for number in 1..=run.completions {
                count(Slot::Numbered(number), true);
            }
        }
        progress
    }

    /// Returns the number of slots in the run.
    pub fn total(&self) -> u64 {
        self.completed + self.failed + self.active + self.open.len() as u64
    }

    fn count(
        &mut self,
        store: &Store,
        service: &Service,
        slot: Slot,
        attempts: &[Arc<Task>],
        can_fill: bool,
    ) {
        if attempts
            .iter()
            .any(|task| Outcome::of(store, task).is_none())
        {
            self.active += 1;
            return;
        }

        match decisive(store, service, attempts) {
            Some((Outcome::Completed, _)) => self.completed += 1,
            Some((outcome, task)) if outcome == Outcome::GivenUp || !can_fill => {
                self.failed += 1;
                self.error.get_or_insert_with(|| describe(store, task));
            }
            _ if can_fill => self.open.push(slot),
            _ => {}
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
    match task.slot() {
        Slot::Numbered(number) => format!("slot {number}: {reason}"),
        Slot::OnNode(node) => format!("node {}: {reason}", store.node_name(node)),
    }
}
