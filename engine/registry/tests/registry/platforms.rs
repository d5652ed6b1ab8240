//! Images for several platforms: what the store shows, saves, loads and deletes of them.

use futures::StreamExt;
use serde_json::{Value, json};
use shoal_image::oci::platform::Platform;
use shoal_image::oci::{self, INDEX};
use shoal_image::reference::Reference;
use shoal_image::{ByteStream, ImageRemoveOptions, ImageStore};
use shoal_model::{Filters, ImageListOptions, ManifestKind, ManifestSummary};
use shoal_registry::PullRequest;

use super::node::{Node, layer, lines, messages, noise, tar};
use super::peers;
use super::server::{Server, TestLayer};

pub(super) fn layers(architecture: &str) -> [TestLayer; 2] {
    let own = noise(architecture.len() as u64, 1000);
    [layer("both", b"12345"), layer(architecture, &own)]
}

/// Stores the image `app:1` for three platforms, with an attestation. Returns the descriptor of the
/// index.
pub(super) fn publish(server: &Server) -> Value {
    let mut entries = Vec::new();
    for architecture in ["amd64", "arm64v8", "s390x"] {
        let name = architecture.trim_end_matches("v8");
        let mut entry = server.image("app", "", name, &layers(architecture));
        entry["platform"] = json!({ "os": "linux", "architecture": name });
        entries.push(entry);
    }
    entries.push(json!({
        "mediaType": shoal_image::oci::MANIFEST,
        "digest": shoal_image::Digest::of(b"attestation"),
        "size": 7,
        "annotations": {
            "vnd.docker.reference.type": "attestation-manifest",
            "vnd.docker.reference.digest": entries[0]["digest"],
        },
        "platform": { "os": "unknown", "architecture": "unknown" },
    }));
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    server.manifest("app", "1", INDEX, index.to_string())
}

async fn pull(node: &Node, name: &str, platform: &str) {
    let request = PullRequest {
        name: name.to_owned(),
        platform: Some(Platform::parse(platform)),
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await).await.unwrap();
}

