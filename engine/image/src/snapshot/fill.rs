//! Fills an empty volume with the files that an image has at the volume's place.
//!
//! ## Design notes
//! A volume with any file in it is never filled again. So the files are copied to a stage, a hidden folder in the
//! volume, and moved out when all are on the disk. A failure deletes only the stage, and so never a file of a user.
//! After a crash, the next filling deletes a partial stage, or moves the rest out of a whole one.
//!
//! Several nodes may fill shared storage at once, so each has its own stage, with an empty file beside it as a ticket.
//! Renaming the ticket declares the stage whole. That fails if another node has begun to delete the stage, because
//! the ticket goes first.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory, FileKind, check_depth};
use shoal_proto::error::Failure;

use super::copy::{copy_attributes, copy_contents, is_unsupported};
use super::{Snapshots, failed};

/// Folder in the volume with the stages and their tickets.
const STAGES: &str = ".shoal-filling";
/// Extensions of tickets.
const PARTIAL: &str = "partial";
const WHOLE: &str = "whole";

impl Snapshots {
    /// Copies the image's files at `path` into the empty directory `volume`, including the owner and mode of the
    /// directory itself. Copies nothing if the image has no directory at `path`, or if `volume` is not empty.
    ///
    /// `stage` is a name without dots. It must differ between callers that run at once, and be equal after a crash.
    /// With `is_durable`, not even a loss of power leaves a part of the files.
    ///
    /// # Errors
    /// Fails if the container has no root file system or the disk cannot be written.
    pub fn copy_up(
        &self,
        container: &str,
        path: &Path,
        volume: &Path,
        stage: &str,
        is_durable: bool,
    ) -> Result<(), Failure> {
        let failed = failed("copy the image's files into a volume", container);
        // A subpath may be a file, and a share may be closed to root.
        let Ok(volume) = Directory::open(volume) else {
            return Ok(());
        };
        let stage = OsStr::new(stage);
        settle(&volume, stage).map_err(&failed)?;
        if !is_vacant(&volume) {
            return Ok(());
        }

        let image = self.open_image(container)?;
        let filled = match image.directory().open_dir(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(())
            }
            source => source.and_then(|source| fill(&source, &volume, stage, is_durable)),
        };
        Ok(filled.map_err(&failed)?)
    }
}

/// Returns whether the volume is known to have nothing but stages. Reads at most two names.
fn is_vacant(volume: &Directory) -> bool {
    std::fs::read_dir(fs::handle_path(volume.as_fd()))
        .is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|entry| entry.file_name() == STAGES)))
}

fn ticket(stage: &OsStr, extension: &str) -> OsString {
    Path::new(stage).with_extension(extension).into()
}

/// Returns whether an error means that another node has deleted or moved the file.
fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle
    )
}

fn fill(source: &Directory, volume: &Directory, stage: &OsStr, is_durable: bool) -> io::Result<()> {
    if !source.is_empty()? {
        let staged = copy_to_stage(source, volume, stage, is_durable);
        settle(volume, stage)?;
        match staged {
            // Another node was faster.
            Err(error) if is_gone(&error) && !is_vacant(volume) => return Ok(()),
            other => other?,
        }
    }
    copy_attributes(source, volume)
}

fn enter_or_make(parent: &Directory, name: &OsStr) -> io::Result<Directory> {
    match parent.make_dir(name, 0o700) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => parent.enter(name),
    }
}

fn copy_to_stage(
    source: &Directory,
    volume: &Directory,
    stage: &OsStr,
    is_durable: bool,
) -> io::Result<()> {
    let stages = enter_or_make(volume, OsStr::new(STAGES))?;
    stages.create_file(&ticket(stage, PARTIAL), 0o600)?;
    stages.make_dir(stage, 0o700)?;
    copy_contents(source, &stages.enter(stage)?)?;

    // A volume with files must have its owner, also if the daemon ends now.
    copy_attributes(source, volume)?;
    if is_durable {
        flush(&stages.enter(stage)?)?;
    }
    stages.rename(&ticket(stage, PARTIAL), &stages, &ticket(stage, WHOLE))
}

