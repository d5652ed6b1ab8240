//! Folders that clients send, also with nonsense.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use shoal_buildkit::filesync::file_sync_server::{FileSync, FileSyncServer};
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::Tree;
use crate::tree::Folder;

const FOLDER: u32 = 1 << 31 | 0o755;
const LINK: u32 = 1 << 27 | 0o777;

/// Answer to requests for a file.
#[derive(Debug, Clone)]
struct Sent {
    stat: Stat,
    content: Vec<u8>,
}

fn sent(path: &str, mode: u32, content: &[u8]) -> Sent {
    let stat = Stat {
        path: Bytes::copy_from_slice(path.as_bytes()),
        mode,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
        size: i64::try_from(content.len()).expect("size"),
        mod_time: 1_700_000_000_123_456_789,
        ..Stat::default()
    };
    Sent {
        stat,
        content: content.to_vec(),
    }
}

fn link(path: &str, mode: u32, target: &str) -> Sent {
    let mut link = sent(path, mode, b"");
    link.stat.linkname = Bytes::copy_from_slice(target.as_bytes());
    link
}

/// A client that has a folder, and notes which files it was asked for.
#[derive(Clone, Default)]
struct Sender {
    files: Arc<Mutex<Vec<Sent>>>,
    asked: Arc<Mutex<Vec<String>>>,
    metadata: Arc<Mutex<MetadataMap>>,
    /// Whether the client goes silent instead of sending contents.
    stalls: bool,
}

impl Sender {
    fn new(files: &[Sent]) -> Self {
        let sender = Self::default();
        sender.set(files);
        sender
    }

    fn set(&self, files: &[Sent]) {
        *self.files.lock() = files.to_vec();
    }

    /// Returns the files that the client was asked for since the last call.
    fn asked(&self) -> Vec<String> {
        let mut asked = std::mem::take(&mut *self.asked.lock());
        asked.sort();
        asked
    }

    fn routes(&self) -> Routes {
        Routes::new(FileSyncServer::new(self.clone()))
    }
}

fn packet(kind: PacketType, id: u32, data: &[u8]) -> Packet {
    Packet {
        r#type: kind.into(),
        id,
        data: Bytes::copy_from_slice(data),
        ..Packet::default()
    }
}

type Packets = BoxStream<'static, Result<Packet, Status>>;

#[tonic::async_trait]
impl FileSync for Sender {
    type DiffCopyStream = Packets;
    type TarStreamStream = Packets;

    async fn diff_copy(
        &self,
        request: Request<Streaming<Packet>>,
    ) -> Result<Response<Packets>, Status> {
        *self.metadata.lock() = request.metadata().clone();
        let files = self.files.lock().clone();
        let (out, answers) = mpsc::unbounded_channel();
        for file in &files {
            let stat = Some(file.stat.clone());
            let _ = out.send(Ok(Packet {
                stat,
                ..Packet::default()
            }));
        }
        let _ = out.send(Ok(Packet::default()));
        let sender = self.clone();
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                if request.r#type() == PacketType::PacketFin {
                    let _ = out.send(Ok(packet(PacketType::PacketFin, 0, b"")));
                    return;
                }
                let file = &files[request.id as usize];
                let path = String::from_utf8_lossy(&file.stat.path).into_owned();
                sender.asked.lock().push(path);
                if sender.stalls {
                    continue;
                }
                for part in file.content.chunks(32 << 10) {
                    let _ = out.send(Ok(packet(PacketType::PacketData, request.id, part)));
                }
                let _ = out.send(Ok(packet(PacketType::PacketData, request.id, b"")));
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(answers).boxed()))
    }

    async fn tar_stream(&self, _: Request<Streaming<Packet>>) -> Result<Response<Packets>, Status> {
        Err(Status::unimplemented("only DiffCopy"))
    }
}

fn context() -> FolderRequest {
    FolderRequest {
        name: "context".to_owned(),
        ..FolderRequest::default()
    }
}

async fn receive(services: &Arc<Services>, session: &Session) -> Result<Arc<Folder>, BuildError> {
    match session.folder(services, context(), &|_| ()).await? {
        Tree::Folder(folder) => Ok(folder),
        other @ Tree::Layers(_) => panic!("expected a folder, got {other:?}"),
    }
}

fn files() -> Vec<Sent> {
    vec![
        sent("a.txt", 0o640, b"text"),
        sent("bin", FOLDER | 1 << 22, b""),
        sent("bin/run", 0o755 | 1 << 23, b"#!/bin/sh\n"),
        link("bin/same", 0o755 | 1 << 23, "bin/run"),
        sent("empty", 0o600, b""),
        sent("large", 0o644, &vec![7; 3 << 20]),
        link("link", LINK, "/etc/passwd"),
    ]
}

