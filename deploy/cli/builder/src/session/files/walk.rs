//! Lists a folder of the client in the order and form that the daemon expects.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_buildkit::fsutil::Stat;

use super::Stop;
use super::selection::Selection;
use crate::session::call::failed;
use crate::session::mode;

/// Takes each selected entry, with its path if it has content.
type Take<'a> = &'a mut dyn FnMut(Stat, Option<PathBuf>) -> Result<(), Stop>;

/// Lists the selected files below `root`, and the folders around them.
pub(super) fn walk(root: &Path, selection: &Selection, take: Take<'_>) -> Result<(), Stop> {
    Walk {
        root,
        selection,
        take,
        waiting: Vec::new(),
        links: HashMap::new(),
    }
    .folder(&PathBuf::new())
}

struct Walk<'a> {
    root: &'a Path,
    selection: &'a Selection,
    take: Take<'a>,
    /// Folders around the current one that are not selected themselves. They are listed before the first
    /// selected file below them.
    waiting: Vec<Stat>,
    /// First listed paths of files with several names, by device and number.
    links: HashMap<(u64, u64), Bytes>,
}

impl Walk<'_> {
    fn folder(&mut self, folder: &Path) -> Result<(), Stop> {
        let place = self.root.join(folder);
        let unreadable = |error: io::Error| failed("read the folder", &place, &error);
        let mut names: Vec<OsString> = std::fs::read_dir(&place)
            .map_err(unreadable)?
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect::<Result<_, _>>()
            .map_err(unreadable)?;
        names.sort_unstable();
        for name in names {
            self.entry(&folder.join(name))?;
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path) -> Result<(), Stop> {
        let place = self.root.join(path);
        let metadata = match std::fs::symlink_metadata(&place) {
            Ok(metadata) => metadata,
            // The file was deleted since its folder was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(failed("read", &place, &error).into()),
        };
        // A socket leads to a process, so a copy is useless.
        if metadata.file_type().is_socket() {
            return Ok(());
        }

        let name = path.to_string_lossy();
        let is_selected = self.selection.has(&name);
        if !metadata.is_dir() {
            if !is_selected {
                return Ok(());
            }
            let stat = self.describe(path, &place, &metadata)?;
            let has_content = metadata.is_file() && stat.linkname.is_empty();
            return self.put(stat, has_content.then_some(place));
        }

        let enters = self.selection.enters(&name);
        if !is_selected && !enters {
            return Ok(());
        }
        let stat = self.describe(path, &place, &metadata)?;
        let depth = self.waiting.len();
        match is_selected {
            true => self.put(stat, None)?,
            false => self.waiting.push(stat),
        }
        if enters {
            self.folder(path)?;
        }
        self.waiting.truncate(depth);
        Ok(())
    }

    fn put(&mut self, stat: Stat, content: Option<PathBuf>) -> Result<(), Stop> {
        for folder in self.waiting.drain(..) {
            (self.take)(folder, None)?;
        }
        (self.take)(stat, content)
    }

    fn describe(&mut self, path: &Path, place: &Path, metadata: &Metadata) -> Result<Stat, Stop> {
        let path = Bytes::copy_from_slice(path.as_os_str().as_bytes());
        let mut stat = Stat {
            path: path.clone(),
            mode: mode::to_go(metadata.mode()),
            mod_time: metadata
                .mtime()
                .saturating_mul(1_000_000_000)
                .saturating_add(metadata.mtime_nsec()),
            xattrs: attributes(place),
            // The owner is left out, because the files belong to root in the image, whoever builds it.
            ..Stat::default()
        };
        let kind = metadata.file_type();
        if kind.is_symlink() {
            let target = std::fs::read_link(place);
            let target = target.map_err(|error| failed("read the link", place, &error))?;
            stat.linkname = target.into_os_string().into_vec().into();
        }
        if kind.is_block_device() || kind.is_char_device() {
            let (major, minor) = crate::special_file::numbers(metadata);
            (stat.devmajor, stat.devminor) = (major.into(), minor.into());
        }
        if kind.is_dir() {
            return Ok(stat);
        }

        let first = (metadata.nlink() > 1 && kind.is_file())
            .then(|| self.links.entry((metadata.dev(), metadata.ino())));
        match first {
            Some(std::collections::hash_map::Entry::Occupied(first)) => {
                stat.linkname = first.get().clone();
            }
            other => {
                stat.size = i64::try_from(metadata.len()).unwrap_or(i64::MAX);
                if let Some(first) = other {
                    first.or_insert(path);
                }
            }
        }
        Ok(stat)
    }
}

/// Returns the extended attributes that belong into an image. The others, such as those of a security module, belong
/// to this machine.
fn attributes(path: &Path) -> BTreeMap<String, Bytes> {
    // File systems without attributes answer with an error, and those with more than this have them for themselves.
    let mut names = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut names).unwrap_or(0);
    let names = names
        .get(..length)
        .unwrap_or_default()
        .split(|byte| *byte == 0);
    let is_wanted = |name: &&str| name.starts_with("user.") || *name == "security.capability";
    let names = names.filter_map(|name| std::str::from_utf8(name).ok());
    let read = |name: &str| {
        let mut value = vec![0; 64 << 10];
        let length = rustix::fs::lgetxattr(path, name, &mut value).ok()?;
        value.truncate(length);
        Some((name.to_owned(), Bytes::from(value)))
    };
    names.filter(is_wanted).filter_map(read).collect()
}
