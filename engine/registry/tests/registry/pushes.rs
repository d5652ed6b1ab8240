//! Pushes.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use serde_json::json;
use shoal_image::oci::{INDEX, MANIFEST};
use shoal_image::reference::Reference;
use shoal_image::store::packed::Scope;
use shoal_image::{BuiltImage, ByteStream, ImportRequest, Packing};
use shoal_registry::PushRequest;

use super::node::{Node, layer, lines, messages, noise, tar};
use super::server::{Reply, Server};

pub(super) async fn import(node: &Node, name: &str, content: &[u8]) {
    let bytes = Bytes::from(tar(&[("file", content)]));
    let stream: ByteStream = Box::pin(futures::stream::iter([Ok(bytes)]));
    let (repository, tag) = name.rsplit_once(':').unwrap();
    let request = ImportRequest {
        repository: repository.to_owned(),
        tag: tag.to_owned(),
        ..ImportRequest::default()
    };
    node.images.import(stream, request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pulled_image_keeps_its_manifest() {
    let server = Server::start().await;
    let one = layer("a", &noise(1, 10_000));
    let id = one.unpacked.short();
    server.image("from", "1", "amd64", &[one]);
    let node = Node::new();
    node.pull(&server.name("from:1")).await.unwrap();
    let target = server.name("to");
    node.images
        .tag(&server.name("from:1"), &target, "2")
        .await
        .unwrap();
    let told = lines(&node.push(&server.name("to:2")).await.unwrap());
    assert_eq!(server.stored("to", "2"), server.stored("from", "1"));

    let (_, manifest) = server.stored("to", "2").unwrap();
    let digest = shoal_image::Digest::of(&manifest);
    let size = manifest.len();
    assert_eq!(
        told,
        [
            format!("The push refers to repository [{target}]"),
            format!("{id}: Preparing"),
            format!("{id}: Layer already exists"),
            format!("2: digest: {digest} size: {size}"),
            "aux".to_owned(),
        ]
    );
    let digests = node
        .images
        .inspect(&server.name("to:2"))
        .unwrap()
        .repo_digests;
    assert!(digests.contains(&format!("{target}@{digest}")));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_of_this_node_is_packed_once() {
    let server = Server::start().await;
    let node = Node::new();
    let name = server.name("team/app:1");
    import(&node, &name, &noise(2, 500_000)).await;
    let told = lines(&node.push(&name).await.unwrap());
    assert!(
        told.iter().any(|line| line.ends_with(": Pushed")),
        "{told:?}"
    );
    let (kind, first) = server.stored("team/app", "1").unwrap();
    assert_eq!(kind, MANIFEST);

    let other = Node::new();
    other.pull(&name).await.unwrap();
    assert_eq!(
        other.images.inspect(&name).unwrap().id,
        node.images.inspect(&name).unwrap().id
    );
    // The same image has the same digest in another repository, which takes the layer from the
    // first one.
    node.images
        .tag(&name, &server.name("other"), "1")
        .await
        .unwrap();
    server.on_request(|seen| {
        let asks = seen.method == Method::HEAD && seen.path.contains("/other/blobs/");
        asks.then(|| Reply::error(404, "BLOB_UNKNOWN"))
    });
    let told = lines(&node.push(&server.name("other:1")).await.unwrap());
    assert!(
        told.iter()
            .any(|line| line.ends_with("Mounted from team/app")),
        "{told:?}"
    );
    assert_eq!(server.stored("other", "1").unwrap().1, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_may_be_removed_while_it_is_packed() {
    let node = Node::new();
    let name = "localhost/app:1";
    import(&node, name, &noise(2, 1000)).await;
    let reference = Reference::parse(name).unwrap();
    let runtime = tokio::runtime::Handle::current();
    let remove = |_, _| {
        let removal = node.images.remove(name, Default::default());
        runtime.block_on(removal).unwrap();
    };
    let pack = || {
        node.images
            .packed_with(&reference, None, Scope::Stored, &remove)
    };
    let packed = tokio::task::block_in_place(pack).unwrap();
    assert!(node.images.inspect(name).is_err());
    assert_eq!(packed.blobs.len(), 2);
    for blob in &packed.blobs {
        node.images.packed_size(&blob.descriptor.digest).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_build_pushes_its_own_image_although_another_has_taken_the_name() {
    let server = Server::start().await;
    let node = Node::new();
    let name = Reference::parse(&server.name("app:1")).unwrap();
    let build = |command: &str| {
        let config = json!({"architecture": "amd64", "os": "linux", "config": {"Cmd": [command]}});
        let image = BuiltImage {
            config: serde_json::from_value(config).unwrap(),
            ..BuiltImage::default()
        };
        let packing = Packing::default();
        let add = || {
            node.images
                .add_built(vec![image], vec![name.clone()], Some(&packing))
        };
        tokio::task::block_in_place(add).unwrap()
    };
    let (first, content) = build("first");
    build("second");
    let request = PushRequest {
        name: server.name("app:1"),
        content: content.map(Arc::new),
        ..PushRequest::default()
    };
    messages(node.registry.push(request).await).await.unwrap();
    let (_, manifest) = server.stored("app", "1").unwrap();
    let digest = shoal_image::Digest::of(&manifest);
    assert_eq!(digest, first.manifest.unwrap().digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_digest_of_one_pushed_platform_names_no_other() {
    let server = Server::start().await;
    let node = Node::new();
    let name = server.name("app:1");
    let architectures = ["amd64", "arm64"];
    let images = architectures.map(|architecture| BuiltImage {
        config: serde_json::from_value(json!({"architecture": architecture, "os": "linux"}))
            .unwrap(),
        ..BuiltImage::default()
    });
    let names = vec![Reference::parse(&name).unwrap()];
    tokio::task::block_in_place(|| node.images.add_built(images.into(), names, None)).unwrap();

    for architecture in architectures {
        let request = PushRequest {
            name: name.clone(),
            platform: Some(shoal_image::oci::platform::Platform::parse(&format!(
                "linux/{architecture}"
            ))),
            ..PushRequest::default()
        };
        messages(node.registry.push(request).await).await.unwrap();
        let (_, manifest) = server.stored("app", "1").unwrap();
        let by_digest = server.name(&format!("app@{}", shoal_image::Digest::of(&manifest)));
        let found = node.images.resolve(&by_digest);
        assert!(found.is_err() || found.unwrap().architecture == architecture);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_is_repeated_at_one_level_only() {
    let server = Server::start().await;
    let node = Node::with(shoal_registry::RegistryOptions {
        max_attempts: 2,
        ..super::node::options()
    });
    let name = server.name("app:1");
    import(&node, &name, b"never").await;
    let mut uploads = 0;
    server.on_request(move |seen| {
        uploads += usize::from(seen.method == Method::POST);
        // Two attempts for each of two blobs.
        let code = if uploads <= 4 { "UNAVAILABLE" } else { "AGAIN" };
        Some(Reply::error(502, code).header("retry-after", 0))
    });
    let error = node.push(&name).await.unwrap_err();
    assert!(error.contains("unavailable"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_upload_is_repeated() {
    let server = Server::start().await;
    let node = Node::new();
    let name = server.name("app:1");
    import(&node, &name, &noise(3, 200_000)).await;
    let mut failures = 2;
    server.on_request(move |seen| {
        let fails = seen.method == Method::PUT && seen.path.contains("uploads") && failures > 0;
        fails.then(|| {
            failures -= 1;
            Reply::error(502, "UNAVAILABLE").header("retry-after", 0)
        })
    });
    node.push(&name).await.unwrap();

    let mut is_first = true;
    server.on_request(move |seen| {
        let is_lost = seen.method == Method::PUT
            && seen.path.contains("uploads")
            && std::mem::take(&mut is_first);
        is_lost.then(|| Reply::error(404, "BLOB_UPLOAD_UNKNOWN"))
    });
    import(&node, &name, b"lost once").await;
    node.push(&name).await.unwrap();

    server.on_request(|_| Some(Reply::new(200, "<html>Back soon</html>")));
    let error = node.push(&name).await.unwrap_err();
    assert!(error.contains("has not confirmed"), "{error}");

    server.on_request(|seen| (seen.method == Method::POST).then(|| Reply::error(403, "DENIED")));
    import(&node, &name, b"other").await;
    assert_eq!(node.push(&name).await.unwrap_err(), "denied: denied");
    let other_tag = format!("{}:other", name.rsplit_once(':').unwrap().0);
    assert_eq!(
        node.push(&other_tag).await.unwrap_err(),
        format!("tag does not exist: {other_tag}")
    );
    let missing = server.name("missing:1");
    assert_eq!(
        node.push(&missing).await.unwrap_err(),
        format!(
            "An image does not exist locally with the tag: {}",
            server.name("missing")
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_platform_of_an_index_can_be_pushed_and_saved() {
    let server = Server::start().await;
    let mut entries = Vec::new();
    for architecture in ["amd64", "arm64"] {
        let layers = [layer(architecture, b"1")];
        let mut entry = server.image("app", "", architecture, &layers);
        entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        entries.push(entry);
    }
    let text = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    let index = server.manifest("app", "1", INDEX, text.to_string());
    let node = Node::new();
    let name = server.name("app:1");
    let request = shoal_registry::PullRequest {
        name: name.clone(),
        platform: Some(shoal_image::oci::platform::Platform::parse("linux/amd64")),
        ..Default::default()
    };
    super::node::messages(node.registry.pull(request).await)
        .await
        .unwrap();
    node.images
        .tag(&name, &server.name("one"), "1")
        .await
        .unwrap();
    node.push(&server.name("one:1")).await.unwrap();
    let amd64 = server.stored("app", entries[0]["digest"].as_str().unwrap());
    assert_eq!(server.stored("one", "1"), amd64);

    // After an archive has carried the image to a node without a registry, the digest of the index
    // still names it.
    let archive = node
        .images
        .save(std::slice::from_ref(&name), None)
        .await
        .unwrap();
    let offline = Node::new();
    let loaded = offline.images.load(archive, true, None);
    let said = super::node::messages(Ok(loaded)).await.unwrap();
    let said: Vec<_> = said.into_iter().filter_map(|line| line.stream).collect();
    assert_eq!(said, [format!("Loaded image: {name}\n")]);
    let by_digest = server.name(&format!("app@{}", index["digest"].as_str().unwrap()));
    assert_eq!(
        offline.images.resolve(&by_digest).unwrap().id,
        node.images.resolve(&name).unwrap().id
    );
    let again = offline.images.save(&[name], None).await.unwrap();
    assert_eq!(
        collect(again).await,
        collect(
            node.images
                .save(&[server.name("app:1")], None)
                .await
                .unwrap()
        )
        .await
    );
}

async fn collect(mut archive: ByteStream) -> Vec<u8> {
    use futures::StreamExt;

    let mut bytes = Vec::new();
    while let Some(part) = archive.next().await {
        bytes.extend_from_slice(&part.unwrap());
    }
    bytes
}
