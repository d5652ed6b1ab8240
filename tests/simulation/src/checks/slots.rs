//! No slot has more tasks than its service allows.

use std::collections::BTreeMap;

use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::UpdateOrder;

use crate::checks::Violation;

/// The tasks of a slot that shall run now or later.
#[derive(Debug, Default)]
struct Slot {
    all: u32,
    started: u32,
    surge: u32,
}

/// Number of tasks in one slot that may run at the same time.
fn surge(service: &Service) -> u32 {
    let previous = service.previous_spec.as_deref();
    // The previous spec is the last one that has worked, and a later one may have left its tasks.
    let mut former = service.history.iter().map(|former| &former.spec);
    let left = former.rfind(|spec| spec.task != service.spec.task);
    let specs = [Some(&service.spec), previous, left];
    let configs = specs
        .iter()
        .flatten()
        .flat_map(|spec| [&spec.update, &spec.rollback]);
    let starts_first = configs
        .flatten()
        .any(|config| config.order == UpdateOrder::StartFirst);
    if starts_first { 2 } else { 1 }
}

/// Returns the number of tasks that may run in the slot of `task`, as far as this task decides it. The task that
/// separates replicas starts first in every service.
pub(super) fn surge_with(store: &Store, task: &Task) -> u32 {
    let separates = task.by_move.as_ref().is_some_and(|purpose| {
        let old = store.task(purpose.from);
        // A task that has just failed is wanted until the next plan.
        purpose.separates
            && old.is_some_and(|old| old.is_runnable() || !old.status.state.is_terminal())
    });
    let of_service = store.service(task.service_id).map_or(1, |one| surge(one));
    if separates { 2 } else { of_service }
}

/// Checks that at most one task of each slot shall run, or two during an update that starts the new task
/// first. One further task may be prepared.
pub(super) fn check(store: &Store) -> Result<(), Violation> {
    let mut slots: BTreeMap<(ServiceId, u64, Option<NodeId>), Slot> = BTreeMap::new();
    for task in store
        .tasks()
        .filter(|task| task.desired_state <= TaskState::Running)
    {
        let node = task.slot().node();
        let slot = slots.entry((task.service_id, task.slot, node)).or_default();
        slot.all += 1;
        slot.surge = slot.surge.max(surge_with(store, task));
        slot.started += u32::from(task.desired_state == TaskState::Running);
    }

    for ((id, number, node), slot) in slots {
        let Some(service) = store.service(id) else {
            continue;
        };
        let most = slot.surge;
        if slot.all > 2 || slot.started > most {
            return Err(Violation::new(
                "slots",
                format!(
                    "slot {number} of service {} (node {node:?}) has {} tasks that shall run and {} \
                     in all; {most} may run",
                    service.spec.name, slot.started, slot.all
                ),
            ));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::spec::UpdateConfig;

    use super::*;
    use crate::checks::unique::tests::{Built, task};

    fn with_order(order: UpdateOrder, tasks: u128) -> Result<(), Violation> {
        let mut built = Built::default();
        let mut service = Service {
            id: ServiceId::from_bits(1),
            ..Service::default()
        };
        service.spec.name = "web".to_owned();
        service.spec.update = Some(UpdateConfig {
            order,
            ..UpdateConfig::default()
        });
        built.add(service);
        for id in 0..tasks {
            built.add(task(id, 1, 1, TaskState::Running));
        }

        check(&built.store)
    }

    #[test]
    fn the_order_of_the_update_decides() {
        with_order(UpdateOrder::StopFirst, 1).unwrap();
        with_order(UpdateOrder::StartFirst, 2).unwrap();
        assert!(with_order(UpdateOrder::StopFirst, 2).is_err());
        assert!(with_order(UpdateOrder::StartFirst, 3).is_err());
    }
}