/// Waits until a tree is on the disk. A flush of the whole file system would hold up its other writers, such as raft.
fn flush(stage: &Directory) -> io::Result<()> {
    // All writes begin first, so that they share the commits of the journal.
    visit(stage, 0, &mut |file| {
        fs::begin_sync(file, 0, 0);
        Ok(())
    })?;
    visit(stage, 0, &mut |file| file.sync_all())
}

/// Applies an operation to the regular files and the folders of a tree, as far as the storage supports it.
fn visit(
    folder: &Directory,
    depth: usize,
    apply: &mut impl FnMut(File) -> io::Result<()>,
) -> io::Result<()> {
    check_depth(depth)?;
    let excuse = |error: io::Error| {
        if is_unsupported(&error) {
            Ok(())
        } else {
            Err(error)
        }
    };
    for entry in folder.entries()? {
        let name = &*entry.name;
        match folder.stat(name)? {
            Some(found) if found.is_dir() => visit(&folder.enter(name)?, depth + 1, apply)?,
            Some(found) if found.kind == FileKind::File => {
                folder
                    .open_file(Path::new(name))
                    .and_then(&mut *apply)
                    .or_else(excuse)?;
            }
            _ => {}
        }
    }
    apply(folder.as_fd().try_clone_to_owned()?.into()).or_else(excuse)
}

/// Moves the files of whole stages into the volume, and deletes the stages that nobody needs any more.
fn settle(volume: &Directory, own: &OsStr) -> io::Result<()> {
    let opened = volume.enter(OsStr::new(STAGES));
    let (entries, stages) = match opened.and_then(|stages| Ok((stages.entries()?, stages))) {
        Ok(found) => found,
        Err(error) if is_gone(&error) || !is_vacant(volume) => return Ok(()),
        Err(error) => return Err(error),
    };
    let names = Vec::from_iter(
        entries
            .iter()
            .filter_map(|one| Path::new(&one.name).file_stem()),
    );

    for stage in &names {
        move_if_whole(&stages, stage, volume)?;
    }
    let is_filled = !is_vacant(volume);
    for stage in names.into_iter().filter(|stage| is_filled || *stage == own) {
        // The volume may be read-only here, or another node may still write to its stage.
        if stages.remove_tree(&ticket(stage, PARTIAL)).is_ok() {
            move_if_whole(&stages, stage, volume)?;
            drop(stages.remove_tree(stage));
        }
    }
    drop(volume.remove_dir(OsStr::new(STAGES)));
    Ok(())
}

fn move_if_whole(stages: &Directory, stage: &OsStr, volume: &Directory) -> io::Result<()> {
    let whole = ticket(stage, WHOLE);
    let moved = stages
        .open_name(&whole)
        .map(drop)
        .and_then(|()| move_contents(&stages.enter(stage)?, volume, 0))
        .and_then(|()| stages.remove_file(&whole));
    moved.or_else(|error| if is_gone(&error) { Ok(()) } else { Err(error) })
}

/// Moves the files that `to` lacks. Some stores of objects cannot rename a folder, but only its files.
fn move_contents(from: &Directory, to: &Directory, depth: usize) -> io::Result<()> {
    check_depth(depth)?;
    for entry in from.entries()? {
        let name = &*entry.name;
        let error = match move_one(name, from, to) {
            Err(error) if !is_gone(&error) => error,
            _ => continue,
        };

        match (from.enter(name), to.stat(name)?) {
            (Ok(folder), present) if present.is_none_or(|present| present.is_dir()) => {
                let target = enter_or_make(to, name)?;
                if present.is_none() {
                    copy_attributes(&folder, &target)?;
                }
                move_contents(&folder, &target, depth + 1)?;
            }
            (_, Some(_)) => {}
            (_, None) => return Err(error),
        }
    }
    Ok(())
}

