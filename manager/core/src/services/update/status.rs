//! Begins, holds, fails and completes updates, by the phases of their slots.

use std::sync::Arc;

use shoal_proto::object::rollout::Hold;
use shoal_proto::object::{Service, Task, UpdateState, UpdateStatus};
use shoal_proto::spec::FailureAction;
use shoal_proto::time::Timestamp;

use super::queue::missing_canaries;
use super::{Phase, SlotState, config, is_of_update, is_running, losses, reason, survey};
use crate::network::allocator;
use crate::services::revision::{self, Rollback};
use crate::slot::direction::{
    IN_PROGRESS, has_failed, is_going_back, makes_first_tasks, wanted_canaries,
};
use crate::slot::{Eligible, Slots};
use crate::store::change::ServicePatch;
use crate::store::draft::Draft;

fn current(draft: &Draft<'_>, service: &Arc<Service>) -> Arc<Service> {
    draft.store.service(service.id).unwrap_or(service).clone()
}

fn set_status(draft: &mut Draft<'_>, service: &Arc<Service>, status: UpdateStatus) -> Arc<Service> {
    draft.patch_service(
        service.id,
        ServicePatch {
            update_status: Some(status),
            ..ServicePatch::default()
        },
    );
    current(draft, service)
}

/// Starts an update if one is needed, and checks whether the running update has failed. Returns the
/// updated service; a rollback changes its spec.
pub(crate) fn judge(draft: &mut Draft<'_>, service: Arc<Service>, slots: &Slots) -> Arc<Service> {
    let Some(mut service) = begin(draft, &service, slots) else {
        return service;
    };
    if let Some(status) = losses::judge(draft, &service, slots) {
        service = set_status(draft, &service, status);
    }
    losses::await_reports(draft, &service, slots);

    let mut status = service.update_status.clone().unwrap_or_default();
    let states = survey(draft, &service, slots);
    let culprits = Vec::from_iter(states.iter().filter_map(SlotState::culprit));
    if culprits.len() as u64 > status.failed_slots {
        status.failed_slots = culprits.len() as u64;
        service = set_status(draft, &service, status.clone());
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "a share of slots, compared with a limit given as f32"
    )]
    let share = status.failed_slots as f32 / status.total_slots.max(1) as f32;
    match culprits.iter().rev().max_by_key(|task| task.ended_at) {
        Some(culprit) if share > config(&service).max_failure_ratio => {
            fail(draft, &service, slots, status, culprit)
        }
        _ => service,
    }
}

/// Stores the end of the running delay before slots are removed. It follows from the task that was replaced last.
pub(crate) fn keep_delay(draft: &mut Draft<'_>, service: &Arc<Service>, slots: &Slots) {
    let Some(mut status) = service
        .update_status
        .clone()
        .filter(|_| is_running(service))
    else {
        return;
    };
    let states = survey(draft, service, slots);
    let ends = states.iter().filter_map(|state| state.rests_until);
    status.next_batch_at = ends.fold(status.next_batch_at, Timestamp::max);
    set_status(draft, service, status);
}

