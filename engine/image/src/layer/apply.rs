//! Unpacks a tar archive below an open directory.
//!
//! ## Design notes
//! An archive cannot write outside of the directory. The parent of each entry is resolved within
//! the root directory (`openat2`), and a symbolic link at the end of the path is never followed: a
//! new file is created with `O_EXCL`, and an existing file is replaced. Symbolic links that an
//! earlier entry created are therefore harmless.
//!
//! An entry changes only the file at its own path. Nothing is synced here, because the layer store
//! syncs the whole file system later.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};

use super::path::{AUFS_LINKS, EntryPath, PathError, classify, clean};
use super::stream::is_zero;
use super::stream::{LimitExceeded, Limits};
use crate::tar::{EntryKind, Tap, TarEntry, TarError, TarReader};

/// Maximum number of directories whose modification times are kept in memory.
const MAX_TIMES: usize = 200_000;

/// Number of unpacked bytes after which the free disk space is checked again.
const SPACE_STEP: u64 = 4 << 20;

/// Size in bytes from which a file is sent to the disk as soon as it is complete. The first container of
/// an image would otherwise wait until the whole image is on disk.
const LARGE: u64 = 1 << 20;

/// Extended attribute that marks an opaque directory for overlayfs. Such a directory hides the
/// files of lower layers.
pub const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";

/// Reason why an archive could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The source is not a valid tar archive.
    #[error(transparent)]
    Tar(#[from] TarError),
    #[error("invalid entry in the archive")]
    Path(#[from] PathError),
    /// The target of a hard link does not exist.
    #[error("cannot create hard link {path:?}: the archive has no file {target:?} before the link")]
    HardLink {
        /// Path of the hard link.
        path: String,
        target: String,
    },
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
    /// A file could not be created or written.
    #[error("cannot unpack {path:?}")]
    Write {
        /// Path of the entry.
        path: String,
        #[source]
        source: io::Error,
    },
    /// An operation failed that does not concern a single entry of the archive.
    #[error("cannot unpack the archive")]
    Io(#[from] io::Error),
}

/// Observer that is told which files hold the contents of the archive's entries.
pub trait Record: Tap {
    /// Called after the content of a file has been read from the archive. `extents` lists the
    /// offset and length of each part of the file that the archive contains.
    ///
    /// # Errors
    /// Fails if the information cannot be stored.
    fn content(&mut self, path: &Path, inode: u64, extents: &[(u64, u64)]) -> io::Result<()>;
}

impl Record for super::recipe::RecipeWriter {
    fn content(&mut self, path: &Path, inode: u64, extents: &[(u64, u64)]) -> io::Result<()> {
        Self::content(self, path, inode, extents)
    }
}

impl Record for crate::tar::NoTap {
    fn content(&mut self, _path: &Path, _inode: u64, _extents: &[(u64, u64)]) -> io::Result<()> {
        Ok(())
    }
}

/// Directory and options for unpacking an archive.
#[derive(Debug)]
pub struct Target<'a> {
    pub root: &'a Directory,
    /// Directory to which a file is moved when a later entry of the archive replaces it. If `None`,
    /// the file is deleted.
    pub replaced: Option<&'a Directory>,
    /// Whether names with the prefix `.wh.` are whiteouts, which are converted to the form of
    /// overlayfs. If false, such names have no special meaning.
    pub whiteouts: bool,
    /// User ID and group ID for all files; `None` uses the owners in the archive.
    pub owner: Option<(u32, u32)>,
    /// How to treat files that exist before.
    pub existing: Existing,
    /// Path below `root` at which the root directory of the archive is.
    pub folder: &'a Path,
}

/// Treatment of files that exist at the path of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Existing {
    /// Entries replace everything but directories by directories.
    #[default]
    Replace,
    /// A directory never replaces a link or a file, and nothing replaces a directory. The files of a directory
    /// go to the directory behind a link.
    Merge,
}

