//! Tests of a registry that keeps copies of another one's images.

use std::sync::atomic::Ordering;

use http::StatusCode;
use shoal_image::Digest;
use shoal_registry::RegistryOptions;
use shoal_registry_server::CacheOptions;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::Registry;

/// Serves `original` on a port. Returns a registry for its copies, the address, and the task that serves.
async fn cache_of(original: &Registry, quota: Option<u64>) -> (Registry, String, JoinHandle<()>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = original.server.clone();
    let serving = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, client)) = listener.accept().await {
            let server = server.clone();
            connections.spawn(async move {
                let stop = CancellationToken::new();
                server.serve(stream, client, "http", stop).await
            });
        }
    });
    let copies = Registry::open(|options| {
        options.quota = quota;
        options.cache = CacheOptions {
            registries: vec![address.clone()],
            client: RegistryOptions {
                insecure_subnets: vec!["127.0.0.0/8".parse().unwrap()],
                max_attempts: 1,
                ..RegistryOptions::default()
            },
        };
    });
    (copies, address, serving)
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_served_while_the_original_is_down() {
    let original = Registry::open(|_| {});
    let layer = vec![7; 3_000_000];
    let digest = original.image("team/app", "1", &layer).await;
    let (copies, address, serving) = cache_of(&original, None).await;

    let blob = format!("/v2/team/app/blobs/{}", Digest::of(&layer));
    let manifest = copies.get("/v2/team/app/manifests/1").await;
    assert_eq!(
        manifest.header("docker-content-digest"),
        digest,
        "{manifest:?}"
    );
    let (first, second) = tokio::join!(
        copies.get(&blob),
        copies.ask("GET", &blob, &[("range", "bytes=2999990-")], b"")
    );
    assert_eq!((first.body.len(), second.body.len()), (layer.len(), 10));
    let missing = copies.get("/v2/team/other/manifests/1").await;
    assert_eq!(missing.status, StatusCode::NOT_FOUND);
    let named = format!("/v2/team/app/manifests/1?ns={address}");
    assert_eq!(copies.get(&named).await.status, StatusCode::OK);
    let other = copies.get("/v2/team/app/manifests/1?ns=other.test").await;
    assert_eq!(other.code(), "NAME_UNKNOWN");
    let push = copies
        .ask("POST", "/v2/team/app/blobs/uploads/", &[], b"")
        .await;
    assert_eq!(push.status, StatusCode::METHOD_NOT_ALLOWED);

    serving.abort();
    drop(serving.await);
    copies.server.collect().await;
    assert_eq!(
        copies.get("/v2/team/app/manifests/1").await.status,
        StatusCode::OK
    );
    assert_eq!(copies.get(&blob).await.body.len(), layer.len());
    let lost = copies.get("/v2/team/other/manifests/1").await;
    assert_eq!(lost.status, StatusCode::FAILED_DEPENDENCY);
    let error = lost.json()["errors"][0]["message"].to_string();
    let reason = format!("{address} does not send one: cannot reach the registry {address}");
    assert!(error.contains(&reason), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_tag_is_checked_each_minute() {
    let original = Registry::open(|_| {});
    let old = original.image("app", "latest", b"old").await;
    let (copies, ..) = cache_of(&original, None).await;
    copies.get("/v2/app/manifests/latest").await;
    let new = original.image("app", "latest", b"new").await;
    for expected in [old, new] {
        copies.clock.0.fetch_add(40_000_000_000, Ordering::Relaxed);
        let answer = copies.get("/v2/app/manifests/latest").await;
        assert_eq!(answer.header("docker-content-digest"), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_that_was_unused_the_longest_makes_room() {
    let original = Registry::open(|_| {});
    let layer = |number: u8| vec![number; 40_000];
    for number in 1..=3 {
        original
            .image("app", &number.to_string(), &layer(number))
            .await;
    }
    let (copies, _, serving) = cache_of(&original, Some(100_000)).await;
    let pulls = async |number: u8| {
        copies.days_pass(1);
        copies.get(&format!("/v2/app/manifests/{number}")).await;
        let path = format!("/v2/app/blobs/{}", Digest::of(&layer(number)));
        copies.get(&path).await.body == layer(number)
    };
    for number in [1, 2, 1, 3] {
        assert!(pulls(number).await, "image {number}");
    }
    serving.abort();
    drop(serving.await);
    assert!(pulls(1).await && !pulls(2).await);
}