#[tokio::test]
async fn files_arrive_as_they_are() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let mut all = files();
    let mut strange = sent("", 0o644, b"any name");
    strange.stat.path = Bytes::from_static(b"z\xff\n\"");
    all.push(strange);
    let client = connect(&services, "a", Sender::new(&all).routes()).await;
    let bytes = AtomicU64::new(0);
    let tree = client
        .session
        .folder(&services, context(), &|sum| {
            bytes.store(sum, Ordering::Relaxed)
        })
        .await
        .expect("folder");
    assert!(bytes.into_inner() > 3 << 20);

    let Tree::Folder(folder) = tree else {
        panic!("expected a folder")
    };
    for file in &all {
        let name = std::os::unix::ffi::OsStrExt::from_bytes(&file.stat.path[..]);
        let path = folder.path.join::<&std::ffi::OsStr>(name);
        let metadata = path.symlink_metadata().expect("file");
        assert_eq!(metadata.mtime(), 1_700_000_000, "{path:?}");
        assert_eq!(metadata.mtime_nsec(), 123_456_789, "{path:?}");
        if metadata.is_file() && file.stat.linkname.is_empty() {
            assert_eq!(
                std::fs::read(&path).expect("content"),
                file.content,
                "{path:?}"
            );
        }
    }
    let mode = |path: &str| {
        let metadata = folder.path.join(path).metadata().expect("file");
        metadata.permissions().mode() & 0o7777
    };
    assert_eq!(
        [mode("a.txt"), mode("bin"), mode("bin/run")],
        [0o640, 0o2755, 0o4755]
    );
    let inode = |path: &str| folder.path.join(path).metadata().expect("file").ino();
    assert_eq!(inode("bin/run"), inode("bin/same"));
    let target = std::fs::read_link(folder.path.join("link")).expect("link");
    assert_eq!(target, Path::new("/etc/passwd"));
}

#[tokio::test]
async fn only_changes_cost_something() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender::new(&files());
    let client = connect(&services, "a", sender.routes()).await;
    let first = receive(&services, &client.session).await.expect("folder");
    assert_eq!(sender.asked(), ["a.txt", "bin/run", "empty", "large"]);

    let again = receive(&services, &client.session).await.expect("folder");
    assert_eq!(again.path, first.path);
    assert_eq!(
        sender.asked(),
        ["a.txt", "bin/run", "empty"],
        "large files are known by their time"
    );

    // The size and time of the small file are as before.
    let mut changed = files();
    changed[0].content = b"TEXT".to_vec();
    sender.set(&changed);
    let second = receive(&services, &client.session).await.expect("folder");
    assert_ne!(second.digest, first.digest);
    assert_eq!(sender.asked(), ["a.txt", "bin/run", "empty"]);
    let read = |folder: &Folder, name: &str| std::fs::read(folder.path.join(name)).expect(name);
    assert_eq!(
        read(&first, "a.txt"),
        b"text",
        "a build still reads the old copy"
    );
    assert_eq!(read(&second, "a.txt"), b"TEXT");
    let inode = |folder: &Folder, name: &str| folder.path.join(name).metadata().expect(name).ino();
    assert_eq!(inode(&first, "large"), inode(&second, "large"));
    assert_eq!(inode(&second, "bin/run"), inode(&second, "bin/same"));

    // A fresh checkout has other times.
    for file in &mut changed {
        file.stat.mod_time += 1_000_000_000;
    }
    sender.set(&changed);
    let third = receive(&services, &client.session).await.expect("folder");
    assert_eq!(third.digest, second.digest);
    assert!(sender.asked().contains(&"large".to_owned()));
    let time = third.path.join("a.txt").metadata().expect("file").mtime();
    assert_eq!(time, 1_700_000_001);

    // Files and folders that are gone, and a file that takes the place of a folder.
    sender.set(&[sent("bin", 0o644, b"x")]);
    let last = receive(&services, &client.session).await.expect("folder");
    let names = std::fs::read_dir(&last.path).expect("folder").count();
    assert_eq!((names, read(&last, "bin")), (1, b"x".to_vec()));
}

