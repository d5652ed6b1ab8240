//! Keeps the slots of services filled: a replicated service has the requested number of slots, a
//! global service has one slot on each suitable node.
//!
//! ## Design notes
//! The orchestrator checks a whole service when its spec changed or while a rollout is running.
//! Otherwise it checks only the slots with a change. In both cases, [`tend`] replaces terminated
//! tasks, and [`settle`] starts prepared tasks and deletes old ones.

mod global;
mod replicated;

use std::sync::Arc;

use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::ServiceMode;
use shoal_proto::task_state::TaskState;

use crate::services::rollout::{self, moves};
use crate::services::update;
use crate::services::update::Reserve;
use crate::slot::direction::{canaries, has_failed, is_unfinished, withholds_spec};
use crate::slot::drain::is_lost;
use crate::slot::reaper;
use crate::slot::restart::{
    Replacement, hand_over, has_ended_by_itself, is_arriving, restart, should_restart,
};
use crate::slot::returning;
use crate::slot::{
    Freshness, Origin, Slots, Source, fill, is_alive, is_finished, is_placed, is_runnable,
    is_serving, newest, tasks_in,
};
use crate::store::Store;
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

    let mut freshness = Freshness::new(&service);
    let mut reserve = Reserve::default();
    for (_, slot) in slots.iter() {
        tend(draft, &service, &mut freshness, &mut reserve, slot);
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
        settle(draft, &service, key, slot);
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

    let mut freshness = Freshness::new(&service);
    let slot = tasks_in(&draft.store, key);
    tend(
        draft,
        &service,
        &mut freshness,
        &mut Reserve::default(),
        &slot,
    );
    if let Some(node) = key.slot.node() {
        global::fill_nodes(draft, &service, Some(node));
    }

    let slot = tasks_in(&draft.store, key);
    settle(draft, &service, key, &slot);
    key.slot.node().is_none() && {
        let slot = tasks_in(&draft.store, key);

        // A slot that was removed by scaling down must stay empty. Its tasks have the desired state
        // `REMOVE`, not `SHUTDOWN`.
        newest(&slot).is_some_and(|task| task.desired_state == TaskState::Shutdown)
            && !slot.iter().any(|task| is_runnable(task))
            && !is_finished(&slot, draft.now)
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

/// Takes the next step of the slot's move, and looks after the other tasks.
fn tend(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    freshness: &mut Freshness,
    reserve: &mut Reserve,
    slot: &[Arc<Task>],
) {
    if bring_back(draft, service, slot) {
        return;
    }
    if !moves::tend(draft, service, slot) && !withdraw(draft, service, freshness, slot) {
        return replace_ended(draft, service, freshness, reserve, slot);
    }

    let slot = tasks_in(&draft.store, SlotKey::of(&slot[0]));
    if moves::keeps_old_task(service, &slot).is_none() {
        replace_ended(draft, service, freshness, reserve, &slot);
    }
}

/// Gives a replica its old spec again if its successor is blocked, and a restore or an eviction has stopped the old
/// task. Returns whether it has done so.
fn bring_back(draft: &mut Draft<'_>, service: &Arc<Service>, slot: &[Arc<Task>]) -> bool {
    let store = &draft.store;
    let mut runnable = slot.iter().filter(|task| is_runnable(task));
    let (Some(task), None) = (runnable.next(), runnable.next()) else {
        return false;
    };
    let is_wanted = |old: &Arc<Task>| {
        old.spec_version < task.spec_version
            && old.desired_state == TaskState::Shutdown
            && !has_ended_by_itself(old)
            && should_restart(old, draft.now)
    };
    // A task that lacks addresses needs those of the old one.
    let is_blocked = task.status.state == TaskState::Pending && update::is_blocked(store, task);
    let last = || {
        slot.iter()
            .filter(|old| is_placed(old))
            .max_by_key(|old| old.meta.created_at)
    };
    if !is_blocked
        || task.node_id.is_some()
        || !store.allows(Feature::BlockedUpdates)
        || !last().is_some_and(is_wanted)
    {
        return false;
    }

    let source = Source::of_empty_slots(store, service, draft.now).for_slot(store, service, slot);
    if source != Source::Current {
        let origin = Origin::EmptySlot(source);
        fill(
            draft,
            service,
            SlotKey::of(task),
            slot,
            TaskState::Running,
            origin,
        );
    }
    source != Source::Current
}

/// Stops the new tasks of a failed update in a slot that it has not reached. Returns whether there were any.
fn withdraw(
    draft: &mut Draft<'_>,
    service: &Service,
    freshness: &mut Freshness,
    slot: &[Arc<Task>],
) -> bool {
    if slot.len() < 2 || !has_failed(service) || !withholds_spec(service) {
        return false;
    }
    let (old, _) = freshness.split(&draft.store, slot, is_runnable);
    let Some(kept) = old.iter().min_by_key(|task| task.spec_version) else {
        return false;
    };

    let before = draft.revision();
    for task in slot.iter().filter(|task| task.id != kept.id) {
        draft.set_desired(task, TaskState::Shutdown);
    }
    draft.revision() != before
}

/// Replaces tasks that terminated or lost their node. In a start-first update, also stops the old
/// task as soon as the new one is running, unless it is the [`Reserve`].
fn replace_ended(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    freshness: &mut Freshness,
    reserve: &mut Reserve,
    slot: &[Arc<Task>],
) {
    let over = |draft: &Draft<'_>, task: &Task| {
        task.status.state.is_terminal() || is_lost(&draft.store, task, draft.now)
    };
    if let [task] = slot
        && (!is_runnable(task) || !over(draft, task))
    {
        return;
    }

    let runnable: Vec<&Arc<Task>> = slot.iter().filter(|task| is_runnable(task)).collect();
    let (old, mut new) = freshness.split(&draft.store, slot, is_runnable);
    // A successor that finds no node must not keep the old task from its restarts.
    let is_blocked = draft.store.allows(Feature::BlockedUpdates)
        && matches!((&old[..], &new[..]), ([_], [task]) if update::is_blocked(&draft.store, task));
    new.retain(|_| !is_blocked);
    let taken_over = new
        .iter()
        .any(|task| task.status.state == TaskState::Running && !over(draft, task));
    let mut replaced = false;
    let slot_has_others = runnable.len() > 1 && !is_blocked;
    let surplus = surplus(draft, &new);
    for task in runnable {
        if surplus.contains(&task.id) {
            draft.set_desired(task, TaskState::Shutdown);
            continue;
        }

        let is_old = old.iter().any(|other| other.id == task.id);
        // An outdated task that was only prepared is of no use beside another one.
        let is_superseded = task.desired_state == TaskState::Ready && slot_has_others;
        if is_old && (is_superseded || taken_over && !reserve.keeps(draft, service, task)) {
            draft.set_desired(task, TaskState::Shutdown);
            continue;
        }
        if !over(draft, task) {
            continue;
        }

        // The task failed while it was being prepared. It is replaced only after its restart delay,
        // because otherwise a missing image would be requested again and again without a pause.
        let held = task.desired_state == TaskState::Ready && task.not_before > draft.now;
        if held && task.status.state.is_terminal() {
            draft.wake(Due::Slot(SlotKey::of(task)), task.not_before);
            continue;
        }

        // When one of two tasks in a slot terminates, the other one remains, so no replacement is
        // needed.
        let serving = old.iter().filter(|other| is_old && is_serving(other));
        let mut others = new.iter().chain(serving);
        let covered = others.any(|other| other.id != task.id && !over(draft, other));
        let replacement = if covered || replaced {
            Replacement::None
        } else if is_blocked && is_old {
            restart_beside(&draft.store, service, task)
        } else {
            replacement(&draft.store, service, task, &old, &new)
        };
        restart(draft, service, task, replacement);
        replaced |= replacement != Replacement::None;
    }
}

/// Selects the replacement of an old task whose successor is blocked.
fn restart_beside(store: &Store, service: &Arc<Service>, task: &Task) -> Replacement {
    match Source::of_restart(store, service, task) {
        Source::Current => Replacement::None,
        source => Replacement::Restart {
            by_update: false,
            source,
        },
    }
}

/// Selects the replacement of a task that is over. `old` and `new` are the runnable tasks of its slot.
fn replacement(
    store: &Store,
    service: &Arc<Service>,
    task: &Task,
    old: &[&Arc<Task>],
    new: &[&Arc<Task>],
) -> Replacement {
    let is_running = update::is_running(service);
    let source = if new.is_empty() && withholds_spec(service) {
        Source::of_restart(store, service, task)
    } else if new.is_empty() && is_arriving(task) && !is_running {
        Source::like(store, &mut Freshness::new(service), task)
    } else {
        Source::Current
    };
    if source != Source::Current {
        return Replacement::Restart {
            by_update: false,
            source,
        };
    }
    if is_running && old.iter().any(|other| other.id == task.id) {
        return Replacement::Update;
    }

    // A canary stays on trial after a move. So does a failed slot, in case its update is resumed.
    let is_canary = canaries(service).is_some() && !is_arriving(task);
    let is_on_trial = task.spec_version == service.spec_version && (task.by_update || is_canary);
    Replacement::Restart {
        by_update: is_unfinished(service) && (is_on_trial || !old.is_empty()),
        source,
    }
}

/// Returns the surplus tasks of a slot. A slot should have one up-to-date task; if it has more, the
/// task in the most advanced state is kept, and among equal ones the oldest.
fn surplus(draft: &Draft<'_>, fresh: &[&Arc<Task>]) -> Vec<TaskId> {
    let mut alive: Vec<&&Arc<Task>> = fresh
        .iter()
        .filter(|task| is_alive(task) && !is_lost(&draft.store, task, draft.now))
        .collect();
    alive.sort_by_key(|task| {
        (
            std::cmp::Reverse(task.status.state),
            task.meta.created_at,
            task.id,
        )
    });
    alive.iter().skip(1).map(|task| task.id).collect()
}

/// Deletes old tasks of a slot, and starts prepared ones unless an old one still has to run.
fn settle(draft: &mut Draft<'_>, service: &Arc<Service>, key: SlotKey, slot: &[Arc<Task>]) {
    reaper::reap_slot(draft, key, slot, &|now| {
        update::evidence(service, slot, now)
    });
    let held = match moves::keeps_old_task(service, slot) {
        Some(true) => return,
        Some(false) => Vec::new(),
        None => update::held_back(draft, service, slot),
    };
    let mut slot = tasks_in(&draft.store, key);
    if !returning::holds_slot(draft, &slot) {
        slot.retain(|task| !held.contains(&task.id));
        hand_over(draft, &slot);
    }
}
