//! Folders of the target, and those that a step makes for its files.

use std::io;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, ProcLinks, is_missing};

use crate::BuildError;

/// Bit of a folder's mode that passes its group on to new files, and itself to new folders.
pub(super) const SET_GROUP: u32 = 0o2000;

/// A folder of the target.
#[derive(Debug)]
pub(super) struct Made {
    pub(super) directory: Directory,
    pub(super) is_new: bool,
    /// Whether new files get the group of the folder.
    pub(super) inherits_group: bool,
}

impl Made {
    pub(super) fn existing(directory: Directory) -> io::Result<Self> {
        Ok(Self {
            inherits_group: fs::metadata(&directory)?.mode & SET_GROUP != 0,
            directory,
            is_new: false,
        })
    }

    /// Sets the mode of a new folder. As after `mkdir`, it goes on passing the group down if its parent does.
    pub(super) fn set_mode(&self, mode: u32) -> io::Result<()> {
        let inherited = if self.inherits_group { SET_GROUP } else { 0 };
        fs::set_mode(&self.directory, mode | inherited)
    }
}

/// Properties of the folders that a step makes for its files.
#[derive(Debug, Clone, Copy)]
pub(super) struct ParentSettings {
    /// `None` for root, and the group that the parent passes on.
    pub(super) owner: Option<(u32, u32)>,
    /// Time in seconds; `None` for the present.
    pub(super) time: Option<i64>,
}

/// The folders that a step needs for its files. Those that exist keep their properties.
#[derive(Debug, Default)]
pub(super) struct Parents {
    /// New folders with their times, which are set at the end.
    times: Vec<(PathBuf, i64)>,
}

impl Parents {
    /// Makes the missing folders of a path, which may lead through links, and opens the last one.
    pub(super) fn make(
        &mut self,
        root: &Directory,
        path: &Path,
        settings: ParentSettings,
    ) -> Result<(Made, PathBuf), BuildError> {
        let settled = match root.settle(path, ProcLinks::AsText) {
            Err(error) if is_missing(&error) => return Err(no_folder(path)),
            settled => settled?,
        };
        let mut made = Made::existing(root.try_clone()?)?;
        let mut here = PathBuf::new();
        for part in &settled {
            here.push(part);
            let next = match made.directory.make_dir(part, 0o755) {
                Ok(()) => {
                    let directory = made.directory.enter(part)?;
                    if let Some((uid, gid)) = settings.owner {
                        fs::set_owner(&directory, uid, gid)?;
                    }
                    if let Some(time) = settings.time {
                        self.times.push((here.clone(), time));
                    }
                    let new = Made {
                        directory,
                        is_new: true,
                        inherits_group: made.inherits_group,
                    };
                    new.set_mode(0o755)?;
                    new
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    let directory = made.directory.enter(part).map_err(|_| no_folder(&here))?;
                    Made::existing(directory)?
                }
                Err(error) => return Err(error.into()),
            };
            made = next;
        }
        Ok((made, settled))
    }

    /// Sets the times of all new folders. New files in them have changed these.
    pub(super) fn finish(&self, root: &Directory) -> Result<(), BuildError> {
        for (path, time) in &self.times {
            // A later action of the step can have removed the folder.
            if let Ok(directory) = root.open_dir(path) {
                fs::set_times(directory, ((*time).max(0), 0))?;
            }
        }
        Ok(())
    }
}

pub(super) fn no_folder(path: &Path) -> BuildError {
    BuildError::invalid(format!(
        "cannot copy into \"/{}\": a part of the path exists and is no folder",
        path.display()
    ))
}
