//! Computes the digest of a tree of files, by which a volume is compared with an image.
//!
//! ## Design notes
//! Labels of volumes store digests with [`Detail::Contents`]. A change of that encoding would renew all these volumes.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata, check_depth};
use shoal_proto::error::Failure;

use super::{Snapshots, failed};
use crate::digest::{Digest, Hasher};

/// The facts that a digest covers beside names, kinds and the targets of links. Owners, modes, sockets and FIFOs
/// never count.
#[derive(Debug, Clone, Copy)]
pub enum Detail<'a> {
    /// The contents of the files.
    Contents,
    /// The sizes of the files, and their times of modification. The relative paths in `ignored` and their parent
    /// folders do not count, but the other files in these folders do.
    Stamps { ignored: &'a [PathBuf] },
}

/// Returns the digest of the files below a folder. That of an empty folder is the digest of no bytes. Blocks.
///
/// # Errors
/// Fails if a file cannot be read, or if the tree is too deep.
pub fn tree_digest(folder: &Directory, detail: Detail<'_>) -> io::Result<Digest> {
    let mut walk = Walk {
        hasher: Hasher::new(),
        detail,
    };
    walk.add_folder(folder, Path::new(""), 0)?;
    Ok(walk.hasher.finish())
}

impl Snapshots {
    /// Returns the [`tree_digest`] of the image's files at `path`. A missing folder equals an empty one. Blocks.
    ///
    /// # Errors
    /// Fails if the container has no root file system or the disk cannot be read.
    pub fn image_digest(
        &self,
        container: &str,
        path: &Path,
        detail: Detail<'_>,
    ) -> Result<Digest, Failure> {
        let image = self.open_image(container)?;
        let digest = match image.directory().open_dir(path) {
            Err(error) if fs::is_missing(&error) => Ok(Digest::of(b"")),
            folder => folder.and_then(|folder| tree_digest(&folder, detail)),
        };
        Ok(digest.map_err(failed("read the image's files", container))?)
    }
}

struct Walk<'a> {
    hasher: Hasher,
    detail: Detail<'a>,
}

