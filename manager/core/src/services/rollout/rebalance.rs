//! Moves tasks until a service is spread as the scheduler would spread it.
//!
//! ## Design notes
//! A rebalancing stores no list of moves. Whenever the service is at rest, it asks the scheduler for the next batch,
//! and it ends when there is none. It also ends at the first task that fails on its new node, because a better
//! spread is not worth further tasks.
//!
//! The label `shoal.rebalance` decides which rebalancings start by themselves: all with `auto`, none with `manual`,
//! and only a [`separation`] without the label.

pub(crate) mod separation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::rollout::{MoveReason, Rebalance};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::{ServiceMode, UpdateOrder, VolumeAffinity};
use shoal_proto::time::Timestamp;

use super::budget::Budget;
use super::moves;
use crate::scheduler;
use crate::services::update::{self, SlotState};
use crate::slot::crashes::crash_streak;
use crate::slot::direction::move_order;
use crate::slot::restart::should_restart;
use crate::slot::wait::is_unplaced;
use crate::store::change::ServicePatch;
use crate::store::draft::Draft;
use crate::store::fate::has_ended_by_itself;
use crate::store::plan::Due;

/// Time for which a node has to be ready before it starts a rebalancing. A node that comes and goes starts none.
const STEADY: Duration = Duration::from_secs(10);
/// Most moves in one batch. The choice of each move looks at all nodes.
const LARGEST_BATCH: usize = 100;

/// Starts the automatic rebalancings for those of `nodes` that have joined or returned. Returns their services.
pub(crate) fn start_automatic(draft: &mut Draft<'_>, nodes: &BTreeSet<NodeId>) -> Vec<ServiceId> {
    if nodes.is_empty() {
        return Vec::new();
    }
    let is_automatic = |service: &&Arc<Service>| {
        service.spec.rebalances
            && !service.pending_delete
            && matches!(service.spec.mode, ServiceMode::Replicated { .. })
    };
    let mut services = Vec::from_iter(draft.store.services().filter(is_automatic).cloned());
    if services.is_empty() {
        return Vec::new();
    }
    let Some(version) = nodes.iter().filter_map(|id| steady_offer(draft, *id)).max() else {
        return Vec::new();
    };

    services.retain(|service| {
        service
            .rebalance
            .as_ref()
            .is_none_or(|last| last.covers_version < version)
    });
    for service in &services {
        let running = service.rebalance.as_ref().filter(|last| last.is_running);
        let started = Rebalance {
            moved: running.map_or(0, |running| running.moved),
            ..Rebalance::started(version)
        };
        store(draft, service.id, started);
    }
    services.iter().map(|service| service.id).collect()
}

/// Returns the version at which a node began to take tasks, or sets a timer if the node is not steady yet.
fn steady_offer(draft: &mut Draft<'_>, id: NodeId) -> Option<u64> {
    let node = draft
        .store
        .node(id)
        .filter(|node| node.status.is_responsive())?;
    let version = node.offered_in?;
    let unsteady = node.status.since..node.status.since.after(STEADY);
    if unsteady.contains(&draft.now) {
        draft.wake(Due::Node(id), unsteady.end);
        return None;
    }
    Some(version)
}