/// Result of unpacking an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// Number of entries in the archive.
    pub entries: u64,
    /// Total size of the files in bytes.
    pub bytes: u64,
    /// Opaque directories. The list is empty if the file system supports the extended attribute
    /// that marks such directories.
    pub opaque: Vec<PathBuf>,
    /// Whether deletions are marked with [`fs::SUBSTITUTE_WHITEOUT`].
    pub has_substitutes: bool,
}

/// Unpacks an archive and reads the source to its end.
///
/// # Errors
/// See [`ApplyError`]. Files that were unpacked before the error remain.
pub fn apply<R: BufRead, T: Record>(
    source: R,
    record: T,
    target: &Target<'_>,
    limits: &Limits,
) -> Result<(Applied, T), ApplyError> {
    let mut reader = TarReader::new(source, record);
    let root_path = fs::real_path(target.root)?;
    let mut applier = Applier {
        target,
        limits,
        root_path,
        parent: None,
        times: BTreeMap::new(),
        applied: Applied::default(),
        space_at: 0,
        holes: 0,
        has_link_targets: false,
    };

    while let Some(entry) = reader.next_entry()? {
        applier.applied.entries += 1;
        if applier.applied.entries > limits.entries {
            return Err(LimitExceeded::Entries(limits.entries).into());
        }
        applier.entry(&mut reader, &entry)?;
    }

    applier.remove_link_targets()?;
    applier.flush_times()?;
    reader.drain()?;
    let applied = applier.applied;
    Ok((applied, reader.into_parts().1))
}

struct Applier<'a> {
    target: &'a Target<'a>,
    limits: &'a Limits,
    root_path: PathBuf,
    /// Parent directory of the previous entry. It is cached because consecutive entries usually
    /// have the same parent directory.
    parent: Option<Parent>,
    /// Modification times of directories, which are set at the end because adding a file changes
    /// the time.
    times: BTreeMap<PathBuf, (i64, u32)>,
    applied: Applied,
    space_at: u64,
    holes: u64,
    /// Whether the directory [`AUFS_LINKS`] was created.
    has_link_targets: bool,
}

struct Parent {
    asked: PathBuf,
    /// Path relative to the root, with all symbolic links resolved.
    real: PathBuf,
    directory: Directory,
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Applier<'_> {
    fn entry<R: BufRead, T: Record>(
        &mut self,
        reader: &mut TarReader<R, T>,
        entry: &TarEntry,
    ) -> Result<(), ApplyError> {
        let failed = |source| ApplyError::Write {
            path: lossy(&entry.path),
            source,
        };

        let inside = |parent: PathBuf| self.target.folder.join(parent);
        match classify(&entry.path, self.target.whiteouts)? {
            EntryPath::LinkTarget { name } if entry.kind == EntryKind::File => {
                self.parent(Path::new(AUFS_LINKS)).map_err(failed)?;
                self.has_link_targets = true;
                self.file(reader, entry, OsStr::from_bytes(&name))
            }
            // As in dockerd: the attributes of a layer's root directory do not apply to the
            // container's root directory.
            EntryPath::Root | EntryPath::Reserved | EntryPath::LinkTarget { .. } => Ok(()),
            EntryPath::Whiteout { parent, name } => self
                .whiteout(&inside(parent), OsStr::from_bytes(&name))
                .map_err(failed),
            EntryPath::Opaque { parent } => {
                let directory = self
                    .parent(&inside(parent))
                    .map_err(failed)?
                    .directory
                    .try_clone()
                    .map_err(failed)?;
                self.mark_opaque(&directory).map_err(failed)
            }
            EntryPath::Name { parent, name } => {
                let name = OsStr::from_bytes(&name);
                self.parent(&inside(parent)).map_err(failed)?;
                match entry.kind {
                    EntryKind::File => self.file(reader, entry, name),
                    EntryKind::Directory => self.directory(entry, name).map_err(failed),
                    EntryKind::HardLink => self.hard_link(entry, name),
                    EntryKind::Link => self.link(entry, name).map_err(failed),
                    EntryKind::CharacterDevice | EntryKind::BlockDevice | EntryKind::Fifo => {
                        self.special(entry, name).map_err(failed)
                    }
                }
            }
        }
    }

