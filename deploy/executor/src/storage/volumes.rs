//! Finds out where the volumes of a task keep their data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_engine::Engine;
use shoal_proto::object::template::Values;
use shoal_proto::spec::{MountKind, is_on_own_disk, is_shared_file_system};
use shoal_proto::volume::MountSet;

/// A path that takes longer to resolve is on a file server that does not answer.
const LOOKUP_LIMIT: Duration = Duration::from_secs(2);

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

/// See `Controller::shares_data`. A doubt counts as shared.
pub(crate) async fn shares_data(engine: &Engine, values: &Values<'_>) -> bool {
    let mut written = Vec::new();
    for mount in &values.task.spec.container.mounts {
        let Ok(source) = values.expand(&mount.source) else {
            return true;
        };
        let (driver, options) = match mount.kind {
            MountKind::Tmpfs => continue,
            MountKind::Bind => {
                written.extend((!mount.read_only).then(|| PathBuf::from(source)));
                continue;
            }
            MountKind::Volume if source.is_empty() => {
                (mount.volume_driver.clone(), mount.volume_options.clone())
            }
            MountKind::Volume => match engine.volumes().inspect(&source).await {
                Ok(volume) => (volume.driver, volume.options.unwrap_or_default()),
                Err(_) => return true,
            },
        };

        let kind = options.get("type");
        if !matches!(&*driver, "" | "local") || kind.is_some_and(|kind| is_shared_file_system(kind))
        {
            return true;
        }
        // The volume may be a bind mount of another folder.
        let device = options.get("device").map(PathBuf::from);
        written.extend(device.filter(|path| !mount.read_only && path.is_absolute()));
    }
    if written.is_empty() {
        return false;
    }

    let lookup = tokio::task::spawn_blocking(move || -> std::io::Result<bool> {
        let table = std::fs::read("/proc/self/mounts")?;
        let table = String::from_utf8_lossy(&table);
        let paths = written.iter().map(|path| path.canonicalize());
        let paths = paths.collect::<Result<Vec<_>, _>>()?;
        Ok(paths.iter().any(|path| reaches_shared_mount(&table, path)))
    });
    let found = tokio::time::timeout(LOOKUP_LIMIT, lookup).await;
    !matches!(found, Ok(Ok(Ok(false))))
}

/// Returns whether a path lies on a shared file system, or has one below it. `table` lists the mounts of the host.
fn reaches_shared_mount(table: &str, path: &Path) -> bool {
    let mounts = table.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        let place = PathBuf::from(words.next()?.replace("\\040", " "));
        Some((place, is_shared_file_system(words.next()?)))
    });
    let (above, others): (Vec<_>, Vec<_>) = mounts.partition(|(place, _)| path.starts_with(place));
    let holder = above
        .iter()
        .max_by_key(|(place, _)| place.as_os_str().len());
    let below = others.iter().filter(|(place, _)| place.starts_with(path));
    below.chain(holder).any(|(_, is_shared)| *is_shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bind_is_shared_if_it_reaches_a_network_file_system() {
        let table = "/dev/vda / ext4 rw 0 0\n\
            tmpfs /run tmpfs rw 0 0\n\
            files:/a /mnt/my\\040files nfs4 rw 0 0\n\
            /dev/vdb /mnt/my\\040files/cache xfs rw 0 0\n\
            user@host: /srv/site/uploads fuse.sshfs rw 0 0\n";
        let is_shared = |path| reaches_shared_mount(table, Path::new(path));
        for path in ["/mnt/my files/db", "/mnt", "/srv/site"] {
            assert!(is_shared(path), "{path}");
        }
        for path in ["/run/docker.sock", "/mnt/my files/cache/a", "/srv/site2"] {
            assert!(!is_shared(path), "{path}");
        }
    }
}