/// Returns a node with `app:1` for arm64 and amd64.
async fn with_two(server: &Server) -> (Node, String) {
    let node = Node::new();
    let name = server.name("app:1");
    pull(&node, &name, "linux/arm64").await;
    pull(&node, &name, "linux/amd64").await;
    (node, name)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_gets_all_platforms_of_a_pulled_index_and_those_of_an_archive() {
    let server = Server::start().await;
    publish(&server);
    let (node, name) = with_two(&server).await;
    let platforms = async |node: &Node| {
        let found = node.registry.describe_own(&name).await.unwrap();
        Vec::from_iter(found.platforms.iter().map(ToString::to_string))
    };
    let all = ["linux/amd64", "linux/arm64", "linux/s390x"];
    assert_eq!(platforms(&node).await, all);
    node.images.tag(&name, "local", "1").await.unwrap();
    let local = node.registry.describe_own("local:1").await.unwrap();
    assert_eq!(local.platforms.len(), 2, "no registry has this name");

    let archive = node.images.save(std::slice::from_ref(&name), None).await;
    let other = load(&collect(archive.unwrap()).await, None).await.unwrap();
    assert_eq!(platforms(&other).await, all[..2]);
}

async fn collect(mut archive: ByteStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(part) = archive.next().await {
        bytes.extend_from_slice(&part.unwrap());
    }
    bytes
}

async fn load(archive: &[u8], platform: Option<&str>) -> Result<Node, String> {
    let node = Node::new();
    let archive = futures::stream::iter([Ok(archive.to_vec().into())]);
    let platform = platform.map(Platform::parse);
    let loaded = node.images.load(Box::pin(archive), true, platform);
    messages(Ok(loaded)).await.map(|_| node)
}

/// Returns the architectures of the available manifests of an image.
fn available(images: &ImageStore, name: &str) -> Vec<String> {
    let image = images.inspect_with(name, None, true).unwrap();
    let manifests = image.manifests.unwrap().into_iter();
    manifests
        .filter(|manifest| manifest.available)
        .map(|manifest| manifest.image_data.unwrap().platform.architecture)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_lists_its_manifests() {
    let server = Server::start().await;
    let index = publish(&server);
    let (node, name) = with_two(&server).await;
    let node = node.restart().await;

    let image = node.images.inspect_with(&name, None, true).unwrap();
    assert_eq!(json!(image.descriptor), index);
    let manifests = image.manifests.unwrap();
    let shown = |manifest: &ManifestSummary| {
        let data = manifest.image_data.as_ref();
        let unpacked = data.map(|data| data.size.unpacked);
        (manifest.kind, manifest.available, unpacked)
    };
    assert_eq!(
        manifests.iter().map(shown).collect::<Vec<_>>(),
        [
            (ManifestKind::Image, true, Some(1005)),
            (ManifestKind::Image, true, Some(1005)),
            (ManifestKind::Image, false, Some(0)),
            (ManifestKind::Attestation, false, None),
        ]
    );
    let subject = &manifests[3].attestation_data.as_ref().unwrap().subject;
    assert_eq!(*subject, manifests[0].id);
    let packed = layers("amd64").map(|layer| layer.packed.len() as u64);
    let config = node.images.content().size(&image.id.parse().unwrap());
    let content = packed.iter().sum::<u64>() + config.unwrap() + manifests[0].descriptor.size;
    assert_eq!(manifests[0].size.content, content);
    assert_eq!(manifests[0].size.total, content + 1005);

    let options = ImageListOptions {
        manifests: true,
        ..ImageListOptions::default()
    };
    let listed = node.images.list(&options).unwrap();
    let named = listed.iter().find(|image| !image.repo_tags.is_empty());
    let named = named.unwrap();
    assert_eq!(named.manifests.as_ref(), Some(&manifests));
    let listed = node.images.list(&ImageListOptions::default()).unwrap();
    assert!(listed.iter().all(|image| image.manifests.is_none()));
    assert!(listed.iter().all(|image| image.descriptor.is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_selects_the_image() {
    let server = Server::start().await;
    publish(&server);
    let (node, name) = with_two(&server).await;
    let arm = Platform::parse("linux/arm64");
    let names = std::slice::from_ref(&name);
    let image = node.images.inspect_with(&name, Some(&arm), false).unwrap();
    assert_eq!(image.architecture, "arm64");
    assert_eq!(image.repo_tags, *names);
    let platform = image.descriptor.unwrap().platform.unwrap();
    assert_eq!(platform.architecture, "arm64");
    assert!(node.images.history(&name, Some(&arm)).is_ok());

    let missing = Platform::parse("linux/s390x");
    let expected = format!(
        "image with reference {name} was found but does not provide the specified platform \
         (linux/s390x)"
    );
    for error in [
        node.images.inspect_with(&name, Some(&missing), false).err(),
        node.images.history(&name, Some(&missing)).err(),
        node.images.save(names, Some(&missing)).await.err(),
    ] {
        assert_eq!(error.unwrap().message, expected);
    }

    let archive = collect(node.images.save(names, Some(&arm)).await.unwrap()).await;
    let other = load(&archive, None).await.unwrap();
    assert_eq!(other.images.inspect(&name).unwrap().architecture, "arm64");
    assert_eq!(available(&other.images, &name), ["arm64"]);
    let error = load(&archive, Some("linux/amd64")).await.err().unwrap();
    assert_eq!(error, "the archive contains no image for linux/amd64");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_carries_all_stored_platforms() {
    let server = Server::start().await;
    publish(&server);
    let (node, name) = with_two(&server).await;
    let archive = node
        .images
        .save(std::slice::from_ref(&name), None)
        .await
        .unwrap();
    let archive = collect(archive).await;

    let all = load(&archive, None).await.unwrap().restart().await;
    assert_eq!(available(&all.images, &name), ["amd64", "arm64"]);
    assert_eq!(all.images.inspect(&name).unwrap().architecture, "amd64");
    for architecture in ["amd64", "arm64"] {
        let platform = format!("linux/{architecture}");
        let one = load(&archive, Some(&platform)).await.unwrap();
        let image = one.images.inspect(&name).unwrap();
        assert_eq!(image.architecture, architecture);
        assert_eq!(available(&one.images, &name), [architecture]);
    }

    // The name points to one image, and keeps both.
    all.images.prune(&Filters::default()).await.unwrap();
    assert_eq!(available(&all.images, &name), ["amd64", "arm64"]);
    all.images.remove(&name, Default::default()).await.unwrap();
    assert_eq!(all.images.count(), 0);
    let error = load(&archive, Some("linux/s390x")).await.err().unwrap();
    assert_eq!(error, "the archive contains no image for linux/s390x");
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_layers_count_as_disk_usage() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &layers("amd64"));
    let node = Node::new();
    node.pull(&server.name("app:1")).await.unwrap();
    let packed = layers("amd64").map(|layer| layer.packed.len() as u64);
    let whole = 1005 + packed.iter().sum::<u64>();
    assert_eq!(node.images.layers_usage().bytes, whole);
    let size = |packed_size| {
        let options = ImageListOptions {
            packed_size,
            ..ImageListOptions::default()
        };
        node.images.list(&options).unwrap()[0].size
    };
    assert_eq!(size(true), whole.cast_signed());
    assert_eq!(size(false), 1005, "a list shows the size of the files");

    let all = Filters::default().with("dangling", "false");
    let report = node.images.prune(&all).await.unwrap();
    assert_eq!(report.space_reclaimed, whole);
    node.assert_empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_platform_can_be_deleted() {
    let server = Server::start().await;
    publish(&server);
    let (node, name) = with_two(&server).await;
    let remove = async |platform: &str| {
        let platforms = [Platform::parse(platform)];
        let options = ImageRemoveOptions::default();
        let removed = node.images.remove_platforms(&name, options, &platforms);
        removed.await.map_err(|failure| failure.message)
    };
    // The name means the image for this platform, because it was pulled last.
    remove("linux/amd64").await.unwrap();
    assert_eq!(available(&node.images, &name), ["arm64"]);
    assert_eq!(
        node.images.inspect(&name).unwrap().architecture,
        "arm64",
        "the name stays"
    );
    assert!(
        remove("linux/s390x")
            .await
            .unwrap_err()
            .contains("does not provide")
    );
    node.pull(&name).await.unwrap();
    assert_eq!(available(&node.images, &name), ["amd64", "arm64"]);
    remove("linux/arm64").await.unwrap();
    remove("linux/amd64").await.unwrap();
    node.assert_empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_can_be_deleted_after_its_push() {
    let server = Server::start().await;
    publish(&server);
    let (node, name) = with_two(&server).await;
    let said = lines(&node.push(&name).await.unwrap()).join("\n");
    assert!(
        said.contains("one platform, because this node lacks"),
        "{said}"
    );
    let platforms = [Platform::parse("linux/amd64")];
    let options = ImageRemoveOptions::default();
    node.images
        .remove_platforms(&name, options, &platforms)
        .await
        .unwrap();
    assert_eq!(available(&node.images, &name), ["arm64"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_for_single_platforms_are_pushed_and_saved_alone() {
    let server = Server::start().await;
    let architectures = ["amd64", "s390x"];
    let entries = architectures.map(|name| {
        let mut entry = server.image("app", "", name, &layers(name));
        entry["platform"] = json!({ "os": "linux", "architecture": name });
        entry
    });
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    let index = server.manifest("app", "1", INDEX, index.to_string());
    let (node, name, copy) = (Node::new(), server.name("app:1"), server.name("copy"));
    let push = async |tag: &str| {
        node.push(&format!("{copy}:{tag}")).await.unwrap();
        json!(shoal_image::Digest::of(
            &server.stored("copy", tag).unwrap().1
        ))
    };
    for tag in architectures {
        pull(&node, &name, &format!("linux/{tag}")).await;
        node.images.tag(&name, &copy, tag).await.unwrap();
    }
    for (tag, entry) in architectures.into_iter().zip(&entries) {
        assert_eq!(push(tag).await, entry["digest"]);
        let name = format!("{copy}:{tag}");
        let archive = node
            .images
            .save(std::slice::from_ref(&name), None)
            .await
            .unwrap();
        let other = load(&collect(archive).await, None).await.unwrap();
        assert_eq!(available(&other.images, &name), [tag]);
        let pinned = node
            .registry
            .describe_own(&name)
            .await
            .unwrap()
            .descriptor
            .digest;
        assert_eq!(
            json!(pinned),
            entry["digest"],
            "a service gets this platform"
        );
        for wanted in architectures {
            for name in [&name, &format!("{}@{pinned}", server.name("app"))] {
                let found = node.images.resolve_for(name, &Platform::parse(wanted));
                assert_eq!(found.is_ok(), wanted == tag, "{wanted} of {name}");
            }
        }
    }

    node.images.tag(&name, &copy, "all").await.unwrap();
    assert_eq!(
        push("all").await,
        entries[1]["digest"],
        "another tag means amd64"
    );
    node.images
        .remove(&format!("{copy}:amd64"), ImageRemoveOptions::default())
        .await
        .unwrap();
    assert_eq!(push("s390x").await, entries[1]["digest"], "the name tells");
    assert_eq!(push("all").await, index["digest"]);

    // A build that only has `FROM` makes the same image, but not the other platforms.
    let id = node.images.resolve(&name).unwrap().id;
    let built = Reference::parse(&format!("{copy}:built")).unwrap();
    node.images.add_reference(&built, &id).unwrap();
    assert_eq!(push("built").await, entries[1]["digest"]);

    let digest = index["digest"].as_str().unwrap();
    let exact = Reference::parse(&format!("{}@{digest}", server.name("app:2"))).unwrap();
    node.images.add_tag_of(&exact).unwrap();
    let tagged = server.name("app:2");
    assert_eq!(available(&node.images, &tagged), architectures);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_platform_keeps_nobody_waiting_for_its_search() {
    let server = Server::start().await;
    let digest = publish(&server)["digest"].as_str().unwrap().to_owned();
    let (holder, name) = (Node::new(), server.name("app:1"));
    pull(&holder, &name, "linux/s390x").await;
    let exact = format!("{name}@{digest}");
    assert!(holder.registry.offer(&exact));
    let _search = holder.registry.search_for_task(&exact);
    let peer = peers::serve(&holder).await;
    let refusal = peers::pull(&Node::new(), &exact, vec![peer])
        .await
        .unwrap_err();
    assert!(refusal.contains("another version"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_variant_of_a_processor_means_its_own_image() {
    let server = Server::start().await;
    let variants = ["v3", "v1", "v2"];
    let entries = variants.map(|variant| {
        let platform = json!({ "os": "linux", "architecture": "amd64", "variant": variant });
        let mut config = platform.clone();
        config["rootfs"] = json!({ "type": "layers", "diff_ids": [] });
        let mut config = server.blob(config.to_string());
        config["mediaType"] = json!(oci::CONFIG);
        let manifest = json!({ "schemaVersion": 2, "mediaType": oci::MANIFEST, "config": config, "layers": [] });
        let mut entry = server.manifest("app", "", oci::MANIFEST, manifest.to_string());
        entry["platform"] = platform;
        entry
    });
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    server.manifest("app", "1", INDEX, index.to_string());
    let (node, name) = (Node::new(), server.name("app:1"));
    let plain = Platform::parse("linux/amd64");

    pull(&node, &name, "linux/amd64/v3").await;
    assert!(
        node.images.resolve_for(&name, &plain).is_err(),
        "v3 is too new"
    );
    pull(&node, &name, "linux/amd64").await;
    pull(&node, &name, "linux/amd64/v2").await;
    assert_eq!(
        node.images.resolve_for(&name, &plain).unwrap().variant,
        "v1"
    );
    // This index names no variant, although the configuration does.
    let mut entry = entries[0].clone();
    entry["platform"]["variant"] = json!("");
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": [entry] });
    server.manifest("app", "2", INDEX, index.to_string());
    pull(&node, &server.name("app:2"), "linux/amd64").await;
    node.images
        .resolve_for(&server.name("app:2"), &plain)
        .unwrap();

    let reference = Reference::parse(&name).unwrap();
    for (variant, entry) in variants.into_iter().zip(&entries) {
        let platform = Platform::parse(&format!("linux/amd64/{variant}"));
        assert_eq!(
            node.images.resolve_for(&name, &platform).unwrap().variant,
            variant
        );
        let packed = node.images.packed(&reference, Some(&platform)).unwrap();
        assert_eq!(json!(packed.manifests[0].0.digest), entry["digest"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_finds_its_image_after_a_pull_for_another_platform() {
    let server = Server::start().await;
    let digest = publish(&server)["digest"].as_str().unwrap().to_owned();
    let (node, name) = (Node::new(), server.name("app:1"));
    let exact = format!("{name}@{digest}");
    node.pull(&exact).await.unwrap();
    let own = node.images.resolve(&exact).unwrap().id;

    pull(&node, &name, "linux/s390x").await;
    assert!(!node.images.is_own(&Reference::parse(&exact).unwrap()));
    assert!(node.registry.recognise(&exact).await);
    assert_eq!(node.images.resolve(&exact).unwrap().id, own);
    assert_eq!(node.images.resolve(&name).unwrap().architecture, "s390x");
    assert!(!node.images.is_own(&Reference::parse(&name).unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_image_of_a_past_task_is_dangling() {
    let server = Server::start().await;
    let digest = publish(&server)["digest"].as_str().unwrap().to_owned();
    let node = Node::new();
    let exact = format!("{}@{digest}", server.name("app:1"));
    let request = PullRequest {
        name: exact.clone(),
        is_for_task: true,
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await).await.unwrap();
    assert!(node.images.resolve(&exact).is_ok());

    let options = ImageListOptions {
        filters: Filters::default().with("dangling", "true"),
        ..ImageListOptions::default()
    };
    assert_eq!(node.images.list(&options).unwrap().len(), 1);
    node.images.prune(&Filters::default()).await.unwrap();
    node.assert_empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_with_uncompressed_layers_brings_all_platforms() {
    let mut files = Vec::new();
    let mut add = |media_type: &str, bytes: Vec<u8>| {
        let digest = shoal_image::Digest::of(&bytes);
        let descriptor = json!({ "mediaType": media_type, "digest": digest, "size": bytes.len() });
        files.push((format!("blobs/sha256/{}", digest.hex()), bytes));
        descriptor
    };
    let manifests = ["amd64", "arm64"].map(|architecture| {
        let layer = add(oci::LAYER, tar(&[("file", architecture.as_bytes())]));
        let platform = json!({ "os": "linux", "architecture": architecture });
        let mut config = platform.clone();
        config["rootfs"] = json!({ "type": "layers", "diff_ids": [layer["digest"]] });
        let config = add(oci::CONFIG, config.to_string().into());
        let manifest = json!({ "schemaVersion": 2, "mediaType": oci::MANIFEST, "config": config, "layers": [layer] });
        let mut descriptor = add(oci::MANIFEST, manifest.to_string().into());
        descriptor["platform"] = platform;
        descriptor
    });
    let index =
        |listed| json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": listed }).to_string();
    let server = Server::start().await;
    let name = server.name("app:1");
    let mut top = add(INDEX, index(json!(manifests)).into());
    top["annotations"] = json!({ "io.containerd.image.name": name });
    files.push(("index.json".to_owned(), index(json!([top])).into()));
    let files = Vec::from_iter(
        files
            .iter()
            .map(|(path, bytes)| (path.as_str(), bytes.as_slice())),
    );

    let node = load(&tar(&files), None).await.unwrap().restart().await;
    assert_eq!(available(&node.images, &name), ["amd64", "arm64"]);
    node.push(&name).await.unwrap();
    let (_, pushed) = server.stored("app", "1").unwrap();
    assert_eq!(json!(shoal_image::Digest::of(&pushed)), top["digest"]);
}
