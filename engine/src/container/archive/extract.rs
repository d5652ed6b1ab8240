//! Unpacks a tar archive into a directory of a container, which may be running.
//!
//! ## Design notes
//! A running container may replace directories with symbolic links during the extraction. Therefore
//! the kernel opens the parent directory of each entry below the container's root. An existing file
//! with the entry's name is removed first. The entry is then created exclusively, so a symbolic
//! link that the container puts there is never followed. The container can at most redirect the
//! archive to another of its own directories.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{
    self, Directory, FileKind, Metadata, check_depth, ignore_missing, is_missing,
};
use shoal_proto::error::{Failure, chain};

use super::{as_path, write_failed};
use shoal_host::remap::IdMap;
use shoal_image::layer::apply::set_attributes;
use shoal_image::layer::path::{PathError, clean};
use shoal_image::tar::{EntryKind, NoTap, TarEntry, TarReader};

/// Maximum number of directories whose modification times are kept in memory. When the limit is
/// reached, the times are set before the extraction continues.
const MAX_TIMES: usize = 200_000;

/// State of one extraction.
pub(super) struct Extraction<'a> {
    root: &'a Directory,
    /// Directory that the archive is unpacked into, as an absolute path in the container.
    target: PathBuf,
    owner: Option<(u32, u32)>,
    /// Whether to fail when an entry would replace a directory with another kind of file, or the
    /// reverse.
    keep_kinds: bool,
    /// Id map of the container's user namespace. The ids in the archive are ids inside this
    /// namespace.
    map: Option<IdMap>,
    /// Modification times that the directories must get. They are set after the entries are
    /// created, because creating an entry changes the modification time of its directory.
    times: BTreeMap<PathBuf, (i64, u32)>,
}

impl<'a> Extraction<'a> {
    /// Prepares to unpack an archive into `target`, an absolute path in the container without
    /// symbolic links.
    pub(super) fn new(
        root: &'a Directory,
        target: PathBuf,
        owner: Option<(u32, u32)>,
        keep_kinds: bool,
        map: Option<IdMap>,
    ) -> Self {
        Self {
            root,
            target,
            owner,
            keep_kinds,
            map,
            times: BTreeMap::new(),
        }
    }

    /// Unpacks the archive. Entries that were unpacked before a failure stay.
    pub(super) fn run(mut self, source: impl BufRead) -> Result<(), Failure> {
        let mut reader = TarReader::new(source, NoTap);
        while let Some(entry) = reader.next_entry()? {
            self.entry(&mut reader, &entry)?;
        }
        self.flush_times()
    }

    fn entry<R: BufRead>(
        &mut self,
        reader: &mut TarReader<R, NoTap>,
        entry: &TarEntry,
    ) -> Result<(), Failure> {
        let parts = clean(&entry.path).map_err(|error| self.outside(&entry.path, &error))?;
        // An empty path means the target directory itself, which exists and keeps its attributes.
        let Some((name, above)) = parts.split_last() else {
            return Ok(());
        };

        let name = OsStr::from_bytes(name);
        let parent_path: PathBuf = above
            .iter()
            .fold(self.target.clone(), |path, part| path.join(as_path(part)));
        let path = parent_path.join(name);
        self.check_link(entry)?;
        let parent = self.open_parent(&parent_path)?;
        let existing = parent
            .stat(name)
            .map_err(|error| write_failed("lstat", &path, &error))?;
        if let Some(existing) = existing {
            self.make_room(entry, &parent, name, &path, existing)?;
        }
        match entry.kind {
            EntryKind::File => self.file(reader, entry, &parent, name, &path),
            EntryKind::Directory => self.directory(entry, &parent, name, path),
            EntryKind::HardLink => self.hard_link(entry, &parent, name, &path),
            EntryKind::Link => self
                .link(entry, &parent, name)
                .map_err(|error| write_failed("symlink", &path, &error)),
            _ => self
                .special(entry, &parent, name)
                .map_err(|error| write_failed("mknod", &path, &error)),
        }
    }

    fn outside(&self, path: &[u8], error: &PathError) -> Failure {
        match error {
            PathError::Outside { .. } => Failure::invalid(format!(
                "\"{}\" is outside of \"{}\"",
                String::from_utf8_lossy(path),
                self.target.display()
            )),
            other => Failure::invalid(chain(other)),
        }
    }

