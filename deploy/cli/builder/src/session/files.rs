//! Folders that the daemon reads: the build context, the folder with the Dockerfile, and named contexts.
//!
//! The client describes all files that the daemon has selected, and sends the contents of those that it asks for.

mod follow;
mod selection;
mod walk;

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use shoal_buildkit::filesync::file_sync_server;
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use tokio::sync::{OwnedRwLockReadGuard, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Turns;
use super::call::{Answers, failed, texts};
use selection::Selection;

/// Bytes of a file in one message.
const PART: usize = 256 << 10;

/// Messages that wait for the connection. They hold at most 16 MiB.
const WAITING_MESSAGES: usize = 64;

/// Threads that read files at the same time, which matters for cold disks.
const READERS: usize = 4;

/// Where the files of a folder come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Folder(PathBuf),
    /// A folder without these paths below it, whatever the daemon asks for.
    FolderWithout(PathBuf, Vec<String>),
    /// Contents by names, such as a Dockerfile from standard input.
    Memory(BTreeMap<String, Bytes>),
}

/// Sends folders to the daemon.
#[derive(Debug)]
pub(super) struct Folders {
    sources: BTreeMap<String, Source>,
    turns: Turns,
}

impl Folders {
    pub(super) fn new(sources: BTreeMap<String, Source>, turns: Turns) -> Self {
        Self { sources, turns }
    }
}

#[tonic::async_trait]
impl file_sync_server::FileSync for Folders {
    type DiffCopyStream = Answers<Packet>;
    type TarStreamStream = Answers<Packet>;

    async fn diff_copy(
        &self,
        request: Request<Streaming<Packet>>,
    ) -> Result<Response<Self::DiffCopyStream>, Status> {
        let list = |name: &str| texts(request.metadata(), name);
        let name = list("dir-name").concat();
        let source = self.sources.get(&name).cloned();
        let source = source.ok_or_else(|| {
            Status::not_found(format!("the client has no folder {name:?} for this build"))
        })?;
        let lists = Lists {
            follow: list("followpaths"),
            include: list("include-patterns"),
            exclude: list("exclude-patterns"),
        };
        let (to_daemon, answers) = mpsc::channel(WAITING_MESSAGES);
        let turns = Arc::clone(&self.turns);
        tokio::spawn(async move {
            let turn = Arc::new(turns.read_owned().await);
            send(source, lists, request.into_inner(), to_daemon, turn).await;
        });
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    async fn tar_stream(
        &self,
        _: Request<Streaming<Packet>>,
    ) -> Result<Response<Self::TarStreamStream>, Status> {
        Err(Status::unimplemented(
            "this client sends folders by DiffCopy",
        ))
    }
}

/// Patterns with which the daemon selects files.
#[derive(Debug, Default)]
struct Lists {
    follow: Vec<String>,
    include: Vec<String>,
    exclude: Vec<String>,
}

type ToDaemon = mpsc::Sender<Result<Packet, Status>>;

/// The content of a described file.
#[derive(Debug, Clone)]
enum Content {
    File(PathBuf),
    Memory(Bytes),
}

/// Contents by the numbers of the descriptions. `None` for entries without content.
type Contents = Arc<Mutex<Vec<Option<Content>>>>;

/// Keeps outputs from changing files.
type Turn = Arc<OwnedRwLockReadGuard<()>>;

/// Sends one folder until the daemon has everything.
async fn send(
    source: Source,
    lists: Lists,
    mut requests: Streaming<Packet>,
    to_daemon: ToDaemon,
    turn: Turn,
) {
    let contents = Contents::default();
    let description = Description {
        contents: Arc::clone(&contents),
        to_daemon: to_daemon.clone(),
    };
    let reading = Arc::clone(&turn);
    tokio::task::spawn_blocking(move || {
        description.send(source, &lists);
        drop(reading);
    });

    // Bounded by the number of files, because the daemon asks once for each.
    let (numbers, asked) = std::sync::mpsc::channel();
    let asked = Arc::new(Mutex::new(asked));
    for _ in 0..READERS {
        let reader = Reader {
            asked: Arc::clone(&asked),
            contents: Arc::clone(&contents),
            to_daemon: to_daemon.clone(),
        };
        let reading = Arc::clone(&turn);
        tokio::task::spawn_blocking(move || {
            reader.run();
            drop(reading);
        });
    }

    while let Ok(Some(request)) = requests.message().await {
        match request.r#type() {
            PacketType::PacketReq => {
                if numbers.send(request.id).is_err() {
                    return;
                }
            }
            PacketType::PacketFin => {
                // A daemon that is gone does not miss the answer.
                let _ = to_daemon.send(Ok(packet(PacketType::PacketFin, 0))).await;
                return;
            }
            PacketType::PacketStat | PacketType::PacketData => {}
            PacketType::PacketErr => return,
        }
    }
}

