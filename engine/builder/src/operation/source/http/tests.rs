//! Downloads from a server of this test on the loopback interface.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::solver::tests::world::World;

/// Answers each request with the answer for its path, and keeps the heads of the requests.
struct Server {
    port: u16,
    answers: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    heads: Arc<Mutex<Vec<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl Server {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let answers = Arc::<Mutex<BTreeMap<String, Vec<u8>>>>::default();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let (known, seen) = (Arc::clone(&answers), Arc::clone(&heads));
        let task = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let head = String::from_utf8(head).unwrap().to_lowercase();
                let path = head.split(' ').nth(1).unwrap().to_owned();
                let answer = known.lock()[&path].clone();
                let is_known = head.contains("if-none-match: \"1\"")
                    && String::from_utf8_lossy(&answer).contains("\"1\"");
                let answer = if is_known {
                    b"HTTP/1.1 304 Not Modified\r\nconnection: close\r\n\r\n".to_vec()
                } else {
                    answer
                };
                seen.lock().push(head);
                stream.write_all(&answer).await.unwrap();
            }
        });
        Self {
            port,
            answers,
            heads,
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn set(&self, path: &str, headers: &str, body: impl AsRef<[u8]>) {
        let length = body.as_ref().len();
        let head = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
        );
        let answer = [head.as_bytes(), body.as_ref()].concat();
        self.answers.lock().insert(path.to_owned(), answer);
    }

    fn source(&self, path: &str, attributes: &[(&str, &str)]) -> HttpSource {
        let attrs = attributes.iter();
        HttpSource::new(&pb::SourceOp {
            identifier: format!("http://127.0.0.1:{}{path}", self.port),
            attrs: attrs
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        })
        .unwrap()
    }
}

/// Downloads a file as the solver does. Returns its name, its text, and its mode, owner and time.
async fn get(
    world: &World,
    source: &HttpSource,
) -> Result<(String, String, (u32, u32, i64)), BuildError> {
    let context = world.context();
    let resolved = source.resolve(&context).await?;
    let tree = match context.services.cache.find(&key::of_source(&resolved.key)) {
        Some(found) => found.outputs[0].clone(),
        None => resolved.content.fetch(&context).await?,
    };
    let layers = tree.layers().unwrap();
    let files = context.services.images.layers().files_path(&layers[0]);
    let mut entries = std::fs::read_dir(files).unwrap();
    let entry = entries.next().unwrap().unwrap();
    assert!(entries.next().is_none());
    let metadata = entry.metadata().unwrap();
    Ok((
        entry.file_name().into_string().unwrap(),
        std::fs::read_to_string(entry.path()).unwrap(),
        (metadata.mode() & 0o7777, metadata.uid(), metadata.mtime()),
    ))
}

#[tokio::test]
async fn files_get_their_name_mode_owner_and_time() {
    let world = World::new();
    let server = Server::new().await;
    let time = "last-modified: Thu, 01 Jan 1970 00:01:00 GMT\r\n";
    server.set("/dir/file.txt?x=1", time, "text");
    let got = get(&world, &server.source("/dir/file.txt?x=1", &[]))
        .await
        .unwrap();
    assert_eq!(
        got,
        ("file.txt".to_owned(), "text".to_owned(), (0o600, 0, 60))
    );

    let given = "content-disposition: attachment; filename=\"given\"\r\n";
    server.set("/", given, "text");
    let got = get(&world, &server.source("/", &[])).await.unwrap();
    assert_eq!(got.0, "given");
    let chosen = [
        ("http.filename", "own"),
        ("http.perm", "0755"),
        ("http.uid", "7"),
    ];
    let got = get(&world, &server.source("/", &chosen)).await.unwrap();
    assert_eq!(got, ("own".to_owned(), "text".to_owned(), (0o755, 7, 0)));

    // A name must not lead out of the folder.
    server.set(
        "/",
        "content-disposition: attachment; filename=\"../x\"\r\n",
        "text",
    );
    let got = get(&world, &server.source("/", &[])).await.unwrap();
    assert_eq!(got.0, "download");
}

