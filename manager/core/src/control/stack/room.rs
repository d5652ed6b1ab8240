//! Finds the tasks of a planned stack for which no node has room.
//!
//! ## Design notes
//! The real planners place the tasks in a copy of the store, from which the outdated tasks are gone. So the answer
//! concerns the end of the deployment. Each job is placed alone, because a migration releases its resources before the
//! application needs them. A second copy keeps the outdated tasks, and shows which updates would wait at their first step.
//!
//! Only [`MOST_NEW_TASKS`] are placed. The tasks of a service are alike, so if one of them finds no room, neither do
//! those that were left out.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{IdSource, ServiceId};
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use crate::reconcile::{Dirty, plan_all};
use crate::services::update::blocked_task;
use crate::slot::is_up_to_date;
use crate::store::Store;
use crate::store::change::{Change, Object, ObjectKey};

/// Each placed task takes more than a kilobyte, and a file may ask for a million by mistake.
const MOST_NEW_TASKS: u64 = 10_000;

/// The tasks of a service that would get no node or no address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shortage {
    pub tasks: u64,
    /// The reason that `service ps` would show.
    pub reason: String,
}

#[derive(Default)]
pub(super) struct Room {
    /// By the name of the service.
    pub(super) shortages: BTreeMap<String, Shortage>,
    /// Name the services whose update would wait, and those for which the answer is incomplete.
    pub(super) warnings: Vec<String>,
}

/// Places the tasks of a stack. In `after`, its services have their new specs.
pub(super) fn measure(
    after: &Store,
    stack: &str,
    ids: &mut dyn IdSource,
    now: Timestamp,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<Room, Failure> {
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

    let mut room = Room::default();
    for group in jobs.chunks(1).chain([lasting.as_slice()]) {
        dirty.services = group.iter().map(|service| service.id).collect();
        let mut store = after.clone();
        delete_leaving_tasks(&mut store, stack, now)?;
        let omitted = omit_tasks(&mut store, group, now)?;
        // The first pass stops the tasks of surplus slots, and the second one can use their room.
        for _ in 0..2 {
            if is_abandoned() {
                return Err(Failure::unavailable("the client has left"));
            }
            let plan = plan_all(&store, &dirty, now, ids);
            store.apply(store.version() + 1, now, &plan.changes)?;
            delete_leaving_tasks(&mut store, stack, now)?;
        }

        for service in group {
            let name = &service.spec.name;
            let omitted = omitted.get(&service.id).copied().unwrap_or_default();
            if let Some(mut found) = shortage(&store, service) {
                found.tasks += omitted;
                room.shortages.insert(name.clone(), found);
            } else if omitted > 0 {
                room.warnings.push(format!(
                    "service {name}: the room for {omitted} of its tasks is unchecked, because a plan places \
                     at most {MOST_NEW_TASKS} new tasks"
                ));
            }
        }
    }
    room.warnings
        .extend(waiting_updates(after, &lasting, dirty, ids, now)?);
    Ok(room)
}

/// Returns a warning for each service whose first new tasks would find no node.
fn waiting_updates(
    after: &Store,
    services: &[Arc<Service>],
    mut dirty: Dirty,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<Vec<String>, Failure> {
    let is_outdated = |service: &&Arc<Service>| {
        let mut tasks = after.tasks_of_service(service.id);
        tasks.any(|task| task.is_runnable() && !is_up_to_date(after, task, service))
    };
    let updated = Vec::from_iter(services.iter().filter(is_outdated).cloned());
    if updated.is_empty() {
        return Ok(Vec::new());
    }

    let mut store = after.clone();
    for removed in after.services().filter(|service| service.pending_delete) {
        for task in after.tasks_of_service(removed.id) {
            store.apply_scratch(now, &Change::delete(ObjectKey::Task(task.id)))?;
        }
    }
    omit_tasks(&mut store, &updated, now)?;
    dirty.services = updated.iter().map(|service| service.id).collect();
    // The second pass stops the old tasks whose addresses are needed.
    for _ in 0..2 {
        let plan = plan_all(&store, &dirty, now, ids);
        store.apply(store.version() + 1, now, &plan.changes)?;
    }

    let warning = |id: &ServiceId| {
        let task = blocked_task(&store, store.service(*id)?)?;
        Some(format!(
            "service {}: its update would wait, and keep the old tasks: {}",
            task.service_name, task.status.error
        ))
    };
    Ok(dirty.services.iter().filter_map(warning).collect())
}

/// Shrinks the largest services until few enough tasks are new. Returns how many tasks each one has lost.
fn omit_tasks(
    store: &mut Store,
    group: &[Arc<Service>],
    now: Timestamp,
) -> Result<BTreeMap<ServiceId, u64>, Failure> {
    let missing = |service: &Service| {
        let tasks = store.tasks_of_service(service.id);
        let present = tasks.filter(|task| task.is_runnable()).count() as u64;
        simultaneous_tasks(service.spec.mode).saturating_sub(present)
    };
    let mut wishes = Vec::from_iter(group.iter().map(|service| (missing(service), service)));
    wishes.sort_by_key(|(missing, _)| *missing);

    let mut omitted = BTreeMap::new();
    let mut left = MOST_NEW_TASKS;
    for (index, (missing, service)) in wishes.iter().enumerate() {
        let share = (left / (wishes.len() - index) as u64).min(*missing);
        left -= share;
        if share == *missing {
            continue;
        }

        let mut smaller = Service::clone(service);
        let count = simultaneous_tasks(service.spec.mode) - (missing - share);
        match &mut smaller.spec.mode {
            ServiceMode::Replicated { replicas } => *replicas = count,
            ServiceMode::ReplicatedJob { max_concurrent, .. } => *max_concurrent = count,
            ServiceMode::Global | ServiceMode::GlobalJob => {}
        }
        store.apply_scratch(now, &Change::put(smaller))?;
        omitted.insert(service.id, missing - share);
    }
    Ok(omitted)
}

/// Returns 0 for the modes whose tasks are limited by the number of nodes.
fn simultaneous_tasks(mode: ServiceMode) -> u64 {
    match mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob {
            completions,
            max_concurrent,
        } => completions.min(max_concurrent),
        ServiceMode::Global | ServiceMode::GlobalJob => 0,
    }
}

fn delete_leaving_tasks(store: &mut Store, stack: &str, now: Timestamp) -> Result<(), Failure> {
    let before = store.clone();
    for member in before.stack_members(stack) {
        let Object::Service(service) = member else {
            continue;
        };
        for task in before.tasks_of_service(service.id) {
            // A task that has ended takes no room, and may keep its slot from starting again.
            let is_stopping = !task.is_runnable() && !task.status.state.is_terminal();
            if service.pending_delete || is_stopping || !is_up_to_date(&before, task, &service) {
                store.apply_scratch(now, &Change::delete(ObjectKey::Task(task.id)))?;
            }
        }
    }
    Ok(())
}

fn shortage(store: &Store, service: &Service) -> Option<Shortage> {
    let waits = |task: &&Arc<Task>| task.is_runnable() && !task.is_placed();
    let waiting = Vec::from_iter(store.tasks_of_service(service.id).filter(waits));
    let reason = waiting.iter().map(|task| &task.status.error).max()?;
    Some(Shortage {
        tasks: waiting.len() as u64,
        reason: reason.clone(),
    })
}
