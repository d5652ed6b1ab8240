//! Fills an empty volume with the files that an image has at the volume's place.
//!
//! ## Design notes
//! A volume with any file in it is never filled again. So the files are copied to a stage beside the volume and
//! then moved: a full disk or the daemon's end during the copy leaves the volume empty.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory};
use shoal_proto::error::Failure;

use super::copy::{copy_attributes, copy_contents};
use super::{Snapshots, failed};
use crate::folders::open_or_make;

impl Snapshots {
    /// Copies the image's files at `path` into the empty directory `volume`, including the owner and mode of the
    /// directory itself. Does nothing if the image has no directory at `path`, or if `volume` is not empty.
    ///
    /// The directory `stage` is replaced, used and removed. Without one on the volume's file system, the files are
    /// copied directly.
    ///
    /// # Errors
    /// Fails if the container has no root file system or the disk cannot be written.
    pub fn copy_up(
        &self,
        container: &str,
        path: &Path,
        volume: &Path,
        stage: Option<&Path>,
    ) -> Result<(), Failure> {
        let failed = failed("copy the image's files into a volume", container);
        let image = self.open_image(container)?;
        let source = match image.directory().open_dir(path) {
            Ok(source) => source,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(());
            }
            Err(error) => return Err(failed(error).into()),
        };
        let volume = Directory::open(volume).map_err(&failed)?;
        Ok(fill(&source, &volume, stage).map_err(&failed)?)
    }
}

fn fill(source: &Directory, volume: &Directory, stage: Option<&Path>) -> io::Result<()> {
    if !volume.is_empty()? {
        return Ok(());
    }
    let is_filled = match stage {
        _ if source.is_empty()? => true,
        Some(stage) => {
            fs::remove_tree(stage)?;
            let moved = move_in(source, volume, &open_or_make(stage)?);
            let removed = fs::remove_tree(stage);
            moved.and_then(|moved| removed.map(|()| moved))?
        }
        None => false,
    };
    if !is_filled {
        copy_contents(source, volume)?;
    }
    copy_attributes(source, volume)
}

/// Copies the files to the stage and moves them to the volume. Returns `false` if files cannot be moved between
/// the two.
fn move_in(source: &Directory, volume: &Directory, stage: &Directory) -> io::Result<bool> {
    if fs::metadata(stage)?.device != fs::metadata(volume)?.device {
        return Ok(false);
    }
    // The files inherit a default ACL as they would in the volume.
    copy_attributes(volume, stage)?;
    copy_contents(source, stage)?;
    // A volume with files must have its owner, also if the daemon ends now.
    copy_attributes(source, volume)?;
    for entry in stage.entries()? {
        let Err(error) = move_one(&entry.name, stage, volume) else {
            continue;
        };
        match error.kind() {
            // A running container has written to the volume meanwhile.
            io::ErrorKind::AlreadyExists => {}
            // Bind mounts and project quotas divide one device.
            io::ErrorKind::CrossesDevices => return Ok(false),
            _ => return Err(error),
        }
    }
    Ok(true)
}

/// Moves a file without replacing one.
fn move_one(name: &OsStr, from: &Directory, to: &Directory) -> io::Result<()> {
    match from.rename_new(name, to, name) {
        // NFS and older versions of ZFS cannot check and rename in one step.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => match to.stat(name)? {
            Some(_) => Err(io::ErrorKind::AlreadyExists.into()),
            None => from.rename(name, to, name),
        },
        moved => moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_inherit_the_default_acl_of_the_volume() {
        let folder = tempfile::tempdir().unwrap();
        let open = |name: &str| open_or_make(&folder.path().join(name)).unwrap();
        let (source, volume) = (open("source"), open("volume"));
        open("source/sub");
        // Version 2, and then all rights for the owner, the group and the others.
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for tag in [0x01, 0x04, 0x20] {
            acl.extend([tag, 0, 7, 0, 255, 255, 255, 255]);
        }
        let name = OsStr::new("system.posix_acl_default");
        fs::set_attribute(&volume, name, &acl).unwrap();

        fill(&source, &volume, Some(&folder.path().join("stage"))).unwrap();
        let copied = volume.enter(OsStr::new("sub")).unwrap();
        assert!(
            fs::attributes(&copied)
                .unwrap()
                .iter()
                .any(|known| known == name)
        );
    }

    #[test]
    fn a_failed_copy_leaves_the_volume_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(path("source").join("too/deep/".repeat(200))).unwrap();
        let source = Directory::open(&path("source")).unwrap();
        let volume = open_or_make(&path("volume")).unwrap();

        let error = fill(&source, &volume, Some(&path("stage"))).unwrap_err();
        assert!(error.to_string().contains("nested"), "{error}");
        assert!(volume.is_empty().unwrap());
        assert!(!path("stage").exists());
    }
}
