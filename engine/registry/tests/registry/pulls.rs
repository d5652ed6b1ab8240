//! Pulls from a registry that works.

use serde_json::json;
use shoal_image::Digest;
use shoal_image::oci::INDEX;
use shoal_image::oci::platform::Platform;
use shoal_registry::{PullRequest, RegistryOptions};

use super::node::{Node, layer, lines, messages, noise, options, packed, tar};
use super::server::{Reply, Server, TestLayer};

fn digest_of(descriptor: &serde_json::Value) -> String {
    descriptor["digest"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_says_what_dockerd_says() {
    let server = Server::start().await;
    let layers = [layer("a", b"1"), layer("b", &noise(1, 100_000))];
    let digest = digest_of(&server.image("team/app", "v1", "amd64", &layers));
    let node = Node::new();
    let name = server.name("team/app:v1");

    let told = lines(&node.pull(&name).await.unwrap());
    assert_eq!(told[0], "v1: Pulling from team/app");
    assert_eq!(
        told[told.len() - 2..],
        [
            format!("Digest: {digest}"),
            format!("Status: Downloaded newer image for {name}")
        ]
    );
    for layer in &layers {
        let id = layer.digest().short();
        let own: Vec<_> = told.iter().filter(|line| line.starts_with(&id)).collect();
        let expected = [
            "Pulling fs layer",
            "Verifying Checksum",
            "Download complete",
            "Pull complete",
        ];
        // A fast download may skip the steps between the first and the last message.
        assert_eq!(*own[0], format!("{id}: {}", expected[0]));
        assert_eq!(**own.last().unwrap(), format!("{id}: {}", expected[3]));
        assert!(
            own.iter()
                .all(|line| expected.iter().any(|text| line.ends_with(text)))
        );
    }

    let image = node.images.inspect(&name).unwrap();
    assert_eq!(image.repo_tags, std::slice::from_ref(&name));
    let by_digest = server.name(&format!("team/app@{digest}"));
    assert_eq!(image.repo_digests, std::slice::from_ref(&by_digest));
    assert_eq!(
        node.images.resolve(&by_digest).unwrap().id.to_string(),
        image.id
    );
    assert_eq!(
        node.images.resolve(&digest).unwrap().id.to_string(),
        image.id
    );

    let before = server.seen().len();
    let told = lines(&node.pull(&name).await.unwrap());
    assert_eq!(
        told,
        [
            "v1: Pulling from team/app".to_owned(),
            format!("Digest: {digest}"),
            format!("Status: Image is up to date for {name}")
        ]
    );
    let asked: Vec<_> = server.seen().split_off(before);
    let manifests = asked.iter().filter(|seen| seen.path.contains("manifests"));
    assert!(
        manifests.clone().count() == 1 && manifests.last().unwrap().method == "HEAD",
        "Docker Hub counts every other request as a pull"
    );
    let before = server.seen().len();
    node.pull(&by_digest).await.unwrap();
    let asked = server.seen().split_off(before);
    assert!(
        asked.iter().all(|seen| seen.path == "/v2/"),
        "a digest is known for ever"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_is_only_packed_differently_is_not_newer() {
    let server = Server::start().await;
    let (node, name) = (Node::new(), server.name("app:1"));
    let archive = tar(&[("f", b"1")]);
    let plain = TestLayer {
        unpacked: Digest::of(&archive),
        packed: archive.clone().into(),
    };
    for (layer, status) in [
        (packed(&archive), "Downloaded newer image"),
        (plain, "Image is up to date"),
        (layer("f", b"2"), "Downloaded newer image"),
    ] {
        server.image("app", "1", "amd64", &[layer]);
        let told = lines(&node.pull(&name).await.unwrap());
        assert_eq!(told.last(), Some(&format!("Status: {status} for {name}")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_a_layer_is_unpacked() {
    let server = Server::start().await;
    let archives: Vec<_> = (0..5).map(|n| tar(&[("f", &noise(n, 70_000))])).collect();
    let plain = TestLayer {
        unpacked: Digest::of(&archives[0]),
        packed: archives[0].clone().into(),
    };
    let zstd = |parts: &[&[u8]], skipped: bool| {
        let mut bytes = Vec::new();
        if skipped {
            // A frame that decoders skip: its type, its length, and its content.
            bytes.extend([0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3]);
        }
        for part in parts {
            bytes.extend(zstd::encode_all(*part, 1).unwrap());
        }
        bytes
    };
    let one = TestLayer {
        unpacked: Digest::of(&archives[1]),
        packed: zstd(&[&archives[1]], false).into(),
    };
    let (begin, end) = archives[2].split_at(30_000);
    let frames = TestLayer {
        unpacked: Digest::of(&archives[2]),
        packed: zstd(&[begin, end], true).into(),
    };
    let layers = [plain.clone(), one, frames, packed(&archives[3])];
    server.image("app", "1", "amd64", &layers);
    let node = Node::new();
    let name = server.name("app:1");
    node.pull(&name).await.unwrap();
    assert_eq!(node.images.resolve(&name).unwrap().layers.len(), 4);
    // The manifest, the configuration and three packed layers. The uncompressed layer is not stored
    // twice.
    assert_eq!(node.count("blobs/sha256"), 5);
    assert!(node.images.content().size(&plain.unpacked).is_none());
    assert_eq!(node.count("partial"), 0);

    let node = node.restart().await;
    let told = lines(&node.pull(&name).await.unwrap());
    assert!(told[2].contains("up to date"), "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_platform_decides_which_image_of_an_index_is_pulled() {
    let server = Server::start().await;
    let both = [layer("both", b"x")];
    let mut entries = Vec::new();
    for (architecture, file) in [("amd64", "a"), ("arm64", "b")] {
        let layers = [both[0].clone(), layer(file, b"1")];
        let mut entry = server.image("app", "", architecture, &layers);
        entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        entries.push(entry);
    }
    let text = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    let index = digest_of(&server.manifest("app", "1", INDEX, text.to_string()));
    let node = Node::new();
    let name = server.name("app:1");
    let pull = async |platform: &str| {
        let request = PullRequest {
            name: name.clone(),
            platform: Some(Platform::parse(platform)),
            ..PullRequest::default()
        };
        messages(node.registry.pull(request).await).await
    };
    for architecture in ["arm64", "amd64"] {
        let told = lines(&pull(&format!("linux/{architecture}")).await.unwrap());
        assert!(told.contains(&format!("Digest: {index}")), "{told:?}");
        let image = node.images.inspect(&name).unwrap();
        assert_eq!(image.architecture, architecture);
        assert_eq!(image.repo_digests, [server.name(&format!("app@{index}"))]);
    }
    assert_eq!(
        pull("linux/s390x").await.unwrap_err(),
        "no matching manifest for linux/s390x in the manifest list entries"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn all_tags_are_pulled_on_request() {
    let server = Server::start().await;
    for tag in ["1", "2"] {
        server.image("app", tag, "amd64", &[layer("a", tag.as_bytes())]);
    }
    let node = Node::new();
    let request = PullRequest {
        name: server.name("app"),
        all_tags: true,
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await).await.unwrap();
    assert_eq!(node.images.count(), 2);
    // An image that was pulled by tag and digest keeps both, so that it does not count as unnamed.
    let digest = digest_of(&server.image("app", "3", "amd64", &[layer("a", b"3")]));
    node.pull(&server.name(&format!("app:3@{digest}")))
        .await
        .unwrap();
    let id = node.images.resolve(&digest).unwrap().id;
    node.images.prune(&Default::default()).await.unwrap();
    assert!(node.images.resolve(&id.to_string()).is_ok());
    let image = node.images.inspect(&digest).unwrap();
    assert!(
        image.repo_tags.is_empty(),
        "the tag may mean another image by now"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_pulls_share_one_download() {
    let server = Server::start().await;
    let big = layer("big", &noise(1, 3_000_000));
    for name in ["one", "two"] {
        server.image(name, "1", "amd64", &[layer(name, b"x"), big.clone()]);
    }
    let digest = big.digest();
    let node = Node::new();
    let (one, two) = (server.name("one:1"), server.name("two:1"));
    let (first, second) = tokio::join!(node.pull(&one), node.pull(&two));
    first.unwrap();
    second.unwrap();
    let downloads = server
        .seen()
        .iter()
        .filter(|seen| seen.gets(&digest))
        .count();
    assert_eq!(downloads, 1);
}

/// Commands that pull before they start a container also work where there is no registry.
#[tokio::test(flavor = "multi_thread")]
async fn an_image_of_this_node_needs_no_registry() {
    let node = Node::new();
    super::pushes::import(&node, "127.0.0.1:1/own:1", b"1").await;
    let told = lines(&node.pull("127.0.0.1:1/own:1").await.unwrap());
    assert_eq!(
        told,
        [
            "1: Pulling from own",
            "WARNING: the registry cannot be reached: keeping the image that was built or loaded here",
            "Status: Image is up to date for 127.0.0.1:1/own:1"
        ]
    );

    let request = PullRequest {
        name: "127.0.0.1:1/own:1".to_owned(),
        platform: Some(Platform::parse("linux/s390x")),
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await)
        .await
        .unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_images_are_named_as_dockerd_names_them() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let node = Node::new();
    let missing = server.name("app:2");
    assert_eq!(
        node.pull(&missing).await.unwrap_err(),
        format!("manifest for {missing} not found: manifest unknown: manifest_unknown")
    );
    server.on_request(|_| Some(Reply::error(403, "DENIED")));
    assert_eq!(
        node.pull(&missing).await.unwrap_err(),
        format!(
            "pull access denied for {}, repository does not exist or may require 'docker login': \
             denied: denied",
            server.name("app")
        )
    );
    let closed = "127.0.0.1:1/app";
    let error = node.pull(closed).await.unwrap_err();
    assert!(
        error.starts_with("cannot reach the registry 127.0.0.1"),
        "{error}"
    );
    node.assert_empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_is_away_is_named_without_its_password() {
    let proxy = "http://ann:top@secret@127.0.0.1:1";
    let node = Node::with(RegistryOptions {
        http_proxy: proxy.to_owned(),
        https_proxy: proxy.to_owned(),
        insecure_hosts: vec!["172.30.0.1:5000".to_owned()],
        ..options()
    });
    let (plain, secure) = tokio::join!(
        node.pull("172.30.0.1:5000/app"),
        node.pull("172.30.0.1/app")
    );
    for error in [plain.unwrap_err(), secure.unwrap_err()] {
        assert!(error.contains("the daemon's proxy 127.0.0.1:1 "), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_fails_at_head_is_asked_with_get() {
    let server = Server::start().await;
    server.image("app", "v1", "amd64", &[layer("a", b"1")]);
    server.on_request(|seen| (seen.method == "HEAD").then(|| Reply::new(500, "")));
    let node = Node::new();
    let name = server.name("app:v1");
    node.pull(&name).await.unwrap();
    assert_eq!(node.images.inspect(&name).unwrap().repo_tags, [name]);
}
