//! The volumes that tie a slot to a node.

use std::collections::BTreeMap;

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
        let is_per_task = self.source.contains(".Task.ID") || self.source.contains(".Task.Name");
        self.kind == MountKind::Volume
            && !self.source.is_empty()
            && !is_per_task
            && is_on_own_disk(&self.volume_driver, &self.volume_options)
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
        is_one && self.volume_affinity != Some(VolumeAffinity::None)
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
