//! Receives the files of a result.

use std::collections::{HashMap, HashSet};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures::StreamExt as _;
use rustix::fs::{FileType, XattrFlags};
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use crate::session::Turns;
use crate::session::call::{Answers, failed};
use crate::session::mode;
use crate::special_file;

/// Messages that wait for the thread that writes files.
const WAITING_MESSAGES: usize = 64;

/// Writes the files of a result below `root` when it is its turn. Returns the answers for the daemon.
pub(super) fn receive(
    root: PathBuf,
    mut packets: Streaming<Packet>,
    turns: Turns,
) -> Answers<Packet> {
    // Bounded by the number of files, because each one is requested once.
    let (answers, to_daemon) = mpsc::unbounded_channel();
    let (to_writer, messages) = mpsc::channel(WAITING_MESSAGES);
    tokio::spawn(async move {
        let turn = turns.write_owned().await;
        tokio::task::spawn_blocking(move || {
            Writer::new(root, answers).run(messages);
            drop(turn);
        });
        while let Ok(Some(packet)) = packets.message().await {
            if to_writer.send(packet).await.is_err() {
                return;
            }
        }
    });
    UnboundedReceiverStream::new(to_daemon).boxed()
}

/// A file whose content is still to come.
struct Expected {
    path: PathBuf,
    stat: Stat,
    file: Option<File>,
}

struct Writer {
    root: PathBuf,
    answers: mpsc::UnboundedSender<Result<Packet, Status>>,
    /// Number of the next description.
    next: u32,
    expected: HashMap<u32, Expected>,
    is_listed: bool,
    /// Paths of received files and folders. Others do not count as the parent of a file or the target of a link,
    /// because they could lead out of the root.
    files: HashSet<Vec<u8>>,
    folders: HashSet<Vec<u8>>,
    /// Devices and inodes of the received files and folders. macOS finds `a` under the name `A`, too, so a link of that
    /// name would replace a known folder.
    inodes: HashSet<(u64, u64)>,
    /// Folders in the order of their description. They get their modes last, because they may be read-only.
    unfinished: Vec<(PathBuf, Stat)>,
}

impl Writer {
    fn new(root: PathBuf, answers: mpsc::UnboundedSender<Result<Packet, Status>>) -> Self {
        Self {
            root,
            answers,
            next: 0,
            expected: HashMap::new(),
            is_listed: false,
            files: HashSet::new(),
            folders: HashSet::from([Vec::new()]),
            inodes: HashSet::new(),
            unfinished: Vec::new(),
        }
    }

    fn run(mut self, mut messages: mpsc::Receiver<Packet>) {
        while let Some(packet) = messages.blocking_recv() {
            match self.take(packet) {
                Ok(true) => {}
                Ok(false) => return,
                Err(status) => {
                    // A daemon that is gone has ended the build already.
                    let _ = self.answers.send(Err(status));
                    return;
                }
            }
        }
    }

    fn answer(&self, kind: PacketType, id: u32) {
        // If the daemon is gone, the messages end, too.
        let _ = self.answers.send(Ok(Packet {
            r#type: kind.into(),
            id,
            ..Packet::default()
        }));
    }

