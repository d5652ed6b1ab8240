//! Platforms and manifests of images that never were in a registry.

use futures::StreamExt;
use serde_json::Value;
use shoal_image::ImageRemoveOptions;
use shoal_image::oci::platform::Platform;
use shoal_model::{ImageListOptions, ManifestKind};

use super::support::{Fixture, archive, stream};

/// Returns the content of a file in a tar archive.
fn file(archive: &[u8], path: &str) -> Vec<u8> {
    let mut archive = tar::Archive::new(archive);
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let mut entry = entries
        .find(|entry| entry.path().unwrap().to_str() == Some(path))
        .unwrap();
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut entry, &mut bytes).unwrap();
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_image_has_the_manifest_of_its_archive() {
    let fixture = Fixture::new();
    let root = archive(&[("a", b"12345")]);
    fixture.import("app:v1", &root, &[]).await;
    let index = file(&fixture.save(&["app:v1"]).await, "index.json");
    let index: Value = serde_json::from_slice(&index).unwrap();

    let options = ImageListOptions {
        manifests: true,
        ..ImageListOptions::default()
    };
    let listed = fixture.store.list(&options).unwrap().remove(0);
    let descriptor = listed.descriptor.unwrap();
    assert_eq!(index["manifests"][0]["digest"], *descriptor.digest);
    assert_eq!(index["manifests"][0]["size"], descriptor.size);
    let [manifest] = &listed.manifests.unwrap()[..] else {
        panic!("an imported image has one manifest");
    };
    assert_eq!(manifest.id, descriptor.digest);
    assert!(manifest.available && manifest.kind == ManifestKind::Image);
    let data = manifest.image_data.as_ref().unwrap();
    assert_eq!(data.size.unpacked, 5);
    assert_eq!(
        data.platform.architecture,
        Platform::host().architecture,
        "the platform is that of the configuration"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_selects_images_of_an_archive() {
    let fixture = Fixture::new();
    let root = archive(&[("a", b"12345")]);
    fixture.import("app:v1", &root, &[]).await;
    let saved = fixture.save(&["app:v1"]).await;
    let other = Platform::parse("linux/mips64le");
    let names = ["app:v1".to_owned()];
    let error = fixture
        .store
        .save(&names, Some(&other))
        .await
        .err()
        .unwrap();
    assert_eq!(
        error.message,
        "image with reference app:v1 was found but does not provide the specified platform \
         (linux/mips64le)"
    );
    let options = ImageRemoveOptions::default();
    fixture.store.remove("app:v1", options).await.unwrap();

    let load = async |platform| {
        let loaded = fixture.store.load(stream(&saved), true, Some(platform));
        let messages: Vec<_> = loaded.collect().await;
        messages.last().and_then(|last| last.error.clone())
    };
    assert_eq!(
        load(other).await.unwrap(),
        "the archive contains no image for linux/mips64le"
    );
    fixture.assert_clean();
    assert_eq!(load(Platform::host()).await, None);
    assert_eq!(fixture.tags(), ["app:v1"]);
}
