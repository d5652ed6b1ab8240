//! The mounts that hold data, as far as a spec shows that. Nodes report the rest as [`Found`](crate::volume::Found).

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use strum::EnumString;

use super::{ContainerSpec, Mount, MountKind, ServiceMode, ServiceSpec};

/// File systems that keep no data on the disk of the node that mounts them.
const NOT_ON_DISK: [&str; 16] = [
    "9p",
    "beegfs",
    "ceph",
    "cifs",
    "davfs",
    "efs",
    "fuse",
    "gfs2",
    "glusterfs",
    "lustre",
    "nfs",
    "nfs4",
    "ocfs2",
    "smb3",
    "tmpfs",
    "virtiofs",
];

/// Binds of these paths are never data.
const SYSTEM_FILES: [&str; 3] = ["/", "/etc/localtime", "/etc/timezone"];
/// Binds at or below these folders are never data.
const SYSTEM_FOLDERS: [&str; 7] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/var/log",
    "/var/lib/docker",
];
/// Unnamed volumes at or below these folders are never data.
const SCRATCH_FOLDERS: [&str; 5] = ["/tmp", "/var/tmp", "/run", "/var/cache", "/var/log"];

/// The meaning of a volume's name in a service with several writing tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum VolumeShare {
    /// All tasks run on the node of one volume, and may write at the same time.
    Together,
    /// Each node has a volume of its own.
    PerNode,
}

/// How firmly a slot stays with its volumes, from the loosest to the firmest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum VolumeAffinity {
    /// Volumes play no part in the placement, as in Swarm.
    None,
    /// The slot moves only for a drain, a constraint, or a node that stays lost.
    #[default]
    Preferred,
    /// The slot moves only together with its data.
    Follow,
    /// The slot never moves.
    Required,
}

/// Returns whether a volume with this driver and these options keeps its data on the node's own disk. The
/// volume of a plugin counts, because only the node learns whether the plugin's scope is global.
pub fn is_on_own_disk(driver: &str, options: &BTreeMap<String, String>) -> bool {
    let kind = options.get("type").and_then(|kind| kind.split('.').next());
    !matches!(driver, "" | "local") || kind.is_none_or(|kind| !NOT_ON_DISK.contains(&kind))
}

/// Returns whether several machines can write to a file system of this type, such as `nfs4` or `fuse.sshfs`.
pub fn is_shared_file_system(kind: &str) -> bool {
    let family = kind.split('.').next().unwrap_or(kind);
    family != "tmpfs" && NOT_ON_DISK.contains(&family)
}

/// Returns whether a bind of this path of a host is never data.
pub fn is_system_path(source: &str) -> bool {
    let path = Path::new(source);
    SYSTEM_FILES.iter().any(|file| path == Path::new(file))
        || SYSTEM_FOLDERS.iter().any(|folder| path.starts_with(folder))
}

/// Returns whether an unnamed volume at this path of a container is never data.
pub fn is_scratch_path(target: &str) -> bool {
    let path = Path::new(target);
    SCRATCH_FOLDERS
        .iter()
        .any(|folder| path.starts_with(folder))
}

/// Returns whether a plugin can have this name, which is also the name of its socket.
pub fn is_plugin_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

impl Mount {
    /// Returns whether the next task of the slot needs the same node to find the data of this mount.
    fn is_local_volume(&self) -> bool {
        !self.read_only && self.is_named_volume()
    }

    fn is_named_volume(&self) -> bool {
        self.kind == MountKind::Volume
            && self.has_lasting_source()
            && is_on_own_disk(&self.volume_driver, &self.volume_options)
    }

    /// Returns whether the next task of the slot gets the same source.
    fn has_lasting_source(&self) -> bool {
        let is_per_task = self.source.contains(".Task.ID") || self.source.contains(".Task.Name");
        !self.source.is_empty() && !is_per_task
    }

    /// Returns whether the task can write to a volume whose options name NFS or the like.
    pub fn is_written_share(&self) -> bool {
        let kind = self.volume_options.get("type");
        self.kind == MountKind::Volume
            && !self.read_only
            && (self.has_lasting_source() || self.source.is_empty())
            && kind.is_some_and(|kind| is_shared_file_system(kind))
    }

    /// Returns whether the mount is a bind that is data, if the node finds a folder or a regular file at its source.
    pub fn is_written_bind(&self) -> bool {
        self.kind == MountKind::Bind
            && !self.read_only
            && self.has_lasting_source()
            && !is_system_path(&self.source)
    }
}

