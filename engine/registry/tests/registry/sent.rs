//! Pulls on a node that has an image which was sent for a stack.

use bytes::Bytes;
use serde_json::json;
use shoal_image::Digest;

use super::node::{Node, tar};
use super::server::{Reply, Server, TestLayer};

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_must_have_the_layer_that_it_shares_with_a_sent_image() {
    let node = Node::new();
    let files = tar(&[("secret", b"of the stack shop")]);
    let digest = Digest::of(&files);
    let config = json!({"os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest]}});
    let archive = tar(&[
        ("config.json", config.to_string().as_bytes()),
        (&format!("layers/{}", digest.hex()), &files),
    ]);
    let stream = Box::pin(futures::stream::iter([Ok(Bytes::from(archive))]));
    let sent = node.images.receive("shop", "web", stream).await.unwrap();

    let server = Server::start().await;
    let length = files.len();
    let layer = TestLayer {
        unpacked: digest,
        packed: files.into(),
    };
    server.image("claim", "1", "amd64", &[layer]);
    let name = server.name("claim:1");

    server.on_request(move |seen| seen.gets(&digest).then(|| Reply::new(200, vec![0; length])));
    let refusal = node.pull(&name).await.unwrap_err();
    assert!(refusal.contains("verification failed"), "{refusal}");
    assert_eq!(node.images.count(), 1);

    server.on_request(|_| None);
    node.pull(&name).await.unwrap();
    assert!(node.images.sent_only_layers().is_empty());

    let refusal = node.pull(&sent.to_string()).await.unwrap_err();
    assert!(refusal.contains("is in no registry"), "{refusal}");
}
