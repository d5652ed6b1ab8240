//! Pulls from a registry or over a line that fails. What fails leaves nothing behind that a later
//! pull could stumble over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use shoal_image::Digest;
use shoal_image::oci::{INDEX, MANIFEST};
use shoal_registry::{PullRequest, RegistryOptions};

use super::node::{Node, layer, noise, options, packed, tar};
use super::server::{Reply, Server, TestLayer, part};

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_line_costs_only_what_was_still_to_come() {
    let size = layer("big", &noise(1, 300_000)).packed.len();
    for (number, ends) in [
        vec![0, 0, 1],
        vec![1, 100_000, 100_000],
        vec![size / 2, size - 1],
        vec![size - 1, size - 1, size - 1],
        vec![size],
    ]
    .into_iter()
    .enumerate()
    {
        let server = Server::start().await;
        let big = layer("big", &noise(1, 300_000));
        let digest = big.digest();
        server.image("app", "1", "amd64", std::slice::from_ref(&big));
        let sent = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&sent);
        let mut ends = ends.clone().into_iter();
        let expected = format!("case {number}");
        server.on_request(move |seen| {
            if !seen.gets(&digest) {
                return None;
            }
            let reply = part(seen, &big.packed);
            let start = size - reply.body.len();
            let cut = ends.next().map(|end| end.saturating_sub(start));
            let length = cut.unwrap_or(usize::MAX).min(reply.body.len());
            count.fetch_add(length, Ordering::Relaxed);
            Some(Reply { cut, ..reply })
        });
        let node = Node::new();
        node.pull(&server.name("app:1")).await.expect(&expected);
        assert_eq!(sent.load(Ordering::Relaxed), size, "{expected}");
        assert_eq!(node.count("partial"), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_and_a_configuration_that_break_off_are_asked_for_again() {
    let server = Server::start().await;
    let one = layer("a", &noise(1, 100));
    let digest = one.digest();
    server.image("app", "1", "amd64", &[one]);
    let broken = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&broken);
    let mut known = BTreeSet::new();
    server.on_request(move |seen| {
        let is_document =
            seen.method == "GET" && seen.path.contains("/app/") && !seen.gets(&digest);
        (is_document && known.insert(seen.path.clone())).then(|| {
            count.fetch_add(1, Ordering::Relaxed);
            Reply {
                cut: Some(10),
                ..Reply::new(200, noise(2, 100))
            }
        })
    });
    Node::new().pull(&server.name("app:1")).await.unwrap();
    assert_eq!(broken.load(Ordering::Relaxed), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_pull_continues_later() {
    let server = Server::start().await;
    let big = layer("big", &noise(2, 2_000_000));
    let digest = big.digest();
    server.image("app", "1", "amd64", std::slice::from_ref(&big));
    let is_stalled = Arc::new(AtomicBool::new(true));
    let (stalls, bytes) = (Arc::clone(&is_stalled), big.packed.clone());
    server.on_request(move |seen| {
        if !seen.gets(&digest) || !stalls.load(Ordering::Relaxed) {
            return None;
        }
        // The pull gets half of the layer, and then has to wait.
        Some(if seen.header("range").is_empty() {
            Reply {
                cut: Some(1_000_000),
                ..part(seen, &bytes)
            }
        } else {
            Reply::error(503, "UNAVAILABLE").header("retry-after", 200)
        })
    });
    let node = Node::new();
    let name = server.name("app:1");
    let request = PullRequest {
        name: name.clone(),
        ..PullRequest::default()
    };
    let mut stream = node.registry.pull(request).await.unwrap();
    // The store keeps a part only if it has 64 KiB.
    while node.images.content().partial_bytes() < 64 << 10 {
        let message = tokio::time::timeout(Duration::from_millis(5), stream.next()).await;
        assert!(!matches!(message, Ok(None)), "the pull has ended");
    }
    drop(stream);

    let node = node.restart().await;
    let kept = node.images.content().partial_bytes();
    assert!(kept >= 64 << 10, "{kept} bytes are left");
    is_stalled.store(false, Ordering::Relaxed);
    node.pull(&name).await.unwrap();
    let seen = server.seen();
    let last = seen.iter().rfind(|seen| seen.gets(&digest)).unwrap();
    let range = last.header("range");
    assert!(range.starts_with(&format!("bytes={kept}-")), "{range}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_failed_pull_has_received_is_kept() {
    let server = Server::start().await;
    let whole = layer("whole", &noise(7, 300_000));
    let other = layer("other", b"1");
    let (digest, missing) = (whole.digest(), other.digest());
    server.image("app", "1", "amd64", &[whole, other]);
    server.on_request(move |seen| {
        // The other layer fails only after this one has arrived.
        seen.gets(&missing)
            .then(|| Reply::error(503, "UNAVAILABLE").header("retry-after", 1))
    });
    let node = Node::with(RegistryOptions {
        max_attempts: 2,
        ..options()
    });
    let name = server.name("app:1");
    assert_eq!(
        node.pull(&name).await.unwrap_err(),
        "unavailable: unavailable"
    );
    server.on_request(|_| None);
    node.pull(&name).await.unwrap();
    let downloads = server
        .seen()
        .iter()
        .filter(|seen| seen.gets(&digest))
        .count();
    assert_eq!(downloads, 1);
}

/// A layer that is here must not vouch for other packed bytes, which a later push would send.
#[tokio::test(flavor = "multi_thread")]
async fn a_packed_layer_must_contain_what_the_image_says() {
    let server = Server::start().await;
    let good = layer("a", b"1");
    let lie = TestLayer {
        unpacked: good.unpacked,
        packed: layer("b", b"2").packed,
    };
    server.image("good", "1", "amd64", &[good]);
    server.image("lie", "1", "amd64", &[lie]);
    let node = Node::new();
    node.pull(&server.name("good:1")).await.unwrap();
    let error = node.pull(&server.name("lie:1")).await.unwrap_err();
    assert!(error.contains("layer verification failed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_cannot_change_places() {
    let server = Server::start().await;
    let (one, two) = (layer("a", b"1"), layer("b", b"2"));
    let swapped = [
        TestLayer {
            unpacked: one.unpacked,
            ..two.clone()
        },
        TestLayer {
            unpacked: two.unpacked,
            ..one.clone()
        },
    ];
    server.image("good", "1", "amd64", &[one, two]);
    server.image("swapped", "1", "amd64", &swapped);
    let node = Node::new();
    node.pull(&server.name("good:1")).await.unwrap();
    let error = node.pull(&server.name("swapped:1")).await.unwrap_err();
    assert!(error.contains("layer verification failed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn registries_may_ignore_or_refuse_ranges() {
    for refuses in [false, true] {
        let server = Server::start().await;
        let big = layer("big", &noise(3, 500_000));
        let digest = big.digest();
        server.image("app", "1", "amd64", std::slice::from_ref(&big));
        let mut cut = Some(200_000);
        server.on_request(move |seen| {
            if !seen.gets(&digest) {
                return None;
            }
            if refuses && !seen.header("range").is_empty() {
                return Some(Reply::new(416, ""));
            }
            Some(Reply {
                cut: cut.take(),
                ..Reply::new(200, big.packed.clone())
            })
        });
        Node::new().pull(&server.name("app:1")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn false_bytes_are_refused_and_forgotten() {
    let server = Server::start().await;
    let one = layer("a", &noise(4, 50_000));
    let digest = one.digest();
    server.image("app", "1", "amd64", std::slice::from_ref(&one));
    let mut false_bytes = one.packed.to_vec();
    false_bytes[25_000] ^= 1;
    let false_bytes = Bytes::from(false_bytes);
    server.on_request(move |seen| {
        seen.gets(&digest)
            .then(|| Reply::new(200, false_bytes.clone()))
    });
    let node = Node::new();
    let name = server.name("app:1");
    let error = node.pull(&name).await.unwrap_err();
    let expected = format!("filesystem layer verification failed for digest {digest}");
    assert!(error.contains(&expected), "{error}");
    node.assert_empty().await;
    server.on_request(|_| None);
    node.pull(&name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_that_was_damaged_on_disk_is_fetched_again() {
    let server = Server::start().await;
    let one = layer("a", &noise(5, 50_000));
    server.image("app", "1", "amd64", std::slice::from_ref(&one));
    let node = Node::new();
    let path = node
        .host
        .path()
        .join("image/partial")
        .join(one.digest().hex());
    std::fs::write(path, vec![7; 20_000]).unwrap();
    node.pull(&server.name("app:1")).await.unwrap();
}

/// Hostile layers and manifests leave the store as it was.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_images_leave_nothing() {
    let server = Server::start().await;
    let good = layer("a", b"1");
    let not_tar = packed(&noise(6, 5000));
    let other = TestLayer {
        unpacked: Digest::of(b"other"),
        ..good.clone()
    };
    let truncated = TestLayer {
        unpacked: good.unpacked,
        packed: good.packed.slice(..good.packed.len() - 9),
    };
    server.image("not-tar", "1", "amd64", &[good.clone(), not_tar]);
    server.image("path", "1", "amd64", &[packed(&tar(&[("../x", b"1")]))]);
    server.image("other", "1", "amd64", &[other]);
    server.image("truncated", "1", "amd64", &[truncated]);

    let huge = " ".repeat(5 << 20);
    let confused = r#"{"schemaVersion":2,"manifests":[],"layers":[]}"#;
    let old = r#"{"schemaVersion":1,"fsLayers":[],"history":[]}"#;
    for (name, kind, text) in [
        ("huge", MANIFEST, huge.as_str()),
        ("confused", MANIFEST, confused),
        ("old", MANIFEST, old),
        ("html", INDEX, "<html>"),
        ("empty", INDEX, r#"{"schemaVersion":2,"manifests":[]}"#),
    ] {
        server.manifest(name, "1", kind, text.to_owned());
    }
    let mut helm = server.blob("{}");
    helm["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into();
    let text = serde_json::json!({ "schemaVersion": 2, "config": helm, "layers": [] });
    server.manifest("helm", "1", MANIFEST, text.to_string());

    let node = Node::new();
    for (name, expected) in [
        ("not-tar", ""),
        ("path", ""),
        ("other", "layer verification failed"),
        ("truncated", ""),
        ("huge", "more than 4194304 bytes"),
        ("confused", "both an index and a manifest"),
        ("old", "schema version 1 is not supported"),
        ("html", "invalid manifest"),
        ("empty", "no matching manifest"),
        ("helm", "is not a container image"),
    ] {
        let error = node
            .pull(&server.name(&format!("{name}:1")))
            .await
            .unwrap_err();
        assert!(error.contains(expected), "{name}: {error}");
        node.assert_empty().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_registry_is_asked_again() {
    let server = Server::start().await;
    let one = layer("a", b"1");
    server.image("app", "1", "amd64", &[one]);
    let mut refused = std::collections::HashSet::new();
    server.on_request(move |seen| {
        let is_new = refused.insert((seen.method.clone(), seen.path.clone()));
        (is_new && seen.path != "/v2/")
            .then(|| Reply::error(429, "TOOMANYREQUESTS").header("retry-after", 0))
    });
    Node::new().pull(&server.name("app:1")).await.unwrap();

    server.on_request(|_| Some(Reply::error(429, "TOOMANYREQUESTS").header("retry-after", 4000)));
    let error = Node::new().pull(&server.name("app:1")).await.unwrap_err();
    assert!(error.starts_with("too many requests"), "{error}");
}

/// Nonsense in a header ends with an error, not with a stream that looks like success.
#[tokio::test(flavor = "multi_thread")]
async fn waits_and_lists_end() {
    let server = Server::start().await;
    let mut waits = [1, u64::MAX].into_iter();
    server.on_request(move |_| {
        let wait = waits.next().unwrap_or(u64::MAX);
        Some(Reply::error(429, "TOOMANYREQUESTS").header("retry-after", wait))
    });
    assert!(Node::new().pull(&server.name("app:1")).await.is_err());

    let mut page = 0;
    server.on_request(move |seen| {
        page += 1;
        let link = format!("</v2/app/tags/list?last={page}>; rel=\"next\"");
        let is_list = seen.path.ends_with("tags/list");
        is_list.then(|| Reply::new(200, "{}").header("link", link))
    });
    let request = PullRequest {
        name: server.name("app"),
        all_tags: true,
        ..PullRequest::default()
    };
    assert!(Node::new().registry.pull(request).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_end() {
    let server = Server::start().await;
    server.on_request(|seen| Some(Reply::new(307, "").header("location", seen.path.clone())));
    let error = Node::new().pull(&server.name("app:1")).await.unwrap_err();
    assert!(error.contains("invalid redirect"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remains_of_a_failed_pull_count_until_they_are_pruned() {
    let server = Server::start().await;
    let big = layer("a", &noise(9, 3_000_000));
    let digest = big.digest();
    server.image("app", "1", "amd64", std::slice::from_ref(&big));
    let mut cut = Some(1_000_000);
    server.on_request(move |seen| {
        seen.gets(&digest).then(|| match cut.take() {
            Some(length) => Reply {
                cut: Some(length),
                ..Reply::new(200, big.packed.clone())
            },
            None => Reply::error(404, "BLOB_UNKNOWN"),
        })
    });
    let node = Node::new();
    node.pull(&server.name("app:1")).await.unwrap_err();
    let bytes = node.images.layers_usage().bytes;
    assert!((500_000..=1_000_000).contains(&bytes), "{bytes}");

    // The download protects its file for a moment after the pull has failed.
    let pruning = async {
        loop {
            let report = node.images.prune(&Default::default()).await.unwrap();
            if report.space_reclaimed > 0 {
                return report;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let report = tokio::time::timeout(Duration::from_secs(60), pruning).await;
    let report = report.expect("the remains are never pruned");
    assert!((bytes..=1_000_000).contains(&report.space_reclaimed));
    let deleted = report.images_deleted.unwrap();
    assert_eq!(deleted[0].deleted, Some(digest.to_string()));
    assert_eq!(node.images.layers_usage().bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_in_place_of_a_manifest_is_named_by_its_type() {
    let server = Server::start().await;
    let page =
        Reply::new(200, "<html>Log in</html>").header("content-type", "text/html; charset=utf-8");
    server.on_request(move |_| Some(page.clone()));
    let node = Node::new();
    for name in ["app:1".to_owned(), format!("app@sha256:{}", "1".repeat(64))] {
        let error = node.pull(&server.name(&name)).await.unwrap_err();
        assert!(
            error.contains("\"text/html\" in place of a manifest"),
            "{error}"
        );
    }
}