/// Begins the next batch of moves, or ends the rebalancing.
pub(super) fn advance(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    states: &[SlotState<'_>],
    budget: &Budget,
) {
    if !budget.is_idle() {
        return;
    }
    let delay = update::config(service).delay;
    let tasks = states.iter().flat_map(|state| state.slot.tasks);
    let rest = tasks.filter_map(|task| awaited_until(task, delay)).max();
    if let Some(rest) = rest.filter(|rest| *rest > draft.now) {
        draft.wake(Due::Service(service.id), rest);
        return;
    }
    if let Some(running) = running(draft, service.id).filter(|one| one.separation.is_some()) {
        return separation::advance(draft, service, running);
    }

    // A service that already lacks tasks must not lose more for a better spread.
    let is_down = |state: &&SlotState<'_>| !state.slot.is_serving() && state.slot.current.is_some();
    let lacking = match move_order(&draft.store, service) {
        UpdateOrder::StopFirst => states.iter().filter(is_down).count(),
        UpdateOrder::StartFirst => 0,
    };
    let count = budget
        .free_for_moves()
        .saturating_sub(lacking)
        .min(LARGEST_BATCH);

    let movable = Vec::from_iter(
        states
            .iter()
            .filter_map(|state| movable(draft, service, state.slot.tasks)),
    );
    let batch = scheduler::balance(&draft.store, service, &movable, count.max(1), draft.now);
    if batch.is_empty() {
        return end(draft, service.id, String::new());
    }
    if count == 0 {
        let error = "other tasks of the service do not run: see `shoal service ps`";
        return end(draft, service.id, error.to_owned());
    }
    for (task, to) in batch {
        moves::begin(draft, service, task, MoveReason::Rebalance { to });
    }
}

/// Returns how long the next batch waits for a task that has just moved, or whose first start will change the spread.
fn awaited_until(task: &Task, delay: Duration) -> Option<Timestamp> {
    if task.is_serving() {
        return is_of_rebalancing(task).then(|| task.running_since.after(delay));
    }
    let is_starting = task.is_alive() && task.restart.attempts == 0 && !is_unplaced(task);
    is_starting.then(|| update::deadline(task))
}

/// Returns the only task of a slot if it runs, needs no data on its node, and may be started again.
fn movable<'a>(
    draft: &Draft<'_>,
    service: &Service,
    slot: &'a [Arc<Task>],
) -> Option<&'a Arc<Task>> {
    let mut runnable = slot.iter().filter(|task| task.is_runnable());
    let task = runnable.next()?;
    let has_local_data = draft.store.tie_of(task).is_some() || draft.store.may_hide_data(task);
    let is_free = runnable.next().is_none()
        && task.is_serving()
        && (service.spec.volume_affinity == Some(VolumeAffinity::None) || !has_local_data)
        && should_restart(task, draft.now);
    is_free.then_some(task)
}

fn is_of_rebalancing(task: &Task) -> bool {
    task.by_move
        .as_ref()
        .is_some_and(|purpose| purpose.reason != MoveReason::Drain)
}

/// Ends the running rebalancing if its task in this slot has failed.
pub(crate) fn monitor(draft: &mut Draft<'_>, slot: &[Arc<Task>]) {
    for task in slot
        .iter()
        .filter(|task| task.is_runnable() && is_of_rebalancing(task))
    {
        let status = &task.status;
        let has_failed = if status.state.is_terminal() {
            has_ended_by_itself(task) && (task.running_since.is_zero() || crash_streak(task) > 0)
        } else {
            // Another node would not cure a lack of addresses.
            let lacks_address = status.state == TaskState::New && is_unplaced(task);
            lacks_address || !task.is_serving() && draft.now >= update::deadline(task)
        };
        if has_failed {
            let error = update::reason(&draft.store, task);
            end(draft, task.service_id, error);
        }
    }
}

pub(crate) fn count_move(draft: &mut Draft<'_>, id: ServiceId) {
    if let Some(mut rebalance) = running(draft, id) {
        rebalance.moved += 1;
        store(draft, id, rebalance);
    }
}

fn end(draft: &mut Draft<'_>, id: ServiceId, error: String) {
    if let Some(mut rebalance) = running(draft, id) {
        rebalance.is_running = false;
        rebalance.error = error;
        separation::conclude(draft, &mut rebalance);
        store(draft, id, rebalance);
    }
}

fn running(draft: &Draft<'_>, id: ServiceId) -> Option<Rebalance> {
    let last = draft.store.service(id)?.rebalance.clone();
    last.filter(|last| last.is_running)
}

fn store(draft: &mut Draft<'_>, id: ServiceId, rebalance: Rebalance) {
    let patch = ServicePatch {
        rebalance: Some(rebalance),
        ..ServicePatch::default()
    };
    draft.patch_service(id, patch);
}