/// Returns whether this pass has stopped a task that counts as failed. The next pass then decides what follows.
pub(crate) fn has_new_failures(service: &Service, states: &[SlotState<'_>]) -> bool {
    // Nothing judges an update that changes no slot, such as the rollback of a scaling.
    let status = service.update_status.as_ref();
    status.is_some_and(|status| {
        let culprits = states.iter().filter_map(SlotState::culprit);
        status.total_slots > 0 && culprits.count() as u64 > status.failed_slots
    })
}

/// Returns the service with a running update whose slots are counted; `None` if no slot has to change now.
fn begin(draft: &mut Draft<'_>, service: &Arc<Service>, slots: &Slots) -> Option<Arc<Service>> {
    let last = service.update_status.as_ref();
    let running = last.filter(|_| is_running(service));
    if running.is_some_and(|status| status.total_slots > 0) {
        return Some(Arc::clone(service));
    }
    let has_own = |slot: &[Arc<Task>]| slot.iter().any(|task| is_of_update(service, task));
    if let Some(status) = running.filter(|_| makes_first_tasks(service))
        && slots.iter().any(|(_, slot)| has_own(slot))
    {
        let status = UpdateStatus {
            total_slots: slots.iter().count() as u64,
            ..status.clone()
        };
        return Some(set_status(draft, service, status));
    }

    let ended = last.filter(|_| running.is_none());
    let is_current = |task: &Arc<Task>| task.spec_version == service.spec_version;
    if has_failed(service) || slots.tasks().iter().all(is_current) {
        return None;
    }

    let mut old = survey(draft, service, slots);
    old.retain(|state| state.slot.is_outdated && state.phase != Phase::Excluded);
    // After an update with the failure action "continue", old tasks may still be running while
    // the new ones crash. These old tasks alone must not start another update.
    let is_attempt = |task: &Arc<Task>| {
        is_current(task)
            && ended.is_some_and(|status| status.failed_slots > 0 || task.is_runnable())
    };
    if old
        .iter()
        .all(|state| state.slot.tasks.iter().any(is_attempt))
    {
        return None;
    }

    let mut status = running.cloned().unwrap_or_else(|| UpdateStatus {
        started_at: draft.now,
        message: IN_PROGRESS.to_owned(),
        // A spec whose update has completed before needs no second trial on the slots that catch up.
        is_promoted: ended.is_some() && wanted_canaries(&service.spec).is_some(),
        ..UpdateStatus::default()
    });
    status.total_slots = old.len() as u64;
    Some(set_status(draft, service, status))
}

fn fail(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    slots: &Slots,
    status: UpdateStatus,
    culprit: &Task,
) -> Arc<Service> {
    let reason = reason(&draft.store, culprit);
    let can_go_back = revision::may_undo(service)
        && !is_going_back(service)
        && !is_catching_up(service, &status, slots);
    let mut obstacle = String::new();
    match config(service).failure_action {
        FailureAction::Continue => return Arc::clone(service),
        FailureAction::Rollback if can_go_back => {
            match revision::roll_back(
                &draft.store,
                service,
                Rollback::AfterFailure(&reason),
                draft.now,
            ) {
                Ok(restored) => return restore(draft, restored, slots),
                Err(failure) => obstacle = format!("; {}", failure.message),
            }
        }
        FailureAction::Rollback | FailureAction::Pause => {}
    }

    let (state, what) = if is_going_back(service) {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };
    let paused = UpdateStatus {
        state,
        hold: None,
        message: format!("{what} paused due to {reason}{obstacle}"),
        ..status
    };
    set_status(draft, service, paused)
}

/// Stores a service that was rolled back. From now on the tasks are compared with the restored spec.
fn restore(draft: &mut Draft<'_>, restored: Service, slots: &Slots) -> Arc<Service> {
    draft.put_service(restored.clone());
    allocator::allocate_service(draft, restored.id);
    let service = current(draft, &Arc::new(restored));
    begin(draft, &service, slots).unwrap_or(service)
}

/// Returns whether the update only brings a spec to the last nodes that has run on others before. The failure
/// of such a node must not roll the others back.
fn is_catching_up(service: &Service, status: &UpdateStatus, slots: &Slots) -> bool {
    let ran_before = |task: &Arc<Task>| {
        task.spec_version == service.spec_version
            && task.running_since != Timestamp::ZERO
            && task.running_since < status.started_at
    };
    service.spec.mode.is_global() && slots.tasks().iter().any(ran_before)
}

/// Completes the running update, or lets it wait for the promotion of its canaries. Returns the updated service.
pub(crate) fn conclude(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    states: &[SlotState<'_>],
) -> Arc<Service> {
    let mut status = service.update_status.clone().unwrap_or_default();
    let is_watching = states.iter().any(SlotState::is_watched);
    let has_more = states.iter().any(|state| state.phase == Phase::Outdated);
    let is_resting = states.iter().any(|state| state.rests_until.is_some());
    // The slots with old tasks may be away for a moment, so a lack of them replaces no decision of the operator.
    let needs_promotion =
        missing_canaries(service, states).is_some_and(|missing| missing == 0 || !has_more);
    let may_end = !needs_promotion && status.hold != Some(Hold::User);

    // The nodes of a global service may be away for a moment, and need the proven spec when they return.
    let may_end = may_end && !Eligible::has_stranded_nodes(&draft.store, service);
    if may_end && !is_watching && !has_more && !is_resting {
        // The completion drops the proven spec, which a task of this plan may still need.
        let mut tasks = states.iter().flat_map(|state| state.slot.tasks);
        if tasks.any(|task| {
            task.spec_version != service.spec_version && draft.base().task(task.id).is_none()
        }) {
            return Arc::clone(service);
        }
        (status.state, status.message) = completion(service, &status);
        status.completed_at = draft.now;
        status.hold = None;
    } else if needs_promotion && !is_watching && status.hold.is_none() {
        status.state = UpdateState::Paused;
        status.hold = Some(Hold::Canary);
        status.message = canary_message(service, &status);
        status.comparison = None;
    } else if !needs_promotion && status.hold == Some(Hold::Canary) {
        status.state = UpdateState::Updating;
        status.hold = None;
        IN_PROGRESS.clone_into(&mut status.message);
    } else {
        return Arc::clone(service);
    }
    set_status(draft, service, status)
}

fn canary_message(service: &Service, status: &UpdateStatus) -> String {
    let name = &service.spec.name;
    let failures = match status.failed_slots {
        0 => String::new(),
        count => format!(", of which {count} failed"),
    };
    if service.spec.promotes_itself {
        return format!("update counts the errors in the requests of its canaries{failures}");
    }
    format!(
        "update waits after its canaries{failures}: run `shoal service promote {name}` or \
         `shoal service rollback {name}`"
    )
}

fn completion(service: &Service, status: &UpdateStatus) -> (UpdateState, String) {
    match (is_going_back(service), status.rollback_reason.as_str()) {
        (false, _) if status.failed_slots > 0 => {
            let (failed, total) = (status.failed_slots, status.total_slots);
            let message = format!("update completed, but {failed} of {total} new tasks failed");
            (UpdateState::Completed, message)
        }
        (false, _) => (UpdateState::Completed, "update completed".to_owned()),
        (true, "") => (
            UpdateState::RollbackCompleted,
            "rollback completed".to_owned(),
        ),
        (true, reason) => {
            let message = format!("rollback completed after {reason}");
            (UpdateState::RollbackCompleted, message)
        }
    }
}
