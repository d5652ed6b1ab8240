use std::os::unix::fs::{PermissionsExt as _, symlink};

use shoal_buildkit::filesync::file_sync_client::FileSyncClient;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;

use super::*;
use crate::session::tests::{connect, services};

/// What the daemon gets: descriptions, and contents by path.
#[derive(Debug, Default)]
struct Received {
    stats: Vec<Stat>,
    contents: BTreeMap<String, Vec<u8>>,
}

impl Received {
    fn paths(&self) -> Vec<String> {
        self.stats.iter().map(path).collect()
    }

    fn stat(&self, wanted: &str) -> &Stat {
        let mut stats = self.stats.iter();
        stats.find(|stat| path(stat) == wanted).unwrap()
    }
}

fn path(stat: &Stat) -> String {
    String::from_utf8(stat.path.to_vec()).unwrap()
}

/// Receives a folder as the daemon does. `lists` are names and values of metadata. `on_listed` runs before the files
/// are asked for.
async fn receive(
    source: Source,
    lists: &[(&'static str, &str)],
    on_listed: impl FnOnce(),
) -> Result<Received, Status> {
    let mut services = services();
    services.folders.insert("context".to_owned(), source);
    let (requests, stream) = mpsc::unbounded_channel();
    let mut request = Request::new(UnboundedReceiverStream::new(stream));
    for (name, value) in [("dir-name", "context")].iter().chain(lists) {
        let value = MetadataValue::try_from(*value).unwrap();
        request.metadata_mut().append(*name, value);
    }
    let mut client = FileSyncClient::new(connect(services).await);
    let mut packets = client.diff_copy(request).await?.into_inner();

    let mut received = Received::default();
    while let Some(stat) = packets.message().await?.unwrap().stat {
        received.stats.push(stat);
    }
    on_listed();
    let is_file = |stat: &Stat| stat.mode & !0o777 == 0 && stat.linkname.is_empty();
    let mut missing = 0;
    for (number, stat) in (0..).zip(&received.stats) {
        if is_file(stat) {
            requests
                .send(packet(PacketType::PacketReq, number))
                .unwrap();
            missing += 1;
        }
    }
    while missing > 0 {
        let data = packets.message().await?.unwrap();
        let stat = &received.stats[data.id as usize];
        let content = received.contents.entry(path(stat)).or_default();
        content.extend_from_slice(&data.data);
        missing -= usize::from(data.data.is_empty());
    }
    requests.send(packet(PacketType::PacketFin, 0)).unwrap();
    let last = packets.message().await?.unwrap();
    assert_eq!(last.r#type(), PacketType::PacketFin);
    assert_eq!(packets.message().await?, None);
    Ok(received)
}

/// Makes a folder with these files. Names with a slash at the end are folders.
fn folder(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        match name.ends_with('/') {
            true => std::fs::create_dir_all(path).unwrap(),
            false => std::fs::write(path, content).unwrap(),
        }
    }
    folder
}

#[tokio::test]
async fn a_folder_arrives_in_order_and_whole() {
    let large = vec![7; PART * 2 + 5];
    let folder = folder(&[
        ("a/b", b"1"),
        ("a.txt", b""),
        ("large", &large),
        ("z/", b""),
    ]);
    let root = folder.path();
    symlink("../a", root.join("z/link")).unwrap();
    std::fs::hard_link(root.join("a/b"), root.join("z/same")).unwrap();
    std::fs::set_permissions(root.join("a"), std::fs::Permissions::from_mode(0o1700)).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(root.join("socket")).unwrap();

    let received = receive(Source::Folder(root.to_owned()), &[], || {})
        .await
        .unwrap();
    assert_eq!(
        received.paths(),
        ["a", "a/b", "a.txt", "large", "z", "z/link", "z/same"]
    );
    assert_eq!(received.contents["a/b"], b"1");
    assert_eq!(received.contents["a.txt"], b"");
    assert_eq!(received.contents["large"], large);
    assert_eq!(received.stat("a").mode, 1 << 31 | 1 << 20 | 0o700);
    assert_eq!(&received.stat("z/link").linkname[..], b"../a");
    assert_eq!(&received.stat("z/same").linkname[..], b"a/b");
    assert_eq!((received.stat("a/b").uid, received.stat("a/b").gid), (0, 0));
    assert!(received.stat("a/b").mod_time > 0);
}

#[tokio::test]
async fn the_daemon_selects_files() {
    let files = [
        "app/src/main.rs",
        "app/notes.md",
        "lib/x",
        "target/y",
        "ä b",
    ];
    let folder = folder(&files.map(|name| (name, &b"x"[..])));
    symlink("lib", folder.path().join("link")).unwrap();
    let source = || Source::Folder(folder.path().to_owned());

    let lists = [("followpaths", "link/x"), ("followpaths", "app/src")];
    let received = receive(source(), &lists, || {}).await.unwrap();
    assert_eq!(
        received.paths(),
        ["app", "app/src", "app/src/main.rs", "lib", "lib/x", "link"]
    );

    let lists = [
        ("exclude-patterns", "app"),
        ("exclude-patterns", "!app/*.md"),
        ("exclude-patterns", "target"),
    ];
    let received = receive(source(), &lists, || {}).await.unwrap();
    assert_eq!(
        received.paths(),
        ["app", "app/notes.md", "lib", "lib/x", "link", "ä b"]
    );

    let lists = [
        ("include-patterns", "%C3%A4+b"),
        ("include-patterns-encoded", "1"),
    ];
    let received = receive(source(), &lists, || {}).await.unwrap();
    assert_eq!(received.paths(), ["ä b"]);
}

#[tokio::test]
async fn a_dockerfile_needs_no_folder() {
    let text = Bytes::from("FROM scratch");
    let source = Source::Memory(BTreeMap::from([("Dockerfile".to_owned(), text)]));
    let received = receive(source, &[], || {}).await.unwrap();
    assert_eq!(received.contents["Dockerfile"], b"FROM scratch");
}

#[tokio::test]
async fn a_file_that_disappears_is_named() {
    let folder = folder(&[("gone", b"x")]);
    let path = folder.path().join("gone");
    let source = Source::Folder(folder.path().to_owned());
    let remove = || std::fs::remove_file(&path).unwrap();
    let error = receive(source, &[], remove).await.unwrap_err();
    assert!(error.message().contains("gone"), "{error}");

    let source = Source::Folder(folder.path().join("none"));
    let error = receive(source, &[], || {}).await.unwrap_err();
    assert!(error.message().contains("none"), "{error}");
}

#[tokio::test]
async fn long_lists_of_patterns_are_accepted() {
    let folder = folder(&[("a", b"1")]);
    let patterns = vec![("exclude-patterns", "some/folder/with/a/long/name"); 2000];
    let received = receive(Source::Folder(folder.path().to_owned()), &patterns, || {}).await;
    assert_eq!(received.unwrap().paths(), ["a"]);
}

#[tokio::test]
async fn no_pattern_brings_a_withheld_file_back() {
    let folder = folder(&[("key", b"1"), ("key.pub", b"2")]);
    let source = Source::FolderWithout(folder.path().to_owned(), vec!["key".to_owned()]);
    let received = receive(source, &[("exclude-patterns", "!key")], || {}).await;
    assert_eq!(received.unwrap().paths(), ["key.pub"]);
}
