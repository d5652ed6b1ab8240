//! Finds out where the volumes of a task keep their data.

use shoal_engine::Engine;
use shoal_proto::error::Failure;
use shoal_proto::spec::{MountKind, is_on_own_disk};
use shoal_proto::template::Values;

/// Returns the names of the task's volumes of the driver `local`. An invalid template later fails the task.
pub(crate) fn local_names(values: &Values<'_>) -> Vec<String> {
    let mounts = values.task.spec.container.mounts.iter();
    mounts
        .filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
        .filter(|mount| matches!(&*mount.volume_driver, "" | "local"))
        .filter_map(|mount| values.expand(&mount.source).ok())
        .collect()
}

/// Returns whether the volumes that look local in the task's spec are all on shared storage: they were created
/// there beforehand, or their plugin has the scope `global`.
pub(crate) async fn are_shared(engine: &Engine, values: &Values<'_>) -> Result<bool, Failure> {
    let container = &values.task.spec.container;
    for mount in container.local_volumes() {
        let name = values
            .expand(&mount.source)
            .map_err(|error| Failure::internal(&error))?;
        let volume = engine.volumes().inspect(&name).await?;
        if volume.scope != "global"
            && is_on_own_disk(&volume.driver, &volume.options.unwrap_or_default())
        {
            return Ok(false);
        }
    }
    Ok(container.has_local_volumes())
}
