//! Tests of the whole server, with the requests that clients send.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use shoal_image::Digest;
use shoal_image::content::ContentStore;
use shoal_image::layer::stream::Limits;
use shoal_image::oci::{INDEX, MANIFEST};
use shoal_kit::clock::Clock;
use shoal_proto::time::Timestamp;
use shoal_registry_server::{AccessFiles, CacheOptions, Server, ServerOptions};
use tokio_util::sync::CancellationToken;

mod server {
    mod bodies;
    mod copies;
    mod quota;
    mod sha512;
}

/// Clock that a test moves.
#[derive(Debug)]
struct TestClock(AtomicI64);

impl Clock for TestClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }
}

struct Registry {
    folder: tempfile::TempDir,
    clock: Arc<TestClock>,
    server: Server,
}

#[derive(Debug)]
struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Answer {
    fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.and_then(|value| value.to_str().ok()).unwrap_or("")
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    fn code(&self) -> String {
        self.json()["errors"][0]["code"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

fn options(folder: &tempfile::TempDir, clock: &Arc<TestClock>) -> ServerOptions {
    ServerOptions {
        root: folder.path().join("registry"),
        access: AccessFiles::default(),
        quota: None,
        cache: CacheOptions::default(),
        untagged_life: None,
        clock: Arc::clone(clock) as Arc<dyn Clock>,
    }
}

impl Registry {
    fn open(change: impl FnOnce(&mut ServerOptions)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = Arc::new(TestClock(AtomicI64::new(1_700_000_000_000_000_000)));
        let mut options = options(&folder, &clock);
        change(&mut options);
        let server = Server::open(options).unwrap();
        Self {
            folder,
            clock,
            server,
        }
    }

    /// Opens the registry again, as after the end of its process.
    async fn restart(self, change: impl FnOnce(&mut ServerOptions)) -> Self {
        let Self {
            folder,
            clock,
            server,
        } = self;
        drop(server);
        let mut options = options(&folder, &clock);
        change(&mut options);
        let server = loop {
            // A connection may need a moment to end.
            match Server::open(options.clone()) {
                Ok(server) => break server,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        Self {
            folder,
            clock,
            server,
        }
    }

    async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let (near, far) = tokio::io::duplex(1 << 16);
        let server = self.server.clone();
        tokio::spawn(async move {
            server
                .serve(
                    far,
                    "127.0.0.1:1".parse().unwrap(),
                    "http",
                    CancellationToken::new(),
                )
                .await
        });
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near))
            .await
            .unwrap();
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(Method::from_bytes(method.as_bytes()).unwrap())
            .uri(path)
            .header("host", "registry");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request
            .body(Full::new(Bytes::copy_from_slice(body)))
            .unwrap();
        let (head, body) = sender.send_request(request).await.unwrap().into_parts();
        Answer {
            status: head.status,
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[], b"").await
    }

    /// Pushes a blob at once. Returns its descriptor.
    async fn blob(&self, repository: &str, bytes: &[u8]) -> Value {
        let digest = Digest::of(bytes);
        let path = format!("/v2/{repository}/blobs/uploads/?digest={digest}");
        let answer = self.ask("POST", &path, &[], bytes).await;
        assert_eq!(answer.status, StatusCode::CREATED, "{answer:?}");
        json!({ "mediaType": "any", "digest": digest, "size": bytes.len() })
    }

    async fn put(&self, repository: &str, name: &str, kind: &str, manifest: &Value) -> Answer {
        let path = format!("/v2/{repository}/manifests/{name}");
        let bytes = serde_json::to_vec(manifest).unwrap();
        self.ask("PUT", &path, &[("content-type", kind)], &bytes)
            .await
    }

    /// Pushes an image with one layer. Returns the digest of its manifest.
    async fn image(&self, repository: &str, name: &str, layer: &[u8]) -> String {
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.blob(repository, b"{}").await,
            "layers": [self.blob(repository, layer).await],
        });
        let answer = self.put(repository, name, MANIFEST, &manifest).await;
        assert_eq!(answer.status, StatusCode::CREATED, "{answer:?}");
        answer.header("docker-content-digest").to_owned()
    }

    fn days_pass(&self, days: i64) {
        let nanos = days * 24 * 3_600_000_000_000;
        self.clock.0.fetch_add(nanos, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_comes_back_as_it_was_pushed_also_after_a_restart() {
    let registry = Registry::open(|_| {});
    let digest = registry.image("team/app", "1", b"layer").await;
    let by_tag = registry.get("/v2/team/app/manifests/1").await;
    assert_eq!(Digest::of(&by_tag.body).to_string(), digest);
    assert_eq!(by_tag.header("content-type"), MANIFEST);

    let registry = registry.restart(|_| {}).await;
    registry.server.collect().await;
    let by_digest = registry
        .get(&format!("/v2/team/app/manifests/{digest}"))
        .await;
    assert_eq!(by_digest.body, by_tag.body);
    let layer = Digest::of(b"layer");
    let path = format!("/v2/team/app/blobs/{layer}");
    let part = registry
        .ask("GET", &path, &[("range", "bytes=1-3")], b"")
        .await;
    assert_eq!((part.status.as_u16(), &part.body[..]), (206, &b"aye"[..]));
    assert_eq!(part.header("content-range"), "bytes 1-3/5");
    let head = registry.ask("HEAD", &path, &[], b"").await;
    assert_eq!((head.header("content-length"), head.body.len()), ("5", 0));
}

#[tokio::test]
async fn a_folder_has_one_registry() {
    let registry = Registry::open(|_| {});
    let second = Server::open(options(&registry.folder, &registry.clock));
    let error = second.expect_err("the folder is in use").to_string();
    let folder = registry.folder.path().join("registry");
    let reason = format!("another registry uses the folder {}", folder.display());
    assert!(error.starts_with(&reason), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_continues_where_it_stopped() {
    let registry = Registry::open(|_| {});
    let begun = registry
        .ask("POST", "/v2/app/blobs/uploads/", &[], b"")
        .await;
    assert_eq!(begun.status, StatusCode::ACCEPTED);
    let place = begun.header("location").to_owned();
    assert!(place.starts_with("/v2/app/blobs/uploads/"), "{place}");

    let piece = [("content-range", "0-4")];
    let first = registry.ask("PATCH", &place, &piece, b"hello").await;
    assert_eq!((first.status.as_u16(), first.header("range")), (202, "0-4"));
    let again = registry.ask("PATCH", &place, &piece, b"hello").await;
    assert_eq!((again.status.as_u16(), again.header("range")), (416, "0-4"));
    let state = registry.get(&place).await;
    assert_eq!((state.status.as_u16(), state.header("range")), (204, "0-4"));

    let digest = Digest::of(b"hello world");
    let other = place.replace("/app/", "/other/");
    let end = format!("{other}?digest={digest}");
    assert_eq!(
        registry.ask("PUT", &end, &[], b" world").await.status,
        StatusCode::NOT_FOUND
    );
    let end = format!("{place}?digest={digest}");
    let done = registry
        .ask("PUT", &end, &[("content-range", "5-10")], b" world")
        .await;
    assert_eq!(done.status, StatusCode::CREATED, "{done:?}");
    assert_eq!(
        registry.get(done.header("location")).await.body,
        "hello world"
    );
    assert_eq!(registry.get(&place).await.status, StatusCode::NOT_FOUND);

    let wrong = format!("/v2/app/blobs/uploads/?digest={digest}");
    let refused = registry.ask("POST", &wrong, &[], b"other bytes").await;
    assert_eq!(
        (refused.status.as_u16(), refused.code().as_str()),
        (400, "DIGEST_INVALID")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repository_has_only_its_own_content() {
    let registry = Registry::open(|_| {});
    registry.image("one", "1", b"layer").await;
    let layer = Digest::of(b"layer");
    let path = format!("/v2/two/blobs/{layer}");
    assert_eq!(registry.get(&path).await.code(), "BLOB_UNKNOWN");
    let manifest = json!({
        "schemaVersion": 2,
        "config": { "digest": layer, "size": 5 },
        "layers": [],
    });
    let refused = registry.put("two", "1", MANIFEST, &manifest).await;
    assert_eq!(refused.code(), "MANIFEST_BLOB_UNKNOWN");

    let mount = format!("/v2/two/blobs/uploads/?mount={layer}&from=one");
    assert_eq!(
        registry.ask("POST", &mount, &[], b"").await.status,
        StatusCode::CREATED
    );
    assert_eq!(registry.get(&path).await.body, "layer");
    assert_eq!(
        registry.put("two", "1", MANIFEST, &manifest).await.status,
        StatusCode::CREATED
    );
    let missing = format!("/v2/two/blobs/uploads/?mount={}&from=one", Digest::of(b"x"));
    assert_eq!(
        registry.ask("POST", &missing, &[], b"").await.status,
        StatusCode::ACCEPTED
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_have_pages() {
    let registry = Registry::open(|_| {});
    assert_eq!(
        registry.get("/v2/app/tags/list").await.code(),
        "NAME_UNKNOWN"
    );
    for tag in ["3", "1", "2"] {
        registry.image("app", tag, b"layer").await;
    }
    registry.image("app/part", "1", b"layer").await;
    registry.image("app-2", "1", b"layer").await;
    for (first, key, expected) in [
        ("/v2/app/tags/list?n=2", "tags", json!(["1", "2", "3"])),
        (
            "/v2/_catalog?n=1",
            "repositories",
            json!(["app", "app-2", "app/part"]),
        ),
    ] {
        let mut names = Vec::new();
        let mut next = first.to_owned();
        while !next.is_empty() {
            let page = registry.get(&next).await;
            names.extend(page.json()[key].as_array().unwrap().clone());
            let link = page.header("link").split_once('>').unwrap_or_default().0;
            next = link.trim_start_matches('<').to_owned();
        }
        assert_eq!(Value::from(names), expected, "{first}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn signatures_are_found_by_their_subject() {
    let registry = Registry::open(|_| {});
    let subject = registry.image("app", "1", b"layer").await;
    let signature = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "artifactType": "test/signature",
        "config": registry.blob("app", b"{}").await,
        "layers": [],
        "subject": { "mediaType": MANIFEST, "digest": subject, "size": 1 },
        "annotations": { "by": "anna" },
    });
    let digest = Digest::of(&serde_json::to_vec(&signature).unwrap()).to_string();
    let pushed = registry.put("app", &digest, MANIFEST, &signature).await;
    assert_eq!(pushed.header("oci-subject"), subject);

    let path = format!("/v2/app/referrers/{subject}");
    let found = registry.get(&path).await;
    assert_eq!(found.header("content-type"), INDEX);
    let found = &found.json()["manifests"][0];
    assert_eq!(found["digest"], digest);
    assert_eq!(found["artifactType"], "test/signature");
    assert_eq!(found["annotations"]["by"], "anna");
    let other = registry.get(&format!("{path}?artifactType=other")).await;
    assert_eq!(other.header("oci-filters-applied"), "artifactType");
    assert_eq!(other.json()["manifests"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn unneeded_content_is_deleted_while_the_registry_serves() {
    let life = Duration::from_secs(7 * 24 * 3600);
    let registry = Registry::open(|options| options.untagged_life = Some(life));
    let count = || {
        let blobs = registry.folder.path().join("registry/blobs/sha256");
        std::fs::read_dir(blobs).unwrap().count()
    };
    let child = registry.image("app", "child", b"in an index").await;
    let index = json!({
        "schemaVersion": 2,
        "mediaType": INDEX,
        "manifests": [{ "mediaType": MANIFEST, "digest": child, "size": 1 }],
    });
    assert_eq!(
        registry.put("app", "1", INDEX, &index).await.status,
        StatusCode::CREATED
    );
    let removed = registry
        .ask("DELETE", "/v2/app/manifests/child", &[], b"")
        .await;
    assert_eq!(removed.status, StatusCode::ACCEPTED);
    let old = registry.image("app", "2", b"old").await;
    registry.image("app", "2", b"new").await;
    registry.blob("app", b"without a manifest").await;
    // Two configurations are equal.
    assert_eq!(count(), 9);

    registry.days_pass(2);
    registry.server.collect().await;
    assert_eq!(count(), 8, "the blob without a manifest is gone");
    registry.days_pass(6);
    registry.server.collect().await;
    assert_eq!(count(), 8, "the image was replaced less than a week ago");
    registry.days_pass(2);
    registry.server.collect().await;
    assert_eq!(count(), 6, "the replaced image is gone");
    let gone = registry.get(&format!("/v2/app/manifests/{old}")).await;
    assert_eq!(gone.code(), "MANIFEST_UNKNOWN");
    let kept = registry.get(&format!("/v2/app/manifests/{child}")).await;
    assert_eq!(kept.status, StatusCode::OK);

    let digest = registry.get("/v2/app/manifests/2").await;
    let digest = digest.header("docker-content-digest").to_owned();
    let path = format!("/v2/app/manifests/{digest}");
    assert_eq!(
        registry.ask("DELETE", &path, &[], b"").await.status,
        StatusCode::ACCEPTED
    );
    assert_eq!(
        registry.get("/v2/app/manifests/2").await.status,
        StatusCode::NOT_FOUND
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn users_get_what_their_rights_allow() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        Some(path)
    };
    // The password is `right`.
    let hash = "$2y$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC";
    let access = AccessFiles {
        users: file("users", &format!("anna:{hash}\nben:{hash}\n")),
        rights: file("rights", "anna push team/**\n* pull team/**\n"),
    };
    let registry = Registry::open(|options| options.access = access);
    let anna = [("authorization", "Basic YW5uYTpyaWdodA==")];
    let ben = [("authorization", "Basic YmVuOnJpZ2h0")];
    let wrong = [("authorization", "Basic YW5uYTp3cm9uZw==")];
    let digest = Digest::of(b"x");
    let push = format!("/v2/team/app/blobs/uploads/?digest={digest}");
    let blob = format!("/v2/team/app/blobs/{digest}");
    let token = async |user: &[(&str, &str)]| {
        let answer = registry.ask("GET", "/v2/token?scope=any", user, b"").await;
        answer.json()["token"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let guest = format!("Bearer {}", token(&[]).await);
    let bearer = format!("Bearer {}", token(&anna).await);
    let (guest, bearer) = ([("authorization", &*guest)], [("authorization", &*bearer)]);
    assert_eq!(token(&wrong).await, "");
    for (method, path, user, status) in [
        ("GET", "/v2/", &[][..], 401),
        ("GET", "/", &[], 200),
        ("GET", "/v2/", &guest, 401),
        ("GET", "/v2/", &bearer, 200),
        ("POST", &push, &guest, 401),
        ("POST", &push, &bearer, 201),
        ("POST", "/v2/token", &anna, 405),
        ("GET", "/v2/", &wrong, 401),
        ("GET", "/v2/", &ben, 200),
        ("POST", &push, &[], 401),
        ("POST", &push, &ben, 403),
        ("POST", &push, &anna, 201),
        ("GET", &blob, &ben, 200),
        ("GET", &blob, &[], 401),
        ("DELETE", &blob, &anna, 403),
        ("POST", &push.replace("team", "other"), &anna, 403),
    ] {
        let answer = registry.ask(method, path, user, b"x").await;
        assert_eq!(answer.status.as_u16(), status, "{method} {path} {user:?}");
        if status == 401 {
            let wanted = answer.header("www-authenticate");
            assert!(wanted.starts_with("Basic realm="), "{wanted}");
        }
    }

    file("rights", "anonymous pull team/**\n");
    let answer = registry.get("/v2/").await;
    let wanted = answer.header("www-authenticate");
    assert!(
        wanted.starts_with("Bearer realm=\"http://registry/v2/token\""),
        "{wanted}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn content_that_the_node_also_has_occupies_the_disk_once() {
    let registry = Registry::open(|_| {});
    registry.image("app", "1", b"common").await;
    let folder = registry.folder.path().join("images");
    let images = ContentStore::open_alone(&folder, Limits::default()).unwrap();
    let pins = [images.put(b"common").unwrap(), images.put(b"own").unwrap()];

    let stop = CancellationToken::new();
    registry.server.share_with(&images, &stop).await;
    let place = |root: &Path| {
        let path = root.join("blobs/sha256").join(pins[0].digest().hex());
        std::fs::metadata(path).unwrap().ino()
    };
    let own = registry.folder.path().join("registry");
    assert_eq!(place(&folder), place(&own));
    let kept = pins.iter().map(|pin| images.read(&pin.digest()).unwrap());
    assert_eq!(kept.collect::<Vec<_>>(), [&b"common"[..], b"own"]);

    // Each side can delete its own copy.
    drop(pins);
    let path = format!("/v2/app/blobs/{}", Digest::of(b"common"));
    assert_eq!(registry.get(&path).await.body, &b"common"[..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_may_have_null_as_its_layers() {
    let registry = Registry::open(|_| {});
    let config = registry.blob("app", b"{}").await;
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": null });
    let answer = registry.put("app", "1", MANIFEST, &manifest).await;
    assert_eq!(answer.status, StatusCode::CREATED, "{answer:?}");
}
