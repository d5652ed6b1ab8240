//! Images that clients send for stacks.

use std::time::Duration;

use serde_json::{Value, json};
use shoal_image::reference::Reference;
use shoal_image::store::sent;
use shoal_image::{BuiltImage, Digest};
use shoal_proto::id::ClusterId;

use super::support::{Fixture, archive, stream};

const HOUR: Duration = Duration::from_secs(3600);

fn layer(text: &str) -> Vec<u8> {
    archive(&[("file", text.as_bytes())])
}

fn config(layers: &[&[u8]]) -> Value {
    let digests = Vec::from_iter(layers.iter().map(|layer| Digest::of(layer)));
    json!({"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": digests}})
}

fn path(layer: &[u8]) -> String {
    format!("layers/{}", Digest::of(layer).hex())
}

/// Sends `web:1`, and returns its name or the error.
async fn send(
    host: &Fixture,
    stack: &str,
    config: &Value,
    entries: &[(&str, &[u8])],
) -> Result<String, String> {
    let config = config.to_string();
    let files = [&[("config.json", config.as_bytes())], entries].concat();
    let name = host.store.receive(stack, "web:1", stream(&archive(&files)));
    let name = name.await.map_err(|failure| failure.message)?;
    Ok(name.to_string())
}

async fn send_whole(host: &Fixture, stack: &str, layer: &[u8]) -> String {
    let entries = [(&*path(layer), layer)];
    send(host, stack, &config(&[layer]), &entries)
        .await
        .unwrap()
}