fn packet(kind: PacketType, id: u32) -> Packet {
    Packet {
        r#type: kind.into(),
        id,
        ..Packet::default()
    }
}

/// Reason to stop: the daemon does not listen any more, or a file cannot be read.
enum Stop {
    Gone,
    Failed(Status),
}

impl From<Status> for Stop {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

fn tell(to_daemon: &ToDaemon, result: Result<(), Stop>) {
    if let Err(Stop::Failed(status)) = result {
        // If the daemon is gone, nobody needs the reason.
        let _ = to_daemon.blocking_send(Err(status));
    }
}

/// Describes the selected files of a folder.
struct Description {
    contents: Contents,
    to_daemon: ToDaemon,
}

impl Description {
    fn send(&self, source: Source, lists: &Lists) {
        tell(&self.to_daemon, self.try_send(source, lists));
    }

    fn try_send(&self, source: Source, lists: &Lists) -> Result<(), Stop> {
        match source {
            Source::Folder(root) => self.describe_folder(&root, &Selection::new(&root, lists)?)?,
            Source::FolderWithout(root, withheld) => {
                self.describe_folder(&root, &Selection::new(&root, lists)?.without(withheld))?;
            }
            Source::Memory(files) => {
                for (name, content) in files {
                    let stat = Stat {
                        path: name.into(),
                        mode: 0o644,
                        size: i64::try_from(content.len()).unwrap_or(i64::MAX),
                        ..Stat::default()
                    };
                    self.describe(stat, Some(Content::Memory(content)))?;
                }
            }
        }
        self.put(packet(PacketType::PacketStat, 0))
    }

    fn describe_folder(&self, root: &Path, selection: &Selection) -> Result<(), Stop> {
        walk::walk(root, selection, &mut |stat, path| {
            self.describe(stat, path.map(Content::File))
        })
    }

    fn describe(&self, stat: Stat, content: Option<Content>) -> Result<(), Stop> {
        // The daemon can ask as soon as it has the description.
        self.contents.lock().push(content);
        self.put(Packet {
            stat: Some(stat),
            ..packet(PacketType::PacketStat, 0)
        })
    }

    fn put(&self, packet: Packet) -> Result<(), Stop> {
        let sent = self.to_daemon.blocking_send(Ok(packet));
        sent.map_err(|_| Stop::Gone)
    }
}

/// Reads the files that the daemon asks for.
struct Reader {
    asked: Arc<Mutex<std::sync::mpsc::Receiver<u32>>>,
    contents: Contents,
    to_daemon: ToDaemon,
}

impl Reader {
    fn run(self) {
        let mut buffer = vec![0; PART];
        loop {
            let asked = self.asked.lock();
            let number = asked.recv();
            drop(asked);
            let Ok(number) = number else { return };
            let sent = self.send(number, &mut buffer);
            let is_last = sent.is_err();
            tell(&self.to_daemon, sent);
            if is_last {
                return;
            }
        }
    }

    fn send(&self, number: u32, buffer: &mut [u8]) -> Result<(), Stop> {
        let unknown = || Status::invalid_argument(format!("no file has the number {number}"));
        let index = usize::try_from(number).map_err(|_| unknown())?;
        let content = {
            let mut contents = self.contents.lock();
            contents.get_mut(index).and_then(Option::take)
        };
        match content.ok_or_else(unknown)? {
            Content::File(path) => self.send_file(number, &path, buffer)?,
            Content::Memory(bytes) => {
                for part in bytes.chunks(PART) {
                    self.data(number, bytes.slice_ref(part))?;
                }
            }
        }
        self.data(number, Bytes::new())
    }

    fn send_file(&self, number: u32, path: &Path, buffer: &mut [u8]) -> Result<(), Stop> {
        let unreadable = |error: io::Error| failed("read", path, &error);
        let mut file = std::fs::File::open(path).map_err(unreadable)?;
        loop {
            match file.read(buffer) {
                Ok(0) => return Ok(()),
                Ok(length) => {
                    let part = buffer.get(..length).unwrap_or_default();
                    self.data(number, Bytes::copy_from_slice(part))?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(unreadable(error).into()),
            }
        }
    }

    fn data(&self, number: u32, data: Bytes) -> Result<(), Stop> {
        let packet = Packet {
            data,
            ..packet(PacketType::PacketData, number)
        };
        let sent = self.to_daemon.blocking_send(Ok(packet));
        sent.map_err(|_| Stop::Gone)
    }
}

#[cfg(test)]
mod tests;
