//! [`Assembly`], which makes a cached copy of the messages of a client.
//!
//! ## Design notes
//! - The client first describes all files in order, and sends the contents that it is asked for. Both happen
//!   at the same time, and many contents are under way at once.
//! - Each entry is compared with that of the earlier copy. As long as all are equal, nothing is written. The
//!   first difference begins a new copy, which gets the equal files as hard links at the end.
//! - Small files are written by a few threads, because creating files takes most of the time. Large files are
//!   written as they arrive.

use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use shoal_image::digest::Hasher;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;

use super::entry::{Entry, Order};
use super::folder_cache::{CachedCopy, FolderCache, FolderKey};
use super::writing::{SmallFile, Writer};
use crate::BuildError;
use crate::tree::compare_paths;

/// Size in bytes up to which files are always sent again. An equal size and time do not prove an equal
/// content, but sending large files again would cost too much.
const ALWAYS_SENT: u64 = 1 << 20;
/// Contents that the client is asked for at the same time.
const REQUESTS_AHEAD: usize = 256;
/// Maximum number of entries of a folder. Their list must fit into memory.
const MAX_ENTRIES: usize = 10_000_000;

/// The copy that an earlier transfer has left.
struct Base {
    copy: Arc<CachedCopy>,
    entries: Vec<Entry>,
    /// The first entry that no new one has been compared with.
    next: usize,
}

/// Where the file of an entry comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The entry with this number of the earlier copy is the same.
    Cached(usize),
    /// It is a further name of the entry with this number.
    HardLink(usize),
    /// The transfer brings it.
    New,
}

/// A file whose content the client has to send.
struct Wanted {
    number: usize,
    /// Entry of the earlier copy that differs at most in its content.
    candidate: Option<usize>,
}

/// A content that arrives.
struct Incoming {
    wanted: Wanted,
    hasher: Hasher,
    received: u64,
    content: Content,
}

enum Content {
    Small(Vec<Bytes>),
    Large(File),
}

/// Makes a cached copy of a folder. It blocks its thread.
pub(super) struct Assembly<'a> {
    folders: &'a FolderCache,
    key: FolderKey,
    name: &'a str,
    to_client: mpsc::UnboundedSender<Packet>,
    /// Size in bytes up to which the client always sends a file.
    always_sent: u64,
    base: Option<Base>,
    order: Order,
    entries: Vec<Entry>,
    /// For each entry, the origin of its file.
    origins: Vec<Origin>,
    wanted: VecDeque<Wanted>,
    incoming: HashMap<u32, Incoming>,
    /// `None` as long as everything is as in the earlier copy.
    writer: Option<Writer>,
}

fn refuse(path: &[u8], reason: &str) -> BuildError {
    let path = String::from_utf8_lossy(path);
    BuildError::invalid(format!("refused {path:?}: {reason}"))
}

fn cannot_write(error: &io::Error) -> BuildError {
    BuildError::from(Failure::internal(error)).context("cannot write the received files")
}

/// Returns the error that the client has sent instead of files.
fn told(text: &[u8]) -> BuildError {
    BuildError::invalid(String::from_utf8_lossy(text))
}

fn next(messages: &mut mpsc::Receiver<Packet>) -> Result<Packet, BuildError> {
    let ended = || Failure::unavailable("the transfer was interrupted").into();
    messages.blocking_recv().ok_or_else(ended)
}

impl<'a> Assembly<'a> {
    pub(super) fn new(
        folders: &'a FolderCache,
        key: FolderKey,
        name: &'a str,
        to_client: mpsc::UnboundedSender<Packet>,
    ) -> Self {
        let base = folders.get(&key).and_then(|copy| match copy.entries() {
            Ok(entries) => Some(Base {
                copy,
                entries,
                next: 0,
            }),
            Err(error) => {
                tracing::warn!(%error, "cannot read a kept build context, so it is sent again");
                None
            }
        });
        Self {
            folders,
            key,
            name,
            to_client,
            always_sent: ALWAYS_SENT,
            base,
            order: Order::default(),
            entries: Vec::new(),
            origins: Vec::new(),
            wanted: VecDeque::new(),
            incoming: HashMap::new(),
            writer: None,
        }
    }

    /// With `all`, large files are never taken from the earlier copy unseen.
    pub(super) fn always_sent(mut self, all: bool) -> Self {
        if all {
            self.always_sent = u64::MAX;
        }
        self
    }

