//! Results of builds that the client receives.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use shoal_buildkit::filesync::BytesMessage;
use shoal_buildkit::filesync::file_send_server::{FileSend, FileSendServer};
use shoal_buildkit::filesync::file_sync_server::{FileSync, FileSyncServer};
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_buildkit::fsutil::{Packet, Stat};
use shoal_engine_sys::fs::FileKind;
use shoal_image::Digest;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::Tree;
use crate::session::entry::kind;
use crate::tree::{Folder, Lease};

/// Description and content of a file.
type Received = (Stat, Vec<u8>);

/// A client that writes outputs to memory.
#[derive(Clone, Default)]
struct Target {
    file: Arc<Mutex<Vec<u8>>>,
    /// Files of a folder by path.
    files: Arc<Mutex<BTreeMap<Bytes, Received>>>,
    /// Whether the file or folder exists already.
    exists: bool,
}

type Packets = BoxStream<'static, Result<Packet, Status>>;

#[tonic::async_trait]
impl FileSend for Target {
    type DiffCopyStream = BoxStream<'static, Result<BytesMessage, Status>>;

    async fn diff_copy(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::DiffCopyStream>, Status> {
        if self.exists {
            return Err(Status::already_exists("target already exists"));
        }
        let metadata = request.metadata();
        let text = |name: &str| {
            metadata
                .get(name)
                .expect(name)
                .to_str()
                .expect(name)
                .to_owned()
        };
        assert_eq!(text("buildkit-attachable-exporter-id"), "3");
        assert_eq!(text("exporter-md-image.name"), "a:1");
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            let mut file = self.file.lock();
            file.extend_from_slice(&message.data);
        }
        Ok(Response::new(futures::stream::empty().boxed()))
    }
}

/// Receives a folder. `FileSync` has the messages of such outputs.
#[tonic::async_trait]
impl FileSync for Target {
    type DiffCopyStream = Packets;
    type TarStreamStream = Packets;

    async fn diff_copy(
        &self,
        request: Request<Streaming<Packet>>,
    ) -> Result<Response<Packets>, Status> {
        if self.exists {
            return Err(Status::unknown("read-only file system"));
        }
        let (out, answers) = mpsc::unbounded_channel();
        let target = self.clone();
        let mut messages = request.into_inner();
        let ask = move |kind: PacketType, id| {
            let r#type = kind.into();
            let _ = out.send(Ok(Packet {
                r#type,
                id,
                ..Packet::default()
            }));
        };
        tokio::spawn(async move {
            let mut paths = Vec::new();
            let mut missing = 0;
            let mut is_described = false;
            while let Ok(Some(packet)) = messages.message().await {
                let mut files = target.files.lock();
                match (packet.r#type(), packet.stat) {
                    (PacketType::PacketStat, Some(stat)) => {
                        if kind(&stat) == Some(FileKind::File) && stat.linkname.is_empty() {
                            missing += 1;
                            ask(PacketType::PacketReq, paths.len().try_into().expect("id"));
                        }
                        paths.push(stat.path.clone());
                        files.insert(stat.path.clone(), (stat, Vec::new()));
                    }
                    (PacketType::PacketStat, None) => is_described = true,
                    (PacketType::PacketData, _) if packet.data.is_empty() => missing -= 1,
                    (PacketType::PacketData, _) => {
                        let file = files.get_mut(&paths[packet.id as usize]).expect("file");
                        file.1.extend_from_slice(&packet.data);
                    }
                    _ => return,
                }
                if is_described && missing == 0 {
                    ask(PacketType::PacketFin, 0);
                }
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(answers).boxed()))
    }

    async fn tar_stream(&self, _: Request<Streaming<Packet>>) -> Result<Response<Packets>, Status> {
        Err(Status::unimplemented("only DiffCopy"))
    }
}

fn routes(target: &Target) -> Routes {
    Routes::new(FileSendServer::new(target.clone()))
        .add_service(FileSyncServer::new(target.clone()))
}

fn metadata(name: &str, value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(name.to_owned(), value.to_owned())])
}

