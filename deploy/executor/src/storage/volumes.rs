//! Finds out where the volumes of a task keep their data.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use shoal_engine::Engine;
use shoal_proto::object::template::Values;
use shoal_proto::spec::{Mount, MountKind, is_on_own_disk, is_shared_file_system, is_system_path};
use shoal_proto::volume::{Found, FoundKind, MountSet};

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

    let sources = join_all(written.into_iter().map(look_up)).await;
    let is_local = |source: &io::Result<Source>| {
        source
            .as_ref()
            .is_ok_and(|one| !one.lies_on_share && !one.contains_share)
    };
    !sources.iter().all(is_local)
}

/// Returns the binds of the task that are data. A doubt counts as local, which keeps the slot with its data.
pub(crate) async fn written_binds(values: &Values<'_>) -> Vec<Found> {
    let mut lookups = Vec::new();
    for mount in &values.task.spec.container.mounts {
        lookups.push(written_bind(values, mount));
    }
    join_all(lookups).await.into_iter().flatten().collect()
}

async fn written_bind(values: &Values<'_>, mount: &Mount) -> Option<Found> {
    if !mount.is_written_bind() {
        return None;
    }
    let source = values.expand(&mount.source).ok()?;
    let target = values.expand(&mount.target).ok()?;
    let kind = bind_kind(look_up(PathBuf::from(&source)).await)?;
    Some(Found {
        kind,
        source,
        target,
    })
}

/// Returns `None` if a bind of this source is no data.
fn bind_kind(source: io::Result<Source>) -> Option<FoundKind> {
    match source {
        Ok(source) if !source.is_data => None,
        Ok(source) if source.lies_on_share => Some(FoundKind::SharedBind),
        Err(error) if shoal_engine_sys::fs::is_missing(&error) => None,
        Ok(_) | Err(_) => Some(FoundKind::Bind),
    }
}

/// The file to which a path of the host leads.
struct Source {
    /// Whether the file is a folder or a regular file outside of the system's paths.
    is_data: bool,
    lies_on_share: bool,
    /// Whether a shared file system is mounted below the folder.
    contains_share: bool,
}

async fn look_up(path: PathBuf) -> io::Result<Source> {
    let lookup = tokio::task::spawn_blocking(move || -> io::Result<Source> {
        let table = std::fs::read("/proc/self/mounts")?;
        let path = path.canonicalize()?;
        let file = path.metadata()?;
        let (lies_on_share, contains_share) = shares(&String::from_utf8_lossy(&table), &path);
        Ok(Source {
            is_data: (file.is_dir() || file.is_file()) && !is_system_path(&path.to_string_lossy()),
            lies_on_share,
            contains_share,
        })
    });
    match tokio::time::timeout(LOOKUP_LIMIT, lookup).await {
        Ok(ended) => ended.map_err(io::Error::other)?,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Returns whether a path lies on a shared file system, and whether it has one below it. `table` lists the mounts of the host.
fn shares(table: &str, path: &Path) -> (bool, bool) {
    let mounts = table.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        let place = PathBuf::from(words.next()?.replace("\\040", " "));
        Some((place, is_shared_file_system(words.next()?)))
    });
    let (above, others): (Vec<_>, Vec<_>) = mounts.partition(|(place, _)| path.starts_with(place));
    let holder = above
        .iter()
        .max_by_key(|(place, _)| place.as_os_str().len());
    let mut below = others.iter().filter(|(place, _)| place.starts_with(path));
    let is_shared = |(_, is_shared): &(PathBuf, bool)| *is_shared;
    (holder.is_some_and(is_shared), below.any(is_shared))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_binds_of_folders_and_regular_files_are_data() {
        let host = tempfile::tempdir().unwrap();
        let path = |name: &str| host.path().join(name);
        std::fs::write(path("file"), "").unwrap();
        std::os::unix::fs::symlink("/proc", path("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        for name in ["", "file"] {
            assert!(bind_kind(look_up(path(name)).await).is_some(), "{name}");
        }
        for name in ["link", "socket", "missing"] {
            assert_eq!(bind_kind(look_up(path(name)).await), None, "{name}");
        }

        let hung = bind_kind(Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(hung, Some(FoundKind::Bind));
    }

    #[test]
    fn a_bind_is_shared_if_it_reaches_a_network_file_system() {
        let table = "/dev/vda / ext4 rw 0 0\n\
            tmpfs /run tmpfs rw 0 0\n\
            files:/a /mnt/my\\040files nfs4 rw 0 0\n\
            /dev/vdb /mnt/my\\040files/cache xfs rw 0 0\n\
            user@host: /srv/site/uploads fuse.sshfs rw 0 0\n";
        let of = |path| shares(table, Path::new(path));
        assert_eq!(of("/mnt/my files/db"), (true, false));
        for path in ["/mnt", "/srv/site"] {
            assert_eq!(of(path), (false, true), "{path}");
        }
        for path in ["/run/docker.sock", "/mnt/my files/cache/a", "/srv/site2"] {
            assert_eq!(of(path), (false, false), "{path}");
        }
    }
}
