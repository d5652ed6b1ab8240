//! Compares the files of a container with the layers of its image, for `docker diff` and `docker
//! commit`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{Directory, FileKind, Metadata, check_depth};

use super::stack::{Stack, is_opaque};
use super::{Change, SnapshotUsage};
use shoal_host::remap::IdMap;

const MODIFIED: u8 = 0;
const ADDED: u8 = 1;
/// [`Change::kind`] of a deleted file.
pub(super) const DELETED: u8 = 2;

/// A changed path. Unlike [`Change`], the path may contain bytes that are not UTF-8.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Changed {
    /// Absolute path in the container.
    pub(super) path: PathBuf,
    /// Kind of the change, as in [`Change::kind`].
    pub(super) kind: u8,
}

impl From<Changed> for Change {
    fn from(changed: Changed) -> Self {
        Self {
            path: changed.path.to_string_lossy().into_owned(),
            kind: changed.kind,
        }
    }
}

/// Compares `upper` with the layers below it. If `overlay` is true, `upper` is the upper directory
/// of an overlayfs mount, which contains only changed files and whiteouts. Otherwise `upper` is a
/// complete root file system.
///
/// The files in `lower` have the owners of the image. The files in `upper` have host IDs, which
/// `map` translates back.
pub(super) fn compare(
    upper: &Directory,
    lower: Stack,
    overlay: bool,
    map: Option<&IdMap>,
) -> io::Result<(Vec<Changed>, SnapshotUsage)> {
    let mut comparison = Comparison {
        overlay,
        map,
        changes: Vec::new(),
        usage: SnapshotUsage::default(),
        counted: BTreeSet::new(),
    };
    comparison.directory(upper, &lower, Path::new("/"), overlay, 0)?;
    comparison
        .changes
        .sort_by(|one, two| one.path.cmp(&two.path));
    Ok((comparison.changes, comparison.usage))
}

struct Comparison<'a> {
    overlay: bool,
    map: Option<&'a IdMap>,
    changes: Vec<Changed>,
    usage: SnapshotUsage,
    /// Device and inode of each file with several hard links that `usage` already includes.
    counted: BTreeSet<(u64, u64)>,
}

impl Comparison<'_> {
    /// Compares a directory and returns whether anything in it has changed. If `partial` is false,
    /// files that are missing in `upper` count as deleted.
    fn directory(
        &mut self,
        upper: &Directory,
        lower: &Stack,
        path: &Path,
        partial: bool,
        depth: usize,
    ) -> io::Result<bool> {
        check_depth(depth)?;

        let mut changed = false;
        let mut seen = BTreeSet::new();
        for entry in upper.entries()? {
            let Some(metadata) = upper.stat(&entry.name)? else {
                continue;
            };
            changed |= self.entry(upper, &entry.name, metadata, lower, path, depth)?;
            seen.insert(entry.name);
        }

        if !partial {
            for name in lower.names()?.difference(&seen) {
                self.push(&path.join(name), DELETED);
                changed = true;
            }
        }

        Ok(changed)
    }

    fn entry(
        &mut self,
        upper: &Directory,
        name: &OsStr,
        metadata: Metadata,
        lower: &Stack,
        path: &Path,
        depth: usize,
    ) -> io::Result<bool> {
        let path: PathBuf = path.join(name);
        let below = lower.look_up(name)?;
        if self.overlay && metadata.is_whiteout() {
            if below.is_some() {
                self.push(&path, DELETED);
            }
            return Ok(below.is_some());
        }

        let (uid, gid) = self.map.map_or((metadata.uid, metadata.gid), |map| {
            map.owner_inside((metadata.uid, metadata.gid))
        });

        let inside = Metadata {
            uid,
            gid,
            ..metadata
        };

        let same = below.is_some_and(|(below, _)| !differs(&inside, &below));
        if self.overlay || !same {
            self.count(metadata);
        }

        let mut changed = !same;
        if metadata.is_dir() {
            let directory = upper.enter(name)?;
            let below_is_dir = below.is_some_and(|(below, _)| below.is_dir());
            let partial = self.overlay && !is_opaque(&directory)?;
            let inner = if below_is_dir {
                lower.enter(name)?
            } else {
                Stack::empty()
            };
            // If the lower layers have no directory at this path, the container cannot have deleted
            // files from it. Do not look for deleted files in this case.
            changed |= self.directory(
                &directory,
                &inner,
                &path,
                partial || !below_is_dir,
                depth + 1,
            )?;
        } else if self.overlay {
            // Overlayfs copies a file to the upper directory only when the container changes the
            // file. Every file in the upper directory therefore counts as changed.
            changed = true;
        }

        if changed {
            self.push(&path, if below.is_some() { MODIFIED } else { ADDED });
        }

        Ok(changed)
    }

    fn push(&mut self, path: &Path, kind: u8) {
        self.changes.push(Changed {
            path: path.to_owned(),
            kind,
        });
    }

    fn count(&mut self, metadata: Metadata) {
        if metadata.links > 1
            && !metadata.is_dir()
            && !self.counted.insert((metadata.device, metadata.inode))
        {
            return;
        }
        self.usage.inodes += 1;
        if metadata.kind == FileKind::File {
            self.usage.bytes += metadata.size;
        }
    }
}

/// Returns whether the metadata of two files differ. The contents are not compared.
fn differs(one: &Metadata, two: &Metadata) -> bool {
    let key = |metadata: &Metadata| {
        (
            metadata.kind,
            metadata.mode,
            metadata.uid,
            metadata.gid,
            metadata.special,
        )
    };

    if key(one) != key(two) {
        return true;
    }

    match one.kind {
        FileKind::File => one.size != two.size || one.modified != two.modified,
        FileKind::Link => one.modified != two.modified || one.size != two.size,
        _ => one.is_dir() && one.modified != two.modified,
    }
}
