//! Keeps a task from running on the same data as the task that it replaces. The managers do not wait for the old
//! task if its node was down, or if its service was removed and created again, as by `stack rm` and `stack deploy`.

use shoal_engine::Engine;
use shoal_engine::container::{TaskContainer, WaitCondition};
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::spec::{Mount, MountKind};

/// If the task writes to a volume or a bind mount, waits until the unwanted tasks on this node with the same
/// service name and slot have stopped. The old task of a start-first update is still wanted.
pub(super) async fn wait(
    engine: &Engine,
    task: &Task,
    is_wanted: &(dyn Fn(TaskId) -> bool + Sync),
) {
    let holds_data = |mount: &Mount| mount.kind != MountKind::Tmpfs && !mount.read_only;
    if !task.spec.container.mounts.iter().any(holds_data) {
        return;
    }

    let name = task.name();
    let is_predecessor = |other: &TaskContainer| {
        other.phase.is_running()
            && other.task != task.id
            && slot(&other.name) == slot(&name)
            && !is_wanted(other.task)
    };
    let containers = engine.containers();
    for other in engine
        .list_task_containers()
        .into_iter()
        .filter(is_predecessor)
    {
        if let Ok(exit) = containers.begin_wait(&other.id, WaitCondition::NotRunning) {
            tracing::info!(
                task = name,
                old = other.name,
                "a task waits until its predecessor has stopped"
            );
            drop(exit.await);
        }
    }
}

/// Returns the name of a task without its id, such as `db.1`.
fn slot(name: &str) -> Option<&str> {
    Some(name.rsplit_once('.')?.0)
}
