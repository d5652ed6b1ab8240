//! Signatures on nodes, between nodes and in registries.

use http::Method;
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageRemoveOptions, MAX_SIGNATURES};
use shoal_registry::Credentials;
use shoal_signature::{Form, PrivateKey, Signature};

use super::node::Node;
use super::peers::{import, pull, serve};
use super::server::{Reply, Server};

const NAME: &str = "nowhere.test/app:1";

fn signature(form: Form, digest: Digest) -> Signature {
    let key = PrivateKey::generate().unwrap();
    Signature::new(&key, form, "app", &digest.to_string()).unwrap()
}

/// Returns a node with an image that has a signature of each form.
async fn signed(name: &str) -> (Node, Digest, Vec<Signature>) {
    let node = Node::new();
    import(&node, name).await;
    let packed = node.registry.describe_own(name).await.unwrap();
    let digest = packed.descriptor.digest;

    let signatures = vec![
        signature(Form::Bundle, digest),
        signature(Form::Tag, digest),
    ];
    let added = node.images.add_signatures(digest, signatures.clone()).await;
    assert!(added.unwrap());
    (node, digest, signatures)
}

/// Returns all signatures in a registry, and whether it has answered every request.
async fn published(name: &str, digest: Digest) -> (Vec<Signature>, bool) {
    let node = Node::new();
    let name = Reference::parse(name).unwrap();
    let login = Credentials::default();
    let mut found = Vec::new();
    let search = node
        .registry
        .find_signatures(&name, &digest, login, &mut found, &|_| false);
    let is_complete = search.await.is_ok();
    (found, is_complete)
}

#[tokio::test(flavor = "multi_thread")]
async fn signatures_come_from_a_peer_and_live_as_long_as_their_image() {
    let (source, digest, signatures) = signed(NAME).await;
    let node = Node::new();
    pull(&node, NAME, vec![serve(&source).await]).await.unwrap();

    let node = node.restart().await;
    let images = &node.images;
    assert_eq!(images.signatures(digest).await.unwrap(), signatures);
    let exact = Reference::parse(NAME).unwrap().with_digest(digest);
    assert_eq!(
        images.digests_of(&images.id_of(NAME).unwrap()),
        [exact].into()
    );

    images
        .remove(NAME, ImageRemoveOptions::default())
        .await
        .unwrap();
    assert!(!images.add_signatures(digest, signatures).await.unwrap());
    assert_eq!(node.count("signatures"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_the_latest_signatures_of_the_digest() {
    let (node, digest, _) = signed(NAME).await;
    let latest = Vec::from_iter((0..MAX_SIGNATURES).map(|_| signature(Form::Tag, digest)));
    let useless = vec![
        latest[0].clone(),
        signature(Form::Tag, Digest::of(b"other")),
    ];

    for new in [latest.clone(), useless] {
        node.images.add_signatures(digest, new).await.unwrap();
    }
    assert_eq!(node.images.signatures(digest).await.unwrap(), latest);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_sends_each_signature_once_and_a_pull_asks_for_none() {
    let server = Server::start().await;
    let name = server.name("app:1");
    let (node, digest, signatures) = signed(&name).await;
    for _ in 0..2 {
        node.push(&name).await.unwrap();
    }
    assert_eq!(published(&name, digest).await, (signatures, true));

    let seen = server.seen();
    let lists = seen.iter().filter(|one| one.path.contains("/sha256-"));
    assert_eq!(lists.filter(|one| one.method == Method::PUT).count(), 2);

    Node::new().pull(&name).await.unwrap();
    for request in &server.seen()[seen.len()..] {
        let words = ["sha256-", "referrers", "signatures"];
        assert!(!words.iter().any(|word| request.path.contains(word)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_list_is_not_replaced_and_hides_no_other() {
    let server = Server::start().await;
    let name = server.name("app:1");
    let (node, digest, signatures) = signed(&name).await;
    node.push(&name).await.unwrap();

    server.on_request(|seen| {
        let is_list = seen.method == Method::GET && seen.path.ends_with(".sig");
        is_list.then(|| Reply::error(403, "DENIED"))
    });
    let error = node.push(&name).await.unwrap_err();
    assert!(error.contains("not its signatures: denied"), "{error}");
    assert_eq!(
        published(&name, digest).await,
        (signatures[..1].to_vec(), false)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_in_place_of_the_referrers_leads_to_the_fallback_tag() {
    for status in [200, 403] {
        let server = Server::start().await;
        server.on_request(move |seen| {
            let page = Reply::new(status, "<!doctype html>").header("content-type", "text/html");
            seen.path.contains("/referrers/").then_some(page)
        });

        let name = server.name("app:1");
        let (node, digest, signatures) = signed(&name).await;
        node.push(&name).await.unwrap();
        assert_eq!(published(&name, digest).await, (signatures, true));
    }
}

/// Answers 403 for the tags of signatures until they are stored.
fn forbid_missing_tags(server: &Server) {
    let mut stored = Vec::new();
    server.on_request(move |seen| {
        if seen.method == Method::PUT {
            stored.push(seen.path.clone());
        }
        let is_missing = seen.path.contains("/sha256-") && !stored.contains(&seen.path);
        is_missing.then(|| Reply::error(403, "UNAUTHORIZED"))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_403_for_a_missing_tag_does_not_stop_signing() {
    let server = Server::start().await;
    forbid_missing_tags(&server);

    let name = server.name("app:1");
    let (node, digest, signatures) = signed(&name).await;
    node.push(&name).await.unwrap();
    assert_eq!(published(&name, digest).await, (signatures, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forbidden_tag_that_may_exist_stops_only_its_form() {
    let server = Server::start().await;
    server.on_request(|seen| {
        let is_hidden = seen.path.ends_with(".sig") || seen.path.ends_with("/tags/list");
        (is_hidden && seen.method == Method::GET).then(|| Reply::error(403, "DENIED"))
    });

    let name = server.name("app:1");
    let (node, digest, signatures) = signed(&name).await;
    let error = node.push(&name).await.unwrap_err();
    assert!(error.contains("not its signatures: denied"), "{error}");

    server.on_request(|_| None);
    assert_eq!(
        published(&name, digest).await,
        (signatures[..1].to_vec(), true)
    );
}
