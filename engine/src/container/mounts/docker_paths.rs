//! Gives bind mounts of Docker's socket and data the engine's own, so that stacks with proxies, dashboards and log
//! shippers run unchanged.
//!
//! ## Design notes
//! The choice is made when a container is created, and stored. So a container does not change to the other daemon
//! when Docker is installed or removed.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use shoal_host::options::{EngineOptions, MapDockerPaths};
use shoal_proto::error::Failure;

use crate::container::record::{MountKind, MountRecord};

const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
const DATA_ROOT: &str = "/var/lib/docker";
/// Folders that have the same layout in both data roots. Other names, such as `registry`, may be a user's folders
/// there and the daemon's here.
const COMMON_FOLDERS: [&str; 2] = ["containers", "volumes"];

/// Returns the engine's counterpart of a clean path of Docker, or `None` if there is none.
fn own_path(options: &EngineOptions, source: &str) -> Option<PathBuf> {
    if SOCKETS.contains(&source) {
        return options.api_sockets.first().cloned();
    }
    if source == DATA_ROOT {
        return Some(options.data_root.clone());
    }
    let below = Path::new(source).strip_prefix(DATA_ROOT).ok()?;
    let is_common = COMMON_FOLDERS
        .iter()
        .any(|folder| below.starts_with(folder));
    is_common.then(|| options.data_root.join(below))
}

/// Replaces the source of a requested bind mount, if the options say so.
///
/// # Errors
/// The mount needs the daemon's socket, but the daemon listens only on TCP.
pub(super) fn map(options: &EngineOptions, bind: &mut MountRecord) -> Result<(), Failure> {
    let is_socket = SOCKETS.contains(&bind.source.as_str());
    let own = own_path(options, &bind.source);
    if own.is_none() && !is_socket {
        return Ok(());
    }

    let source = Path::new(&bind.source);
    let is_mapped = match options.map_docker_paths {
        // Earlier mounts may have left a folder or an empty file in place of a missing socket.
        MapDockerPaths::Missing if is_socket => !source
            .metadata()
            .is_ok_and(|file| file.file_type().is_socket()),
        MapDockerPaths::Missing => !source.exists(),
        MapDockerPaths::Always => true,
        MapDockerPaths::Never => false,
    };
    if !is_mapped {
        return Ok(());
    }

    let Some(own) = own else {
        return Err(Failure::invalid(format!(
            "cannot mount the daemon's socket for {}: add a unix socket to the daemon's --host",
            bind.source
        )));
    };
    bind.docker_source = Some(std::mem::replace(
        &mut bind.source,
        own.display().to_string(),
    ));
    bind.create_source &= !is_socket;
    Ok(())
}

/// Updates a stored mount, because the socket or the data root may have moved since its creation.
pub(crate) fn follow(options: &EngineOptions, mount: &mut MountRecord) {
    if let Some(source) = &mount.docker_source
        && let Some(own) = own_path(options, source)
    {
        mount.source = own.display().to_string();
    }
}

/// Returns second mounts that show mapped folders at their real paths. A tool that mounts a folder at its path on
/// the host expects to find the API's `LogPath` and `Mountpoint` there.
pub(super) fn at_real_paths(mounts: &[MountRecord]) -> Vec<MountRecord> {
    let is_taken = |path: &Path| {
        mounts
            .iter()
            .any(|other| path.starts_with(&other.destination))
    };
    mounts
        .iter()
        .filter(|mount| mount.docker_source.as_ref() == Some(&mount.destination))
        .filter(|mount| {
            mount.destination.starts_with(DATA_ROOT) && !is_taken(Path::new(&mount.source))
        })
        .map(|mount| MountRecord {
            destination: mount.source.clone(),
            ..mount.clone()
        })
        .collect()
}

/// Creates an empty file in place of Docker's socket, if a container mounts the socket inside a mount of the host's
/// `/var/run`, as cAdvisor does. The runtime cannot create a mount point in a read-only mount. Blocks.
pub(crate) fn make_mount_point(mounts: &[MountRecord]) {
    for inner in mounts.iter().filter(|mount| mount.docker_source.is_some()) {
        for outer in mounts.iter().filter(|mount| mount.kind == MountKind::Bind) {
            let Ok(below) = Path::new(&inner.destination).strip_prefix(&outer.destination) else {
                continue;
            };
            let on_host = Path::new(&outer.source).join(below);
            if SOCKETS.iter().any(|socket| on_host == Path::new(socket)) {
                // The file may exist. The runtime reports a mount point that is still missing.
                let _ = std::fs::File::create_new(on_host);
            }
        }
    }
}

