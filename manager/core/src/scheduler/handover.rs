//! Keeps the successor of a removed service from writing to its data before the old tasks have stopped.
//!
//! ## Design notes
//! The rule is here and not in the planner of stacks, because `docker stack deploy --prune` sends single requests. It
//! holds across nodes, because a volume may be on shared storage.

use shoal_proto::object::Task;
use shoal_proto::spec::{Mount, MountKind};
use shoal_proto::stack::NAMESPACE_LABEL;
use shoal_proto::task_state::TaskState;

use crate::slot::restart::may_run;
use crate::store::Store;

/// Returns the reason for users if a task has to wait for a removed service.
pub(crate) fn awaited_writer(store: &Store, task: &Task) -> Option<String> {
    let stack_of = |id| store.service(id)?.spec.labels.get(NAMESPACE_LABEL);
    for mount in written(task) {
        for removed in store.removed_writers() {
            // Unrelated services bind the same paths, such as the daemon's socket.
            let is_sibling =
                stack_of(removed).is_some() && stack_of(removed) == stack_of(task.service_id);
            let mut mounts = store.service(removed)?.spec.task.container.mounts.iter();
            if (mount.kind == MountKind::Volume || is_sibling)
                && mounts.any(|other| other.source == mount.source)
                && let Some(old) = store
                    .tasks_of_service(removed)
                    .find(|old| has_written(old, mount) && may_run(store, old))
                && !shares_already(store, task, mount)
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

fn has_written(task: &Task, mount: &Mount) -> bool {
    task.status.state >= TaskState::Assigned && written(task).any(|own| own.source == mount.source)
}

/// A service that has run beside the removed one is no successor. Its restarts must not wait for a long grace period.
fn shares_already(store: &Store, task: &Task, mount: &Mount) -> bool {
    task.restart.attempts > 0
        || store
            .tasks_of_service(task.service_id)
            .any(|other| has_written(other, mount))
}
