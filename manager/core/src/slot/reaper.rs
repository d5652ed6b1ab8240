//! Deletes old tasks, and services and networks whose removal was requested.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::{NetworkId, ServiceId, TaskId};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::ClusterSpec;
use shoal_proto::time::Timestamp;

use crate::slot::restart::may_run;
use crate::slot::{finished, last_on_full_disk};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};
use crate::store::draft::Draft;
use crate::store::fate::{began, has_ended_by_itself};
use crate::store::plan::{Due, SlotKey};

/// Time for which the last task of a slot stays after its start, however short the history is.
const READING: Duration = Duration::from_secs(3);

/// Returns whether the task is to be stopped and either has terminated or never reached a node.
pub(crate) fn is_over(task: &Task) -> bool {
    !task.is_runnable()
        && !task.is_on_standby
        && (task.status.state.is_terminal() || !task.is_placed())
}

/// Returns the time by which followers of the service's log have opened the log of a task that ended by itself.
fn end_of_reading(task: &Task) -> Option<Timestamp> {
    let has_log = has_ended_by_itself(task) && task.status.container.is_some();
    has_log.then(|| began(task).after(READING))
}

/// Returns the number of tasks that a slot keeps.
pub(crate) fn history_limit(store: &Store) -> u64 {
    store.cluster().map_or_else(
        || ClusterSpec::default().task_history_limit,
        |cluster| cluster.spec.task_history_limit,
    )
}

pub(crate) fn delete(draft: &mut Draft<'_>, task: &Task) {
    draft.push(Change::delete(ObjectKey::Task(task.id)));
}

/// Deletes old tasks of a slot: tasks with the desired state `REMOVE`, tasks that never reached a
/// node, and the oldest tasks beyond the history limit. As in Swarm, the limit counts all tasks of
/// the slot. `needed` names the tasks that have to stay at a time, whatever the limit is.
pub(crate) fn reap_slot(
    draft: &mut Draft<'_>,
    key: SlotKey,
    slot: &[Arc<Task>],
    needed: &dyn Fn(Timestamp) -> Vec<TaskId>,
) {
    let limit = history_limit(&draft.store);
    let node_is_gone = key
        .slot
        .node()
        .is_some_and(|node| draft.store.node(node).is_none());
    let mut kept = slot.len() as u64;
    let mut history: Vec<&Arc<Task>> = Vec::new();
    for task in slot.iter().filter(|task| is_over(task)) {
        let unseen = task.desired_state == TaskState::Remove || !task.is_placed();
        if unseen || node_is_gone {
            delete(draft, task);
            kept -= 1;
        } else {
            history.push(task);
        }
    }

    history.sort_unstable_by_key(|task| (task.ended_at, task.meta.created_at, task.id));

    if kept <= limit || history.is_empty() || Flaw::EndlessHistory.is_planted() {
        return;
    }

    let mut evidence = needed(draft.now);
    // Without its last task, a finished slot would look new and be filled again.
    evidence.extend(finished(slot, draft.now).map(|task| task.id));
    evidence.extend(last_on_full_disk(&draft.store, slot).map(|task| task.id));
    if let Some(task) = history.last()
        && let Some(end) = end_of_reading(task).filter(|end| *end > draft.now)
    {
        evidence.push(task.id);
        draft.wake(Due::Slot(key), end);
    }
    for task in history {
        if kept <= limit {
            break;
        }
        if !evidence.contains(&task.id) {
            delete(draft, task);
            kept -= 1;
        }
    }
}

/// Stops the tasks of a service whose removal was requested, and deletes the service after its last
/// task. The tasks keep running while the service waits for the services that depend on it.
pub(crate) fn finish_deletion(draft: &mut Draft<'_>, service: &Service) {
    let waits = awaits_dependents(&draft.store, service);
    let tasks: Vec<Arc<Task>> = draft.store.tasks_of_service(service.id).cloned().collect();
    let mut left = waits;
    for task in &tasks {
        if task.status.state.is_terminal() || !task.is_placed() {
            delete(draft, task);
        } else if !waits {
            draft.set_desired(task, TaskState::Remove);
            left = true;
        }
    }

    if !left {
        draft.push(Change::delete(ObjectKey::Service(service.id)));
    } else if !waits && !service.stops_after.is_empty() {
        draft.put_service(Service {
            stops_after: Vec::new(),
            ..service.clone()
        });
    }
}

/// Stops the removed services whose turn has come, and returns them.
pub(crate) fn stop_in_order(draft: &mut Draft<'_>) -> BTreeSet<ServiceId> {
    let mut stopped = BTreeSet::new();
    // A service without tasks passes its turn on at once.
    loop {
        let waiting = draft.store.services_stopping_later();
        let is_due =
            |one: &&Arc<Service>| !awaits_dependents(&draft.store, one) && stopped.insert(one.id);
        let due = Vec::from_iter(waiting.filter(is_due).cloned());
        if due.is_empty() {
            return stopped;
        }
        for service in due {
            finish_deletion(draft, &service);
        }
    }
}

/// Tasks on lost nodes do not count, because they would keep the service running until these nodes return.
fn awaits_dependents(store: &Store, service: &Service) -> bool {
    // A new service of the same name must not share it in DNS.
    if store.service_by_name(&service.spec.name).is_some() {
        return false;
    }

    let ids = service.stops_after.iter();
    ids.filter_map(|id| store.service(*id)).any(|dependent| {
        let mut tasks = store.tasks_of_service(dependent.id);
        !dependent.stops_after.is_empty() || tasks.any(|task| may_run(store, task))
    })
}

/// Deletes the given networks, except those that are still in use or whose removal was not
/// requested.
pub(crate) fn delete_networks(draft: &mut Draft<'_>, networks: &[NetworkId]) {
    for id in networks {
        let Some(network) = draft.store.network(*id) else {
            continue;
        };
        let used = draft.store.tasks_on_network(*id).next().is_some()
            || draft.store.services_on_network(*id).next().is_some()
            || draft.store.attachments_on_network(*id).next().is_some()
            || (network.spec.ingress
                && draft
                    .store
                    .nodes()
                    .any(|node| node.ingress_address.is_some()));
        if network.pending_delete && !used {
            draft.push(Change::delete(ObjectKey::Network(*id)));
        }
    }
}