#[tokio::test]
async fn other_patterns_use_the_files_of_earlier_ones() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender::new(&files());
    let client = connect(&services, "a", sender.routes()).await;
    receive(&services, &client.session).await.expect("folder");
    sender.asked();

    let request = FolderRequest {
        follow_paths: vec!["large".to_owned()],
        ..context()
    };
    sender.set(&files()[5..6]);
    let tree = client.session.folder(&services, request, &|_| ()).await;
    let Tree::Folder(folder) = tree.expect("folder") else {
        panic!("expected a folder")
    };
    assert_eq!(
        sender.asked(),
        [""; 0],
        "the client sends the large file again"
    );
    assert_eq!(std::fs::read_dir(&folder.path).expect("folder").count(), 1);
    assert_eq!(services.sessions.folders().list().len(), 2);
}

#[tokio::test]
async fn copies_survive_a_restart_and_can_be_deleted() {
    let root = tempfile::tempdir().expect("folder");
    let sender = Sender::new(&files());
    let services = open(root.path());
    let client = connect(&services, "a", sender.routes()).await;
    let first = receive(&services, &client.session).await.expect("folder");
    assert!(services.sessions.folders().list()[0].is_in_use);
    let digest = first.digest;
    drop((first, client, services));
    sender.asked();

    // A crash has left an incomplete copy.
    let local = root.path().join("build/local");
    std::fs::create_dir_all(local.join("99/files")).expect("folder");
    let services = open(&root.path().join("."));
    assert!(!local.join("99").exists());
    let client = connect(&services, "a", sender.routes()).await;
    let again = receive(&services, &client.session).await.expect("folder");
    assert_eq!(again.digest, digest);
    assert_eq!(sender.asked(), ["a.txt", "bin/run", "empty"]);

    let kept = services.sessions.folders().list();
    assert_eq!(kept.len(), 1);
    assert_eq!((kept[0].name.as_str(), kept[0].uses), ("context", 2));
    assert!(kept[0].size_bytes > 3 << 20);
    assert!(
        !services.sessions.folders().remove(&kept[0].id),
        "a build reads it"
    );
    drop(again);
    assert!(services.sessions.folders().remove(&kept[0].id));
    assert_eq!(services.sessions.folders().list(), []);
}

#[tokio::test]
async fn a_copy_that_was_damaged_between_two_daemons_is_sent_again() {
    let root = tempfile::tempdir().expect("folder");
    let sender = Sender::new(&files());
    let mut asked = Vec::new();
    for _ in 0..2 {
        let services = open(root.path());
        let client = connect(&services, "a", sender.routes()).await;
        receive(&services, &client.session).await.expect("folder");
        asked.push(sender.asked());
        let copies = std::fs::read_dir(root.path().join("build/local")).expect("folder");
        for copy in copies.flatten().filter(|_| asked.len() == 1) {
            std::fs::write(copy.path().join("files/a.txt"), "").expect("file");
        }
    }
    assert_eq!(asked[0], asked[1], "also the large files");
}

#[tokio::test]
async fn patterns_reach_the_client_in_any_language() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender::new(&[]);
    let client = connect(&services, "a", sender.routes()).await;
    let request = FolderRequest {
        include: vec!["a b".to_owned(), "Größe".to_owned()],
        exclude: vec!["plain*".to_owned()],
        ..context()
    };
    let tree = client.session.folder(&services, request, &|_| ()).await;
    tree.expect("an empty folder");
    let metadata = sender.metadata.lock().clone();
    let all = |key: &str| -> Vec<String> {
        let values = metadata.get_all(key).into_iter();
        values
            .map(|value| value.to_str().expect("text").to_owned())
            .collect()
    };
    assert_eq!(all("dir-name"), ["context"]);
    assert_eq!(all("include-patterns"), ["a+b", "Gr%C3%B6%C3%9Fe"]);
    assert_eq!(all("include-patterns-encoded"), ["1"]);
    assert_eq!(all("exclude-patterns"), ["plain*"]);
    assert_eq!(all("exclude-patterns-encoded"), [""; 0]);
}

#[tokio::test]
async fn nonsense_is_refused_and_leaves_nothing() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let mut short = sent("short", 0o644, b"abc");
    short.stat.size = 5;
    let mut long = sent("long", 0o644, b"abcdef");
    long.stat.size = 5;
    let cases = BTreeMap::from([
        ("../x", vec![sent("../x", 0o644, b"")]),
        ("/x", vec![sent("/x", 0o644, b"")]),
        (
            "twice",
            vec![sent("twice", 0o644, b""), sent("twice", 0o644, b"")],
        ),
        (
            "link/x",
            vec![link("link", LINK, "/tmp"), sent("link/x", 0o644, b"")],
        ),
        ("short", vec![short]),
        ("long", vec![long]),
        ("hard", vec![link("hard", 0o644, "/etc/passwd")]),
    ]);
    for (name, files) in cases {
        let client = connect(&services, name, Sender::new(&files).routes()).await;
        let refused = receive(&services, &client.session).await;
        let refused = refused.expect_err(name).to_string();
        assert!(refused.contains(&format!("refused {name:?}")), "{refused}");
    }
    assert_eq!(services.sessions.folders().list(), []);
}

