//! Images that a node has pulled for tasks, and may remove by itself.

use shoal_registry::PullRequest;

use super::node::{Node, layer, messages};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn only_images_that_no_user_has_asked_for_are_removed() {
    let server = Server::start().await;
    let node = Node::new();
    let name = |repository: &str| server.name(&format!("{repository}:1"));
    let repositories = ["pulled-before", "pulled-after", "tagged", "copy", "task"];
    for repository in repositories {
        server.image(repository, "1", "amd64", &[layer(repository, b"text")]);
    }

    node.pull(&name("pulled-before")).await.unwrap();
    for repository in repositories {
        let request = PullRequest {
            name: name(repository),
            is_for_task: true,
            ..PullRequest::default()
        };
        messages(node.registry.pull(request).await).await.unwrap();
    }
    let listed = node.images.unused_task_images();
    assert_eq!(listed.len(), 4);

    node.pull(&name("pulled-after")).await.unwrap();
    node.images.tag(&name("tagged"), "mine", "1").await.unwrap();
    let node = node.restart().await;
    node.images.protect(vec![name("copy")]);
    assert_eq!(node.images.unused_task_images().len(), 1);

    // The list is outdated by now.
    for image in listed {
        node.images.remove_task_image(image).await.unwrap();
    }
    assert_eq!(node.images.count(), 4);
    assert!(node.images.resolve(&name("task")).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stored_images_stay_from_a_start_until_the_cluster_names_others() {
    let server = Server::start().await;
    let node = Node::new();
    server.image("task", "1", "amd64", &[layer("task", b"text")]);
    let name = server.name("task:1");
    let request = PullRequest {
        name: name.clone(),
        is_for_task: true,
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await).await.unwrap();
    node.images.protect_after_start(vec![name]).await.unwrap();
    assert_eq!(node.images.unused_task_images().len(), 1);

    let node = node.restart().await;
    assert!(node.images.unused_task_images().is_empty());
    node.images.protect(Vec::new());
    assert_eq!(node.images.unused_task_images().len(), 1);
}