/// Content that ends with an error.
struct Damaged;

impl AsyncRead for Damaged {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::Error::other("a bad sector")))
    }
}

#[tokio::test]
async fn archives_are_sent_whole_or_not_at_all() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let target = Target::default();
    let client = connect(&services, "a", routes(&target)).await;
    let name = metadata("image.name", "a:1");
    let content = vec![5; 3 << 20];
    let sent = client
        .session
        .send_stream(3, &name, Box::pin(io::Cursor::new(content.clone())));
    sent.await.expect("sent");
    assert_eq!(*target.file.lock(), content);

    let damaged = client
        .session
        .send_stream(3, &name, Box::pin(Damaged))
        .await;
    let damaged = damaged.expect_err("the content is damaged").to_string();
    assert!(damaged.contains("bad sector"), "{damaged}");

    let target = Target {
        exists: true,
        ..Target::default()
    };
    let client = connect(&services, "b", routes(&target)).await;
    let refused = client
        .session
        .send_stream(3, &name, Box::pin(io::Cursor::new(content)))
        .await;
    let refused = refused.expect_err("the file exists").to_string();
    assert!(refused.contains("target already exists"), "{refused}");
}

#[derive(Debug)]
struct TempLease(#[expect(dead_code, reason = "keeps the folder")] tempfile::TempDir);

impl Lease for TempLease {}

fn tree_of(folder: tempfile::TempDir) -> Tree {
    Tree::Folder(Arc::new(Folder {
        path: folder.path().to_owned(),
        digest: Digest::of(b""),
        lease: Box::new(TempLease(folder)),
    }))
}

#[tokio::test]
async fn folders_arrive_with_links_and_strange_names() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let output = tempfile::tempdir().expect("folder");
    let path = |name: &[u8]| output.path().join(std::ffi::OsStr::from_bytes(name));
    for number in 0..2000 {
        let folder = path(format!("d{}", number % 7).as_bytes());
        std::fs::create_dir_all(&folder).expect("folder");
        std::fs::write(folder.join(format!("{number}")), format!("{number}")).expect("file");
    }
    std::fs::write(path(b"\xff\n"), vec![1; 1 << 20]).expect("file");
    std::fs::set_permissions(path(b"\xff\n"), PermissionsExt::from_mode(0o4711)).expect("mode");
    std::fs::hard_link(path(b"\xff\n"), path(b"zz")).expect("hard link");
    std::os::unix::fs::symlink("/nowhere", path(b"link")).expect("link");

    let target = Target::default();
    let client = connect(&services, "a", routes(&target)).await;
    let folder = metadata("folder", "1");
    let tree = tree_of(output);
    let sent = client.session.send_folder(&services, 3, &folder, &tree);
    sent.await.expect("sent");
    let files = target.files.lock();
    assert_eq!(files.len(), 2000 + 7 + 3);
    let file = |name: &'static [u8]| &files[&Bytes::from_static(name)];
    assert_eq!(file(b"d3/1333").1, b"1333");
    assert_eq!(file(b"link").0.linkname, "/nowhere");
    let content = &file(b"zz").1;
    assert_eq!(
        (file(b"zz").0.mode, content.len()),
        (1 << 23 | 0o711, 1 << 20)
    );
    assert_eq!(file(b"\xff\n").0.linkname, "zz");
}

#[tokio::test]
async fn a_folder_that_the_client_cannot_write_is_an_error() {
    let root = tempfile::tempdir().expect("folder");
    let services = open(root.path());
    let target = Target {
        exists: true,
        ..Target::default()
    };
    let client = connect(&services, "a", routes(&target)).await;
    let folder = metadata("folder", "1");
    let tree = tree_of(tempfile::tempdir().expect("folder"));
    let refused = client
        .session
        .send_folder(&services, 3, &folder, &tree)
        .await;
    let refused = refused.expect_err("read-only").to_string();
    assert!(refused.contains("read-only file system"), "{refused}");
}
