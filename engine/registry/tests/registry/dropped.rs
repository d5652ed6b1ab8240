//! Packed layers that a node does not keep, because a registry has them.

use shoal_image::ByteStream;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_registry::{Credentials, Peer, PullRequest, PushRequest, RegistryOptions, VerifyRequest};

use super::node::{Node, layer, lines, messages, noise, options, password};
use super::peers::{pull, serve};
use super::platforms::{layers, publish};
use super::pushes::import;
use super::server::{Reply, Server};

fn without_packed() -> RegistryOptions {
    RegistryOptions {
        keep_packed: false,
        max_attempts: 1,
        ..options()
    }
}

/// Returns the number of stored contents. Also counts what interrupted transfers have left.
fn contents(node: &Node) -> usize {
    node.count("blobs/sha256") + node.count("partial")
}

async fn save(node: &Node, name: &str) -> Vec<u8> {
    use futures::StreamExt;

    let names = [name.to_owned()];
    let login = Credentials::default();
    let layers = node.registry.restore(&names, None, &login).await;
    let mut archive = node.images.save(&names, None).await.unwrap();
    drop(layers);
    let mut bytes = Vec::new();
    while let Some(part) = archive.next().await {
        bytes.extend_from_slice(&part.unwrap());
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_are_loaded_again_when_they_are_needed() {
    let server = Server::start().await;
    let layers = [layer("a", &noise(1, 100_000)), layer("b", b"small")];
    server.image("from", "1", "amd64", &layers);
    let more = [&layers[..], &[layer("c", b"new")]].concat();
    server.image("next", "1", "amd64", &more);
    let node = Node::with(without_packed());
    let name = server.name("from:1");
    node.pull(&name).await.unwrap();
    assert_eq!(contents(&node), 2, "the configuration and the manifest");

    let before = server.seen().len();
    let told = lines(&node.pull(&name).await.unwrap());
    assert!(told.last().unwrap().contains("up to date"), "{told:?}");
    node.pull(&server.name("next:1")).await.unwrap();
    let gets = |seen: &[super::server::Seen]| {
        let digest = layers[0].digest();
        seen.iter().filter(|seen| seen.gets(&digest)).count()
    };
    assert_eq!(gets(&server.seen()[before..]), 0, "loaded twice");
    let verified = messages(node.registry.verify(VerifyRequest::default())).await;
    assert!(verified.is_ok(), "{verified:?}");

    // The registry already has the layers, so the push does not load them.
    let to = server.name("to");
    node.images.tag(&name, &to, "2").await.unwrap();
    node.push(&format!("{to}:2")).await.unwrap();
    assert_eq!(server.stored("to", "2"), server.stored("from", "1"));
    assert_eq!(gets(&server.seen()[before..]), 0);

    let other = Node::with(options());
    other.pull(&name).await.unwrap();
    assert_eq!(save(&node, &name).await, save(&other, &name).await);
    // The thread that has written the archive releases the layers after the archive's end.
    for _ in 0..1000 {
        if contents(&node) == 4 {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(contents(&node), 4, "two images without their layers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_elsewhere_takes_the_layers_along_but_no_password() {
    let server = Server::start().await;
    let elsewhere = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", &noise(1, 100_000))]);
    let node = Node::with(without_packed());
    let name = server.name("app:1");
    node.pull(&name).await.unwrap();
    let push = async |tag: &str| {
        let copy = elsewhere.name("app");
        node.images.tag(&name, &copy, tag).await.unwrap();
        let request = PushRequest {
            name: copy,
            tag: tag.to_owned(),
            credentials: password("user", "pass"),
            ..PushRequest::default()
        };
        messages(node.registry.push(request).await).await
    };
    push("1").await.unwrap();
    assert_eq!(elsewhere.stored("app", "1"), server.stored("app", "1"));

    // The first registry now wants a login, and gets no password that belongs to the other one.
    let anew = Server::start().await;
    server.on_request(|_| {
        Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic realm=\"x\""))
    });
    node.images
        .tag(&name, &anew.name("app"), "2")
        .await
        .unwrap();
    elsewhere.on_request(|_| Some(Reply::error(404, "BLOB_UNKNOWN")));
    let request = PushRequest {
        name: anew.name("app"),
        tag: "2".to_owned(),
        credentials: password("user", "pass"),
        ..PushRequest::default()
    };
    let pushed = messages(node.registry.push(request).await).await;
    assert!(pushed.is_ok(), "{pushed:?}");
    let seen = server.seen();
    assert!(
        seen.iter()
            .all(|seen| seen.header("authorization").is_empty())
    );

    // The node has packed the layer again, so the image has another digest.
    let (_, manifest) = anew.stored("app", "2").unwrap();
    assert_ne!(manifest, server.stored("app", "1").unwrap().1);
    let other = Node::new();
    other.pull(&anew.name("app:2")).await.unwrap();
    let id = |node: &Node, name: &str| node.images.resolve(name).unwrap().id;
    assert_eq!(id(&other, &anew.name("app:2")), id(&node, &name));
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_that_no_registry_has_stay() {
    let server = Server::start().await;
    let common = layer("a", &noise(1, 100_000));
    server.image("app", "1", "amd64", std::slice::from_ref(&common));
    let source = Node::with(options());
    source.pull(&server.name("app:1")).await.unwrap();
    let archive = save(&source, &server.name("app:1")).await;
    import(&source, "nowhere.test/own:1", b"content").await;
    assert!(source.registry.offer("nowhere.test/own:1"));

    let node = Node::with(without_packed());
    let bytes: ByteStream = Box::pin(futures::stream::iter([Ok(archive.into())]));
    messages(Ok(node.images.load(bytes, true, None)))
        .await
        .unwrap();
    let peer = serve(&source).await;
    pull(&node, "nowhere.test/own:1", vec![peer]).await.unwrap();
    assert_eq!(contents(&node), 6, "two images with one layer each");
    assert!(node.registry.offer("nowhere.test/own:1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_option_counts_for_images_that_are_here() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", &noise(1, 100_000))]);
    let node = Node::with(options());
    let name = server.name("app:1");
    node.pull(&name).await.unwrap();
    assert_eq!(contents(&node), 3);
    node.registry.configure(without_packed());
    assert_eq!(contents(&node), 2);
    node.registry.configure(options());
    let verified = messages(node.registry.verify(VerifyRequest::default())).await;
    assert!(verified.is_ok(), "{verified:?}");
    node.pull(&name).await.unwrap();
    assert_eq!(contents(&node), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_get_the_platform_whose_layers_are_here() {
    let server = Server::start().await;
    publish(&server);
    server.image("app", "amd64", "amd64", &layers("amd64"));
    let name = server.name("app:1");
    let pull = async |node: &Node, platform: &str, peers: Vec<Peer>| {
        let request = PullRequest {
            name: name.clone(),
            platform: Some(Platform::parse(platform)),
            peers,
            ..PullRequest::default()
        };
        messages(node.registry.pull(request).await).await.map(drop)
    };
    let source = Node::new();
    for platform in ["linux/amd64", "linux/arm64"] {
        pull(&source, platform, Vec::new()).await.unwrap();
    }
    assert!(source.registry.offer(&name));
    let whole = serve(&source).await;

    // The registry has the image for one platform under a name of its own, so only its layer is dropped.
    let node = Node::with(without_packed());
    for platform in ["linux/amd64", "linux/arm64"] {
        pull(&node, platform, vec![whole.clone()]).await.unwrap();
    }
    node.pull(&server.name("app:amd64")).await.unwrap();
    let [_, own] = layers("amd64");
    assert!(node.images.is_dropped(&own.digest()));

    assert!(
        node.registry.offer(&name),
        "the name means the image for arm64"
    );
    let peer = serve(&node).await;
    let next = Node::new();
    let refused = pull(&next, "linux/amd64", vec![peer.clone()]).await;
    assert!(refused.unwrap_err().contains("another version"));
    pull(&next, "linux/arm64", vec![peer]).await.unwrap();

    pull(&node, "linux/amd64", vec![whole]).await.unwrap();
    assert!(
        !node.registry.offer(&name),
        "the name means the image for amd64"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_with_a_digest_is_not_packed_to_compare_it() {
    let node = Node::new();
    let name = "nowhere.test/own:1";
    import(&node, name, b"content").await;
    let digest = node
        .registry
        .describe_own(name)
        .await
        .unwrap()
        .descriptor
        .digest;
    assert!(node.registry.recognise(&format!("{name}@{digest}")).await);

    let packed = |node: &Node| node.images.layers_usage().bytes;
    let with_layer = packed(&node);
    let image = node
        .images
        .packed(&Reference::parse(name).unwrap(), None)
        .unwrap();
    let layer = image.blobs[0].descriptor.digest;
    drop(image);
    std::fs::write(
        node.host
            .path()
            .join("image/blobs/sha256")
            .join(layer.hex()),
        "x",
    )
    .unwrap();
    assert!(!node.images.content().check(&layer));
    let without_layer = packed(&node);
    assert!(without_layer < with_layer);
    let other = shoal_image::Digest::of(b"other");
    assert!(!node.registry.recognise(&format!("{name}@{other}")).await);
    assert_eq!(packed(&node), without_layer);
}
