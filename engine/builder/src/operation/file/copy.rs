//! [`Copier`], which copies folders from one tree to another.
//!
//! ## Design notes
//! - A copied folder is merged with a folder of the same name, also if that one is behind a link. A file
//!   replaces a file or a link, and never a folder.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata, ProcLinks};

use super::mode::Mode;
use super::single::{FileCopier, copy_attributes};
use super::target::{Made, no_folder};
use crate::BuildError;
use crate::tree::check_depth;
use crate::tree::pattern::{Selected, Selection};

/// What a copy changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Settings {
    /// User and group of all files; `None` keeps those of the source.
    pub(super) owner: Option<(u32, u32)>,
    pub(super) mode: Option<Mode>,
    /// Time of all files in seconds; `None` keeps those of the source.
    pub(super) time: Option<i64>,
    pub(super) selection: Selection,
    /// Whether files and folders replace each other.
    pub(super) replaces: bool,
    /// Whether the files are a layer that another copy has made. New folders then get all its properties.
    pub(super) is_layer: bool,
}

impl Settings {
    pub(super) fn owner_of(&self, metadata: &Metadata) -> (u32, u32) {
        self.owner.unwrap_or((metadata.uid, metadata.gid))
    }

    pub(super) fn mode_of(&self, metadata: &Metadata) -> u32 {
        let mode = self.mode.as_ref();
        mode.map_or(metadata.mode, |mode| {
            mode.apply(metadata.mode, metadata.is_dir())
        })
    }

    pub(super) fn time_of(&self, metadata: &Metadata) -> (i64, u32) {
        let time = self.time.map_or(metadata.modified, |seconds| (seconds, 0));
        time.max((0, 0))
    }
}

/// A folder that is being copied.
#[derive(Debug)]
pub(super) struct Level {
    /// Name in the target, or the whole path for the first level.
    pub(super) name: PathBuf,
    pub(super) source: Directory,
    /// The copy; `None` as long as nothing in the folder is copied.
    pub(super) made: Option<Made>,
}

/// Returns the path of the last level in the target.
fn path_of(levels: &[Level]) -> PathBuf {
    levels.iter().map(|level| &*level.name).collect()
}

