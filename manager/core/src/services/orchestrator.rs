//! Keeps the slots of services filled: a replicated service has the requested number of slots, a
//! global service has one slot on each suitable node.
//!
//! ## Design notes
//! The orchestrator checks a whole service when its spec changed or while a rollout is running.
//! Otherwise it checks only the slots with a change. In both cases, [`step`] decides about each slot. Its
//! tasks stop or are replaced first. Scaling and rollouts follow, and prepared tasks start last.

mod global;
mod replicated;
mod step;

use std::sync::Arc;

use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::rollout::MoveReason;
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::ServiceMode;

use self::step::{Facts, Rules, Step, is_out};
use crate::services::rollout::{self, rebalance};
use crate::services::update;
use crate::slot::restart::{hand_over, prepare_again, restart};
use crate::slot::{
    Freshness, Origin, SlotView, Slots, fill, is_filled, newest, reaper, returning, tasks_in,
};
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};

/// Checks all slots of a service.
pub(crate) fn reconcile_service(draft: &mut Draft<'_>, id: ServiceId) {
    let Some(service) = draft.store.service(id).cloned() else {
        return;
    };
    if service.pending_delete {
        reaper::finish_deletion(draft, &service);
        return;
    }

    let mut slots = Slots::of(draft, id);

    // A rollback replaces the spec, so the steps below must use the service that `judge` returns.
    let service = update::judge(draft, service, &slots);
    if service.spec.mode.is_global() {
        global::leave(draft, &service, None);
        slots.refresh(draft, id);
    }

    let mut keeper = Keeper::new(&service);
    for (key, slot) in slots.iter() {
        keeper.tend(draft, key, slot);
    }

    slots.refresh(draft, id);
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => {
            replicated::scale(draft, &service, &slots, replicas)
        }
        ServiceMode::Global => global::fill_nodes(draft, &service, None),
        // Jobs have their own planner.
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {}
    }

    slots.refresh(draft, id);
    rollout::advance(draft, id, &slots);
    slots.refresh(draft, id);
    let idle =
        |slot: &[Arc<Task>]| matches!(slot, [task] if task.desired_state == TaskState::Running);
    for (key, slot) in slots.iter().filter(|(_, slot)| !idle(slot)) {
        keeper.settle(draft, key, slot);
    }
}

/// Checks one slot. Returns whether the slot was left empty, so that the number of slots in the
/// service has to be checked, too.
pub(crate) fn reconcile_slot(draft: &mut Draft<'_>, key: SlotKey) -> bool {
    let Some(service) = draft.store.service(key.service).cloned() else {
        return false;
    };
    if service.pending_delete {
        reaper::finish_deletion(draft, &service);
        return false;
    }
    if let Some(node) = key.slot.node() {
        global::leave(draft, &service, Some(node));
    }

    let mut keeper = Keeper::new(&service);
    keeper.tend(draft, key, &tasks_in(&draft.store, key));
    if let Some(node) = key.slot.node() {
        global::fill_nodes(draft, &service, Some(node));
    }

    let slot = tasks_in(&draft.store, key);
    keeper.settle(draft, key, &slot);
    key.slot.node().is_none() && {
        let slot = tasks_in(&draft.store, key);

        // A slot that was removed by scaling down must stay empty. Its tasks have the desired state
        // `REMOVE`, not `SHUTDOWN`.
        newest(&slot).is_some_and(|task| task.desired_state == TaskState::Shutdown)
            && !is_filled(&slot, draft.now)
    }
}

/// Fills the empty slots of a replicated service, or removes surplus slots.
pub(crate) fn rescale(draft: &mut Draft<'_>, id: ServiceId) {
    let Some(service) = draft.store.service(id).cloned() else {
        return;
    };
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => {
            let slots = Slots::of(draft, id);
            replicated::scale(draft, &service, &slots, replicas);
        }
        ServiceMode::Global | ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {}
    }
}

