//! Selects the outdated slots that an update may replace next.
//!
//! ## Design notes
//! A task is replaced within a fraction of a second. A program that crashes soon after its start, for example when it
//! reads a wrong setting, would therefore replace all old tasks before its first failure could stop the update. In Swarm,
//! the slow pace prevents this. Here half of the old tasks stay during a trial of the first new one. A rollback does not
//! wait, because its spec has run before.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::ServiceMode;

use super::{Phase, SlotState, config, is_advancing, is_of_update};
use crate::slot::direction::{canaries, is_going_back};
use crate::slot::drain;
use crate::slot::wait::is_blocked;
use crate::store::constraint::platform_fits;
use crate::store::draft::Draft;
use crate::store::plan::Due;

/// Time for which a new task has to run, unless the monitoring period is shorter.
const TRIAL: Duration = Duration::from_secs(5);

/// Returns the outdated slots in their order, without those that the trial or the canaries hold back.
pub(crate) fn queue<'s, 'a>(
    draft: &mut Draft<'_>,
    service: &Service,
    states: &'s [SlotState<'a>],
) -> Vec<&'s SlotState<'a>> {
    if !is_advancing(service) {
        return Vec::new();
    }

    let status = service.update_status.as_ref();
    if let Some(status) = status.filter(|status| status.next_batch_at > draft.now) {
        draft.wake(Due::Service(service.id), status.next_batch_at);
        return Vec::new();
    }

    let missing = missing_canaries(service, states);
    let mut queue = Vec::from_iter(states.iter().filter(|state| state.phase == Phase::Outdated));
    // A global service only leaves the nodes that it excludes. If no other node is left, one slot shows the cause.
    let store = &draft.store;
    let is_included = |state: &&SlotState<'_>| state.is_included(store, service);
    if queue.iter().any(is_included) || states.iter().any(SlotState::is_changing) {
        queue.retain(is_included);
    } else {
        queue.truncate(1);
    }

    // A new task with the proven spec has to get its node first, or it would give way to one that finds none.
    let is_waiting = store
        .hindered_tasks(service.id)
        .any(|task| is_blocked(store, task));
    let is_new =
        |task: &Arc<Task>| task.is_alive() && !task.is_placed() && task.status.error.is_empty();
    queue.retain(|state| !state.slot.tasks.iter().any(is_new) || !is_waiting && is_included(state));

    queue.sort_by_cached_key(|state| {
        // New canaries take the place of earlier ones, so that only one version is on trial.
        let version = missing.and(state.slot.runnable().map(|task| task.spec_version).max());
        // A node of another platform holds the update up, so it comes last.
        let node = state.slot.key.slot.node().and_then(|id| store.node(id));
        let platforms = &service.spec.task.placement.platforms;
        let is_foreign = node.is_some_and(|node| !platform_fits(platforms, node));
        let stays = drain::leaving(&draft.store, state.slot.tasks).is_none();
        (
            Reverse(version),
            state.slot.is_serving(),
            stays,
            is_foreign,
            state.slot.key,
        )
    });

    let serving = queue.iter().filter(|state| state.slot.is_serving()).count();
    let spared = spared(draft, service, states).min(serving as u64);
    let allowed = (queue.len() as u64 - spared).min(missing.unwrap_or(u64::MAX));
    queue.truncate(usize::try_from(allowed).unwrap_or(usize::MAX));
    queue
}

/// Returns the number of further slots that the update may reach before its promotion; `None` if it needs none.
pub(super) fn missing_canaries(service: &Service, states: &[SlotState<'_>]) -> Option<u64> {
    let mut wanted = canaries(service)?;
    // After scaling down, the canaries must not take the last old slot.
    if let ServiceMode::Replicated { replicas } = service.spec.mode
        && service.update_status.as_ref()?.total_slots > wanted
    {
        wanted = wanted.min(replicas.saturating_sub(1));
    }
    let is_new = |task: &Arc<Task>| {
        task.spec_version == service.spec_version && task.desired_state != TaskState::Remove
    };
    let reached = states
        .iter()
        .filter(|state| !matches!(state.phase, Phase::Outdated | Phase::Excluded))
        .filter(|state| state.slot.tasks.iter().any(is_new));
    Some(wanted.saturating_sub(reached.count() as u64))
}

/// Returns the number of running old tasks that the trial keeps for now. Failed slots prove nothing.
fn spared(draft: &mut Draft<'_>, service: &Service, states: &[SlotState<'_>]) -> u64 {
    let config = config(service);
    if is_going_back(service) || config.parallelism == 0 {
        return 0;
    }

    if states.iter().any(|state| is_retried(service, state)) {
        return u64::MAX;
    }

    let tested = states
        .iter()
        .filter(|state| state.culprit().is_none())
        .flat_map(|state| state.slot.tasks)
        .filter(|task| task.is_serving() && is_of_update(service, task));
    let first_start = tested.map(|task| task.running_since).min();
    let end = first_start.map(|start| start.after(config.monitor.min(TRIAL)));
    let Some(end) = end.filter(|end| *end > draft.now) else {
        return 0;
    };

    draft.wake(Due::Service(service.id), end);
    let status = service.update_status.as_ref();
    let total = status.map_or(0, |status| status.total_slots);
    // The first batch is as large as the user wants it.
    (total / 2).min(total.saturating_sub(config.parallelism))
}

/// Returns whether the new spec crashed in a slot before the update was resumed, and is on trial there again.
fn is_retried(service: &Service, state: &SlotState<'_>) -> bool {
    let is_retry = |task: &Arc<Task>| {
        task.is_runnable() && task.restart.crash_streak > 0 && is_of_update(service, task)
    };
    state.is_watched() && state.slot.tasks.iter().any(is_retry)
}
