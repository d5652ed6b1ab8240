//! Tells the waits of a task that end by themselves from those that need a person.

use shoal_proto::object::Task;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::{Mount, MountKind};

use super::restart::may_run;
use crate::store::Store;
use crate::volumes::moves::awaits_move;
use crate::volumes::sharers::parted;
use crate::volumes::writers::awaited_release;

/// Returns whether the allocator or the scheduler has found no room for a task.
pub(crate) fn is_unplaced(task: &Task) -> bool {
    !task.is_placed() && !task.status.error.is_empty()
}

/// Returns whether a task waits for a moving volume or for a stopping writer. Its error tells so, but is no fault.
pub(crate) fn waits_for_turn(store: &Store, task: &Task) -> bool {
    awaits_move(store, task) || awaited_writer(store, task).is_some()
}

/// Returns whether a task of an update finds no node or address.
pub(crate) fn is_blocked(store: &Store, task: &Task) -> bool {
    task.by_update && is_unplaced(task) && !waits_for_turn(store, task)
}

/// Returns the reason for users if a task gets no node until a person lets it have its data.
pub(crate) fn awaited_data(store: &Store, task: &Task) -> Option<String> {
    let spec = &store.service(task.service_id)?.spec;
    awaited_release(store, task).or_else(|| parted(store, spec))
}

/// Returns the reason for users if a task must not write to the data of a removed service yet.
///
/// The rule is here and not in the planner of stacks, because `docker stack deploy --prune` sends single requests. It
/// holds across nodes, because a volume may be on shared storage.
pub(crate) fn awaited_writer(store: &Store, task: &Task) -> Option<String> {
    let stack_of = |id| store.service(id)?.spec.labels.get(NAMESPACE_LABEL);
    for mount in written(task) {
        let writers = |service| {
            store.tasks_of_service(service).filter(|other| {
                other.is_placed() && written(other).any(|own| own.source == mount.source)
            })
        };
        for removed in store.removed_writers() {
            // Unrelated services bind the same paths, such as the daemon's socket.
            let is_sibling =
                stack_of(removed).is_some() && stack_of(removed) == stack_of(task.service_id);
            let mut mounts = store.service(removed)?.spec.task.container.mounts.iter();
            if (mount.kind == MountKind::Volume || is_sibling)
                && mounts.any(|other| other.source == mount.source)
                && let Some(old) = writers(removed).find(|old| may_run(store, old))
                // A service that has run beside the removed one is no successor. Its restarts must not wait for a
                // long grace period.
                && task.restart.attempts == 0
                && writers(task.service_id).next().is_none()
            {
                return Some(format!(
                    "waiting until the removed service {} has stopped writing to {}",
                    old.service_name, mount.source
                ));
            }
        }
    }

    None
}

fn written(task: &Task) -> impl Iterator<Item = &Mount> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter(|mount| !mount.read_only && !mount.source.is_empty())
}