impl ContainerSpec {
    /// Returns the names of the plugins that the mounts need.
    pub fn volume_plugins(&self) -> impl Iterator<Item = &str> {
        let drivers = self.mounts.iter().map(|mount| mount.volume_driver.as_str());
        drivers.filter(|driver| !matches!(*driver, "" | "local"))
    }

    /// Returns the mounts of writable named volumes on the node's own disk.
    pub fn local_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| mount.is_local_volume())
    }

    /// Returns the [local volumes](Self::local_volumes), and the read-only mounts of such volumes.
    pub fn named_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| mount.is_named_volume())
    }

    /// Returns each local volume that `next` no longer mounts, with the one that it has at that path instead.
    pub fn displaced_by<'a>(&'a self, next: &'a Self) -> impl Iterator<Item = [&'a Mount; 2]> {
        let is_dropped = |old: &&Mount| next.named_volumes().all(|new| new.source != old.source);
        self.local_volumes().filter(is_dropped).filter_map(|old| {
            let new = next.local_volumes().find(|new| new.target == old.target)?;
            Some([old, new])
        })
    }

    pub fn has_local_volumes(&self) -> bool {
        self.local_volumes().next().is_some()
    }
}

impl ServiceSpec {
    /// Returns whether all tasks use one volume of each name, and not one on each node.
    pub fn is_single(&self) -> bool {
        let is_one = matches!(
            self.mode,
            ServiceMode::Replicated { replicas: 0 | 1 } | ServiceMode::ReplicatedJob { .. }
        );
        (is_one || self.writes_together() && !self.mode.is_global())
            && self.volume_affinity != Some(VolumeAffinity::None)
    }

    pub fn writes_volume(&self, name: &str) -> bool {
        let mut written = self.task.container.local_volumes();
        written.any(|mount| mount.source == name)
    }

    pub fn writes_together(&self) -> bool {
        self.volume_share == Some(VolumeShare::Together)
    }

    /// Returns whether the service has more than one replica, or may get more by autoscaling.
    pub fn has_several_replicas(&self) -> bool {
        let may_grow = self.autoscale.bounds.is_some_and(|bounds| bounds.max > 1);
        matches!(self.mode, ServiceMode::Replicated { replicas } if replicas > 1 || may_grow)
    }

    /// Returns the affinity of a task without the cluster's default. During an update, its container may be of an older spec.
    pub fn affinity_of(&self, container: &ContainerSpec) -> VolumeAffinity {
        if self.mode.is_global() || !container.has_local_volumes() {
            return VolumeAffinity::None;
        }
        self.volume_affinity.unwrap_or_default()
    }

    /// Returns whether new tasks return to the nodes that have their volumes.
    pub fn follows_volumes(&self) -> bool {
        self.affinity_of(&self.task.container) != VolumeAffinity::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_system_and_scratch_folders_are_no_data() {
        for source in ["/", "/etc/localtime", "/var/run/docker.sock", "/var/log/"] {
            assert!(is_system_path(source), "{source}");
        }
        for source in ["/etc", "/srv/db", "/running", "/var/lib/docker-data"] {
            assert!(!is_system_path(source), "{source}");
        }
        assert!(is_scratch_path("/var/cache/nginx") && !is_scratch_path("/tmpdata"));
    }

    fn is_local(change: impl FnOnce(&mut Mount)) -> bool {
        let mut mount = Mount {
            kind: MountKind::Volume,
            source: "db-{{.Task.Slot}}".into(),
            ..Mount::default()
        };
        change(&mut mount);
        mount.is_local_volume()
    }

    #[test]
    fn only_writable_named_volumes_on_the_own_disk_count() {
        assert!(is_local(|_| {}));
        assert!(!is_local(|mount| mount.read_only = true));
        assert!(!is_local(|mount| mount.kind = MountKind::Bind));
        assert!(!is_local(|mount| mount.source.clear()));
        assert!(!is_local(|mount| mount.source = "{{.Task.ID}}".into()));
        assert!(is_local(|mount| mount.volume_driver = "lvm".into()));
        for (kind, expected) in [("ext4", true), ("nfs", false), ("fuse.sshfs", false)] {
            let options = [("type".into(), kind.into())].into();
            assert_eq!(is_local(|mount| mount.volume_options = options), expected);
        }
    }
}
