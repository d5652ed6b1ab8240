//! Content with SHA-512 digests.

use std::time::Duration;

use aws_lc_rs::digest::{SHA512, digest};
use serde_json::{Value, json};
use shoal_image::oci::{INDEX, MANIFEST};
use shoal_registry_server::ServerOptions;

use crate::{Answer, Registry};

fn sha512(text: &str) -> String {
    let hex = format!("{:02x?}", digest(&SHA512, text.as_bytes()).as_ref());
    format!("sha512:{}", hex.replace(['[', ',', ' ', ']'], ""))
}

fn descriptor(kind: &str, text: &str) -> Value {
    json!({ "mediaType": kind, "digest": sha512(text), "size": text.len() })
}

async fn post(registry: &Registry, repository: &str, query: &str, body: &str) -> Answer {
    let path = format!("/v2/{repository}/blobs/uploads/?{query}");
    registry.ask("POST", &path, &[], body.as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_are_verified_mounted_and_deleted() {
    let registry = Registry::open(|_| {});
    let name = sha512("layer");
    for query in ["digest-algorithm=md5", &format!("digest={name}")] {
        let refused = post(&registry, "app", query, "other").await;
        assert_eq!(refused.code(), "DIGEST_INVALID");
    }

    let begun = post(&registry, "app", "digest-algorithm=sha512", "").await;
    let place = begun.header("location");
    registry.ask("PATCH", place, &[], b"lay").await;
    let end = format!("{place}?digest={name}");
    let stored = registry.ask("PUT", &end, &[], b"er").await;
    assert_eq!(stored.header("location"), format!("/v2/app/blobs/{name}"));

    let path = format!("/v2/copy/blobs/{name}");
    assert_eq!(registry.get(&path).await.code(), "BLOB_UNKNOWN");
    post(&registry, "copy", &format!("mount={name}&from=app"), "").await;
    let mounted = registry.get(&path).await;
    assert_eq!(mounted.body, "layer");
    assert_eq!(mounted.header("docker-content-digest"), name);

    registry.ask("DELETE", &path, &[], b"").await;
    assert_eq!(registry.get(&path).await.code(), "BLOB_UNKNOWN");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_keeps_its_manifests_their_blobs_and_their_referrers() {
    let tidy = |options: &mut ServerOptions| options.untagged_life = Some(Duration::from_secs(1));
    let registry = Registry::open(tidy);
    let image = json!({
        "schemaVersion": 2,
        "config": registry.blob("app", b"{}").await,
        "layers": [descriptor("any", "layer")],
    });
    let name = sha512(&image.to_string());
    let layer = sha512("layer");
    let early = registry.put("app", &name, MANIFEST, &image).await;
    assert_eq!(early.code(), "MANIFEST_BLOB_UNKNOWN");
    post(&registry, "app", &format!("digest={layer}"), "layer").await;
    let misnamed = registry.put("app", &layer, MANIFEST, &image).await;
    assert_eq!(misnamed.code(), "DIGEST_INVALID");

    // A referrer may come before its subject.
    let subject = descriptor(MANIFEST, &image.to_string());
    let note = json!({ "schemaVersion": 2, "config": image["config"], "subject": subject });
    let note_name = sha512(&note.to_string());
    let stored = registry.put("app", &note_name, MANIFEST, &note).await;
    assert_eq!(stored.header("oci-subject"), name);
    registry.put("app", &name, MANIFEST, &image).await;
    let index = json!({ "schemaVersion": 2, "manifests": [subject] });
    registry.put("app", "1", INDEX, &index).await;

    let registry = registry.restart(tidy).await;
    for _ in 0..2 {
        registry.days_pass(2);
        registry.server.collect().await;
    }
    let path = format!("/v2/app/manifests/{name}");
    let found = registry.get(&path).await;
    assert_eq!(found.json(), image);
    assert_eq!(found.header("docker-content-digest"), name);
    let blob = registry.get(&format!("/v2/app/blobs/{layer}")).await;
    assert_eq!(blob.body, "layer");
    let referrers = registry.get(&format!("/v2/app/referrers/{name}")).await;
    assert_eq!(referrers.json()["manifests"][0]["digest"], note_name);

    registry.ask("DELETE", &path, &[], b"").await;
    assert_eq!(registry.get(&path).await.code(), "MANIFEST_UNKNOWN");
}
