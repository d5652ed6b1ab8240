//! Tests that damaged images are found and restored.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use shoal_image::reference::Reference;
use shoal_image::snapshot::PrepareOptions;
use shoal_image::{Damage, Depth, Digest, ImageRemoveOptions, Part};
use shoal_model::Filters;

use super::support::{Archive, Fixture, archive, within_seconds};

fn files() -> Vec<u8> {
    let archive = Archive::default().dir("etc").file("etc/hello", b"hello");
    let archive = archive.file("etc/empty", b"").link("etc/link", "hello");
    archive.hard_link("etc/second", "etc/hello").bytes()
}

impl Fixture {
    fn layer(&self, name: &str) -> (Digest, PathBuf) {
        let layer = self.store.resolve(name).unwrap().layers[0];
        (layer, self.store.layers().files_path(&layer))
    }

    fn check(&self, name: &str, depth: Depth) -> Vec<Damage> {
        let id = self.store.resolve(name).unwrap().id;
        self.store.check(&id, depth, &mut BTreeSet::new())
    }
}

fn damaged(layer: Digest, restored: bool) -> Vec<Damage> {
    let part = Part::Layer;
    vec![Damage {
        part,
        digest: layer,
        restored,
    }]
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_properties_and_missing_names_are_restored_from_the_layer_itself() {
    let fixture = Fixture::new();
    fixture.import("app", &files(), &[]).await;
    let (layer, root) = fixture.layer("app");
    assert!(fixture.check("app", Depth::Full).is_empty());

    fs::remove_file(root.join("etc/empty")).unwrap();
    fs::remove_file(root.join("etc/link")).unwrap();
    fs::remove_file(root.join("etc/second")).unwrap();
    fs::write(root.join("etc/foreign"), "1").unwrap();
    fs::set_permissions(root.join("etc"), fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(fixture.check("app", Depth::Quick), damaged(layer, true));
    assert_eq!(fs::read(root.join("etc/empty")).unwrap(), b"");
    assert_eq!(
        fs::read_link(root.join("etc/link")).unwrap(),
        PathBuf::from("hello")
    );
    assert_eq!(fs::read(root.join("etc/second")).unwrap(), b"hello");
    assert!(!root.join("etc/foreign").exists());
    let mode = fs::metadata(root.join("etc")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o755);
    assert!(fixture.check("app", Depth::Full).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_layer_that_deletes_a_file_is_intact() {
    let fixture = Fixture::new();
    let archive = Archive::default().dir("etc").file("etc/.wh.gone", b"");
    fixture.import("app", &archive.bytes(), &[]).await;
    let (layer, root) = fixture.layer("app");

    // The clock of file times advances in steps. A copy changes the status of all files.
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    let mode = fs::metadata(&root).unwrap().permissions();
    fs::set_permissions(&root, mode).unwrap();
    assert!(fixture.store.layers().is_touched(&layer));
    assert_eq!(fixture.check("app", Depth::Full), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_contents_are_restored_from_the_packed_copy() {
    let fixture = Fixture::new();
    fixture.import("app", &files(), &[]).await;
    let (layer, root) = fixture.layer("app");
    let reference = Reference::parse("app:latest").unwrap();
    let packed = fixture.store.packed(&reference, None).unwrap();
    let copy = packed.blobs[0].descriptor.digest;
    drop(packed);

    let mounted = fs::File::open(root.join("etc")).unwrap();
    fs::write(root.join("etc/hello"), "hellO").unwrap();
    assert_eq!(fixture.check("app", Depth::Quick), damaged(layer, true));
    assert_eq!(fs::read(root.join("etc/hello")).unwrap(), b"hello");
    let same = (
        mounted.metadata().unwrap(),
        fs::metadata(root.join("etc")).unwrap(),
    );
    use std::os::unix::fs::MetadataExt;
    assert_eq!(
        same.0.ino(),
        same.1.ino(),
        "containers see the restored files"
    );

    let path = fixture
        .host
        .path()
        .join("image/blobs/sha256")
        .join(copy.hex());
    fs::write(&path, "damaged").unwrap();
    let found = fixture.check("app", Depth::Full);
    assert_eq!(
        (found[0].part, found[0].restored),
        (Part::PackedLayer, true)
    );
    assert!(!path.exists());
    // The next push packs the layer again.
    let again = fixture.store.packed(&reference, None).unwrap();
    assert_eq!(again.blobs[0].descriptor.digest, copy);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_whose_layer_is_lost_stays_until_it_is_loaded_again() {
    let mut fixture = Fixture::new();
    fixture.import("app:1", &files(), &[]).await;
    let archive = fixture.save(&["app:1"]).await;
    let (layer, root) = fixture.layer("app:1");
    within_seconds(10, || fixture.store.is_synced()).await;

    fs::remove_dir_all(root.parent().unwrap()).unwrap();
    fixture.reopen();
    assert_eq!(fixture.tags(), ["app:1"]);
    assert_eq!(fixture.check("app:1", Depth::Quick), damaged(layer, false));
    let snapshots = fixture.store.snapshots();
    let prepare = || snapshots.prepare("c", &[layer], PrepareOptions::default());
    let refused = prepare().unwrap_err().message;
    assert!(refused.starts_with("No such image layer"), "{refused}");

    fixture.load(&archive).await.unwrap();
    assert!(fixture.check("app:1", Depth::Full).is_empty());
    prepare().unwrap();
    assert_eq!(fs::read(root.join("etc/hello")).unwrap(), b"hello");
    snapshots.remove("c").unwrap();
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_without_its_record_is_refused_until_a_check_restores_it() {
    let mut fixture = Fixture::new();
    fixture.import("app:1", &files(), &[]).await;
    let (layer, root) = fixture.layer("app:1");
    within_seconds(10, || fixture.store.is_synced()).await;
    let entries = fixture.store.layers().record(&layer).unwrap().entries;

    fs::write(root.with_file_name("layer.json"), "").unwrap();
    fixture.reopen();
    let snapshots = fixture.store.snapshots();
    let prepare = || snapshots.prepare("c", &[layer], PrepareOptions::default());
    let refused = prepare().unwrap_err().message;
    assert!(refused.starts_with("No such image layer"), "{refused}");

    assert_eq!(fixture.check("app:1", Depth::Quick), damaged(layer, true));
    let restored = fixture.store.layers().record(&layer).unwrap();
    assert_eq!(restored.entries, entries);
    prepare().unwrap();
    assert_eq!(fs::read(root.join("etc/hello")).unwrap(), b"hello");
    snapshots.remove("c").unwrap();
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_image_is_named_before_its_archive_begins() {
    let fixture = Fixture::new();
    fixture.import("app:1", &files(), &[]).await;
    let (layer, root) = fixture.layer("app:1");
    fs::write(root.join("etc/hello"), "hellO").unwrap();
    let reference = Reference::parse("app:1").unwrap();
    let names = ["app:1".to_owned()];
    for error in [
        fixture.store.save(&names, None).await.err().unwrap(),
        fixture.store.packed(&reference, None).unwrap_err(),
    ] {
        let expected = format!("the layer {} of the image app:1 is damaged", layer.short());
        assert!(error.message.starts_with(&expected), "{error:?}");
        assert!(
            error.message.contains("'shoal image verify app:1'"),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_gets_the_intact_copy_of_a_layer() {
    let fixture = Fixture::new();
    fixture.import("app:1", &files(), &[]).await;
    let reference = Reference::parse("app:1").unwrap();
    let packed = fixture.store.packed(&reference, None).unwrap();
    let copy = packed.blobs[0].descriptor.digest;
    drop(packed);
    let path = fixture
        .host
        .path()
        .join("image/blobs/sha256")
        .join(copy.hex());

    // First the packed copy is damaged, and then the unpacked one.
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let archive = fixture.save(&["app:1"]).await;
    let other = Fixture::new();
    other.load(&archive).await.unwrap();
    assert!(other.check("app:1", Depth::Full).is_empty());

    drop(fixture.store.packed(&reference, None).unwrap());
    let (_, root) = fixture.layer("app:1");
    fs::write(root.join("etc/hello"), "hellO").unwrap();
    let archive = fixture.save(&["app:1"]).await;
    other.load(&archive).await.unwrap();
    assert_eq!(fs::read(root.join("etc/hello")).unwrap(), b"hello");
}

/// Imports `app:1` and `other`, and waits until the disk has them. Returns the ID of `app:1` and the path of its
/// configuration.
async fn two_images(fixture: &Fixture) -> (Digest, PathBuf) {
    let id = fixture.import("app:1", &files(), &["LABEL keep=1"]).await;
    fixture.import("other", &archive(&[("a", b"1")]), &[]).await;
    within_seconds(10, || fixture.store.is_synced()).await;
    fixture.store.flush();
    let blobs = fixture.host.path().join("image/blobs/sha256");
    (id, blobs.join(id.hex()))
}

/// Changes the stored catalog.
fn edit_catalog(fixture: &Fixture, edit: impl FnOnce(&mut serde_json::Value)) {
    let path = fixture.host.path().join("image/catalog.json");
    let mut stored = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    edit(&mut stored);
    fs::write(path, stored.to_string()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_without_its_configuration_keeps_its_name_and_layers() {
    for is_old_catalog in [false, true] {
        let mut fixture = Fixture::new();
        let (id, path) = two_images(&fixture).await;
        let intact = fs::read(&path).unwrap();
        fs::write(&path, "{}").unwrap();
        if is_old_catalog {
            edit_catalog(&fixture, |stored| {
                stored["images"][id.to_string()] = serde_json::json!({})
            });
        }
        fixture.reopen();
        let refused = fixture.store.resolve("app:1").unwrap_err().message;
        assert!(refused.contains("'shoal image verify app:1'"), "{refused}");
        assert!(
            fixture
                .store
                .save(&["app:1".to_owned()], None)
                .await
                .is_err()
        );
        assert!(!fixture.store.can_offer("app:1"));
        let check = |fixture: &Fixture| {
            let found = fixture.store.check(&id, Depth::Full, &mut BTreeSet::new());
            Vec::from_iter(found.iter().map(|one| (one.part, one.restored)))
        };
        assert_eq!(check(&fixture), [(Part::Configuration, false)]);

        // The prune writes the catalog.
        let filters = Filters::default()
            .with("dangling", "false")
            .with("label!", "keep");
        fixture.store.prune(&filters).await.unwrap();
        fixture.reopen();
        assert_eq!(fixture.tags(), ["app:1"]);

        fs::write(&path, intact).unwrap();
        assert_eq!(check(&fixture), [(Part::Configuration, true)]);
        assert_eq!(check(&fixture), []);
        assert!(
            fixture
                .store
                .resolve("app:1")
                .unwrap()
                .config
                .labels
                .is_some()
        );
        assert_eq!(fixture.store.layers_usage().count, 1);
        fixture.assert_clean();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_without_its_configuration_can_be_loaded_again_or_removed() {
    let mut fixture = Fixture::new();
    let (id, path) = two_images(&fixture).await;
    let saved = fixture.save(&["app:1"]).await;
    fs::remove_file(&path).unwrap();
    fixture.reopen();
    fixture.load(&saved).await.unwrap();
    assert_eq!(fixture.store.resolve("app:1").unwrap().id, id);

    within_seconds(10, || fixture.store.is_synced()).await;
    fs::remove_file(&path).unwrap();
    fixture.reopen();
    fixture
        .store
        .remove("app:1", ImageRemoveOptions::default())
        .await
        .unwrap();
    assert_eq!(fixture.store.layers_usage().count, 1);
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_that_was_lost_when_the_machine_stopped_takes_its_image_along() {
    let mut fixture = Fixture::new();
    let (id, path) = two_images(&fixture).await;
    fs::write(path, "").unwrap();
    edit_catalog(&fixture, |stored| {
        stored["unsynced"] = serde_json::json!([id]);
        stored["boot"] = "an earlier one".into();
    });
    fixture.reopen();
    assert_eq!(fixture.tags(), ["other:latest"]);
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn images_that_are_newer_than_the_catalog_stay_if_they_are_whole() {
    let mut fixture = Fixture::new();
    fixture.import("old", &archive(&[("old", b"1")]), &[]).await;
    within_seconds(10, || fixture.store.is_synced()).await;
    fixture.store.flush();
    let catalog = fixture.host.path().join("image/catalog.json");
    let older = fs::read(&catalog).unwrap();
    let (id, _) = two_images(&fixture).await;
    fs::write(fixture.layer("other").1.join("a"), "").unwrap();

    fs::write(catalog, older).unwrap();
    fixture.reopen();
    assert_eq!(fixture.tags(), ["old:latest"]);
    assert_eq!(fixture.check(&id.hex(), Depth::Full), []);
    assert_eq!(fixture.store.count(), 2);
    fixture.assert_clean();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_digest_of_an_image_comes_back_with_its_files() {
    let mut fixture = Fixture::new();
    let (id, path) = two_images(&fixture).await;
    let tag = Reference::parse("app:1").unwrap();
    drop(fixture.store.packed(&tag, None).unwrap());
    within_seconds(10, || fixture.store.is_synced()).await;
    let (blobs, away) = (path.parent().unwrap(), fixture.host.path().join("away"));
    fs::rename(blobs, &away).unwrap();
    fixture.reopen();

    for file in fs::read_dir(away).unwrap().flatten() {
        fs::rename(file.path(), blobs.join(file.file_name())).unwrap();
    }
    assert!(
        fixture
            .store
            .check(&id, Depth::Full, &mut BTreeSet::new())
            .iter()
            .all(|one| one.restored)
    );
    fixture.reopen();
    assert!(fixture.store.has_manifest(&tag));
    assert_eq!(fixture.check("other", Depth::Full), []);
}
