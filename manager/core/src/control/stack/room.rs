//! Finds the tasks of a planned stack for which no node has room.
//!
//! ## Design notes
//! The real planners place the tasks in a copy of the store, from which the outdated tasks are gone. So the answer
//! concerns the end of the deployment, and not the room that a start-first update needs on its way. Each job is placed
//! alone, because a migration releases its resources before the application needs them.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::IdSource;
use shoal_proto::object::{Service, Task};
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use crate::change::{Change, Object, ObjectKey};
use crate::reconcile::{Dirty, plan_all};
use crate::slot::{is_runnable, is_up_to_date};
use crate::store::Store;

/// The tasks of a service that would get no node or no address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shortage {
    pub tasks: u64,
    /// The reason that `service ps` would show.
    pub reason: String,
}

/// Returns the shortages by the name of the service. In `after`, the services of the stack have their new specs.
pub(super) fn shortages(
    after: &Store,
    stack: &str,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<BTreeMap<String, Shortage>, Failure> {
    let services = after.stack_services(stack);
    let (jobs, lasting): (Vec<_>, Vec<_>) =
        services.partition(|service| service.spec.mode.is_job());
    let new_networks = after
        .networks()
        .filter(|network| network.allocation.is_none() && !network.predefined);
    let mut dirty = Dirty {
        networks: new_networks.map(|network| network.id).collect(),
        ..Dirty::default()
    };

    let mut found = BTreeMap::new();
    for group in jobs.chunks(1).chain([lasting.as_slice()]) {
        dirty.services = group.iter().map(|service| service.id).collect();
        let mut store = after.clone();
        // The first pass stops the tasks of surplus slots, and the second one can use their room.
        for _ in 0..2 {
            delete_leaving_tasks(&mut store, stack, now)?;
            let plan = plan_all(&store, &dirty, now, ids);
            store.apply(store.version() + 1, now, &plan.changes)?;
        }
        for service in group {
            found.extend(shortage(&store, service).map(|one| (service.spec.name.clone(), one)));
        }
    }
    Ok(found)
}

fn delete_leaving_tasks(store: &mut Store, stack: &str, now: Timestamp) -> Result<(), Failure> {
    let before = store.clone();
    for member in before.stack_members(stack) {
        let Object::Service(service) = member else {
            continue;
        };
        for task in before.tasks_of_service(service.id) {
            // A task that has ended takes no room, and may keep its slot from starting again.
            let is_stopping = !is_runnable(task) && !task.status.state.is_terminal();
            if service.pending_delete || is_stopping || !is_up_to_date(&before, task, &service) {
                store.apply_scratch(now, &Change::delete(ObjectKey::Task(task.id)))?;
            }
        }
    }
    Ok(())
}

fn shortage(store: &Store, service: &Service) -> Option<Shortage> {
    let waits = |task: &&Arc<Task>| is_runnable(task) && task.status.state < TaskState::Assigned;
    let waiting = Vec::from_iter(store.tasks_of_service(service.id).filter(waits));
    let reason = waiting.iter().map(|task| &task.status.error).max()?;
    Some(Shortage {
        tasks: waiting.len() as u64,
        reason: reason.clone(),
    })
}
