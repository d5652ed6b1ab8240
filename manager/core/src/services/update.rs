//! Rolling updates and rollbacks.
//!
//! ## Design notes
//! No updater runs in the background. Each pass derives the [`Phase`] of every slot from its tasks.
//! [`judge`] begins or fails the update by these phases, and `rollout` lets the next slots advance.
//! The start time and the number of slots to change cannot be derived, so they are stored in the
//! update status of the service. An update therefore survives every change of the leader.
//!
//! Differences from Swarm: an old task stops only when its successor has a node (`orchestrator/step.rs`).
//! A new task that is rejected, or that fails again after a restart, counts
//! as a failure. A task that does not reach the state `STARTING` within ten minutes counts as a
//! failure, too, and does not block the update forever. A task that exits with 0 is no failure if its
//! restart policy allows that and it has replaced no running task, as with a migration that runs at each deployment.

mod blocked;
mod failure;
mod losses;
mod phase;
mod queue;
mod reason;
mod replace;
mod reserve;
mod status;

use shoal_proto::object::{Service, Task};
use shoal_proto::spec::UpdateConfig;
use shoal_proto::time::Timestamp;

use crate::slot::crashes::CRASH_WINDOW;
use crate::slot::direction::{hold, is_going_back};
pub(crate) use blocked::blocked_task;
pub(crate) use failure::{deadline, evidence};
pub(crate) use losses::renew_deadlines;
pub(crate) use phase::{Phase, SlotState, survey};
pub(crate) use queue::queue;
pub(crate) use reason::{error, reason};
pub(crate) use replace::{is_image_proven, lacks_only_address, replace, successors};
pub(crate) use reserve::reserve;
pub(crate) use status::{conclude, has_new_failures, judge, keep_delay};

/// Returns whether an update or a rollback has neither completed nor failed. It may be held.
pub(crate) fn is_running(service: &Service) -> bool {
    is_advancing(service) || hold(service).is_some()
}

/// Returns whether an update or a rollback is running and not held.
pub(crate) fn is_advancing(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    status.is_some_and(|status| status.state.is_running())
}

/// Returns the settings of the running rollback, and otherwise those for updates.
pub(crate) fn config(service: &Service) -> UpdateConfig {
    let chosen = if is_running(service) && is_going_back(service) {
        &service.spec.rollback
    } else {
        &service.spec.update
    };
    chosen.clone().unwrap_or_default()
}

/// Returns whether `task` belongs to the running update. This includes tasks of an interrupted
/// earlier update that were still starting, or crashing, when the running update began.
pub(crate) fn is_of_update(service: &Service, task: &Task) -> bool {
    if !is_running(service) || !task.by_update || task.spec_version != service.spec_version {
        return false;
    }

    let began = service
        .update_status
        .as_ref()
        .map_or(Timestamp::ZERO, |status| status.started_at);
    let since = |at: Timestamp| at == Timestamp::ZERO || at >= began;
    let was_crashing =
        task.restart.crash_streak > 0 && began.since(task.running_since) <= CRASH_WINDOW;
    task.meta.created_at >= began
        || (since(task.running_since) || was_crashing) && since(task.ended_at)
}