#[tokio::test]
async fn an_unchanged_file_is_not_sent_again() {
    let world = World::new();
    let server = Server::new().await;
    server.set("/file", "etag: \"1\"\r\n", "one");
    let source = server.source("/file", &[]);
    for _ in 0..2 {
        assert_eq!(get(&world, &source).await.unwrap().1, "one");
    }
    assert!(server.heads.lock()[1].contains("if-none-match: \"1\""));
    server.set("/file", "etag: \"2\"\r\n", "two");
    assert_eq!(get(&world, &source).await.unwrap().1, "two");
}

#[tokio::test]
async fn the_time_of_a_file_does_not_decide_whether_it_has_changed() {
    let world = World::new();
    let server = Server::new().await;
    let source = server.source("/file", &[]);
    for text in ["new", "old"] {
        server.set(
            "/file",
            "last-modified: Thu, 01 Jan 1970 00:01:00 GMT\r\n",
            text,
        );
        assert_eq!(get(&world, &source).await.unwrap().1, text);
    }
    let heads = server.heads.lock().concat();
    assert!(!heads.contains("if-modified-since"), "{heads}");
}

#[tokio::test]
async fn a_checksum_is_verified_and_saves_the_request() {
    let world = World::new();
    let server = Server::new().await;
    server.set("/file", "", "text");
    let digest = Digest::of(b"text").to_string();
    let source = server.source("/file", &[("http.checksum", &digest)]);
    source.resolve(&world.context()).await.unwrap();
    assert!(server.heads.lock().is_empty());
    assert_eq!(get(&world, &source).await.unwrap().1, "text");

    let other = Digest::of(b"other").to_string();
    let source = server.source("/file", &[("http.checksum", &other)]);
    let error = get(&world, &source).await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("the build expects {other}")),
        "{error}"
    );
}

#[tokio::test]
async fn errors_name_the_url_without_its_password() {
    let world = World::new();
    let server = Server::new().await;
    let missing = "HTTP/1.1 404 Not Found\r\nconnection: close\r\n\r\n".to_owned();
    server
        .answers
        .lock()
        .insert("/gone".to_owned(), missing.into());
    let mut source = server.source("/gone", &[]);
    source.url.set_username("me").unwrap();
    source.url.set_password(Some("secret")).unwrap();
    let error = get(&world, &source).await.unwrap_err().to_string();
    let expected = format!("cannot download http://127.0.0.1:{}/gone", server.port);
    assert!(
        error.starts_with(&expected) && error.contains("404"),
        "{error}"
    );
}

#[tokio::test]
async fn redirects_to_other_servers_get_no_credentials() {
    let world = World::new();
    let (first, second) = (Server::new().await, Server::new().await);
    second.set("/file", "", "text");
    let redirect = format!(
        "HTTP/1.1 302 Found\r\nconnection: close\r\nlocation: http://127.0.0.1:{}/file\r\n\r\n",
        second.port
    );
    first
        .answers
        .lock()
        .insert("/file".to_owned(), redirect.into());
    let mut source = first.source("/file", &[]);
    source.url.set_username("me").unwrap();
    source.url.set_password(Some("secret")).unwrap();
    assert_eq!(get(&world, &source).await.unwrap().1, "text");
    assert!(first.heads.lock()[0].contains("authorization: basic"));
    assert!(!second.heads.lock()[0].contains("authorization"));
}

#[tokio::test]
async fn encoded_names_and_contents_are_decoded() {
    let world = World::new();
    let server = Server::new().await;
    let text = "text".repeat(100_000);
    let mut packed = Vec::new();
    let mut gzip = flate2::read::GzEncoder::new(text.as_bytes(), flate2::Compression::fast());
    io::copy(&mut gzip, &mut packed).unwrap();

    let header = "content-encoding: gzip\r\n";
    server.set("/a%20b", header, &packed);
    let got = get(&world, &server.source("/a%20b", &[])).await.unwrap();
    assert_eq!(got.0, "a b");
    assert!(got.1 == text);

    server.set("/cut", header, &packed[..packed.len() - 1]);
    assert!(get(&world, &server.source("/cut", &[])).await.is_err());
}
