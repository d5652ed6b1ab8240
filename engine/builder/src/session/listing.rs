//! [`Listing`], which turns the transfer of a folder into that of a list (`local.metadatatransfer`).
//!
//! The list stands between the client and the assembly. The client describes its whole folder. The assembly sees a
//! small folder: the list as a file, and the files that the build wants in addition.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use shoal_syntax::ignore::Ignore;
use tokio::sync::mpsc;

use crate::BuildError;
use crate::tree::compare_paths;

/// Name of the list. BuildKit's clients expect it.
const LIST: &str = ".fsutil-metadata";

/// Size of the messages with the list.
const CHUNK: usize = 32 << 10;

/// Longest list in bytes. It must fit into memory.
const LONGEST: usize = 1 << 30;

/// Bits of Go's `os.FileMode` for folders.
const FOLDER: u32 = 1 << 31;

/// A folder whose description arrives.
#[derive(Debug)]
pub(super) struct Listing {
    /// Files to get in addition to the list.
    wanted: Ignore,
    list: Vec<u8>,
    /// Number of descriptions so far, which is the number of the next file for the client.
    count: u32,
    selected: Vec<(Stat, u32)>,
    /// Folders around the last file that are not selected by now.
    around: Vec<(Stat, u32)>,
    numbers: Arc<OnceLock<Numbers>>,
}

/// Files by their numbers on both sides.
#[derive(Debug)]
struct Numbers {
    /// For each file of the assembly, its number at the client; `None` for the list.
    at_client: Vec<Option<u32>>,
    here: HashMap<u32, u32>,
    list: Bytes,
}

impl Listing {
    /// `wanted` has the rules of `.dockerignore`.
    ///
    /// # Errors
    /// Fails if a pattern is malformed.
    pub(super) fn new(wanted: &[String]) -> Result<Self, BuildError> {
        // Behind a blank, `#` begins no comment.
        let lines: String = wanted.iter().map(|line| format!(" {line}\n")).collect();
        let wanted = Ignore::parse("local.metadatatransferexclude", lines.as_bytes());
        Ok(Self {
            wanted: wanted.map_err(|error| BuildError::invalid(error.message))?,
            list: Vec::new(),
            count: 0,
            selected: Vec::new(),
            around: Vec::new(),
            numbers: Arc::default(),
        })
    }

    /// Takes a message of the client. Returns the messages for the assembly.
    ///
    /// # Errors
    /// Fails if the list becomes too long, or if the client sends a content that was not asked for.
    pub(super) fn take(&mut self, mut packet: Packet) -> Result<Vec<Packet>, BuildError> {
        match (packet.r#type(), packet.stat.take()) {
            (PacketType::PacketStat, Some(stat)) => self.describe(stat).map(|()| Vec::new()),
            (PacketType::PacketStat, None) => Ok(self.end()),
            (PacketType::PacketData, _) => {
                let numbers = self.numbers.get();
                let here = numbers.and_then(|numbers| numbers.here.get(&packet.id));
                let unknown = || BuildError::invalid("content that was not asked for");
                packet.id = *here.ok_or_else(unknown)?;
                Ok(vec![packet])
            }
            _ => Ok(vec![packet]),
        }
    }

    fn describe(&mut self, stat: Stat) -> Result<(), BuildError> {
        let number = self.count;
        self.count += 1;
        if stat.path == LIST {
            return Ok(());
        }
        let length = u32::try_from(stat.encoded_len()).unwrap_or(u32::MAX);
        self.list.extend(length.to_le_bytes());
        self.list.extend(stat.encode_to_vec());
        if self.list.len() > LONGEST {
            let text = "the folder has too many files: limit it by .dockerignore";
            return Err(BuildError::invalid(text));
        }

        let is_above = |folder: &Stat| {
            let rest = stat.path.strip_prefix(&folder.path[..]);
            rest.is_some_and(|rest| rest.first() == Some(&b'/'))
        };
        self.around.retain(|(folder, _)| is_above(folder));
        if self.wanted.hides(&String::from_utf8_lossy(&stat.path)) {
            self.selected.append(&mut self.around);
            self.selected.push((stat, number));
        } else if stat.mode & FOLDER != 0 {
            self.around.push((stat, number));
        }
        Ok(())
    }

    /// Returns the description of the small folder.
    fn end(&mut self) -> Vec<Packet> {
        let list = Bytes::from(std::mem::take(&mut self.list));
        let about = Stat {
            path: LIST.into(),
            mode: 0o644,
            size: i64::try_from(list.len()).unwrap_or(i64::MAX),
            ..Stat::default()
        };
        let files = std::mem::take(&mut self.selected).into_iter();
        let mut files: Vec<_> = files.map(|(stat, number)| (stat, Some(number))).collect();
        let place =
            files.partition_point(|(stat, _)| compare_paths(&stat.path, LIST.as_bytes()).is_lt());
        files.insert(place, (about, None));

        let at_client: Vec<_> = files.iter().map(|(_, number)| *number).collect();
        let here = at_client.iter().zip(0..);
        let here = here.filter_map(|(number, here)| Some(((*number)?, here)));
        let numbers = Numbers {
            here: here.collect(),
            at_client,
            list,
        };
        // A second end is an error, which the assembly tells.
        let _ = self.numbers.set(numbers);
        let described = files.into_iter().map(|(stat, _)| Some(stat)).chain([None]);
        let packet = |stat| Packet {
            stat,
            ..Packet::default()
        };
        described.map(packet).collect()
    }

    /// Translates the requests of the assembly for the client. The assembly gets the list from here.
    pub(super) fn requests(
        &self,
        requests: BoxStream<'static, Packet>,
        to_assembly: mpsc::WeakSender<Packet>,
    ) -> BoxStream<'static, Packet> {
        let numbers = Arc::clone(&self.numbers);
        let translated = requests.filter_map(move |request| {
            translate(request, Arc::clone(&numbers), to_assembly.clone())
        });
        translated.boxed()
    }
}

/// Returns the request for the client; `None` if the assembly gets the content from here.
async fn translate(
    mut request: Packet,
    numbers: Arc<OnceLock<Numbers>>,
    to_assembly: mpsc::WeakSender<Packet>,
) -> Option<Packet> {
    if request.r#type() != PacketType::PacketReq {
        return Some(request);
    }
    // The assembly knows no file before the numbers are set.
    let numbers = numbers.get()?;
    let index = usize::try_from(request.id).ok()?;
    if let Some(number) = *numbers.at_client.get(index)? {
        request.id = number;
        return Some(request);
    }
    let parts = (0..numbers.list.len()).step_by(CHUNK);
    let parts = parts.map(|start| {
        let end = numbers.list.len().min(start + CHUNK);
        numbers.list.slice(start..end)
    });
    for data in parts.chain([Bytes::new()]) {
        let part = Packet {
            r#type: PacketType::PacketData.into(),
            id: request.id,
            data,
            ..Packet::default()
        };
        to_assembly.upgrade()?.send(part).await.ok()?;
    }
    None
}