pub(super) struct Copier<'a> {
    /// Root directory of the target.
    root: &'a Directory,
    files: FileCopier<'a>,
    /// The folders between the start of the copy and the present one.
    levels: Vec<Level>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(root: &'a Directory, files: FileCopier<'a>) -> Self {
        Self {
            root,
            files,
            levels: Vec::new(),
        }
    }

    /// Copies the contents of a folder into another one. `path` is the path of the latter.
    pub(super) fn merge(
        &mut self,
        source: Directory,
        made: Made,
        path: PathBuf,
    ) -> Result<Made, BuildError> {
        self.levels = vec![Level {
            name: path,
            source,
            made: Some(made),
        }];
        self.contents(&mut Vec::new(), &Selected::default())?;
        let level = self.levels.pop();
        let made = level.and_then(|level| level.made);
        made.ok_or_else(|| io::Error::other("the target of a copy is not open").into())
    }

    /// Copies a folder under a new name into the folder `made` with the path `path`.
    pub(super) fn nest(
        &mut self,
        source: &Directory,
        (made, path): (Made, PathBuf),
        name: &OsStr,
    ) -> Result<(), BuildError> {
        let levels = [(path, Some(made)), (PathBuf::from(name), None)];
        for (name, made) in levels {
            self.levels.push(Level {
                name,
                source: source.try_clone()?,
                made,
            });
        }
        self.open_levels()?;
        self.contents(&mut Vec::new(), &Selected::default())?;
        if let Some(Level {
            made: Some(made), ..
        }) = self.levels.pop()
            && made.is_new
        {
            self.finish(source, &made)?;
        }
        self.levels.clear();
        Ok(())
    }

    fn source(&self) -> io::Result<&Directory> {
        let level = self.levels.last();
        let source = level.map(|level| &level.source);
        source.ok_or_else(|| io::Error::other("no folder is being copied"))
    }

    /// Copies everything in the last level. `path` is its path from the start of the copy.
    fn contents(&mut self, path: &mut Vec<u8>, above: &Selected) -> Result<(), BuildError> {
        check_depth(self.levels.len())?;
        let length = path.len();
        for (number, entry) in self.source()?.entries()?.into_iter().enumerate() {
            if number % 64 == 0 {
                self.files.check_cancelled()?;
            }
            let Some(metadata) = self.source()?.stat(&entry.name)? else {
                continue;
            };
            if length > 0 {
                path.push(b'/');
            }
            path.extend_from_slice(entry.name.as_bytes());
            let selected = self.files.settings.selection.select(path, above);
            if metadata.is_dir() {
                if selected.is_copied || selected.has_more {
                    self.folder(&entry.name, path, &selected)?;
                }
            } else if selected.is_copied {
                self.open_levels()?;
                self.file(&entry.name, &metadata)?;
            }
            path.truncate(length);
        }
        Ok(())
    }

    fn file(&mut self, name: &OsStr, metadata: &Metadata) -> Result<(), BuildError> {
        let Some(Level {
            source,
            made: Some(made),
            ..
        }) = self.levels.last()
        else {
            return Ok(());
        };
        let path = || path_of(&self.levels).join(name);
        self.files.copy(source, name, metadata, (made, name), &path)
    }

    fn folder(
        &mut self,
        name: &OsStr,
        path: &mut Vec<u8>,
        selected: &Selected,
    ) -> Result<(), BuildError> {
        let source = self.source()?.enter(name)?;
        self.levels.push(Level {
            name: PathBuf::from(name),
            source,
            made: None,
        });
        if selected.is_copied {
            self.open_levels()?;
        }
        if selected.has_more {
            self.contents(path, selected)?;
        }
        if let Some(Level {
            made: Some(made),
            source,
            ..
        }) = self.levels.pop()
        {
            let has_includes = self.files.settings.selection.has_includes();
            if made.is_new || selected.is_copied && !has_includes {
                self.finish(&source, &made)?;
            }
        }
        Ok(())
    }

    /// Gives a copied folder the properties of the original.
    pub(super) fn finish(&self, source: &Directory, made: &Made) -> Result<(), BuildError> {
        Ok(finish(source, &made.directory, self.files.settings)?)
    }

    /// Makes the folders of the target that do not exist yet, down to the last level.
    fn open_levels(&mut self) -> Result<(), BuildError> {
        for depth in 1..self.levels.len() {
            if self.levels[depth].made.is_some() {
                continue;
            }
            let Some(parent) = &self.levels[depth - 1].made else {
                return Err(io::Error::other("the target of a copy is not open").into());
            };
            let name = self.levels[depth].name.as_os_str();
            let made = match parent.directory.make_dir(name, 0o700) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.existing(parent, &path_of(&self.levels[..=depth]))?
                }
                made => {
                    made?;
                    enter_new(parent, name)?
                }
            };
            self.levels[depth].made = Some(made);
        }
        Ok(())
    }

    /// Opens a folder of the target that exists, also if it is behind a link.
    fn existing(&self, parent: &Made, path: &Path) -> Result<Made, BuildError> {
        let name = path.file_name().unwrap_or_default();
        let found = parent.directory.stat(name)?;
        match found.map(|found| found.kind) {
            Some(FileKind::Directory) => Ok(Made::existing(parent.directory.enter(name)?)?),
            _ if self.files.settings.replaces => {
                parent.directory.remove_tree(name)?;
                parent.directory.make_dir(name, 0o700)?;
                Ok(enter_new(parent, name)?)
            }
            Some(FileKind::Link) => {
                let settled = self.root.settle(path, ProcLinks::AsText)?;
                let made = self.root.make_path(&settled, 0o755);
                Ok(Made::existing(made.map_err(|_| no_folder(path))?)?)
            }
            _ => Err(no_folder(path)),
        }
    }
}

fn finish(source: &Directory, copy: &Directory, settings: &Settings) -> io::Result<()> {
    let metadata = fs::metadata(source)?;
    let (uid, gid) = settings.owner_of(&metadata);
    fs::set_owner(copy, uid, gid)?;
    fs::set_mode(copy, settings.mode_of(&metadata))?;
    copy_attributes(source, copy)?;
    fs::set_times(copy, settings.time_of(&metadata))
}

/// Gives a folder the owner, mode, attributes and time of another one.
pub(crate) fn copy_properties(source: &Directory, copy: &Directory) -> io::Result<()> {
    finish(source, copy, &Settings::default())
}

fn enter_new(parent: &Made, name: &OsStr) -> io::Result<Made> {
    Ok(Made {
        directory: parent.directory.enter(name)?,
        is_new: true,
        inherits_group: parent.inherits_group,
    })
}
