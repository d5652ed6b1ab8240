//! [`FileCopier`], which copies single files. The number of its system calls decides how long a copy takes.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_image::layer::apply::is_allowed;
use tokio_util::sync::CancellationToken;

use super::copy::Settings;
use super::target::Made;
use crate::BuildError;

/// Size in bytes up to which a file is copied through memory, which takes fewer system calls.
const SMALL: u64 = 128 << 10;

/// Number of replaced files that the log of a step names.
const MAX_WARNINGS: usize = 10;

/// The files that the copies of one instruction have written, so that none of them gets lost in silence.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Numbers of the sources by new path. Empty if there is only one source.
    files: HashMap<PathBuf, usize>,
    /// Names of the sources for messages.
    sources: Vec<String>,
    pub(super) has_several: bool,
    /// Whether the target is the name of a file, so that only one source can arrive.
    pub(super) is_one_file: bool,
    /// Says which files later sources have replaced.
    pub(super) warnings: Vec<String>,
}

impl Written {
    pub(super) fn begin(&mut self, source: &Path) {
        self.sources.push(format!("/{}", source.display()));
    }

    /// Notes that the present source replaces a different file, which the source `number` has written.
    fn replace(&mut self, number: usize, path: &Path) -> Result<(), BuildError> {
        let source = |number: usize| self.sources.get(number - 1).cloned().unwrap_or_default();
        let [first, second] = [number, self.sources.len()].map(source);
        let both = format!(
            "\"{first}\" and \"{second}\" are both copied to \"/{}\"",
            path.display()
        );
        if self.is_one_file {
            return Err(BuildError::invalid(format!(
                "{both}: choose a folder as the target, or use two instructions if the second is to replace the first"
            )));
        }
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings
                .push(format!("warning: {both}; the second one stays\n"));
        }
        Ok(())
    }
}

pub(super) struct FileCopier<'a> {
    root: &'a Directory,
    pub(super) settings: &'a Settings,
    written: &'a mut Written,
    cancel: &'a CancellationToken,
    /// New path of each file with several names, by device and inode of the original.
    links: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl<'a> FileCopier<'a> {
    pub(super) fn new(
        root: &'a Directory,
        settings: &'a Settings,
        written: &'a mut Written,
        cancel: &'a CancellationToken,
    ) -> Self {
        Self {
            root,
            settings,
            written,
            cancel,
            links: HashMap::new(),
            buffer: Vec::new(),
        }
    }

    pub(super) fn check_cancelled(&self) -> Result<(), BuildError> {
        if self.cancel.is_cancelled() {
            return Err(BuildError::cancelled());
        }
        Ok(())
    }

    /// Copies a file that is no folder. `path` returns its new path.
    pub(super) fn copy(
        &mut self,
        from: &Directory,
        name: &OsStr,
        metadata: &Metadata,
        (to, to_name): (&Made, &OsStr),
        path: &dyn Fn() -> PathBuf,
    ) -> Result<(), BuildError> {
        // Nobody listens on a copied socket.
        if metadata.kind == FileKind::Socket {
            return Ok(());
        }
        let key = (metadata.device, metadata.inode);
        let has_names = metadata.links > 1;
        let mut tries = 0;
        loop {
            let first = self.links.get(&key).filter(|_| has_names);
            let made = match first {
                Some(first) => self.link(first, to, to_name),
                None => self.create(from, name, metadata, to, to_name),
            };
            match made {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && tries == 0 => {
                    self.make_room(from, name, metadata, (to, to_name), &path())?;
                    tries += 1;
                }
                Err(error) => {
                    let text = format!("cannot copy \"/{}\"", path().display());
                    return Err(BuildError::from(error).context(&text));
                }
                Ok(()) => break,
            }
        }
        if has_names && !self.links.contains_key(&key) {
            self.links.insert(key, path());
        }
        if self.written.has_several {
            let number = self.written.sources.len();
            self.written.files.insert(path(), number);
        }
        Ok(())
    }

    /// Removes a file that has the name of the new one.
    fn make_room(
        &mut self,
        from: &Directory,
        name: &OsStr,
        metadata: &Metadata,
        (to, to_name): (&Made, &OsStr),
        path: &Path,
    ) -> Result<(), BuildError> {
        let Some(existing) = to.directory.stat(to_name)? else {
            return Ok(());
        };
        if existing.is_dir() && !self.settings.replaces {
            return Err(BuildError::invalid(format!(
                "cannot copy a file to \"/{}\": a folder with this name exists",
                path.display()
            )));
        }
        if let Some(&number) = self.written.files.get(path)
            && number != self.written.sources.len()
            && !is_equal((from, name, metadata), (&to.directory, to_name, &existing))?
        {
            self.written.replace(number, path)?;
        }
        Ok(to.directory.remove_tree(to_name)?)
    }

    fn link(&self, first: &Path, to: &Made, name: &OsStr) -> io::Result<()> {
        let parent = self
            .root
            .open_dir(first.parent().unwrap_or(Path::new("")))?;
        let first = first.file_name().unwrap_or_default();
        to.directory.make_hard_link(name, &parent, first)
    }

    fn create(
        &mut self,
        from: &Directory,
        name: &OsStr,
        metadata: &Metadata,
        to: &Made,
        to_name: &OsStr,
    ) -> io::Result<()> {
        let (uid, gid) = self.settings.owner_of(metadata);
        let is_root = (uid, gid) == (0, 0) && !to.inherits_group;
        let times = self.settings.time_of(metadata);
        match metadata.kind {
            FileKind::File => {
                let source = from.open_regular(name)?;
                let mode = self.settings.mode_of(metadata);
                let target = to.directory.create_file(to_name, mode & 0o777)?;
                self.copy_content(&source, &target, metadata.size)?;
                if !is_root {
                    fs::set_owner(&target, uid, gid)?;
                }
                if mode & (0o7000 | umask()) != 0 {
                    fs::set_mode(&target, mode)?;
                }
                copy_attributes(&source, &target)?;
                fs::set_times(&target, times)
            }
            FileKind::Link => {
                to.directory.make_link(to_name, &from.read_link(name)?)?;
                if !is_root {
                    to.directory.set_owner(to_name, uid, gid)?;
                }
                to.directory.set_times(to_name, times)
            }
            kind => {
                to.directory
                    .make_special(to_name, kind, 0o600, metadata.special)?;
                let made = to.directory.open_name(to_name)?;
                fs::set_handle_owner(&made, uid, gid)?;
                fs::set_handle_mode(&made, self.settings.mode_of(metadata))?;
                to.directory.set_times(to_name, times)
            }
        }
    }

    fn copy_content(&mut self, from: &File, to: &File, size: u64) -> io::Result<()> {
        if size == 0 {
            return Ok(());
        }
        if size > SMALL {
            return fs::copy_content(from, to, size);
        }
        self.buffer.clear();
        self.buffer.reserve(usize::try_from(size).unwrap_or(0) + 1);
        from.take(size).read_to_end(&mut self.buffer)?;
        let mut target = to;
        target.write_all(&self.buffer)
    }
}

