//! Writes directory trees as tar archives. All files are opened relative to the handle of their
//! directory, so that a container that moves files meanwhile cannot redirect the reader.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata, check_depth};

use crate::layer::apply::is_allowed;
use crate::tar::write::{END, blank, header, padding};
use crate::tar::{EntryKind, TarEntry};
use shoal_host::remap::IdMap;

/// Extended attributes that are written to the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum XattrFilter {
    /// Only file capabilities, as dockerd does.
    Capabilities,
    /// All attributes that layers of an image may have.
    All,
}

/// Writes files and directories to a tar archive.
pub struct Packer<'a, W> {
    output: &'a mut W,
    xattr_filter: XattrFilter,
    /// Translates the owners of files from host IDs to container IDs.
    map: Option<IdMap>,
    /// Path of the first archive entry for each file with several hard links, by device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
}

impl<'a, W: Write> Packer<'a, W> {
    pub fn new(output: &'a mut W, xattr_filter: XattrFilter, map: Option<IdMap>) -> Self {
        Self {
            output,
            xattr_filter,
            map,
            links: HashMap::new(),
        }
    }

    /// Writes the end of the archive.
    pub fn finish(self) -> io::Result<()> {
        self.output.write_all(&END)?;
        self.output.flush()
    }

    /// Adds a file, or a directory with all its contents, under the name `path`. `handle` may be an
    /// `O_PATH` file descriptor.
    pub fn handle(&mut self, handle: &OwnedFd, path: Vec<u8>) -> io::Result<()> {
        self.one(handle, path, 0)
    }

    /// Adds everything in a directory. `path` must be empty or end with a slash.
    pub fn contents(&mut self, directory: &Directory, path: &[u8]) -> io::Result<()> {
        self.inside(directory, path, 0)
    }

    fn inside(&mut self, directory: &Directory, path: &[u8], depth: usize) -> io::Result<()> {
        check_depth(depth)?;

        for name in names(directory)? {
            match directory.open_name(&name) {
                Ok(handle) => self.one(&handle, [path, name.as_bytes()].concat(), depth)?,
                // The container has deleted the file since the directory was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }

    fn one(&mut self, handle: &OwnedFd, path: Vec<u8>, depth: usize) -> io::Result<()> {
        let metadata = fs::metadata(handle)?;
        if metadata.is_dir() {
            let directory = Directory::of(handle)?;
            let mut path = path;
            if path.last() != Some(&b'/') {
                path.push(b'/');
            }
            self.directory(&directory, &path)?;
            return self.inside(&directory, &path, depth + 1);
        }
        self.other(handle, &metadata, path)
    }

    /// Adds the entry of a directory without its contents. `path` must end with a slash.
    pub(crate) fn directory(&mut self, directory: &Directory, path: &[u8]) -> io::Result<()> {
        let mut entry = self.entry(
            EntryKind::Directory,
            path.to_vec(),
            &fs::metadata(directory)?,
        );
        entry.attributes = self.attributes(directory)?;
        self.output.write_all(&header(&entry))
    }

    /// Adds a file that is not a directory.
    pub(crate) fn other(
        &mut self,
        handle: &OwnedFd,
        metadata: &Metadata,
        path: Vec<u8>,
    ) -> io::Result<()> {
        let kind = match metadata.kind {
            FileKind::File => EntryKind::File,
            FileKind::Link => EntryKind::Link,
            FileKind::CharacterDevice => EntryKind::CharacterDevice,
            FileKind::BlockDevice => EntryKind::BlockDevice,
            FileKind::Fifo => EntryKind::Fifo,
            // As in dockerd, sockets are left out, because tar archives cannot contain them.
            FileKind::Socket | FileKind::Directory => return Ok(()),
        };

        let mut entry = self.entry(kind, path, metadata);
        if metadata.links > 1 {
            let key = (metadata.device, metadata.inode);
            if let Some(first) = self.links.get(&key) {
                (entry.kind, entry.link) = (EntryKind::HardLink, first.clone());
                return self.output.write_all(&header(&entry));
            }
            self.links.insert(key, entry.path.clone());
        }

        match kind {
            EntryKind::File => self.file(handle, entry),
            EntryKind::Link => {
                entry.link = fs::link_text(handle)?.as_bytes().to_vec();
                self.output.write_all(&header(&entry))
            }
            _ => {
                entry.device = metadata.special;
                self.output.write_all(&header(&entry))
            }
        }
    }

    fn file(&mut self, handle: &OwnedFd, mut entry: TarEntry) -> io::Result<()> {
        let file = fs::reopen(handle)?;
        let size = fs::metadata(&file)?.size;
        (entry.size, entry.attributes) = (size, self.attributes(&file)?);
        self.output.write_all(&header(&entry))?;
        let copied = io::copy(&mut (&file).take(size), self.output)?;
        // If the file has become shorter since its header was written, zeros fill the announced
        // size.
        io::copy(&mut io::repeat(0).take(size - copied), self.output)?;
        self.output.write_all(padding(size))
    }

    /// Adds an empty file that does not exist on disk, such as a whiteout.
    pub(crate) fn marker(&mut self, path: &[u8]) -> io::Result<()> {
        self.output.write_all(&header(&TarEntry {
            path: path.to_vec(),
            ..blank(EntryKind::File, "", 0)
        }))
    }

    fn attributes(&self, file: impl AsFd) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut found = Vec::new();
        for name in fs::attributes(&file)? {
            let bytes = name.as_bytes();
            let wanted = bytes == b"security.capability"
                || self.xattr_filter == XattrFilter::All && is_allowed(bytes);
            if wanted && let Some(value) = fs::attribute(&file, &name)? {
                let value = match &self.map {
                    _ if bytes == b"security.capability" => without_namespace(value),
                    Some(map) => map.attribute_inside(bytes, value),
                    None => value,
                };
                found.push((bytes.to_vec(), value));
            }
        }

        Ok(found)
    }

    fn entry(&self, kind: EntryKind, path: Vec<u8>, metadata: &Metadata) -> TarEntry {
        // As in dockerd: times are written in whole seconds.
        let modified = (metadata.modified.0.max(0), 0);
        let owner = (metadata.uid, metadata.gid);
        let (uid, gid) = self
            .map
            .as_ref()
            .map_or(owner, |map| map.owner_inside(owner));
        TarEntry {
            path,
            mode: metadata.mode,
            uid,
            gid,
            modified,
            ..blank(kind, "", 0)
        }
    }
}

/// Converts file capabilities of one user namespace to capabilities that are valid wherever the
/// archive is unpacked, as dockerd does.
pub(crate) fn without_namespace(mut value: Vec<u8>) -> Vec<u8> {
    // Revision 3 of the format is revision 2 followed by the ID of the namespace's root user. The
    // highest byte of the first little-endian word is the revision.
    if value.len() == 24 && value[3] == 3 {
        value[3] = 2;
        value.truncate(20);
    }
    value
}

/// Returns the sorted names of a directory's entries.
pub(crate) fn names(directory: &Directory) -> io::Result<Vec<OsString>> {
    let mut names: Vec<OsString> = directory
        .entries()?
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    names.sort_by(|one, two| OsStr::as_bytes(one).cmp(OsStr::as_bytes(two)));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_lose_their_namespace() {
        let mut value = vec![1, 0, 0, 3];
        value.extend([0x20; 16]);
        let plain = [vec![1, 0, 0, 2], vec![0x20; 16]].concat();
        assert_eq!(without_namespace(plain.clone()), plain);
        value.extend(100_000_u32.to_le_bytes());
        assert_eq!(without_namespace(value), plain);
    }
}