/// Looks at the slots again whose successors the scheduler has just placed, so that old tasks stop in the same plan.
pub(crate) fn make_way(draft: &mut Draft<'_>, successors: &[TaskId]) {
    let tasks = successors.iter().filter_map(|id| draft.store.task(*id));
    let placed = tasks.filter(|task| task.is_placed());
    let keys = Vec::from_iter(placed.map(|task| SlotKey::of(task)));
    for keys in keys.chunk_by(|one, other| one.service == other.service) {
        let Some(mut keeper) = draft.store.service(keys[0].service).map(Keeper::new) else {
            continue;
        };
        for key in keys {
            keeper.tend(draft, *key, &tasks_in(&draft.store, *key));
        }
    }
}

/// Carries out the [`Step`]s in the slots of one service.
struct Keeper {
    service: Arc<Service>,
    freshness: Freshness,
    facts: Facts,
}

impl Keeper {
    fn new(service: &Arc<Service>) -> Self {
        Self {
            service: Arc::clone(service),
            freshness: Freshness::new(service),
            facts: Facts::default(),
        }
    }

    fn rules<'r>(&'r self, draft: &'r Draft<'_>) -> Rules<'r> {
        Rules {
            store: &draft.store,
            base: draft.base(),
            service: &self.service,
            facts: &self.facts,
            now: draft.now,
            contact: draft.contact,
        }
    }

    /// Stops and replaces tasks.
    fn tend(&mut self, draft: &mut Draft<'_>, key: SlotKey, slot: &[Arc<Task>]) {
        if self.service.is_rebalancing() {
            rebalance::monitor(draft, slot);
        }
        if matches!(slot, [task] if !is_out(&draft.store, task, draft.now)) {
            return;
        }

        let view = SlotView::of(&draft.store, &mut self.freshness, (key, slot), draft.now);
        let step = self.rules(draft).step(&view);
        if let Some(Some((_, until))) = self.facts.reserve.get() {
            draft.wake(Due::Service(key.service), *until);
        }

        let before = draft.revision();
        match step {
            Some(Step::Stop(tasks)) => {
                for task in tasks {
                    draft.set_desired(task, TaskState::Shutdown);
                }
            }
            Some(Step::EndMove(old, reason)) => {
                draft.set_desired(old, TaskState::Shutdown);
                if reason != MoveReason::Drain {
                    rebalance::count_move(draft, key.service);
                }
            }
            Some(Step::Replace(tasks)) => {
                for (task, replacement) in tasks {
                    restart(draft, &self.service, task, replacement);
                }
                return;
            }
            Some(Step::Refill(source, stale)) => {
                let origin = Origin::EmptySlot(source);
                fill(draft, &self.service, key, slot, TaskState::Running, origin);
                if let Some(task) = stale {
                    draft.set_desired(task, TaskState::Shutdown);
                }
                // Left to the update, the next attempt would stop an old task that finds no node, and so on without end.
                if stale.is_some() && !view.is_outdated {
                    let origin = Origin::Update;
                    fill(draft, &self.service, key, slot, TaskState::Ready, origin);
                }
                return;
            }
            Some(Step::PrepareAgain(task)) => return prepare_again(draft, &self.service, task),
            Some(Step::Wait(due, at)) => draft.wake(due, at),
            None => {}
        }

        // The task that remains may be out, too.
        if draft.revision() != before {
            self.tend(draft, key, &tasks_in(&draft.store, key));
        }
    }

    /// Deletes old tasks, and starts prepared ones.
    fn settle(&mut self, draft: &mut Draft<'_>, key: SlotKey, slot: &[Arc<Task>]) {
        reaper::reap_slot(draft, key, slot, &|now| {
            update::evidence(&self.service, slot, now)
        });

        let waits = |task: &Arc<Task>| task.desired_state == TaskState::Ready || task.is_on_standby;
        if !slot.iter().any(waits) {
            return;
        }

        let slot = tasks_in(&draft.store, key);
        let view = SlotView::of(&draft.store, &mut self.freshness, (key, &slot), draft.now);
        let startable = self.rules(draft).startable(&view);
        if returning::give_up_replaced(draft, &slot).is_empty() {
            hand_over(draft, &slot, &startable);
        }
    }
}