    /// Refuses hard links to files outside of the target directory, as dockerd does. Symbolic links may
    /// lead anywhere, because the kernel resolves all paths below the container's root.
    fn check_link(&self, entry: &TarEntry) -> Result<(), Failure> {
        if entry.kind != EntryKind::HardLink {
            return Ok(());
        }

        let leads_to = lexical(&self.target, &entry.link);
        if leads_to
            .as_os_str()
            .as_bytes()
            .starts_with(self.target.as_os_str().as_bytes())
        {
            return Ok(());
        }

        Err(Failure::invalid(format!(
            "invalid hardlink \"{}\" -> \"{}\"",
            leads_to.display(),
            String::from_utf8_lossy(&entry.link)
        )))
    }

    fn open_parent(&self, path: &Path) -> Result<Directory, Failure> {
        let relative = path.strip_prefix("/").unwrap_or(path);
        let failed = |error: io::Error| write_failed("mkdir", path, &error);
        let owner = self.map.as_ref().map(|map| map.root());
        self.root
            .make_path_for(relative, 0o755, owner)
            .map_err(failed)
    }

    /// Returns the owner of an entry as a uid and a gid on the host.
    fn owner_of(&self, entry: &TarEntry) -> io::Result<(u32, u32)> {
        let owner = self.owner.unwrap_or((entry.uid, entry.gid));
        let Some(map) = &self.map else {
            return Ok(owner);
        };
        map.owner_on_host(owner).ok_or_else(|| {
            io::Error::other(format!(
                "owner {}:{} is outside the id range of the container's user namespace",
                owner.0, owner.1
            ))
        })
    }

    /// Removes an existing file at the name of an entry. An existing directory stays if the entry
    /// is a directory.
    fn make_room(
        &self,
        entry: &TarEntry,
        parent: &Directory,
        name: &OsStr,
        path: &Path,
        existing: Metadata,
    ) -> Result<(), Failure> {
        let wanted = entry.kind == EntryKind::Directory;
        if self.keep_kinds && existing.is_dir() != wanted {
            let (is, new) = if wanted {
                ("non-directory", "directory")
            } else {
                ("directory", "non-directory")
            };
            return Err(Failure::invalid(format!(
                "cannot overwrite {is} \"{}\" with {new} \"{}\"",
                path.display(),
                self.target.display()
            )));
        }

        if existing.is_dir() && wanted {
            return Ok(());
        }
        remove(parent, name, 0).map_err(|error| write_failed("unlinkat", path, &error))
    }

    fn file<R: BufRead>(
        &self,
        reader: &mut TarReader<R, NoTap>,
        entry: &TarEntry,
        parent: &Directory,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Failure> {
        let failed = |error: io::Error| write_failed("open", path, &error);
        let mut file = parent
            .create_file(name, entry.mode & 0o777)
            .map_err(failed)?;
        let whole = [(0, entry.size)];
        for (offset, length) in entry.extents.as_deref().unwrap_or(&whole) {
            copy_content(reader, &mut file, *offset, *length, path)?;
        }
        let failed = |error: io::Error| write_failed("write", path, &error);
        if entry.extents.is_some() {
            file.set_len(entry.size).map_err(failed)?;
        }
        self.finish(&file, entry)
            .and_then(|()| fs::set_times(&file, entry.modified))
            .map_err(failed)
    }

    /// Sets the owner first, and then the mode and the extended attributes, because a change of
    /// owner clears some mode bits and attributes.
    fn finish(&self, file: impl AsFd, entry: &TarEntry) -> io::Result<()> {
        let (uid, gid) = self.owner_of(entry)?;
        fs::set_owner(&file, uid, gid)?;
        fs::set_mode(&file, entry.mode)?;
        match &self.map {
            None => set_attributes(file, entry),
            Some(map) => set_attributes(file, &in_namespace(entry, map)),
        }
    }

    fn directory(
        &mut self,
        entry: &TarEntry,
        parent: &Directory,
        name: &OsStr,
        path: PathBuf,
    ) -> Result<(), Failure> {
        let made = match parent.make_dir(name, entry.mode & 0o777) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => parent.enter(name),
        };
        let made = made.map_err(|error| write_failed("mkdir", &path, &error))?;
        self.finish(&made, entry)
            .map_err(|error| write_failed("chown", &path, &error))?;
        if self.times.len() >= MAX_TIMES {
            self.flush_times()?;
        }
        self.times.insert(path, entry.modified);
        Ok(())
    }

