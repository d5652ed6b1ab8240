//! [`Editor`], which performs the actions of a step.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use shoal_buildkit::pb;
use shoal_engine_sys::fs::{self, Directory, FileKind, ProcLinks, is_missing};
use shoal_image::layer::stream::Limits;
use shoal_syntax::glob::clean;
use tokio_util::sync::CancellationToken;

use super::copy::{Copier, Settings};
use super::linked::LinkedCopy;
use super::mode::Mode;
use super::single::{FileCopier, Written};
use super::target::{Made, ParentSettings, Parents};
use super::unpack;
use crate::BuildError;
use crate::tree::pattern::{Selection, has_wildcard};
use crate::tree::select::{self, ResolvedPath};

/// Changes the files below a root directory.
pub(super) struct Editor<'a> {
    pub(super) root: &'a Directory,
    pub(super) parents: &'a mut Parents,
    pub(super) cancel: &'a CancellationToken,
    pub(super) limits: &'a Limits,
}

/// The copy of one file or folder.
#[derive(Clone, Copy)]
struct Job<'a> {
    action: &'a pb::FileActionCopy,
    settings: &'a Settings,
    target: &'a Path,
    parents: ParentSettings,
}

/// Owner of new files; `None` if the step names none.
pub(super) type Owner = Option<(u32, u32)>;

/// Converts the time of an action, in nanoseconds, to seconds. Negative values mean no time.
fn seconds(timestamp: i64) -> Option<i64> {
    (timestamp >= 0).then_some(timestamp / 1_000_000_000)
}

pub(super) fn relative(path: &str) -> PathBuf {
    PathBuf::from(clean(&format!("/{path}")).trim_start_matches('/'))
}

/// Returns whether a path can only mean a folder.
pub(super) fn means_folder(path: &str) -> bool {
    path.is_empty() || path.ends_with('/') || path == "." || path.ends_with("/.")
}

