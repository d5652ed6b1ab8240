//! Lists of images for several platforms, and archives of web servers.

use http::Method;
use serde_json::{Value, json};
use shoal_image::oci::INDEX;
use shoal_image::{Digest, ImportRequest};
use shoal_registry::{ListRequest, ListedImage};

use super::node::{Node, layer, lines, messages, noise, tar};
use super::server::{Reply, Server};

fn listed(
    server: &Server,
    repository: &str,
    architecture: &str,
    descriptor: &Value,
) -> ListedImage {
    let mut descriptor = descriptor.clone();
    descriptor["platform"] = json!({ "os": "linux", "architecture": architecture });
    let image = json!({ "Ref": server.name(repository), "Descriptor": descriptor });
    serde_json::from_value(image).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_takes_its_images_along() {
    let server = Server::start().await;
    let one = server.image("one", "1", "amd64", &[layer("a", b"1")]);
    let content = layer("a", &noise(1, 100_000));
    let two = server.image("two", "1", "arm64", std::slice::from_ref(&content));
    // The registry mounts only the contents of the first repository.
    server.on_request(|seen| {
        let is_missing = seen.method == Method::HEAD && seen.path.contains("/list/blobs/");
        let is_refused = seen.method == Method::POST && seen.query.contains("from=two");
        if is_missing {
            return Some(Reply::error(404, "BLOB_UNKNOWN"));
        }
        let place = "/v2/list/blobs/uploads/1?state=a%2Bb";
        is_refused.then(|| Reply::new(202, "").header("location", place))
    });

    let node = Node::new();
    let request = ListRequest {
        name: server.name("list:1"),
        images: vec![
            listed(&server, "one", "amd64", &one),
            listed(&server, "two", "arm64", &two),
        ],
        ..ListRequest::default()
    };
    let told = messages(node.registry.push_list(request)).await.unwrap();
    let (kind, list) = server.stored("list", "1").unwrap();
    assert_eq!(kind, INDEX);
    assert_eq!(lines(&told).last(), Some(&Digest::of(&list).to_string()));
    for image in [&one, &two] {
        let digest = image["digest"].as_str().unwrap();
        assert!(server.stored("list", digest).is_some(), "{digest}");
    }
    let sent = server.seen().into_iter().filter(|seen| {
        seen.method == Method::PUT && seen.path.contains("uploads") && seen.body == content.packed
    });
    assert_eq!(sent.count(), 1);

    // The result is an image like any other.
    let pull = shoal_registry::PullRequest {
        name: server.name("list:1"),
        platform: Some(shoal_image::oci::platform::Platform::parse("linux/arm64")),
        ..Default::default()
    };
    messages(node.registry.pull(pull).await).await.unwrap();
    let pulled = node.images.inspect(&server.name("list:1")).unwrap();
    assert_eq!(pulled.architecture, "arm64");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_a_web_server_becomes_an_image() {
    let server = Server::start().await;
    let archive = tar(&[("a", &noise(1, 200_000))]);
    let body = archive.clone();
    server.on_request(move |seen| match seen.path.as_str() {
        "/root.tar" => Some(Reply::new(200, body.clone())),
        "/short.tar" => Some(Reply {
            cut: Some(100_000),
            ..Reply::new(200, body.clone())
        }),
        _ => None,
    });
    let node = Node::new();
    let import = async |path: &str| {
        let request = ImportRequest {
            repository: "app".to_owned(),
            ..ImportRequest::default()
        };
        // An address without a scheme means HTTP.
        let started = node.registry.import(&server.name(path), request).await;
        messages(started).await
    };
    let error = import("short.tar").await.unwrap_err();
    assert!(error.contains("the download has failed"), "{error}");
    let error = import("none.tar").await.unwrap_err();
    assert!(error.contains("the server does not have it"), "{error}");
    node.assert_empty().await;

    let told = lines(&import("root.tar").await.unwrap());
    let image = node.images.inspect("app:latest").unwrap();
    let from = format!("http://{}/root.tar", server.address);
    assert_eq!(told, [format!("Downloading from {from}"), image.id.clone()]);
    assert_eq!(image.comment, format!("Imported from {from}"));
}
