//! Copies directory trees. All files are opened relative to an open directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata, check_depth};

use super::stack::Stack;
use shoal_host::remap::IdMap;

/// Copies the contents of a directory, including owners, modes, modification times, extended
/// attributes, hard links and holes of sparse files.
///
/// # Errors
/// Fails if a file cannot be read or written, or if the tree is too deep.
pub fn copy_contents(from: &Directory, to: &Directory) -> io::Result<()> {
    let mut copier = Copier {
        root: to,
        map: None,
        links: HashMap::new(),
    };
    copier.contents(from, to, Path::new(""), 0)
}

/// Copies the combined view of several layers. Owners are translated to host IDs with the given
/// map.
pub(super) fn copy_stack(from: &Stack, to: &Directory, map: Option<&IdMap>) -> io::Result<()> {
    let mut copier = Copier {
        root: to,
        map,
        links: HashMap::new(),
    };
    copier.stack(from, to, Path::new(""), 0)
}

struct Copier<'a> {
    root: &'a Directory,
    map: Option<&'a IdMap>,
    /// For each copied file with several hard links, the path of the first copy. The key is the
    /// device and inode of the original file.
    links: HashMap<(u64, u64), PathBuf>,
}

impl Copier<'_> {
    fn contents(
        &mut self,
        from: &Directory,
        to: &Directory,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        check_depth(depth)?;
        for entry in from.entries()? {
            let name = &*entry.name;
            let Some(metadata) = from.stat(name)? else {
                continue;
            };
            if metadata.is_dir() {
                let inner = from.enter(name)?;
                to.make_dir(name, 0o700)?;
                let made = to.enter(name)?;
                self.contents(&inner, &made, &path.join(name), depth + 1)?;
                copy_mapped(&inner, &made, self.map)?;
            } else {
                self.one(from, name, metadata, to, path)?;
            }
        }

        Ok(())
    }

    fn stack(&mut self, from: &Stack, to: &Directory, path: &Path, depth: usize) -> io::Result<()> {
        check_depth(depth)?;
        let has_files = !to.is_empty()?;
        for name in from.names()? {
            let Some((metadata, directory)) = from.look_up(&name)? else {
                continue;
            };
            if has_files && let Some(existing) = to.stat(&name)? {
                if existing.is_dir() {
                    self.stack(
                        &from.enter(&name)?,
                        &to.enter(&name)?,
                        &path.join(&name),
                        depth + 1,
                    )?;
                }
            } else if metadata.is_dir() {
                to.make_dir(&name, 0o700)?;
                let made = to.enter(&name)?;
                self.stack(&from.enter(&name)?, &made, &path.join(&name), depth + 1)?;
                copy_mapped(&directory.enter(&name)?, &made, self.map)?;
            } else {
                self.one(directory, &name, metadata, to, path)?;
            }
        }

        Ok(())
    }

    /// Copies a file that is not a directory.
    fn one(
        &mut self,
        from: &Directory,
        name: &OsStr,
        metadata: Metadata,
        to: &Directory,
        path: &Path,
    ) -> io::Result<()> {
        let key = (metadata.device, metadata.inode);
        if metadata.links > 1 {
            if let Some(first) = self.links.get(&key) {
                let parent = self
                    .root
                    .open_dir(first.parent().unwrap_or(Path::new("")))?;
                match to.make_hard_link(name, &parent, first.file_name().unwrap_or_default()) {
                    // Storage without hard links gets another copy.
                    Err(error) if is_unsupported(&error) => {}
                    linked => return linked,
                }
            }
            self.links.insert(key, path.join(name));
        }

        let (uid, gid) = owner_on_host(&metadata, self.map)?;
        match metadata.kind {
            FileKind::File => {
                let source = from.open_file(Path::new(name))?;
                let target = to.create_file(name, 0o600)?;
                copy_data(&source, &target, metadata.size)?;
                copy_mapped(&source, &target, self.map)
            }
            FileKind::Link => {
                to.make_link(name, &from.read_link(name)?)?;
                // A container that uses the same volume may replace the new link at any time.
                // `just_made` ensures that the owner of a replacement is not changed.
                let made = fs::just_made(to, name, FileKind::Link, (0, 0))?;
                fs::set_handle_owner(&made, uid, gid)?;
                to.set_times(name, metadata.modified)
            }
            kind => {
                to.make_special(name, kind, 0o600, metadata.special)?;
                let made = fs::just_made(to, name, kind, metadata.special)?;
                fs::set_handle_owner(&made, uid, gid)?;
                fs::set_handle_mode(&made, metadata.mode)?;
                to.set_times(name, metadata.modified)
            }
        }
    }
}

/// Returns whether an error may mean that the file system lacks an operation.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, NotSeekable, PermissionDenied, Unsupported};
    matches!(
        error.kind(),
        InvalidInput | NotSeekable | PermissionDenied | Unsupported
    )
}

/// Some storage, such as rclone's, writes a file only from its start to its end. Holes then become zeros.
fn copy_data(mut source: &File, mut target: &File, size: u64) -> io::Result<()> {
    match fs::copy_content(source, target, size) {
        Err(error) if is_unsupported(&error) => {
            source.rewind()?;
            io::copy(&mut source, &mut target).map(drop)
        }
        copied => copied,
    }
}

/// Copies the owner, mode, extended attributes and modification time. The order matters: changing
/// the owner clears setuid bits and file capabilities.
pub(super) fn copy_attributes(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    copy_mapped(from, to, None)
}

pub(crate) fn owner_on_host(metadata: &Metadata, map: Option<&IdMap>) -> io::Result<(u32, u32)> {
    let owner = (metadata.uid, metadata.gid);
    map.map_or(Ok(owner), |map| {
        map.owner_on_host(owner).ok_or_else(|| {
            let (uid, gid) = owner;
            io::Error::other(format!(
                "the container's id map has no host id for {uid}:{gid}"
            ))
        })
    })
}

fn copy_mapped(from: impl AsFd, to: impl AsFd, map: Option<&IdMap>) -> io::Result<()> {
    let metadata = fs::metadata(&from)?;
    let (uid, gid) = owner_on_host(&metadata, map)?;
    fs::set_owner(&to, uid, gid)?;
    fs::set_mode(&to, metadata.mode)?;
    for name in fs::attributes(&from)? {
        // Skip the attributes of overlayfs, because they are only valid in the layer that contains
        // them.
        let bytes = name.as_encoded_bytes();
        if bytes.starts_with(b"trusted.") || bytes.starts_with(b"user.overlay.") {
            continue;
        }
        if let Some(value) = fs::attribute(&from, &name)? {
            let value = match map {
                Some(map) => map.attribute_on_host(bytes, value),
                None => value,
            };
            fs::set_attribute(&to, &name, &value)?;
        }
    }

    fs::set_times(&to, metadata.modified)
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_sparse_file_reaches_storage_that_only_writes_in_sequence() {
        let source = tempfile::tempfile().unwrap();
        source.write_all_at(b"end", 4096).unwrap();
        let (reader, writer) = io::pipe().unwrap();

        copy_data(&source, &OwnedFd::from(writer).into(), 4099).unwrap();
        assert_eq!(
            io::read_to_string(reader).unwrap(),
            "\0".repeat(4096) + "end"
        );
    }
}