    /// Handles a message. Returns whether more are to come.
    fn take(&mut self, packet: Packet) -> Result<bool, Status> {
        match packet.r#type() {
            PacketType::PacketStat => match packet.stat {
                Some(stat) => {
                    self.create(stat)?;
                    self.next += 1;
                }
                None => self.is_listed = true,
            },
            PacketType::PacketData => self.write(packet.id, &packet.data)?,
            PacketType::PacketFin => {
                self.finish_folders()?;
                return Ok(false);
            }
            PacketType::PacketErr => {
                let text = String::from_utf8_lossy(&packet.data).into_owned();
                return Err(Status::unknown(text));
            }
            PacketType::PacketReq => {}
        }
        if self.is_listed && self.expected.is_empty() {
            self.answer(PacketType::PacketFin, 0);
            self.is_listed = false;
        }
        Ok(true)
    }

    /// Returns the place of an entry.
    fn output_file(&self, stat: &Stat) -> Result<PathBuf, Status> {
        let path = &stat.path[..];
        let is_plain = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
        let end = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let is_known = self.folders.contains(path.get(..end).unwrap_or_default());
        if !path.split(|byte| *byte == b'/').all(is_plain) || !is_known {
            let path = String::from_utf8_lossy(path);
            return Err(Status::invalid_argument(format!(
                "the daemon sends {path:?}, which does not lie in a folder of the output"
            )));
        }
        Ok(self.root.join(Path::new(std::ffi::OsStr::from_bytes(path))))
    }

    fn create(&mut self, stat: Stat) -> Result<(), Status> {
        let path = self.output_file(&stat)?;
        // A link in the place of a known folder could lead out of the root.
        if self.folders.contains(&stat.path[..]) || self.files.contains(&stat.path[..]) {
            let text = format!("the daemon sends {} twice", path.display());
            return Err(Status::invalid_argument(text));
        }
        let unwritable = |error: io::Error| failed("write", &path, &error);
        let unix_mode = mode::from_go(stat.mode);
        let unix_mode = unix_mode.ok_or_else(|| {
            Status::invalid_argument(format!("{} is of an unknown kind", path.display()))
        })?;
        let kind = mode::kind(unix_mode);
        if inode(&path).is_ok_and(|inode| self.inodes.contains(&inode)) {
            let text = format!(
                "this file system takes {} for another name of the output",
                path.display()
            );
            return Err(Status::invalid_argument(text));
        }
        make_room(&path, kind == FileType::Directory).map_err(unwritable)?;
        match kind {
            FileType::Directory => {
                match std::fs::create_dir(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    made => made.map_err(unwritable)?,
                }
                self.inodes.insert(inode(&path).map_err(unwritable)?);
                self.folders.insert(stat.path.to_vec());
                self.unfinished.push((path, stat));
            }
            FileType::Symlink => {
                let target = std::ffi::OsStr::from_bytes(&stat.linkname);
                symlink(target, &path).map_err(unwritable)?;
            }
            FileType::RegularFile if !stat.linkname.is_empty() => {
                if !self.files.contains(&stat.linkname[..]) {
                    let text = format!("{} is a link to an unknown file", path.display());
                    return Err(Status::invalid_argument(text));
                }
                let first = std::ffi::OsStr::from_bytes(&stat.linkname);
                std::fs::hard_link(self.root.join(first), &path).map_err(unwritable)?;
            }
            FileType::RegularFile => {
                open(&path, true).map_err(unwritable)?;
                self.inodes.insert(inode(&path).map_err(unwritable)?);
                self.files.insert(stat.path.to_vec());
                let file = None;
                self.expected
                    .insert(self.next, Expected { path, stat, file });
                self.answer(PacketType::PacketReq, self.next);
            }
            kind => {
                let number = |part: i64| u32::try_from(part).unwrap_or_default();
                let device = (number(stat.devmajor), number(stat.devminor));
                special_file::create(&path, kind, unix_mode, device).map_err(unwritable)?;
            }
        }
        Ok(())
    }

    /// Adds a part of a file. An empty part is the end.
    fn write(&mut self, number: u32, data: &[u8]) -> Result<(), Status> {
        let Some(expected) = self.expected.get_mut(&number) else {
            let text = format!("the daemon sends the file {number}, which was not requested");
            return Err(Status::invalid_argument(text));
        };
        let path = expected.path.clone();
        let unwritable = |error: io::Error| failed("write", &path, &error);
        if !data.is_empty() {
            let file = match &mut expected.file {
                Some(file) => file,
                file => file.insert(open(&path, false).map_err(unwritable)?),
            };
            return file.write_all(data).map_err(unwritable);
        }
        if let Some(expected) = self.expected.remove(&number) {
            drop(expected.file);
            finish(&path, &expected.stat).map_err(unwritable)?;
        }
        Ok(())
    }

    fn finish_folders(&mut self) -> Result<(), Status> {
        for (path, stat) in self.unfinished.drain(..).rev() {
            finish(&path, &stat).map_err(|error| failed("change", &path, &error))?;
        }
        Ok(())
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let found = path.symlink_metadata()?;
    Ok((found.dev(), found.ino()))
}

/// Deletes what is at `path`, unless it is a folder and shall be one.
fn make_room(path: &Path, for_folder: bool) -> io::Result<()> {
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(metadata) if metadata.is_dir() && for_folder => Ok(()),
        Ok(metadata) if metadata.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
    }
}

fn open(path: &Path, is_new: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    // The last mode comes after the content, because it may forbid writing.
    options.write(true).create_new(is_new).mode(0o600);
    options.open(path)
}

/// Gives a file or folder its mode, time and attributes.
fn finish(path: &Path, stat: &Stat) -> io::Result<()> {
    for (name, value) in &stat.xattrs {
        // Without privileges, or on some file systems, only the content arrives.
        let _ = rustix::fs::lsetxattr(path, name.as_str(), value, XattrFlags::empty());
    }
    let file = File::open(path)?;
    file.set_modified(time(stat.mod_time))?;
    let mode = mode::from_go(stat.mode).unwrap_or(0o644);
    std::fs::set_permissions(path, Permissions::from_mode(mode & 0o7777))
}

fn time(nanoseconds: i64) -> SystemTime {
    let distance = Duration::from_nanos(nanoseconds.unsigned_abs());
    match nanoseconds {
        0.. => SystemTime::UNIX_EPOCH + distance,
        _ => SystemTime::UNIX_EPOCH - distance,
    }
}

#[cfg(test)]
mod tests;