#[tokio::test]
async fn a_client_that_leaves_in_the_middle_ends_the_transfer() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender {
        stalls: true,
        ..Sender::new(&files())
    };
    let client = connect(&services, "a", sender.routes()).await;
    let session = Arc::clone(&client.session);
    let receiving = {
        let services = Arc::clone(&services);
        tokio::spawn(async move { receive(&services, &session).await.map(drop) })
    };
    while sender.asked.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    client.client.abort();
    receiving
        .await
        .expect("task")
        .expect_err("the client is gone");
    assert_eq!(services.sessions.folders().list(), []);
}

#[tokio::test]
async fn builds_with_one_folder_run_at_the_same_time() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let many: Vec<_> = (0..500)
        .map(|number| {
            sent(
                &format!("f{number:03}"),
                0o644,
                format!("{number}").as_bytes(),
            )
        })
        .collect();
    let mut other = many.clone();
    other[77].content = b"--".to_vec();
    let clients = [
        connect(&services, "a", Sender::new(&many).routes()).await,
        connect(&services, "b", Sender::new(&other).routes()).await,
    ];
    for _ in 0..3 {
        let both = clients
            .iter()
            .map(|client| receive(&services, &client.session));
        let folders = futures::future::try_join_all(both).await.expect("folders");
        let read = |folder: &Folder, name: &str| std::fs::read(folder.path.join(name)).expect(name);
        assert_eq!(read(&folders[0], "f077"), b"77");
        assert_eq!(read(&folders[1], "f077"), b"--");
        assert_eq!(read(&folders[1], "f499"), b"499");
    }
    assert_eq!(services.sessions.folders().list().len(), 1);
}

#[tokio::test]
async fn a_list_replaces_the_files_that_nobody_wants() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender::new(&files());
    let client = connect(&services, "a", sender.routes()).await;
    let request = FolderRequest {
        lists_except: Some(vec!["**/run".to_owned()]),
        ..context()
    };
    let listed = async || {
        let tree = client.session.folder(&services, request.clone(), &|_| ());
        match tree.await.expect("folder") {
            Tree::Folder(folder) => folder,
            other @ Tree::Layers(_) => panic!("expected a folder, got {other:?}"),
        }
    };
    let folder = listed().await;
    assert_eq!(sender.asked(), ["bin/run"]);
    let names = std::fs::read_dir(&folder.path).expect("folder");
    let mut names: Vec<_> = names
        .map(|entry| entry.expect("entry").file_name())
        .collect();
    names.sort();
    assert_eq!(names, [".fsutil-metadata", "bin"]);
    assert_eq!(
        std::fs::read(folder.path.join("bin/run")).expect("file"),
        files()[2].content
    );

    let mut list = &std::fs::read(folder.path.join(".fsutil-metadata")).expect("list")[..];
    let mut described = Vec::new();
    while let Some((length, rest)) = list.split_first_chunk() {
        let (stat, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        described.push(<Stat as prost::Message>::decode(stat).expect("description"));
        list = rest;
    }
    let sent: Vec<_> = files().into_iter().map(|file| file.stat).collect();
    assert_eq!(described, sent);

    // Another transfer of the same folder makes no other copy.
    assert_eq!(listed().await.path, folder.path);
    let whole = receive(&services, &client.session).await.expect("folder");
    assert!(!whole.path.join(".fsutil-metadata").exists());
}

#[tokio::test]
async fn a_long_list_shows_a_change_that_keeps_its_size() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let sender = Sender::default();
    let client = connect(&services, "a", sender.routes()).await;
    let request = FolderRequest {
        lists_except: Some(Vec::new()),
        ..context()
    };
    let mut digests = Vec::new();
    for letter in ["a", "b"] {
        let mut many = vec![files().swap_remove(2); 5000];
        for (number, file) in many.iter_mut().enumerate() {
            file.stat.path = format!("{letter}{number:0250}").into();
        }
        sender.set(&many);
        let tree = client.session.folder(&services, request.clone(), &|_| ());
        digests.push(crate::cache::key::of_tree(&tree.await.expect("folder")));
    }
    assert_ne!(digests[0], digests[1]);
}
