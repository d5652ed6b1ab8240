//! Images that are damaged on the disk of the node.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use shoal_image::Digest;
use shoal_registry::{RegistryOptions, VerifyRequest};
use tokio_util::sync::CancellationToken;

use super::node::{Node, layer, lines, messages, noise, options};
use super::server::{Reply, Server};

/// Changes a file of the image's only layer, and the packed copy of the layer.
fn damage(node: &Node, name: &str) -> std::path::PathBuf {
    let unpacked = node.images.resolve(name).unwrap().layers[0];
    let file = node.images.layers().files_path(&unpacked).join("a");
    fs::write(&file, "damaged").unwrap();
    let blobs = node.host.path().join("image/blobs/sha256");
    for blob in fs::read_dir(blobs).unwrap() {
        let path = blob.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if bytes.starts_with(&[0x1f, 0x8b]) {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_and_a_check_repair_damaged_images() {
    let server = Server::start().await;
    let content = noise(1, 100_000);
    server.image("app", "1", "amd64", &[layer("a", &content)]);
    let name = server.name("app:1");
    let node = Node::new();
    node.pull(&name).await.unwrap();
    let verify = || async {
        let request = VerifyRequest::default();
        messages(node.registry.verify(request)).await
    };
    assert_eq!(lines(&verify().await.unwrap()), [format!("{name}: intact")]);

    let file = damage(&node, &name);
    let told = lines(&node.pull(&name).await.unwrap());
    assert!(
        told[0].starts_with("WARNING: layer ") && told[0].ends_with("was damaged"),
        "{told:?}"
    );
    assert_eq!(fs::read(&file).unwrap(), content);

    damage(&node, &name);
    let told = lines(&verify().await.unwrap());
    assert_eq!(
        told.last().unwrap(),
        &format!("{name}: repaired"),
        "{told:?}"
    );
    assert_eq!(fs::read(&file).unwrap(), content);

    damage(&node, &name);
    drop(server);
    let error = verify().await.unwrap_err();
    assert_eq!(error, format!("damaged images: {name}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_and_a_check_bring_a_lost_configuration_back() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", &noise(1, 1000))]);
    let name = server.name("app:1");
    let mut node = Node::new();
    node.pull(&name).await.unwrap();
    let id = node.images.resolve(&name).unwrap().id;
    let file = node.host.path().join("image/blobs/sha256").join(id.hex());
    for is_pull in [true, false] {
        fs::write(&file, "damaged").unwrap();
        node = node.restart().await;
        assert!(node.images.resolve(&name).is_err());
        if is_pull {
            node.pull(&name).await.unwrap();
        } else {
            let told = messages(node.registry.verify(VerifyRequest::default())).await;
            assert_eq!(
                lines(&told.unwrap()).last(),
                Some(&format!("{name}: repaired"))
            );
        }
        assert_eq!(node.images.resolve(&name).unwrap().id, id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_reports_the_state_after_all_repairs() {
    let server = Server::start().await;
    let layers = [layer("a", &noise(1, 100_000))];
    let node = Node::new();
    for repository in ["one", "two"] {
        server.image(repository, "1", "amd64", &layers);
        let name = server.name(&format!("{repository}:1"));
        node.pull(&name).await.unwrap();
    }
    damage(&node, &server.name("one:1"));

    // The registry no longer has the image that is checked first.
    let mut lost = None;
    server.on_request(move |seen| {
        let repository = seen.path.split('/').nth(2)?.to_owned();
        let lost = lost.get_or_insert_with(|| repository.clone());
        (*lost == repository).then(|| Reply::error(404, "NAME_UNKNOWN"))
    });
    let request = VerifyRequest::default();
    let told = messages(node.registry.verify(request)).await.unwrap();
    let told = lines(&told);
    assert!(
        told.iter()
            .any(|line| line.contains("cannot load the image")),
        "{told:?}"
    );
    let repaired = told.iter().filter(|line| line.ends_with(": repaired"));
    assert_eq!(repaired.count(), 2, "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn regular_checks_repair_packed_content() {
    let server = Server::start().await;
    let layers = [layer("a", &noise(1, 100_000))];
    server.image("app", "1", "amd64", &layers);
    // All content is always due.
    let node = Node::with(RegistryOptions {
        check_period: Some(Duration::from_nanos(1)),
        ..options()
    });
    let name = server.name("app:1");
    node.pull(&name).await.unwrap();
    let blobs = node.host.path().join("image/blobs/sha256");
    let contents = || {
        let files = fs::read_dir(&blobs).unwrap();
        let digest = |file: fs::DirEntry| Digest::of(&fs::read(file.path()).unwrap());
        let digests = files.map(|file| digest(file.unwrap()));
        digests.collect::<BTreeSet<_>>()
    };
    let stop = CancellationToken::new();
    let before = contents();
    node.registry.check_due(&stop).await;
    assert_eq!(contents(), before);

    let packed = blobs.join(layers[0].digest().hex());
    let damage = || {
        let mut bytes = fs::read(&packed).unwrap();
        bytes[1000] ^= 1;
        fs::write(&packed, bytes).unwrap();
    };
    damage();
    node.registry.check_due(&stop).await;
    assert_eq!(contents(), before);

    damage();
    drop(server);
    node.registry.check_due(&stop).await;
    assert!(!packed.exists(), "damaged content is of no use");
    assert!(node.images.resolve(&name).is_ok());
}
