//! Judges a slot in which a task has an error, has ended, or replaces one that has.

use std::sync::Arc;

use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::time::Timestamp;

use crate::slot::Lineage;
use crate::slot::crashes::crashed_at;
use crate::slot::is_up_to_date;
use crate::slot::restart::{is_gone, is_resting, should_restart};
use crate::slot::wait::waits_for_turn;
use crate::store::Store;
use crate::store::fate::has_ended_by_itself;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotState {
    /// A task runs or starts, and nothing speaks against it.
    Well,
    /// The program has done its work, such as a migration, and is not meant to run now.
    Done,
    /// The task cannot start, or the one before it has failed.
    Hindered,
    /// The restart policy allows no further task.
    GivenUp,
    Looping,
}

/// Returns the state of a slot, and the task that explains it.
pub(crate) fn judge<'a>(
    store: &Store,
    service: &Arc<Service>,
    slot: &'a [Arc<Task>],
    now: Timestamp,
) -> (SlotState, Option<&'a Arc<Task>>) {
    let lineage = Lineage::of(
        slot.iter()
            .filter(|task| is_up_to_date(store, task, service)),
    );
    let current = lineage.living;
    let ended = lineage.former.filter(|task| has_ended_by_itself(task));
    let is_given_up = current.is_none() && ended.is_some_and(|task| !should_restart(task, now));

    // A server that has exited with 0 is missing nevertheless.
    let has_completed = ended.is_some_and(|task| task.status.state == TaskState::Complete);
    let rests = is_given_up || current.is_some_and(|task| is_resting(task));
    if has_completed && rests && !is_server(service) {
        return (SlotState::Done, ended);
    }

    if is_given_up {
        (SlotState::GivenUp, ended)
    } else if lineage.is_looping(now) {
        (SlotState::Looping, ended)
    } else if current.is_some_and(|task| task.is_serving() && !task.status.is_paused) {
        (SlotState::Well, None)
    } else {
        let failed = ended.filter(|task| !has_completed || crashed_at(task).is_some());
        let is_hindered = |task: &&Arc<Task>| {
            let is_away = task.node_id.is_some() && is_gone(store.node_of(task));
            !task.status.error.is_empty() && !is_away && !waits_for_turn(store, task)
        };
        let culprit = current.filter(is_hindered).or(failed);
        (
            culprit.map_or(SlotState::Well, |_| SlotState::Hindered),
            culprit,
        )
    }
}

fn is_server(service: &Service) -> bool {
    let spec = &service.spec;
    let checks = spec.task.container.healthcheck.iter();
    let has_check = checks
        .flat_map(|check| check.test.first())
        .any(|word| word != "NONE");
    has_check || service.listens || !spec.routes.is_empty() || !spec.endpoint.ports.is_empty()
}