/// Returns the permission bits that new files of this process do not get.
fn umask() -> u32 {
    static UMASK: OnceLock<u32> = OnceLock::new();
    *UMASK.get_or_init(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
        let umask = line.and_then(|text| u32::from_str_radix(text.trim(), 8).ok());
        umask.unwrap_or(0o777)
    })
}

/// Copies the extended attributes that files of images can have.
pub(super) fn copy_attributes(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    for name in fs::attributes(&from)? {
        if is_allowed(name.as_encoded_bytes())
            && let Some(value) = fs::attribute(&from, &name)?
        {
            fs::set_attribute(&to, &name, &value)?;
        }
    }
    Ok(())
}

/// Returns whether two files have the same kind and content.
pub(crate) fn is_equal(
    (from, name, metadata): (&Directory, &OsStr, &Metadata),
    (to, to_name, existing): (&Directory, &OsStr, &Metadata),
) -> io::Result<bool> {
    if (metadata.kind, metadata.size) != (existing.kind, existing.size) {
        return Ok(false);
    }
    match metadata.kind {
        FileKind::File => {
            let files = [from.open_regular(name)?, to.open_regular(to_name)?];
            let [mut one, mut other] = files.map(io::BufReader::new);
            has_equal_content(&mut one, &mut other)
        }
        FileKind::Link => Ok(from.read_link(name)? == to.read_link(to_name)?),
        _ => Ok(metadata.special == existing.special),
    }
}

fn has_equal_content(one: &mut impl io::BufRead, other: &mut impl io::BufRead) -> io::Result<bool> {
    loop {
        let (first, second) = (one.fill_buf()?, other.fill_buf()?);
        let length = first.len().min(second.len());
        if length == 0 {
            return Ok(first.len() == second.len());
        }
        if first[..length] != second[..length] {
            return Ok(false);
        }
        one.consume(length);
        other.consume(length);
    }
}