    /// Handles all messages of the client. Returns the copy that has the files.
    pub(super) fn run(
        mut self,
        mut messages: mpsc::Receiver<Packet>,
    ) -> Result<Arc<CachedCopy>, BuildError> {
        if self.base.is_none() {
            self.begin()?;
        }
        let mut is_described = false;
        while !is_described || !self.wanted.is_empty() || !self.incoming.is_empty() {
            let packet = next(&mut messages)?;
            match packet.r#type() {
                PacketType::PacketStat => match packet.stat {
                    Some(stat) if !is_described => self.describe(stat)?,
                    Some(stat) => return Err(refuse(&stat.path, "it comes after the end")),
                    None => is_described = true,
                },
                PacketType::PacketData => self.receive(packet.id, packet.data)?,
                PacketType::PacketErr => return Err(told(&packet.data)),
                PacketType::PacketReq | PacketType::PacketFin => {
                    return Err(BuildError::invalid("unexpected message"));
                }
            }
            self.request();
        }

        // All files are here, so the build does not wait until the client confirms the end.
        self.send(PacketType::PacketFin, 0);
        self.finish()
    }

    /// Sends a message. If the client is gone, its messages end, so that an error here does not matter.
    fn send(&self, kind: PacketType, id: u32) {
        let _ = self.to_client.send(Packet {
            r#type: kind.into(),
            id,
            ..Packet::default()
        });
    }

    /// Returns the writer of the new copy. Begins one, with all folders and links that have come so far.
    fn begin(&mut self) -> Result<&mut Writer, BuildError> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.new_writer().map_err(|error| cannot_write(&error))?,
        };
        Ok(self.writer.insert(writer))
    }

    fn new_writer(&self) -> io::Result<Writer> {
        let mut writer = Writer::new(self.folders.begin()?)?;
        for entry in &self.entries {
            writer.make(entry)?;
        }
        Ok(writer)
    }

    /// Takes the description of the next file.
    fn describe(&mut self, stat: Stat) -> Result<(), BuildError> {
        let mut entry = Entry::new(stat);
        let refuse = |reason| refuse(&entry.stat.path, reason);
        self.order.check(&entry).map_err(refuse)?;
        if self.entries.len() >= MAX_ENTRIES {
            return Err(refuse("the folder has too many files"));
        }
        let mut linked = None;
        if entry.is_hard_link() {
            let target = self.linked_file(&entry);
            linked = Some(target.ok_or_else(|| {
                refuse("it is a hard link to a file that was not sent before it")
            })?);
        }

        let number = self.entries.len();
        let candidate = self.same_before(&entry)?;
        let origin = match (linked, candidate) {
            (Some(target), _) => Origin::HardLink(target),
            (None, Some(same)) if !entry.is_file() || entry.size() > self.always_sent => {
                entry.digest = self
                    .base
                    .as_ref()
                    .and_then(|base| base.entries[same].digest);
                Origin::Cached(same)
            }
            _ => Origin::New,
        };
        let is_content = entry.is_file() && origin == Origin::New;
        if candidate.is_none() && !is_content {
            self.begin()?;
        }
        if let Some(writer) = &mut self.writer {
            writer.make(&entry).map_err(|error| cannot_write(&error))?;
        }
        self.entries.push(entry);
        self.origins.push(origin);
        if is_content {
            self.wanted.push_back(Wanted { number, candidate });
        }
        Ok(())
    }

    /// Returns the earlier entry with the same description. Notices entries that are gone.
    fn same_before(&mut self, entry: &Entry) -> Result<Option<usize>, BuildError> {
        let Some(base) = &mut self.base else {
            return Ok(None);
        };
        let mut is_any_gone = false;
        let mut same = None;
        while let Some(old) = base.entries.get(base.next) {
            match compare_paths(&old.stat.path, &entry.stat.path) {
                Ordering::Less => is_any_gone = true,
                Ordering::Equal => same = (old.stat == entry.stat).then_some(base.next),
                Ordering::Greater => break,
            }
            base.next += 1;
        }
        if is_any_gone {
            self.begin()?;
        }
        Ok(same)
    }

    /// Returns the number of the file that a hard link names.
    fn linked_file(&self, link: &Entry) -> Option<usize> {
        let target = &link.stat.linkname;
        let found = self
            .entries
            .binary_search_by(|entry| compare_paths(&entry.stat.path, target))
            .ok()?;
        let entry = &self.entries[found];
        (entry.is_file() && !entry.is_hard_link()).then_some(found)
    }

    /// Asks for the next contents.
    fn request(&mut self) {
        while self.incoming.len() < REQUESTS_AHEAD {
            let Some(wanted) = self.wanted.pop_front() else {
                return;
            };
            // The number of entries is limited, so it fits.
            let id = u32::try_from(wanted.number).unwrap_or(u32::MAX);
            self.send(PacketType::PacketReq, id);
            let incoming = Incoming {
                wanted,
                hasher: Hasher::new(),
                received: 0,
                content: Content::Small(Vec::new()),
            };
            self.incoming.insert(id, incoming);
        }
    }

    /// Takes a part of a content. An empty part is the end.
    fn receive(&mut self, id: u32, data: Bytes) -> Result<(), BuildError> {
        let Some(mut incoming) = self.incoming.remove(&id) else {
            return Err(BuildError::invalid("content that was not asked for"));
        };
        let number = incoming.wanted.number;
        let size = self.entries[number].size();
        incoming.received += data.len() as u64;
        let is_end = data.is_empty();
        if incoming.received > size || is_end && incoming.received < size {
            let reason = format!(
                "its size is {size} bytes, but {} arrived: it changes while it is sent, or the client \
                 cannot read it. Exclude it by .dockerignore, or try again",
                incoming.received
            );
            return Err(refuse(&self.entries[number].stat.path, &reason));
        }
        if is_end {
            return self.complete(incoming);
        }

        incoming.hasher.update(&data);
        if size > ALWAYS_SENT && incoming.received == data.len() as u64 {
            let entry = self.entries[number].clone();
            let file = self.begin()?.create(&entry);
            incoming.content = Content::Large(file.map_err(|error| cannot_write(&error))?);
        }
        match &mut incoming.content {
            Content::Small(parts) => parts.push(data),
            Content::Large(file) => file
                .write_all(&data)
                .map_err(|error| cannot_write(&error))?,
        }
        self.incoming.insert(id, incoming);
        Ok(())
    }

    /// Handles the end of a content.
    fn complete(&mut self, incoming: Incoming) -> Result<(), BuildError> {
        let number = incoming.wanted.number;
        let digest = incoming.hasher.finish();
        self.entries[number].digest = Some(digest);
        let entry = self.entries[number].clone();
        let written = match incoming.content {
            Content::Large(file) => self.begin()?.finish_file(&file, &entry),
            Content::Small(parts) => {
                let candidate = incoming.wanted.candidate.filter(|same| {
                    let base = self.base.as_ref();
                    base.is_some_and(|base| base.entries[*same].digest == Some(digest))
                });
                if let Some(same) = candidate {
                    self.origins[number] = Origin::Cached(same);
                    return Ok(());
                }
                self.begin()?.write(SmallFile { entry, parts })
            }
        };
        written.map_err(|error| cannot_write(&error))
    }

    /// Returns the earlier copy if nothing has changed. Completes the new one otherwise.
    fn finish(mut self) -> Result<Arc<CachedCopy>, BuildError> {
        for (number, origin) in self.origins.iter().enumerate() {
            if let Origin::HardLink(target) = origin {
                self.entries[number].digest = self.entries[*target].digest;
            }
        }
        if let Some(base) = &self.base
            && self.writer.is_none()
            && base.next == base.entries.len()
        {
            self.folders.used(&base.copy);
            return Ok(Arc::clone(&base.copy));
        }
        self.begin()?;
        self.keep().map_err(|error| cannot_write(&error))
    }

    fn keep(mut self) -> io::Result<Arc<CachedCopy>> {
        let Some(mut writer) = self.writer.take() else {
            return Err(io::Error::other("the copy has not begun"));
        };
        writer.wait()?;
        if let Some(base) = &self.base {
            let cached = self.entries.iter().zip(&self.origins);
            let cached = cached
                .filter(|(entry, origin)| entry.is_file() && matches!(origin, Origin::Cached(_)));
            writer.take_from(&base.copy.files(), cached.map(|(entry, _)| entry))?;
        }
        for (entry, origin) in self.entries.iter().zip(&self.origins) {
            if let Origin::HardLink(target) = origin {
                writer.link(&self.entries[*target], entry)?;
            }
        }
        let new = writer.finish(&self.entries)?;
        self.folders.keep(new, self.key, self.name, &self.entries)
    }
}