    /// Removes the directory [`AUFS_LINKS`]. Its files stay under the names of their hard links.
    fn remove_link_targets(&mut self) -> io::Result<()> {
        if self.has_link_targets {
            self.parent(Path::new(""))?;
            self.clear(OsStr::new(AUFS_LINKS))?;
        }
        Ok(())
    }

    /// Opens the parent directory of an entry, and creates the directory if it does not exist.
    fn parent(&mut self, path: &Path) -> io::Result<&Parent> {
        let is_open = self
            .parent
            .as_ref()
            .is_some_and(|parent| parent.asked == path);
        if !is_open {
            let directory = self.target.root.make_path(path, 0o755)?;
            let real = fs::real_path(&directory)?;
            let real = real
                .strip_prefix(&self.root_path)
                .map_err(|_| {
                    io::Error::other(format!(
                        "{} is outside of {}",
                        real.display(),
                        self.root_path.display()
                    ))
                })?
                .to_owned();
            self.parent = Some(Parent {
                asked: path.to_owned(),
                real,
                directory,
            });
        }

        self.current()
    }

    fn current(&self) -> io::Result<&Parent> {
        self.parent
            .as_ref()
            .ok_or_else(|| io::Error::other("no directory is open"))
    }

    fn whiteout(&mut self, parent: &Path, name: &OsStr) -> io::Result<()> {
        let parent = self.parent(parent)?.directory.try_clone()?;
        match parent.stat(name)? {
            // A whiteout deletes only files of lower layers. If this layer itself has a file at the
            // path, the file stays, because it already hides the file of the lower layers. A
            // directory hides the files of lower layers only if it is opaque.
            Some(existing) if existing.is_dir() => self.mark_opaque(&parent.enter(name)?),
            Some(_) => Ok(()),
            None => self.mark_deleted(&parent, name),
        }
    }

