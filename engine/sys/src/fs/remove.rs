//! Removes directories with all their contents.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, unlinkat};
use rustix::io::Errno;

use super::{Directory, one_name, real_path};

/// Maximum number of nested directories that [`Directory::remove_tree`] opens at the same time.
const DEEPEST_WALK: usize = 200;

/// Removes `path` as [`Directory::remove_tree`] does. Unlike [`std::fs::remove_dir_all`], this never deletes the
/// files of a mount.
///
/// # Errors
/// Also fails if the path does not end in a name.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(Errno::INVAL.into());
    };
    match Directory::open(&Path::new(".").join(parent)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        parent => parent?.remove_tree(name),
    }
}

impl Directory {
    /// Removes a file or directory with all its contents. A missing name is not an error. The
    /// number of open file descriptors is limited, even for deeply nested directories.
    ///
    /// # Errors
    /// Returns the first failure, after trying the other names. A mount point is a failure, and its files stay.
    pub fn remove_tree(&self, name: &OsStr) -> io::Result<()> {
        if self.remove_unless_filled(one_name(name)?)? {
            return Ok(());
        }

        let top = self.enter(name)?;
        // If directories are nested too deeply, `clear` moves the deepest ones to `top`. Each round
        // removes up to [`DEEPEST_WALK`] levels of them.
        let mut moved = 1_u64;
        while moved > 0 {
            moved = 0;
            top.clear(&top, 0, &mut moved)?;
        }

        self.remove_dir(name)
    }

    fn clear(&self, top: &Self, depth: usize, moved: &mut u64) -> io::Result<()> {
        let mut result = Ok(());
        for entry in self.entries()? {
            let removed = match self.remove_unless_filled(&entry.name) {
                Ok(false) if depth >= DEEPEST_WALK => {
                    let place = format!(".removing-{}-{moved}", entry.inode);
                    *moved += 1;
                    self.rename(&entry.name, top, place.as_ref())
                }
                Ok(false) => self
                    .enter(&entry.name)
                    .and_then(|inner| inner.clear(top, depth + 1, moved))
                    .and_then(|()| self.remove_dir(&entry.name)),
                other => other.map(drop),
            };
            result = result.and(removed);
        }
        result
    }

    /// Removes a file or an empty directory. Returns false for a directory with contents.
    fn remove_unless_filled(&self, name: &OsStr) -> io::Result<bool> {
        let removed = match unlinkat(self, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(self, name, AtFlags::REMOVEDIR),
            other => other,
        };
        let (error, reason) = match removed {
            Ok(()) | Err(Errno::NOENT) => return Ok(true),
            Err(Errno::NOTEMPTY | Errno::EXIST) => return Ok(false),
            Err(error @ Errno::BUSY) => (error, "device or resource busy: unmount it first"),
            Err(error @ Errno::PERM) => (
                error,
                "operation not permitted: see lsattr for it and its folder",
            ),
            Err(error) => return Err(error.into()),
        };
        let path = real_path(self).unwrap_or_default().join(name);
        Err(io::Error::new(
            error.kind(),
            format!("{}: {reason}", path.display()),
        ))
    }
}
