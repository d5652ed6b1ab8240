//! Opens and tidies the folders in which the engine stores images, volumes and builds.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory, create_private_dir};

/// Removes what an earlier run has left. A failure is only logged: a file that cannot be deleted must not keep the
/// daemon from starting. Such a leftover gives up its name for one that begins with `.gone-`.
pub fn remove_leftover(directory: &Directory, name: &OsStr) {
    let Err(error) = directory.remove_tree(name) else {
        return;
    };
    let inode = directory
        .stat(name)
        .ok()
        .flatten()
        .map_or(0, |found| found.inode);
    let aside = OsString::from(format!(".gone--{inode}"));
    let place = directory
        .rename(name, directory, &aside)
        .map_or(name, |()| &aside);
    let path = fs::real_path(directory).unwrap_or_default().join(place);
    tracing::warn!(path = %path.display(), %error, "cannot delete files that are no longer needed");
}

/// Opens a directory of a store, and creates the directory if it does not exist. Only root
/// gets access.
pub fn open_or_make(path: &Path) -> io::Result<Directory> {
    create_private_dir(path)?;
    let directory = Directory::open(path)?;
    // Layers contain setuid programs, which other users of the host must not be able to run.
    fs::set_mode(&directory, 0o700)?;
    Ok(directory)
}
