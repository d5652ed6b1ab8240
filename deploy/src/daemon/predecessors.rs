//! Keeps a service that was removed and created again, as by `stack rm` and `stack deploy`, from running twice on
//! the same data.

use shoal_engine::Engine;
use shoal_engine::container::{ListOptions, WaitCondition};
use shoal_engine::model::Filters;
use shoal_proto::error::Failure;
use shoal_proto::object::Task;
use shoal_proto::spec::{Mount, MountKind};

/// If the task writes to a volume or a bind mount, waits until no task of an earlier service with the same name runs
/// on this node. Names are unique, so that service was removed, and its tasks are being stopped.
pub(super) async fn wait(engine: &Engine, task: &Task) -> Result<(), Failure> {
    let holds_data = |mount: &Mount| mount.kind != MountKind::Tmpfs && !mount.read_only;
    if !task.spec.container.mounts.iter().any(holds_data) {
        return Ok(());
    }

    let name = format!("com.docker.swarm.service.name={}", task.service_name);
    let namesakes = ListOptions {
        filters: Filters::default().with("label", &name),
        ..ListOptions::default()
    };
    let containers = engine.containers();
    let own = task.service_id.to_string();
    for other in containers.list(namesakes).await? {
        // A plain container can have the same labels, for example from a committed image. Nothing stops it.
        let is_task = || {
            engine
                .list_task_containers()
                .iter()
                .any(|one| one.id == other.id)
        };
        if other.labels.get("com.docker.swarm.service.id") != Some(&own)
            && is_task()
            && let Ok(exit) = containers.begin_wait(&other.id, WaitCondition::NotRunning)
        {
            tracing::info!(task = %task.id, container = other.id, "waiting for a task of a removed service to stop");
            drop(exit.await);
        }
    }
    Ok(())
}