#[test]
fn no_two_stacks_share_a_name() {
    let stacks = [
        "shop",
        "Shop",
        "shop_eu",
        "shop_",
        "shop/web",
        "hex.53686f70",
    ];
    for stack in stacks {
        let name = Reference::parse(&(sent::prefix(stack) + "web")).unwrap();
        let owners = stacks.iter().filter(|one| sent::belongs_to(&name, one));
        assert_eq!(Vec::from_iter(owners), [&stack]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_layers_of_the_own_stack_may_be_omitted() {
    let host = Fixture::new();
    let base = layer("secret");
    let top = layer("top");
    let first = send_whole(&host, "shop", &base).await;
    assert!(first.starts_with("stack.invalid/shop/web:1-"), "{first}");
    assert!(host.store.layers_of_stack("blog").is_empty());

    let both = config(&[&base, &top]);
    let only_top = [(&*path(&top), &*top)];
    let omitted = send(&host, "blog", &both, &only_top).await.unwrap_err();
    assert!(omitted.contains("the archive lacks the layer"), "{omitted}");

    let forged = [(&*path(&base), &*top), only_top[0]];
    let refusal = send(&host, "blog", &both, &forged).await.unwrap_err();
    assert!(refusal.contains(&Digest::of(&base).hex()), "{refusal}");
    assert_eq!(host.store.layers_usage().count, 1);

    let second = send(&host, "shop", &both, &only_top).await.unwrap();
    assert_ne!(first, second);
    assert_eq!(host.store.resolve(&first).unwrap().layers.len(), 1);
    assert_eq!(host.store.resolve(&second).unwrap().layers.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_can_use_an_image_only_by_its_name() {
    let host = Fixture::new();
    let files = layer("same");
    let shop = send_whole(&host, "shop", &files).await;
    let blog = send_whole(&host, "blog", &files).await;
    assert_eq!(send_whole(&host, "shop", &files).await, shop);
    assert_eq!(host.store.count(), 2);

    let image = host.store.resolve(&shop).unwrap();
    image.check_service_name(&shop).unwrap();
    for name in [&blog, &image.id.to_string(), &image.id.short(), "web:1"] {
        let refusal = image.check_service_name(name).unwrap_err();
        assert!(refusal.message.contains("was sent for the stack shop"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_names_and_archives_leave_nothing() {
    let host = Fixture::new();
    let files = layer("text");
    let own = (&*path(&files), &*files);
    for entries in [[own, own], [own, ("manifest.json", b"[]".as_slice())]] {
        let refusal = send(&host, "shop", &config(&[&files]), &entries).await;
        assert!(refusal.unwrap_err().contains("unexpected entry"));
    }

    let mut respelled = config(&[&files]);
    respelled["config"] = json!({"labels": {"io.shoal.sent-for": "blog"}});
    let refusal = send(&host, "shop", &respelled, &[own]).await;
    assert!(refusal.unwrap_err().contains("in another way"));

    let empty = archive(&[("config.json", config(&[]).to_string().as_bytes())]);
    for (name, bytes, cause) in [
        ("web", &files, "must begin with config.json"),
        ("", &empty, "invalid image name"),
        ("../blog/web", &empty, "invalid image name"),
        (&format!("web@{}", Digest::of(b"")), &empty, "the digest"),
        (&format!("web:{}", "a".repeat(128)), &empty, "too long"),
    ] {
        let refusal = host.store.receive("shop", name, stream(bytes)).await;
        assert!(refusal.unwrap_err().message.contains(cause), "{name}");
    }
    assert_eq!(host.store.count(), 0);
    assert_eq!(host.store.layers_usage().count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_images_expire() {
    let host = Fixture::new();
    host.import("admin:1", &layer("admin"), &[]).await;
    let mut names = Vec::new();
    for version in 0..13 {
        host.clock.advance(Duration::from_secs(1));
        names.push(send_whole(&host, "shop", &layer(&version.to_string())).await);
    }
    host.store.protect(vec![names[0].clone()]);
    let expire = async || {
        let needed = vec![names[1].clone()];
        host.store.remove_expired(needed).await.unwrap()
    };
    assert!(expire().await.is_empty());

    host.clock.advance(2 * HOUR);
    assert_eq!(expire().await, [names[2].clone()]);

    host.clock.advance(7 * 24 * HOUR);
    assert_eq!(expire().await.len(), 10);
    let mut left = vec!["admin:1".to_owned(), names[0].clone(), names[1].clone()];
    left.sort();
    assert_eq!(host.tags(), left);
    assert_eq!(host.store.layers_usage().count, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_is_sent_again_waits_for_its_next_deployment() {
    let mut host = Fixture::new();
    let cluster = ClusterId::from_bits(1);
    send_whole(&host, "shop", &layer("one")).await;
    let unmarked = host.store.cluster_images();
    let noted = host.store.note_deployed(unmarked.clone(), cluster);
    noted.await.unwrap();
    host.store.flush();
    host.reopen();
    let listed = host.store.cluster_images().remove(0);
    assert_eq!((listed.deployed_in, listed.is_held), (Some(cluster), false));

    host.clock.advance(HOUR);
    send_whole(&host, "shop", &layer("one")).await;
    assert_eq!(host.store.remove_cluster_image(listed).await.unwrap(), None);
    host.store.note_deployed(unmarked, cluster).await.unwrap();
    let listed = host.store.cluster_images().remove(0);
    assert_eq!(listed.deployed_in, None);

    let layers = host.store.remove_cluster_image(listed).await.unwrap();
    assert_eq!(layers, Some([Digest::of(&layer("one"))].into()));
    assert_eq!(host.store.layers_usage().count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_gets_only_builds_without_a_tag_that_nobody_has_loaded() {
    let host = Fixture::new();
    let base = host.import("base:1", &layer("base"), &[]).await;
    let layers = &host.store.resolve(&base.to_string()).unwrap().layers;
    let build = |author: &str| {
        let config = json!({"os": "linux", "architecture": "amd64", "author": author});
        let image = BuiltImage {
            config: config.as_object().unwrap().clone(),
            layers: layers.clone(),
            ..BuiltImage::default()
        };
        let names = vec![Reference::parse("app:1").unwrap()];
        host.store.add_built(vec![image], names, None).unwrap().0.id
    };
    let nameless = build("nameless");
    let loaded = build("loaded");
    host.load(&host.save(&["app:1"]).await).await.unwrap();
    let tagged = build("tagged");

    let listed = host.store.cluster_images();
    assert_eq!(listed.len(), 2);
    for image in listed {
        host.store.remove_cluster_image(image).await.unwrap();
    }
    let is_left = |id: Digest| host.store.id_of(&id.to_string()).is_ok();
    assert_eq!(
        [base, nameless, loaded, tagged].map(is_left),
        [true, false, true, true]
    );
}