/// Returns a warning if the mount shows Docker's socket or data, although the engine has its own.
pub(crate) fn warning(options: &EngineOptions, mount: &MountRecord) -> Option<String> {
    if mount.kind != MountKind::Bind
        || mount.docker_source.is_some()
        || options.map_docker_paths == MapDockerPaths::Never
    {
        return None;
    }

    let own = own_path(options, &mount.source)?;
    let source = Path::new(&mount.source);
    if is_same_file(source, &own) || is_api_socket(options, source) {
        return None;
    }
    Some(format!(
        "{} exists on this host, so a container gets Docker's instead of Shoal's: mount {}, or \
         set the daemon's option map-docker-paths to always",
        mount.source,
        own.display()
    ))
}

/// Returns whether the path leads to a socket of this daemon.
pub(crate) fn is_api_socket(options: &EngineOptions, path: &Path) -> bool {
    options
        .api_sockets
        .iter()
        .any(|socket| is_same_file(socket, path))
}

/// Returns whether the source has the name of a socket of this daemon or of Docker. Reads nothing from the disk.
pub(crate) fn is_named_like_socket(options: &EngineOptions, source: &Path) -> bool {
    let own = options.api_sockets.iter().map(PathBuf::as_path);
    own.chain(SOCKETS.map(Path::new))
        .any(|socket| socket.file_name() == source.file_name())
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With these options, the files of this machine do not matter.
    fn options() -> EngineOptions {
        EngineOptions {
            data_root: "/srv/data".into(),
            api_sockets: vec!["/srv/api.sock".into()],
            map_docker_paths: MapDockerPaths::Always,
            ..EngineOptions::default()
        }
    }

    fn mapped(source: &str, destination: &str) -> MountRecord {
        let mut bind = MountRecord::new(MountKind::Bind, source, destination);
        map(&options(), &mut bind).unwrap();
        bind
    }

    #[test]
    fn only_paths_with_a_counterpart_are_mapped() {
        for (source, expected) in [
            ("/var/run/docker.sock", "/srv/api.sock"),
            ("/run/docker.sock", "/srv/api.sock"),
            ("/var/lib/docker", "/srv/data"),
            ("/var/lib/docker/containers", "/srv/data/containers"),
            (
                "/var/lib/docker/volumes/a/_data",
                "/srv/data/volumes/a/_data",
            ),
        ] {
            assert_eq!(mapped(source, "/x").source, expected);
        }
        for source in [
            "/var/lib",
            "/var/lib/docker2",
            "/var/lib/docker/registry",
            "/var/lib/docker/volumes2",
        ] {
            assert_eq!(mapped(source, "/x").source, source);
        }
    }

    #[test]
    fn a_mount_follows_the_socket_and_a_new_one_needs_a_socket() {
        let mut options = options();
        let mut stored = mapped(SOCKETS[0], "/x");
        options.api_sockets[0] = "/moved.sock".into();
        follow(&options, &mut stored);
        assert_eq!(stored.source, "/moved.sock");

        options.api_sockets.clear();
        let mut new = MountRecord::new(MountKind::Bind, SOCKETS[0], "/x");
        assert!(
            map(&options, &mut new)
                .unwrap_err()
                .message
                .contains("--host")
        );
    }

    #[test]
    fn a_real_path_is_added_unless_another_mount_has_it() {
        let mut mounts = vec![
            mapped(DATA_ROOT, DATA_ROOT),
            mapped(DATA_ROOT, "/x"),
            mapped(SOCKETS[0], SOCKETS[0]),
        ];
        assert_eq!(at_real_paths(&mounts), [mapped(DATA_ROOT, "/srv/data")]);
        mounts.push(mapped("/home", "/srv"));
        assert!(at_real_paths(&mounts).is_empty());
    }
}