impl Walk<'_> {
    fn add_folder(&mut self, folder: &Directory, path: &Path, depth: usize) -> io::Result<()> {
        check_depth(depth)?;
        let mut names = Vec::from_iter(folder.entries()?.into_iter().map(|entry| entry.name));
        names.sort_unstable();

        for name in names {
            let Some(found) = folder.stat(&name)? else {
                continue;
            };
            let path = path.join(&name);
            if !self.is_ignored(&path)
                && let Some(facts) = self.facts(folder, &name, &found)?
            {
                for part in [path.as_os_str().as_encoded_bytes(), facts.as_slice()] {
                    self.hasher.update(part);
                    self.hasher.update(b"\0");
                }
            }
            if found.is_dir() {
                self.add_folder(&folder.enter(&name)?, &path, depth + 1)?;
            }
        }
        Ok(())
    }

    fn is_ignored(&self, path: &Path) -> bool {
        match self.detail {
            Detail::Contents => false,
            Detail::Stamps { ignored } => ignored.iter().any(|one| one.starts_with(path)),
        }
    }

    /// Describes a file without its name; `None` for a file that does not count.
    fn facts(
        &self,
        folder: &Directory,
        name: &OsStr,
        found: &Metadata,
    ) -> io::Result<Option<Vec<u8>>> {
        let facts = match (found.kind, self.detail) {
            (FileKind::Socket | FileKind::Fifo, _) => return Ok(None),
            (FileKind::Directory, _) => b"folder".to_vec(),
            (FileKind::CharacterDevice | FileKind::BlockDevice, _) => b"device".to_vec(),
            (FileKind::Link, _) => {
                let target = folder.read_link(name)?;
                [b"link ".as_slice(), target.as_encoded_bytes()].concat()
            }
            // Some file systems store only whole seconds.
            (FileKind::File, Detail::Stamps { .. }) => {
                format!("file {} {}", found.size, found.modified.0).into_bytes()
            }
            (FileKind::File, Detail::Contents) => {
                let mut contents = Hasher::new();
                io::copy(&mut folder.open_regular(name)?, &mut contents)?;
                format!("file {}", contents.finish()).into_bytes()
            }
        };
        Ok(Some(facts))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::os::unix::net::UnixListener;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::snapshot::copy_contents;

    /// Returns whether a change of a filled volume alters the digests of its contents and of its stamps.
    fn alters(change: impl FnOnce(&Path) -> io::Result<()>) -> [bool; 2] {
        let image = tempfile::tempdir().unwrap();
        let rows = image.path().join("base/rows");
        std::fs::create_dir(image.path().join("base")).unwrap();
        std::fs::write(&rows, "orders").unwrap();
        let built = UNIX_EPOCH + Duration::from_secs(1000);
        File::open(&rows).unwrap().set_modified(built).unwrap();
        symlink("base/rows", image.path().join("link")).unwrap();

        let volume = tempfile::tempdir().unwrap();
        let from = Directory::open(image.path()).unwrap();
        let to = Directory::open(volume.path()).unwrap();
        copy_contents(&from, &to).unwrap();
        change(volume.path()).unwrap();

        let ignored = [PathBuf::from("conf/site.ini")];
        let digest =
            |root: &Path, detail| tree_digest(&Directory::open(root).unwrap(), detail).unwrap();
        [Detail::Contents, Detail::Stamps { ignored: &ignored }]
            .map(|detail| digest(image.path(), detail) != digest(volume.path(), detail))
    }

    #[test]
    fn new_removed_renamed_and_written_files_count() {
        let changes: [fn(&Path) -> io::Result<()>; 6] = [
            |root| std::fs::write(root.join("empty"), ""),
            |root| std::fs::create_dir(root.join("base/new")),
            |root| std::fs::remove_file(root.join("base/rows")),
            |root| std::fs::rename(root.join("base/rows"), root.join("rows")),
            |root| std::fs::write(root.join("base/rows"), "ORDERS"),
            |root| {
                std::fs::remove_file(root.join("link"))?;
                symlink("base", root.join("link"))
            },
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_eq!(alters(change), [true; 2], "change {index}");
        }
    }

    #[test]
    fn modes_and_sockets_do_not_count() {
        let altered = alters(|root| {
            std::fs::set_permissions(root, Permissions::from_mode(0o750))?;
            std::fs::set_permissions(root.join("base/rows"), Permissions::from_mode(0o400))?;
            UnixListener::bind(root.join("socket")).map(drop)
        });
        assert_eq!(altered, [false; 2]);
    }

    #[test]
    fn times_are_no_contents() {
        let altered = alters(|root| std::fs::write(root.join("base/rows"), "orders"));
        assert_eq!(altered, [false, true]);
    }

    #[test]
    fn a_mount_point_is_ignored_but_not_its_neighbours() {
        for (name, counts) in [("conf/site.ini", false), ("conf/other", true)] {
            let altered = alters(|root| {
                std::fs::create_dir(root.join("conf"))?;
                std::fs::write(root.join(name), "")
            });
            assert_eq!(altered[1], counts, "{name}");
        }
    }

    #[test]
    fn the_stored_encoding_stays() {
        let root = tempfile::tempdir().unwrap();
        let digest = || tree_digest(&Directory::open(root.path()).unwrap(), Detail::Contents);
        assert_eq!(digest().unwrap(), Digest::of(b""));

        std::fs::create_dir(root.path().join("a")).unwrap();
        std::fs::write(root.path().join("a/b"), "x").unwrap();
        symlink("a", root.path().join("c")).unwrap();
        let text = format!("a\0folder\0a/b\0file {}\0c\0link a\0", Digest::of(b"x"));
        assert_eq!(digest().unwrap(), Digest::of(text.as_bytes()));
    }
}