/// Moves a file without replacing one.
fn move_one(name: &OsStr, from: &Directory, to: &Directory) -> io::Result<()> {
    match from.rename_new(name, to, name) {
        // NFS and older versions of ZFS cannot check and rename in one step.
        Err(error) if error.kind() == ErrorKind::InvalidInput => match to.stat(name)? {
            Some(_) => Err(ErrorKind::AlreadyExists.into()),
            None => from.rename(name, to, name),
        },
        moved => moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folders::open_or_make;

    /// Settles a volume with these files as the node `own`, and returns the files afterwards with their former paths.
    fn settled(files: &[&str]) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        for file in files {
            let path = folder.path().join(file.replace('~', STAGES));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, file).unwrap();
        }
        settle(&Directory::open(folder.path()).unwrap(), OsStr::new("own")).unwrap();

        let mut found = Vec::new();
        let mut paths = vec![folder.path().to_owned()];
        while let Some(path) = paths.pop() {
            let name = path.strip_prefix(folder.path()).unwrap().display();
            match std::fs::read_to_string(&path) {
                Ok(former) => found.push(format!("{name}={former}")),
                Err(_) => paths.extend(path.read_dir().unwrap().map(|one| one.unwrap().path())),
            }
        }
        found.sort();
        found
    }

    #[test]
    fn a_crash_during_the_copy_is_undone_and_the_files_of_users_stay() {
        assert_eq!(settled(&["~/own.partial", "~/own/a"]), [""; 0]);
        assert_eq!(
            settled(&["~/other.partial", "~/other/a", "~/other/b", "a"]),
            ["a=a"]
        );
    }

    #[test]
    fn a_crash_after_the_copy_is_completed_without_replacing_a_file() {
        let files = [
            "~/other.whole",
            "~/other/d/a",
            "~/other/d/b",
            "~/other/e",
            "d/a",
        ];
        assert_eq!(
            settled(&files),
            ["d/a=d/a", "d/b=~/other/d/b", "e=~/other/e"]
        );
    }

    #[test]
    fn another_node_may_go_on_while_the_volume_is_empty() {
        assert_eq!(settled(&["~/other.partial", "~/other/a"]).len(), 2);
    }

    #[test]
    fn folders_inherit_the_default_acl_of_the_volume() {
        let folder = tempfile::tempdir().unwrap();
        let open = |name: &str| open_or_make(&folder.path().join(name)).unwrap();
        let (source, volume) = (open("source"), open("volume"));
        open("source/sub");
        // Version 2, and then all rights for the owner, the group and the others.
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for tag in [0x01, 0x04, 0x20] {
            acl.extend([tag, 0, 7, 0, 255, 255, 255, 255]);
        }
        let name = OsStr::new("system.posix_acl_default");
        fs::set_attribute(&volume, name, &acl).unwrap();

        fill(&source, &volume, OsStr::new("own"), true).unwrap();
        let copied = volume.enter(OsStr::new("sub")).unwrap();
        assert!(
            fs::attributes(&copied)
                .unwrap()
                .iter()
                .any(|known| known == name)
        );
    }

    #[test]
    fn a_flush_reaches_each_file_and_folder_and_follows_no_link() {
        let folder = tempfile::tempdir().unwrap();
        let inner = open_or_make(&folder.path().join("inner")).unwrap();
        inner.create_file(OsStr::new("file"), 0o600).unwrap();
        std::os::unix::fs::symlink("inner", folder.path().join("link")).unwrap();

        let mut count = 0;
        let mut sync = |file: File| file.sync_all().map(|()| count += 1);
        visit(&Directory::open(folder.path()).unwrap(), 0, &mut sync).unwrap();
        assert_eq!(count, 3);
    }

    #[test]
    fn a_failed_copy_leaves_the_volume_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(path("source").join("too/deep/".repeat(200))).unwrap();
        let source = Directory::open(&path("source")).unwrap();
        let volume = open_or_make(&path("volume")).unwrap();

        let error = fill(&source, &volume, OsStr::new("own"), true).unwrap_err();
        assert!(error.to_string().contains("nested"), "{error}");
        assert!(volume.is_empty().unwrap());
    }
}