    fn hard_link(
        &self,
        entry: &TarEntry,
        parent: &Directory,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Failure> {
        let leads_to = lexical(&self.target, &entry.link);
        let make = || -> io::Result<()> {
            let above = leads_to.parent().unwrap_or(Path::new("/"));
            let from = self
                .root
                .open_dir(above.strip_prefix("/").unwrap_or(above))?;
            let target = leads_to.file_name().ok_or(io::ErrorKind::NotFound)?;
            parent.make_hard_link(name, &from, target)
        };
        make().map_err(|error| {
            let what = format!("link {}", leads_to.display());
            write_failed(&what, path, &error)
        })
    }

    fn link(&self, entry: &TarEntry, parent: &Directory, name: &OsStr) -> io::Result<()> {
        parent.make_link(name, OsStr::from_bytes(&entry.link))?;
        let handle = fs::just_made(parent, name, FileKind::Link, (0, 0))?;
        let (uid, gid) = self.owner_of(entry)?;
        fs::set_handle_owner(&handle, uid, gid)?;
        parent.set_times(name, entry.modified)
    }

    /// Creates a device or a named pipe. The container's device rules decide whether the container
    /// may use a device.
    fn special(&self, entry: &TarEntry, parent: &Directory, name: &OsStr) -> io::Result<()> {
        let kind = match entry.kind {
            EntryKind::CharacterDevice => FileKind::CharacterDevice,
            EntryKind::BlockDevice => FileKind::BlockDevice,
            _ => FileKind::Fifo,
        };

        parent.make_special(name, kind, 0, entry.device)?;
        let device = if kind == FileKind::Fifo {
            (0, 0)
        } else {
            entry.device
        };

        let handle = fs::just_made(parent, name, kind, device)?;
        let (uid, gid) = self.owner_of(entry)?;
        fs::set_handle_owner(&handle, uid, gid)?;
        fs::set_handle_mode(&handle, entry.mode)?;
        parent.set_times(name, entry.modified)
    }

    fn flush_times(&mut self) -> Result<(), Failure> {
        for (path, modified) in std::mem::take(&mut self.times) {
            let opened = self.root.open_dir(path.strip_prefix("/").unwrap_or(&path));
            match opened.and_then(|directory| fs::set_times(&directory, modified)) {
                // Ignore a missing directory: a later entry of the archive has replaced it.
                Err(error) if is_missing(&error) => {}
                other => other.map_err(|error| write_failed("chtimes", &path, &error))?,
            }
        }
        Ok(())
    }
}

/// Converts file capabilities and access control lists to those of the container's user namespace. Without the
/// conversion they would be valid in the host's namespace.
fn in_namespace(entry: &TarEntry, map: &IdMap) -> TarEntry {
    let mut entry = entry.clone();
    for (name, value) in &mut entry.attributes {
        *value = map.attribute_on_host(name, std::mem::take(value));
        // Convert revision 2 of the attribute's format to revision 3: set the revision in byte 3,
        // and append the uid of the namespace's root user.
        if name == b"security.capability" && value.len() == 20 && value[3] == 2 {
            value[3] = 3;
            value.extend(map.root().0.to_le_bytes());
        }
    }

    entry
}

/// Joins `from` and the target of a link without reading the file system, as Go's `filepath.Join`
/// does. An absolute target is joined to `from` as well.
fn lexical(from: &Path, text: &[u8]) -> PathBuf {
    let mut path = from.to_owned();
    for part in text.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                path.pop();
            }
            part => path.push(as_path(part)),
        }
    }
    path
}

fn copy_content<R: BufRead>(
    reader: &mut TarReader<R, NoTap>,
    file: &mut File,
    offset: u64,
    mut length: u64,
    path: &Path,
) -> Result<(), Failure> {
    let failed = |error: io::Error| write_failed("write", path, &error);
    io::Seek::seek(file, io::SeekFrom::Start(offset)).map_err(failed)?;
    while length > 0 {
        let bytes = reader.fill_content()?;
        let part = usize::try_from(length)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        if part == 0 {
            return Err(Failure::invalid("unexpected EOF"));
        }
        file.write_all(&bytes[..part]).map_err(failed)?;
        reader.consume(part);
        length -= part as u64;
    }

    Ok(())
}

/// Removes a file or a directory tree. A mount point is an error, because removing it here would
/// unmount it in the container.
fn remove(parent: &Directory, name: &OsStr, depth: usize) -> io::Result<()> {
    check_depth(depth)?;

    match parent.is_mount_root(name) {
        Ok(true) => {
            return Err(io::Error::from_raw_os_error(
                rustix::io::Errno::BUSY.raw_os_error(),
            ));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };

    if !parent.stat(name)?.is_some_and(|metadata| metadata.is_dir()) {
        return ignore_missing(parent.remove_file(name));
    }

    let directory = parent.enter(name)?;
    for entry in directory.entries()? {
        remove(&directory, &entry.name, depth + 1)?;
    }
    drop(directory);
    parent.remove_dir(name)
}