impl Editor<'_> {
    /// Copies files of another tree.
    pub(super) fn copy(
        &mut self,
        action: &pb::FileActionCopy,
        owner: Owner,
        source: &Directory,
        written: &mut Written,
    ) -> Result<(), BuildError> {
        for path in &action.required_paths {
            select::find(source, &relative(path), true)?;
        }
        let paths = select::expand(source, &action.src, action.allow_wildcard)?;
        if paths.is_empty() {
            let wanted = relative(&action.src);
            if !action.allow_empty_wildcard {
                return Err(select::not_found(&wanted));
            }
            // `target/*.jar` without `target` is a mistake, such as a forgotten compilation.
            let is_plain = |part: &&OsStr| !has_wildcard(&part.to_string_lossy());
            let folder: PathBuf = wanted.iter().take_while(is_plain).collect();
            select::find(source, &folder, true).map_err(|_| select::not_found(&wanted))?;
        }
        written.has_several |= paths.len() > 1;
        let settings = Settings {
            owner,
            mode: Mode::of(action)?,
            time: seconds(action.timestamp),
            selection: Selection::new(&action.include_patterns, &action.exclude_patterns)?,
            replaces: action.always_replace_existing_dest_paths,
            is_layer: false,
        };
        let target = relative(&action.dest);
        for path in paths {
            written.begin(&path);
            let found = select::find(source, &path, action.follow_symlink)?;
            // A path that leads through a link has the name that the user wrote.
            let name = path.file_name().unwrap_or_default();
            let job = Job {
                action,
                settings: &settings,
                target: &target,
                parents: ParentSettings {
                    owner,
                    time: Some(settings.time_of(&found.metadata).0),
                },
            };
            if found.metadata.is_dir() {
                self.copy_folder(&job, &found, name, written)?;
                continue;
            }
            if action.attempt_unpack_docker_compatibility && unpack::is_archive(&found)? {
                let (_, folder) = self.parents.make(self.root, &target, job.parents)?;
                unpack::unpack(&found, (self.root, &folder), owner, self.limits)?;
                continue;
            }
            self.copy_file(&job, &found, name, written)?;
        }
        Ok(())
    }

    /// Copies what an earlier copy has put at its target in another tree.
    pub(super) fn repeat(
        &mut self,
        earlier: &LinkedCopy,
        source: &Directory,
    ) -> Result<(), BuildError> {
        let (path, owner) = (earlier.target.as_path(), earlier.owner);
        let settings = Settings {
            is_layer: true,
            ..Settings::default()
        };
        let action = pb::FileActionCopy {
            create_dest_path: true,
            dir_copy_contents: true,
            ..pb::FileActionCopy::default()
        };
        let found = select::find(source, path, false)?;
        let mut written = Written::default();
        let name = path.file_name().unwrap_or_default();
        let job = Job {
            action: &action,
            settings: &settings,
            target: path,
            parents: ParentSettings {
                owner,
                time: Some(found.metadata.modified.0),
            },
        };
        if !found.metadata.is_dir() {
            return self.copy_file(&job, &found, name, &mut written);
        }
        if earlier.makes_target {
            let (made, _) = self.parents.make(self.root, path, job.parents)?;
            if made.is_new {
                made.set_mode(found.metadata.mode)?;
            }
        }
        self.copy_folder(&job, &found, name, &mut written)
    }

    fn copier<'b>(&'b self, settings: &'b Settings, written: &'b mut Written) -> FileCopier<'b> {
        FileCopier::new(self.root, settings, written, self.cancel)
    }

    fn copy_folder(
        &mut self,
        job: &Job<'_>,
        found: &ResolvedPath,
        name: &OsStr,
        written: &mut Written,
    ) -> Result<(), BuildError> {
        let Job {
            action,
            settings,
            target,
            parents,
        } = *job;
        let source = found.open()?;
        self.check_parent(action, target)?;
        // The root directory has no name, so only its contents can be copied.
        if !action.dir_copy_contents && !name.is_empty() {
            // Like the program cp: into an existing folder, or under the new name.
            let is_inside = means_folder(&action.dest) || self.root.open_dir(target).is_ok();
            let (folder, name) = match target.file_name() {
                Some(last) if !is_inside => (target.parent().unwrap_or(Path::new("")), last),
                _ => (target, name),
            };
            let made = self.parents.make(self.root, folder, parents)?;
            let files = self.copier(settings, written);
            return Copier::new(self.root, files).nest(&source, made, name);
        }

        let (made, path) = self.parents.make(self.root, target, parents)?;
        let files = self.copier(settings, written);
        let mut copier = Copier::new(self.root, files);
        let made = copier.merge(source, made, path)?;
        if made.is_new && settings.is_layer {
            copier.finish(&found.open()?, &made)?;
        } else if made.is_new
            && let Some(mode) = &settings.mode
        {
            made.set_mode(mode.apply(0o755, true))?;
        }
        Ok(())
    }

    fn copy_file(
        &mut self,
        job: &Job<'_>,
        found: &ResolvedPath,
        name: &OsStr,
        written: &mut Written,
    ) -> Result<(), BuildError> {
        let Job {
            action,
            settings,
            target,
            parents,
        } = *job;
        self.check_parent(action, target)?;
        let is_folder = !settings.is_layer
            && (means_folder(&action.dest) || self.root.open_dir(target).is_ok());
        written.is_one_file = !is_folder;
        let (made, path) = if is_folder {
            let (made, path) = self.parents.make(self.root, target, parents)?;
            (made, path.join(name))
        } else {
            self.place(target, parents)?
        };
        let to_name = path.file_name().unwrap_or_default();
        let from = &found.parent;
        self.copier(settings, written).copy(
            from,
            found.name(),
            &found.metadata,
            (&made, to_name),
            &|| path.clone(),
        )
    }

    /// Finds the place of a new file. A link at the end of the path stands for its target.
    fn place(
        &mut self,
        target: &Path,
        parents: ParentSettings,
    ) -> Result<(Made, PathBuf), BuildError> {
        let settled = match self.root.settle(target, ProcLinks::AsText) {
            Err(error) if is_missing(&error) => {
                return Err(super::target::no_folder(
                    target.parent().unwrap_or(Path::new("")),
                ));
            }
            settled => settled?,
        };
        let folder = settled.parent().unwrap_or(Path::new(""));
        let (made, _) = self.parents.make(self.root, folder, parents)?;
        Ok((made, settled))
    }

    fn check_parent(&self, action: &pb::FileActionCopy, target: &Path) -> Result<(), BuildError> {
        let parent = target.parent().unwrap_or(Path::new(""));
        if !action.create_dest_path && self.root.open_dir(parent).is_err() {
            return Err(select::not_found(parent));
        }
        Ok(())
    }

    pub(super) fn make_folder(
        &mut self,
        action: &pb::FileActionMkDir,
        owner: Owner,
    ) -> Result<(), BuildError> {
        let path = relative(&action.path);
        let settings = ParentSettings {
            owner,
            time: seconds(action.timestamp),
        };
        let parent = path.parent().unwrap_or(Path::new(""));
        if !action.make_parents && self.root.open_dir(parent).is_err() {
            return Err(select::not_found(parent));
        }
        let (made, _) = self.parents.make(self.root, &path, settings)?;
        if made.is_new {
            let mode = u32::try_from(action.mode).unwrap_or(0o755) & 0o7777;
            made.set_mode(mode)?;
        }
        Ok(())
    }

    /// Writes a new file, or replaces the content of an existing one.
    pub(super) fn make_file(
        &mut self,
        action: &pb::FileActionMkFile,
        owner: Owner,
    ) -> Result<(), BuildError> {
        let path = relative(&action.path);
        let parent = path.parent().unwrap_or(Path::new(""));
        let (made, path) = match self.root.open_dir(parent) {
            Err(error) if is_missing(&error) => return Err(select::not_found(parent)),
            parent => {
                parent?;
                let parents = ParentSettings {
                    owner: None,
                    time: None,
                };
                self.place(&path, parents)?
            }
        };
        let name = path
            .file_name()
            .ok_or_else(|| BuildError::invalid("cannot write a file without a name"))?;
        let existing = made.directory.stat(name)?;
        if existing.is_some_and(|existing| existing.is_dir()) {
            return Err(BuildError::invalid(format!(
                "cannot write the file \"/{}\": a folder with this name exists",
                path.display()
            )));
        }
        made.directory.remove_tree(name)?;
        let mut file = made.directory.create_file(name, 0o600)?;
        file.write_all(&action.data)?;
        let existing = existing.filter(|existing| existing.kind == FileKind::File);
        let known = existing.map(|existing| (existing.uid, existing.gid));
        let (uid, gid) = owner.or(known).unwrap_or((0, 0));
        fs::set_owner(&file, uid, gid)?;
        let mode = u32::try_from(action.mode).unwrap_or(0o644) & 0o7777;
        fs::set_mode(&file, existing.map_or(mode, |existing| existing.mode))?;
        if let Some(time) = seconds(action.timestamp) {
            fs::set_times(&file, (time, 0))?;
        }
        Ok(())
    }

    pub(super) fn make_link(
        &mut self,
        action: &pb::FileActionSymlink,
        owner: Owner,
    ) -> Result<(), BuildError> {
        let path = relative(&action.newpath);
        let shown = path.display();
        let name = path
            .file_name()
            .ok_or_else(|| BuildError::invalid("cannot make a link without a name"))?;
        let parent = path.parent().unwrap_or(Path::new(""));
        let directory = match self.root.open_dir(parent) {
            Err(error) if is_missing(&error) => return Err(select::not_found(parent)),
            directory => directory?,
        };
        match directory.make_link(name, OsStr::new(&action.oldpath)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let text = format!("cannot make the link \"/{shown}\": the name is taken");
                return Err(BuildError::invalid(text));
            }
            made => made?,
        }
        if let Some((uid, gid)) = owner {
            directory.set_owner(name, uid, gid)?;
        }
        if let Some(time) = seconds(action.timestamp) {
            directory.set_times(name, (time, 0))?;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, action: &pb::FileActionRm) -> Result<(), BuildError> {
        let paths = select::expand(self.root, &action.path, action.allow_wildcard)?;
        if paths.is_empty() && !action.allow_not_found && has_wildcard(&action.path) {
            return Err(select::not_found(&relative(&action.path)));
        }
        for path in paths {
            let name = path
                .file_name()
                .ok_or_else(|| BuildError::invalid("cannot remove the root directory"))?;
            let parent = self.root.open_dir(path.parent().unwrap_or(Path::new("")));
            let parent = match parent {
                Err(error) if is_missing(&error) => None,
                parent => Some(parent?),
            };
            let exists = match &parent {
                Some(parent) => parent.stat(name)?.is_some(),
                None => false,
            };
            match parent {
                Some(parent) if exists => parent.remove_tree(name)?,
                _ if action.allow_not_found => {}
                _ => return Err(select::not_found(&path)),
            }
        }
        Ok(())
    }
}
