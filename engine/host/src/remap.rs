//! ID maps for `--userns-remap`: they translate user and group IDs in containers to IDs on the
//! host.
//!
//! ## Design notes
//! - Shoal maps mounts, whereas dockerd unpacks every layer with the mapped IDs. Layers stay as the
//!   images have them, and the overlay uses ID-mapped mounts of them (Linux 6.15). So all
//!   containers share one copy, file capabilities keep working, and a container with `--userns
//!   host` sees its files as owned by root.
//! - Volumes, and the files that containers write, are stored with the mapped IDs.

use std::path::Path;
use std::sync::Arc;

use oci_spec::runtime::{LinuxIdMapping, LinuxIdMappingBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::user_namespace::{Maps, UserNamespace};

mod acl;
mod subordinate;

pub use acl::ACL_ATTRIBUTES;
pub use subordinate::{AccountFiles, RemapError, resolve};

/// ID that the kernel shows in place of an ID that the user namespace does not map.
const NOBODY: u32 = 65534;

/// A range of consecutive user or group IDs in a container, mapped to a range on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// First ID in the container.
    pub inside: u32,
    /// First ID on the host.
    pub outside: u32,
    /// Number of IDs in the range.
    pub count: u32,
}

impl IdRange {
    fn to_host(ranges: &[Self], id: u32) -> Option<u32> {
        let inside = |range: &Self| {
            id.checked_sub(range.inside)
                .filter(|offset| *offset < range.count)
        };
        ranges
            .iter()
            .find_map(|range| range.outside.checked_add(inside(range)?))
    }

    fn to_container(ranges: &[Self], id: u32) -> Option<u32> {
        let outside = |range: &Self| {
            id.checked_sub(range.outside)
                .filter(|offset| *offset < range.count)
        };
        ranges
            .iter()
            .find_map(|range| range.inside.checked_add(outside(range)?))
    }

    fn to_oci(self) -> Result<LinuxIdMapping, oci_spec::OciSpecError> {
        LinuxIdMappingBuilder::default()
            .container_id(self.inside)
            .host_id(self.outside)
            .size(self.count)
            .build()
    }

    fn text(ranges: &[Self]) -> String {
        ranges
            .iter()
            .map(|range| format!("{} {} {}\n", range.inside, range.outside, range.count))
            .collect()
    }
}

/// User and group IDs that a user namespace maps. Both lists map ID 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    pub uids: Vec<IdRange>,
    pub gids: Vec<IdRange>,
}

impl IdMap {
    /// Returns the host's user ID and group ID for the root user of containers.
    pub fn root(&self) -> (u32, u32) {
        self.owner_on_host((0, 0)).unwrap_or((NOBODY, NOBODY))
    }

    /// Returns the host IDs for a user ID and group ID of a container; `None` if one of them is not
    /// mapped.
    pub fn owner_on_host(&self, (uid, gid): (u32, u32)) -> Option<(u32, u32)> {
        Some((
            IdRange::to_host(&self.uids, uid)?,
            IdRange::to_host(&self.gids, gid)?,
        ))
    }

    /// Returns the container IDs for a user ID and group ID of the host. As in the kernel, an ID
    /// that is not mapped becomes 65534 (nobody).
    pub fn owner_inside(&self, (uid, gid): (u32, u32)) -> (u32, u32) {
        let inside = |ranges: &[IdRange], id| IdRange::to_container(ranges, id).unwrap_or(NOBODY);
        (inside(&self.uids, uid), inside(&self.gids, gid))
    }

    /// Formats the map as the kernel expects in `uid_map` and `gid_map`, and passes the text to
    /// `work`.
    pub fn with_text<T>(
        &self,
        work: impl FnOnce(Maps<'_>) -> std::io::Result<T>,
    ) -> std::io::Result<T> {
        let uids = IdRange::text(&self.uids);
        let gids = IdRange::text(&self.gids);

        work(Maps {
            uids: &uids,
            gids: &gids,
        })
    }

    /// Converts the map to the user mappings and group mappings of an OCI runtime specification.
    ///
    /// # Errors
    /// Fails if the OCI types do not accept a range.
    pub fn to_oci(
        &self,
    ) -> Result<(Vec<LinuxIdMapping>, Vec<LinuxIdMapping>), oci_spec::OciSpecError> {
        let uids = self
            .uids
            .iter()
            .copied()
            .map(IdRange::to_oci)
            .collect::<Result<_, _>>()?;
        let gids = self
            .gids
            .iter()
            .copied()
            .map(IdRange::to_oci)
            .collect::<Result<_, _>>()?;
        Ok((uids, gids))
    }

    /// Returns the name of the data root's subdirectory for this map. dockerd uses the same name.
    pub fn folder(&self) -> String {
        let (uid, gid) = self.root();
        format!("{uid}.{gid}")
    }

    /// Lets the container's root user pass through the directory `folder` without listing its
    /// entries.
    pub fn let_through(&self, folder: &Path) -> std::io::Result<()> {
        use std::os::unix::fs::{PermissionsExt, chown};
        chown(folder, Some(0), Some(self.root().1))?;
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o710))
    }
}

/// The user namespace that the engine uses to mount files with mapped IDs when the container has no
/// user namespace yet. The namespace is cached because almost every request uses the same map.
#[derive(Debug, Default)]
pub struct MountNamespace {
    cached: Mutex<Option<(IdMap, Arc<UserNamespace>)>>,
}

impl MountNamespace {
    /// Returns a user namespace with the ID map `map`, and creates it if the cached namespace has
    /// another map.
    pub fn of(&self, map: &IdMap) -> std::io::Result<Arc<UserNamespace>> {
        let mut cached = self.cached.lock();
        if let Some((_, namespace)) = cached.as_ref().filter(|(cached_map, _)| cached_map == map) {
            return Ok(Arc::clone(namespace));
        }

        let namespace = Arc::new(map.with_text(UserNamespace::create)?);
        *cached = Some((map.clone(), Arc::clone(&namespace)));
        Ok(namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_mapped_both_ways() {
        let range = |inside, outside, count| IdRange {
            inside,
            outside,
            count,
        };
        let map = IdMap {
            uids: vec![range(0, 100_000, 10), range(10, 500_000, 5)],
            gids: vec![range(0, 200_000, 65536)],
        };
        assert_eq!(map.root(), (100_000, 200_000));
        assert_eq!(map.owner_on_host((12, 3)), Some((500_002, 200_003)));
        assert_eq!(map.owner_on_host((15, 3)), None);
        assert_eq!(map.owner_on_host((0, 65536)), None);
        assert_eq!(map.owner_inside((500_004, 200_000)), (14, 0));
        assert_eq!(map.owner_inside((0, 0)), (NOBODY, NOBODY));
        assert_eq!(
            map.with_text(|text| Ok(text.uids.to_owned())).unwrap(),
            "0 100000 10\n10 500000 5\n"
        );
        assert_eq!(map.folder(), "100000.200000");
    }
}