    fn mark_deleted(&mut self, parent: &Directory, name: &OsStr) -> io::Result<()> {
        let mark = |numbers| parent.make_special(name, FileKind::CharacterDevice, 0, numbers);
        match mark((0, 0)) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.applied.has_substitutes = true;
                mark(fs::SUBSTITUTE_WHITEOUT)
            }
            marked => marked,
        }
    }

    fn mark_opaque(&mut self, directory: &Directory) -> io::Result<()> {
        if !fs::set_attribute(directory, OsStr::new(OPAQUE_ATTRIBUTE), b"y")? {
            let real = fs::real_path(directory)?;
            self.applied.opaque.push(
                real.strip_prefix(&self.root_path)
                    .unwrap_or(&real)
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Removes the existing file `name` to make room for a new entry. Returns whether the file was
    /// a whiteout.
    fn clear(&mut self, name: &OsStr) -> io::Result<bool> {
        let parent = self.current()?;
        let Some(existing) = parent.directory.stat(name)? else {
            return Ok(false);
        };

        if existing.is_dir() && self.target.existing == Existing::Merge {
            return Err(io::Error::other("a directory with this name exists"));
        }
        let was_whiteout = self.target.whiteouts && existing.is_whiteout();
        let freed = discard(&parent.directory, name, existing, self.target.replaced)?;
        self.applied.bytes = self.applied.bytes.saturating_sub(freed);
        let parent = self.current()?;
        if matches!(existing.kind, FileKind::Directory | FileKind::Link) {
            // The path of the cached parent directory may have led through the removed directory or
            // link, so the parent must be resolved again.
            let asked = parent.asked.clone();
            let real = parent.real.join(name);
            let below: Vec<_> = self
                .times
                .range(real.clone()..)
                .map(|(path, _)| path.clone())
                .take_while(|path| path.starts_with(&real))
                .collect();
            for path in below {
                self.times.remove(&path);
            }
            self.parent = None;
            self.parent(&asked)?;
        }

        Ok(was_whiteout)
    }

    fn file<R: BufRead, T: Record>(
        &mut self,
        reader: &mut TarReader<R, T>,
        entry: &TarEntry,
        name: &OsStr,
    ) -> Result<(), ApplyError> {
        let failed = |source| ApplyError::Write {
            path: lossy(&entry.path),
            source,
        };

        self.check_space(entry)?;
        let mut file = match self
            .current()?
            .directory
            .create_file(name, entry.mode & 0o777)
        {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.clear(name).map_err(failed)?;
                self.current()?
                    .directory
                    .create_file(name, entry.mode & 0o777)
                    .map_err(failed)?
            }
            other => other.map_err(failed)?,
        };

        let made = fs::metadata(&file).map_err(failed)?;
        let whole = [(0, entry.size)];
        let extents =
            entry
                .extents
                .as_deref()
                .unwrap_or(if entry.size == 0 { &[] } else { &whole });
        for (offset, length) in extents {
            write_extent(reader, &mut file, *offset, *length, entry)?;
        }
        if entry.extents.is_some() || entry.size >= HOLE as u64 {
            file.set_len(entry.size).map_err(failed)?;
        }
        if !extents.is_empty() {
            let path = self.current()?.real.join(name);
            reader.tap().content(&path, made.inode, extents)?;
        }

        self.applied.bytes += entry.size;
        self.finish(&file, made, entry).map_err(failed)?;
        if entry.size >= LARGE {
            fs::begin_sync(&file, 0, 0);
        }
        Ok(())
    }

    /// Sets the owner, mode, extended attributes and modification time of a file. The order
    /// matters: changing the owner clears setuid bits and file capabilities.
    fn finish(&self, file: &File, made: Metadata, entry: &TarEntry) -> io::Result<()> {
        let (uid, gid) = self.target.owner.unwrap_or((entry.uid, entry.gid));
        let chown = (made.uid, made.gid) != (uid, gid);
        if chown {
            fs::set_owner(file, uid, gid)?;
        }
        if chown || made.mode != entry.mode {
            fs::set_mode(file, entry.mode)?;
        }
        set_attributes(file, entry)?;
        fs::set_times(file, entry.modified)
    }

    fn directory(&mut self, entry: &TarEntry, name: &OsStr) -> io::Result<()> {
        let existing = match self.current()?.directory.make_dir(name, entry.mode & 0o777) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.current()?.directory.stat(name)?
            }
            other => {
                other?;
                None
            }
        };

        let mut opaque = false;
        if existing.is_some_and(|existing| !existing.is_dir()) {
            if self.target.existing == Existing::Merge {
                let path = self.current()?.real.join(name);
                return self.target.root.make_place(&path, 0o755).map(drop);
            }
            opaque = self.clear(name)?;
            self.current()?
                .directory
                .make_dir(name, entry.mode & 0o777)?;
        }

        let parent = self.current()?;
        let made = parent.directory.enter(name)?;
        let real = parent.real.join(name);
        let (uid, gid) = self.target.owner.unwrap_or((entry.uid, entry.gid));
        fs::set_owner(&made, uid, gid)?;
        fs::set_mode(&made, entry.mode)?;
        set_attributes(&made, entry)?;
        if opaque {
            self.mark_opaque(&made)?;
        }
        if self.times.len() >= MAX_TIMES {
            self.flush_times()?;
        }

        self.times.insert(real, entry.modified);
        Ok(())
    }

    fn hard_link(&mut self, entry: &TarEntry, name: &OsStr) -> Result<(), ApplyError> {
        let failed = |source| ApplyError::Write {
            path: lossy(&entry.path),
            source,
        };

        let missing = || ApplyError::HardLink {
            path: lossy(&entry.path),
            target: lossy(&entry.link),
        };

        let parts = clean(&entry.link)?;
        let (target, above) = parts.split_last().ok_or_else(missing)?;
        let target = OsStr::from_bytes(target);
        let above: PathBuf = above
            .iter()
            .map(|part| Path::new(OsStr::from_bytes(part)))
            .collect();
        let above = self.target.folder.join(above);
        let from = self.target.root.open_dir(&above).map_err(|_| missing())?;
        let existing = from.stat(target).map_err(failed)?.ok_or_else(missing)?;
        if existing.is_dir() {
            return Err(missing());
        }

        let here = self.current()?.directory.stat(name).map_err(failed)?;
        if here.is_some_and(|here| (here.device, here.inode) == (existing.device, existing.inode)) {
            return Ok(());
        }
        if here.is_some() {
            self.clear(name).map_err(failed)?;
        }

        match self
            .current()?
            .directory
            .make_hard_link(name, &from, target)
        {
            // The link's target was inside the directory that was just removed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing()),
            other => other.map_err(failed),
        }
    }

    fn link(&mut self, entry: &TarEntry, name: &OsStr) -> io::Result<()> {
        let text = OsStr::from_bytes(&entry.link);
        match self.current()?.directory.make_link(name, text) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.clear(name)?;
                self.current()?.directory.make_link(name, text)?;
            }
            other => other?,
        }
        self.applied.bytes += entry.link.len() as u64;
        let (uid, gid) = self.target.owner.unwrap_or((entry.uid, entry.gid));
        let directory = &self.current()?.directory;
        directory.set_owner(name, uid, gid)?;
        directory.set_times(name, entry.modified)
    }

    fn special(&mut self, entry: &TarEntry, name: &OsStr) -> io::Result<()> {
        let kind = match entry.kind {
            EntryKind::CharacterDevice => FileKind::CharacterDevice,
            EntryKind::BlockDevice => FileKind::BlockDevice,
            _ => FileKind::Fifo,
        };
        self.clear(name)?;
        let directory = &self.current()?.directory;
        directory.make_special(name, kind, entry.mode & 0o777, entry.device)?;
        let (uid, gid) = self.target.owner.unwrap_or((entry.uid, entry.gid));
        let made = directory.open_name(name)?;
        fs::set_handle_owner(&made, uid, gid)?;
        fs::set_handle_mode(&made, entry.mode)?;
        directory.set_times(name, entry.modified)
    }

    fn flush_times(&mut self) -> io::Result<()> {
        // Setting the time of a directory does not change the time of its parent, so the
        // directories can be processed in any order.
        for (path, modified) in std::mem::take(&mut self.times) {
            match self.target.root.open_dir(&path) {
                Ok(directory) => fs::set_times(&directory, modified)?,
                // A later entry of the archive replaced the directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn check_space(&mut self, entry: &TarEntry) -> Result<(), ApplyError> {
        if let Some(extents) = &entry.extents {
            self.holes += entry.size
                - extents
                    .iter()
                    .map(|(_, length)| length)
                    .sum::<u64>()
                    .min(entry.size);
            if self.holes > self.limits.layer_bytes {
                return Err(LimitExceeded::LayerBytes(self.limits.layer_bytes).into());
            }
        }

        if entry.size >= SPACE_STEP || self.applied.bytes >= self.space_at {
            let (free, disk) = fs::free_bytes(self.target.root)?;
            let reserve = self.limits.reserve_of(disk);
            let wanted = entry
                .extents
                .as_ref()
                .map_or(entry.size, |extents| extents.iter().map(|(_, l)| l).sum());
            if free < reserve.saturating_add(wanted) {
                return Err(LimitExceeded::Space {
                    free,
                    wanted,
                    reserve,
                }
                .into());
            }
            self.space_at = self.applied.bytes + SPACE_STEP;
        }

        Ok(())
    }
}

/// Minimum number of zeros that become a hole in a file.
const HOLE: usize = 64 << 10;

fn write_extent<R: BufRead, T: Record>(
    reader: &mut TarReader<R, T>,
    file: &mut File,
    offset: u64,
    mut length: u64,
    entry: &TarEntry,
) -> Result<(), ApplyError> {
    let failed = |source| ApplyError::Write {
        path: lossy(&entry.path),
        source,
    };

    if entry.extents.is_some() {
        file.seek(SeekFrom::Start(offset)).map_err(failed)?;
    }

    while length > 0 {
        let bytes = reader.fill_content()?;
        let part = usize::try_from(length)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        if part == 0 {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        // Zeros become a hole in the file. The caller sets the file's length.
        let written = if part >= HOLE && is_zero(&bytes[..part]) {
            i64::try_from(part)
                .map_err(io::Error::other)
                .and_then(|part| file.seek(SeekFrom::Current(part)).map(drop))
        } else {
            file.write_all(&bytes[..part])
        };
        written.map_err(failed)?;
        reader.consume(part);
        length -= part as u64;
    }

    Ok(())
}

/// Returns whether a layer may set the extended attribute `name`. `trusted.overlay.*` is forbidden
/// because a layer could use it to redirect paths of other layers. Labels of security modules such
/// as SELinux belong to the host.
pub fn is_allowed(name: &[u8]) -> bool {
    name.starts_with(b"user.") && !name.starts_with(b"user.overlay.")
        || name == b"security.capability"
        || name == b"system.posix_acl_access"
        || name == b"system.posix_acl_default"
}

/// Sets the extended attributes of an entry, except those that a layer may not set.
pub fn set_attributes(file: impl std::os::fd::AsFd, entry: &TarEntry) -> io::Result<()> {
    for (name, value) in &entry.attributes {
        if is_allowed(name) {
            let name: OsString = OsStr::from_bytes(name).to_owned();
            if !fs::set_attribute(&file, &name, value)? {
                tracing::debug!(
                    path = %lossy(&entry.path),
                    attribute = ?name,
                    "the file system does not support the extended attribute"
                );
            }
        }
    }
    Ok(())
}

/// Returns the number of bytes that a file adds to the size of a layer. As in dockerd, a symbolic
/// link counts with the length of its target, and a file with several names counts once.
fn size_of(metadata: &Metadata) -> u64 {
    match metadata.kind {
        FileKind::File if metadata.links == 1 => metadata.size,
        FileKind::Link => metadata.size,
        _ => 0,
    }
}

/// Deletes the file or directory `name` and returns the size by which the layer shrinks. Regular
/// files are moved to `replaced` if the directory is given, because the recipe needs their content.
fn discard(
    parent: &Directory,
    name: &OsStr,
    existing: Metadata,
    replaced: Option<&Directory>,
) -> io::Result<u64> {
    let mut freed = size_of(&existing);
    match (existing.kind, replaced) {
        (FileKind::File, Some(aside)) if existing.size > 0 => {
            let kept = existing.inode.to_string();
            // `replaced` may already contain a hard link to this inode. Do not count that link as a
            // name in the layer.
            let names = existing.links - u64::from(aside.stat(OsStr::new(&kept))?.is_some());
            freed = if names == 1 { existing.size } else { 0 };
            parent.rename(name, aside, OsStr::new(&kept))?;
            // `rename` does nothing if both names are hard links to the same file. The old name
            // must then be removed separately.
            if parent.stat(name)?.is_some() {
                parent.remove_file(name)?;
            }
        }
        (FileKind::Directory, _) => {
            let directory = parent.enter(name)?;
            for entry in directory.entries()? {
                if let Some(inner) = directory.stat(&entry.name)? {
                    freed += discard(&directory, &entry.name, inner, replaced)?;
                }
            }
            drop(directory);
            parent.remove_tree(name)?;
        }
        _ => parent.remove_file(name)?,
    }

    Ok(freed)
}
