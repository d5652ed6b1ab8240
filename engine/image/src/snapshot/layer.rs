//! Writes a container's changes as the tar archive of a layer.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory};

use super::diff::{Changed, DELETED};
use crate::layer::pack::{Packer, XattrFilter};
use shoal_host::remap::IdMap;

/// Writes the changed files of `upper` to an archive. A deleted file becomes a whiteout.
///
/// As in dockerd, a file whose own name begins with `.wh.` is written under this name, and
/// therefore acts as a whiteout in the new image.
pub(super) fn pack(
    upper: &Directory,
    changes: &[Changed],
    map: Option<IdMap>,
    output: &mut impl Write,
) -> io::Result<()> {
    let mut packer = Packer::new(output, XattrFilter::All, map);
    for change in changes {
        let path = change.path.strip_prefix("/").unwrap_or(&change.path);
        if change.kind == DELETED {
            packer.marker(&whiteout(path))?;
            continue;
        }
        let handle = match upper.open_any(path, false) {
            // The container is running and has deleted the file since the changes were listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        let metadata = fs::metadata(&handle)?;
        let name = path.as_os_str().as_bytes();
        if metadata.is_dir() {
            packer.directory(&Directory::of(&handle)?, &[name, b"/"].concat())?;
        } else if !metadata.is_whiteout() {
            packer.other(&handle, &metadata, name.to_vec())?;
        }
    }

    packer.finish()
}

fn whiteout(path: &Path) -> Vec<u8> {
    let name = path.file_name().unwrap_or_default().as_bytes();
    match path
        .parent()
        .map(|parent| parent.as_os_str().as_bytes())
        .filter(|parent| !parent.is_empty())
    {
        Some(parent) => [parent, b"/.wh.", name].concat(),
        None => [b".wh.", name].concat(),
    }
}
