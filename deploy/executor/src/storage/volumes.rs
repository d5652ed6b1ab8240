//! Finds out where the volumes of a task keep their data.

use shoal_engine::Engine;
use shoal_proto::spec::{MountKind, is_on_own_disk};
use shoal_proto::template::Values;
use shoal_proto::volume::MountSet;

/// Returns the names of the task's volumes of the driver `local`. An invalid template later fails the task.
pub(crate) fn local_names(values: &Values<'_>) -> Vec<String> {
    let mounts = values.task.spec.container.mounts.iter();
    mounts
        .filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
        .filter(|mount| matches!(&*mount.volume_driver, "" | "local"))
        .filter_map(|mount| values.expand(&mount.source).ok())
        .collect()
}

/// Returns the volumes that look local in the task's spec, but were created on shared storage beforehand, or whose
/// plugin has the scope `global`. A volume that cannot be inspected counts as local, which keeps the slot with its data.
pub(crate) async fn shared_mounts(engine: &Engine, values: &Values<'_>) -> MountSet {
    let mut shared = MountSet::default();
    for (position, mount) in values.task.spec.container.named_volumes().enumerate() {
        let Ok(name) = values.expand(&mount.source) else {
            continue;
        };
        if let Ok(volume) = engine.volumes().inspect(&name).await
            && (volume.scope == "global"
                || !is_on_own_disk(&volume.driver, &volume.options.unwrap_or_default()))
        {
            shared.insert(position);
        }
    }
    shared
}
