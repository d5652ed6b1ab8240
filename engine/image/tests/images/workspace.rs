//! Tests of the files of build steps. Most of them run with both snapshot drivers.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use serde_json::json;
use serde_json::value::RawValue;
use shoal_engine_sys::fs::{self, Directory, attribute, handle_path, set_attribute};
use shoal_host::remap::{ACL_ATTRIBUTES, IdMap, IdRange, MountNamespace};
use shoal_image::layer::LayerPin;
use shoal_image::layer::stream::Limits;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::snapshot::SnapshotDriver;
use shoal_image::{
    Attestation, BuiltImage, Compression, Digest, ImageRemoveOptions, ImageStore,
    ImageStoreOptions, LayerForm, Packing, Workspace,
};
use shoal_kit::clock::ManualClock;
use shoal_model::{Filters, ImageListOptions};
use shoal_proto::time::Timestamp;

use super::support::Archive;

struct Fixture {
    host: tempfile::TempDir,
    driver: SnapshotDriver,
    store: ImageStore,
}

impl Fixture {
    fn new(driver: SnapshotDriver) -> Self {
        let host = tempfile::tempdir().unwrap();
        let store = open(host.path(), driver);
        Self {
            host,
            driver,
            store,
        }
    }

    fn add(&self, archive: Archive) -> LayerPin {
        self.store.layers().add(&archive.bytes()[..], None).unwrap()
    }

    /// Returns a description of all files that the layers have together.
    fn files(&self, layers: &[Digest]) -> BTreeMap<String, String> {
        let view = self.store.open_tree(layers).unwrap();
        let mut files = BTreeMap::new();
        list(&path_of(view.directory()), Path::new(""), &mut files);
        files
    }

    fn staging(&self) -> usize {
        let path = self.host.path().join("image/staging");
        std::fs::read_dir(path).unwrap().count()
    }

    fn assert_true_archive(&self, layer: &LayerPin) {
        let digest = &layer.record().digest;
        let mut archive = Vec::new();
        let layers = self.store.layers();
        layers.write_tar(digest, &mut archive).unwrap();
        assert_eq!(archive.len() as u64, layer.record().tar_bytes);
        let files = || {
            let mut files = BTreeMap::new();
            list(&layers.files_path(digest), Path::new(""), &mut files);
            files
        };
        let before = files();
        layers.renew(digest).unwrap();
        assert_eq!(
            files(),
            before,
            "the archive has other files than the layer"
        );
    }
}

fn open(host: &Path, driver: SnapshotDriver) -> ImageStore {
    let options = ImageStoreOptions {
        root: host.join("image"),
        clock: Arc::new(ManualClock::at(Timestamp::from_seconds(1_700_000_000))),
    };
    ImageStore::open_with(options, Limits::default(), Some(driver)).unwrap()
}

fn path_of(directory: &Directory) -> PathBuf {
    handle_path(std::os::fd::AsFd::as_fd(directory))
}

fn list(root: &Path, below: &Path, files: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(root.join(below)).unwrap() {
        let path = below.join(entry.unwrap().file_name());
        let found = root.join(&path).symlink_metadata().unwrap();
        let kind = found.file_type();
        let content = if kind.is_symlink() {
            let target = std::fs::read_link(root.join(&path)).unwrap();
            format!("-> {}", target.display())
        } else if kind.is_dir() {
            list(root, &path, files);
            "/".to_owned()
        } else if kind.is_file() {
            std::fs::read_to_string(root.join(&path)).unwrap()
        } else if kind.is_fifo() {
            "fifo".to_owned()
        } else {
            "other".to_owned()
        };
        let (mode, uid, gid) = (found.mode() & 0o7777, found.uid(), found.gid());
        let text = format!("{mode:o} {uid}:{gid} {content}");
        files.insert(path.display().to_string(), text);
    }
}

fn base() -> Archive {
    Archive::default()
        .dir("etc")
        .file("etc/kept", b"kept")
        .file("etc/changed", b"before")
        .file("etc/removed", b"removed")
        .dir("old")
        .file("old/file", b"old")
        .link("away", "/old")
}

fn change(root: &Path) {
    std::fs::write(root.join("etc/changed"), "after").unwrap();
    std::fs::remove_file(root.join("etc/removed")).unwrap();
    std::fs::remove_dir_all(root.join("old")).unwrap();
    std::fs::create_dir(root.join("old")).unwrap();
    std::fs::write(root.join("old/new"), "new").unwrap();
    std::fs::create_dir_all(root.join("new/deep")).unwrap();
    std::fs::write(root.join("new/program"), "elf").unwrap();
    chown(root.join("new/program"), Some(7), Some(8)).unwrap();
    let mode = std::fs::Permissions::from_mode(0o4751);
    std::fs::set_permissions(root.join("new/program"), mode).unwrap();
    std::fs::hard_link(root.join("new/program"), root.join("new/same")).unwrap();
    symlink("program", root.join("new/link")).unwrap();
    let directory = Directory::open(&root.join("new")).unwrap();
    directory
        .make_special(OsStr::new("pipe"), fs::FileKind::Fifo, 0o600, (0, 0))
        .unwrap();
    let program = directory.open_file(Path::new("program")).unwrap();
    assert!(fs::set_attribute(&program, OsStr::new("user.note"), b"yes").unwrap());
}

#[test]
fn changes_become_a_layer() {
    for driver in [SnapshotDriver::Overlay, SnapshotDriver::Copy] {
        let fixture = Fixture::new(driver);
        let base = fixture.add(base());
        let mut workspace = Workspace::new(&fixture.store, &[base.record().digest]).unwrap();
        change(&path_of(workspace.root().unwrap()));
        let layer = workspace.adopt().unwrap().unwrap();

        let layers = [base.record().digest, layer.record().digest];
        let expected = [
            ("away", "777 0:0 -> /old"),
            ("etc", "755 0:0 /"),
            ("etc/changed", "644 0:0 after"),
            ("etc/kept", "644 0:0 kept"),
            ("new", "755 0:0 /"),
            ("new/deep", "755 0:0 /"),
            ("new/link", "777 0:0 -> program"),
            ("new/pipe", "600 0:0 fifo"),
            ("new/program", "4751 7:8 elf"),
            ("new/same", "4751 7:8 elf"),
            ("old", "755 0:0 /"),
            ("old/new", "644 0:0 new"),
        ];
        let expected = expected.map(|(path, text)| (path.to_owned(), text.to_owned()));
        assert_eq!(
            fixture.files(&layers),
            BTreeMap::from(expected),
            "{driver:?}"
        );
        fixture.assert_true_archive(&layer);
        assert_eq!(
            layer.record().bytes,
            ("after".len() + "new".len() + "elf".len() + "program".len()) as u64
        );
        assert_eq!(fixture.staging(), 0);
    }
}

#[test]
fn a_step_without_changes_has_no_layer() {
    for driver in [SnapshotDriver::Overlay, SnapshotDriver::Copy] {
        let fixture = Fixture::new(driver);
        let base = fixture.add(base());
        for layers in [&[][..], &[base.record().digest]] {
            let mut workspace = Workspace::new(&fixture.store, layers).unwrap();
            let root = path_of(workspace.root().unwrap());
            assert_eq!(root.join("etc/kept").exists(), !layers.is_empty());
            std::fs::write(root.join("temporary"), "").unwrap();
            std::fs::remove_file(root.join("temporary")).unwrap();
            assert!(workspace.adopt().unwrap().is_none(), "{driver:?}");
        }
        assert_eq!(fixture.staging(), 0);
    }
}

#[test]
fn copies_and_mounts_lack_the_files_of_a_container() {
    for driver in [SnapshotDriver::Overlay, SnapshotDriver::Copy] {
        let fixture = Fixture::new(driver);
        let mut workspace = Workspace::new(&fixture.store, &[]).unwrap();
        std::fs::write(path_of(workspace.root().unwrap()).join("dev"), "script").unwrap();
        let layer = workspace.adopt().unwrap().unwrap();

        let mut workspace = Workspace::new(&fixture.store, &[layer.record().digest]).unwrap();
        let mount = workspace.folder(None).unwrap();
        if driver == SnapshotDriver::Copy {
            assert_eq!(std::fs::read_dir(mount.target).unwrap().count(), 1);
        }
        assert!(workspace.adopt().unwrap().is_none(), "{driver:?}");
    }
}

#[test]
fn a_folder_is_changed_without_a_copy() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let folder = fixture.host.path().join("context");
    std::fs::create_dir(&folder).unwrap();
    for name in ["kept", "removed"] {
        std::fs::write(folder.join(name), name).unwrap();
    }
    let over = Workspace::over(&fixture.store, &folder).unwrap();
    let mut workspace = over.expect("overlayfs is supported");
    let root = path_of(workspace.root().unwrap());
    std::fs::remove_file(root.join("removed")).unwrap();
    std::fs::write(root.join("new"), "new").unwrap();
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 2);

    let layer = workspace.adopt().unwrap().unwrap();
    let files = fixture.files(&[layer.record().digest]);
    let names: Vec<_> = files.keys().map(String::as_str).collect();
    assert_eq!(names, ["kept", "new"], "the layer has all files");
    assert!(folder.join("removed").exists());
    assert_eq!(fixture.staging(), 0);

    let copying = Fixture::new(SnapshotDriver::Copy);
    assert!(Workspace::over(&copying.store, &folder).unwrap().is_none());
}

#[test]
fn equal_changes_are_one_layer_on_any_base() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let bases = [
        vec![],
        vec![fixture.add(base())],
        vec![
            fixture.add(base()),
            fixture.add(Archive::default().file("x", b"x")),
        ],
    ];
    let mut made = Vec::new();
    // Parts of a second stay on the disk, but are not in the archive.
    for (base, fraction) in bases.iter().zip(7..) {
        let layers: Vec<_> = base.iter().map(|pin| pin.record().digest).collect();
        let mut workspace = Workspace::new(&fixture.store, &layers).unwrap();
        let root = path_of(workspace.root().unwrap());
        std::fs::create_dir_all(root.join("app/inner")).unwrap();
        std::fs::write(root.join("app/inner/file"), "content").unwrap();
        for path in ["app/inner/file", "app/inner", "app"] {
            let open = std::fs::File::open(root.join(path)).unwrap();
            fs::set_times(&open, (1_600_000_000, fraction)).unwrap();
        }
        made.push(workspace.adopt().unwrap().unwrap());
    }
    assert_eq!(made[0].record(), made[1].record());
    assert_eq!(made[0].record(), made[2].record());
    let files = fixture.store.layers().files_path(&made[0].record().digest);
    let times = std::fs::metadata(files.join("app/inner/file")).unwrap();
    assert_eq!((times.mtime(), times.mtime_nsec()), (1_600_000_000, 7));
}

#[test]
fn files_of_remapped_containers_have_the_ids_of_the_image() {
    let range = |outside| IdRange {
        inside: 0,
        outside,
        count: 65536,
    };
    let map = IdMap {
        uids: vec![range(300_000)],
        gids: vec![range(400_000)],
    };
    for driver in [SnapshotDriver::Overlay, SnapshotDriver::Copy] {
        let fixture = Fixture::new(driver);
        let base = fixture.add(base());
        let mut workspace = Workspace::new(&fixture.store, &[base.record().digest]).unwrap();
        std::fs::write(path_of(workspace.root().unwrap()).join("early"), "early").unwrap();
        set_list(&path_of(workspace.root().unwrap()).join("early"), (5, 6));

        let rootfs = workspace.rootfs(Some(&map)).unwrap();
        let user = MountNamespace::default().of(&map).unwrap();
        let tree = match rootfs.open(Some(&user)) {
            // Linux before 6.15 cannot mount layers with mapped ids.
            Err(error) if error.raw_os_error() == Some(22) => continue,
            tree => tree.unwrap(),
        };
        let root = match &tree {
            Some(tree) => handle_path(std::os::fd::AsFd::as_fd(tree)),
            None => rootfs.target.clone(),
        };
        assert_eq!(
            std::fs::metadata(root.join("etc/kept")).unwrap().uid(),
            300_000
        );
        assert!(root.join("etc/hosts").exists());
        std::fs::write(root.join("etc/changed"), "after").unwrap();
        assert_eq!(
            list_of(&root.join("early")),
            access_list((300_005, 400_006))
        );
        set_list(&root.join("etc/changed"), (301_000, 400_033));
        std::fs::write(root.join("program"), "elf").unwrap();
        chown(root.join("program"), Some(300_007), Some(400_008)).unwrap();
        let mode = std::fs::Permissions::from_mode(0o4755);
        std::fs::set_permissions(root.join("program"), mode).unwrap();
        std::fs::hard_link(root.join("program"), root.join("same")).unwrap();
        symlink("x", root.join("link")).unwrap();
        std::os::unix::fs::lchown(root.join("link"), Some(300_001), Some(400_000)).unwrap();
        drop(tree);

        let layer = workspace.adopt().unwrap().unwrap();
        let files = fixture.files(&[layer.record().digest]);
        let expected = [
            ("early", "644 0:0 early"),
            ("etc", "755 0:0 /"),
            ("etc/changed", "644 0:0 after"),
            ("link", "777 1:0 -> x"),
            ("program", "4755 7:8 elf"),
            ("same", "4755 7:8 elf"),
        ];
        let expected = expected.map(|(path, text)| (path.to_owned(), text.to_owned()));
        assert_eq!(files, BTreeMap::from(expected), "{driver:?}");
        let view = fixture.store.open_tree(&[layer.record().digest]).unwrap();
        for (name, ids) in [("early", (5, 6)), ("etc/changed", (1000, 33))] {
            let found = list_of(&path_of(view.directory()).join(name));
            assert_eq!(found, access_list(ids), "{driver:?} {name}");
        }

        // Docker gives a file the owner of its last entry, even if that is a hard link.
        let mut archive = Vec::new();
        let layers = fixture.store.layers();
        layers
            .write_tar(&layer.record().digest, &mut archive)
            .unwrap();
        let header = archive
            .chunks(512)
            .find(|block| block.starts_with(b"same\0"));
        assert_eq!(
            header.unwrap()[108..124],
            *b"0000007\x000000010\0",
            "{driver:?}"
        );
        fixture.assert_true_archive(&layer);
    }
}

#[test]
fn names_of_deleted_files_are_refused() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let mut workspace = Workspace::new(&fixture.store, &[]).unwrap();
    let root = path_of(workspace.root().unwrap());
    std::fs::create_dir(root.join("a")).unwrap();
    std::fs::write(root.join("a/.wh.b"), "").unwrap();
    let refused = workspace.adopt().unwrap_err();
    assert!(refused.message.contains("\"/a/.wh.b\""), "{refused}");
    assert_eq!(fixture.staging(), 0);
}

#[test]
fn unused_layers_and_abandoned_workspaces_are_removed() {
    let mut fixture = Fixture::new(SnapshotDriver::Overlay);
    let used = fixture.add(base());
    let digest = used.record().digest;
    let other = fixture.add(Archive::default().file("x", b"x"));
    let dropped = other.record().digest;
    drop(other);
    assert!(fixture.store.layers().record(&dropped).is_none());

    let abandoned = Workspace::new(&fixture.store, &[digest]).unwrap();
    assert_eq!(fixture.staging(), 1);
    // As after a crash.
    std::mem::forget(abandoned);
    fixture.store = open(fixture.host.path(), fixture.driver);
    assert_eq!(fixture.staging(), 0);
}

#[test]
fn a_built_image_is_added_once() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let layer = fixture.add(base());
    let image = |architecture: &str| BuiltImage {
        config: serde_json::from_value(json!({
            "architecture": architecture, "os": "linux", "config": {"Cmd": ["sh"]}
        }))
        .unwrap(),
        layers: vec![layer.record().digest],
        ..BuiltImage::default()
    };
    let packing = Packing::default();
    let add = |images: Vec<BuiltImage>, name: &str, needs_manifest: bool| {
        let names = vec![Reference::parse(name).unwrap()];
        fixture
            .store
            .add_built(images, names, needs_manifest.then_some(&packing))
            .unwrap()
            .0
    };
    let first = add(vec![image("amd64")], "app:v1", false);
    assert!(first.manifest.is_none());
    let second = add(vec![image("amd64")], "app:v2", true);
    let both = add(vec![image("amd64"), image("arm64")], "both:v1", false);
    let index = both.manifest.unwrap();
    // The variant for another platform is no unnamed image.
    let listed = fixture.store.list(&ImageListOptions::default()).unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    let (first, second) = (first.id, second.id);
    for (name, manifests) in [("app:v2", 1), ("both:v1", 3)] {
        let name = Reference::parse(name).unwrap();
        let packed = fixture.store.packed(&name, None).unwrap();
        assert_eq!(packed.manifests.len(), manifests, "{name}");
        if manifests == 3 {
            assert_eq!(packed.manifests[2].0.digest, index.digest);
        }
    }
    // An equal image of another build does not get this build's index.
    add(vec![image("amd64"), image("arm64")], "app:v3", false);
    add(vec![image("amd64")], "app:v2", false);
    let alone = Reference::parse("app:v2").unwrap();
    assert_eq!(
        fixture.store.packed(&alone, None).unwrap().manifests.len(),
        1
    );
    assert_eq!(first, second);
    let names = fixture.store.names_of(&first);
    assert_eq!(&names[..2], ["app:v1", "app:v2"]);
    let record = fixture.store.resolve("app:v1").unwrap();
    assert_eq!(record.layers, [layer.record().digest]);
    assert_eq!(record.config.cmd, Some(vec!["sh".to_owned()]));
    drop(layer);
    assert_eq!(fixture.files(&record.layers).len(), 7);
}

#[test]
fn a_prune_leaves_an_image_that_a_build_is_packing() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let layer = fixture.add(base());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let store = &fixture.store;
    std::thread::scope(|scope| {
        let builds = scope.spawn(|| {
            for number in 0..10 {
                let config = json!({ "os": "linux", "author": number.to_string() });
                let image = BuiltImage {
                    config: serde_json::from_value(config).unwrap(),
                    layers: vec![layer.record().digest],
                    ..BuiltImage::default()
                };
                let name = Reference::parse(&format!("app:{number}")).unwrap();
                store
                    .add_built(vec![image], vec![name], Some(&Packing::default()))
                    .unwrap();
            }
        });
        while !builds.is_finished() {
            let report = runtime.block_on(store.prune(&Filters::default())).unwrap();
            assert_eq!(report.images_deleted.unwrap_or_default(), []);
        }
    });
    assert_eq!(store.count(), 10);
}

#[test]
fn attestations_stay_as_long_as_their_image() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let layer = fixture.add(base());
    let config = json!({ "architecture": "amd64", "os": "linux", "config": {} });
    let image = BuiltImage {
        config: serde_json::from_value(config).unwrap(),
        layers: vec![layer.record().digest],
        annotations: [("a".to_owned(), "b".to_owned())].into(),
        attestations: vec![Attestation {
            predicate_type: "https://spdx.dev/Document".to_owned(),
            predicate: RawValue::from_string(r#"{"build":{}}"#.to_owned()).unwrap(),
            layers: Some(shoal_image::StepLayers {
                place: "/build",
                counts: [("step1:0".to_owned(), 1), ("step2:0".to_owned(), 2)].into(),
            }),
        }],
        subjects: vec!["pkg:docker/app@1".to_owned()],
        ..BuiltImage::default()
    };
    let packing = Packing {
        layers: LayerForm {
            compression: Some(Compression::Zstd(None)),
            is_forced: true,
        },
        ..Packing::default()
    };
    let name = Reference::parse("app:1").unwrap();
    let added = (fixture.store).add_built(vec![image], vec![name.clone()], Some(&packing));
    let index = added.unwrap().0.manifest.unwrap().digest;
    // The image is found by its name, and pushed with everything.
    let packed = fixture.store.packed(&name, None).unwrap();
    let documents: Vec<_> = packed.manifests.iter().map(|(it, _)| it.digest).collect();
    assert_eq!(documents.len(), 3);
    assert_eq!(documents[2], index);
    let types = packed
        .blobs
        .iter()
        .map(|blob| blob.descriptor.media_type.as_str());
    let types: Vec<_> = types.map(|kind| kind.rsplit('.').next().unwrap()).collect();
    assert_eq!(types, ["tar+zstd", "v1+json", "in-toto+json", "v1+json"]);
    let statement = fixture
        .store
        .content()
        .read(&packed.blobs[2].descriptor.digest);
    let statement: serde_json::Value = serde_json::from_slice(&statement.unwrap()).unwrap();
    let subject =
        json!([{ "name": "pkg:docker/app@1", "digest": { "sha256": documents[0].hex() } }]);
    assert_eq!(statement["subject"], subject);
    // The image has only one layer.
    let layer = &packed.blobs[0].descriptor;
    let layers = json!({ "step1:0": [[layer]] });
    assert_eq!(statement["predicate"]["build"]["layers"], layers);
    drop(packed);

    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let filters = Filters::default();
    runtime.block_on(fixture.store.prune(&filters)).unwrap();
    let has = |digest: &Digest| fixture.store.content().size(digest).is_some();
    assert!(documents.iter().all(has), "a prune keeps the image whole");
    let remove = fixture.store.remove("app:1", ImageRemoveOptions::default());
    runtime.block_on(remove).unwrap();
    assert!(
        !documents.iter().any(has),
        "nothing stays of a removed image"
    );
}

/// Returns an access control list with the mode 644 that also lets a user and a group read.
fn access_list((user, group): (u32, u32)) -> Vec<u8> {
    let none = u32::MAX;
    let kinds = [
        (1, none),
        (2, user),
        (4, none),
        (8, group),
        (16, none),
        (32, none),
    ];
    let mut list = vec![2, 0, 0, 0];
    for (kind, id) in kinds {
        list.extend([kind, 0, if kind == 1 { 6 } else { 4 }, 0]);
        list.extend(id.to_le_bytes());
    }
    list
}

fn set_list(path: &Path, ids: (u32, u32)) {
    let file = std::fs::File::open(path).unwrap();
    assert!(set_attribute(file, ACL_ATTRIBUTES[0].as_ref(), &access_list(ids)).unwrap());
}

fn list_of(path: &Path) -> Vec<u8> {
    let file = std::fs::File::open(path).unwrap();
    attribute(file, ACL_ATTRIBUTES[0].as_ref())
        .unwrap()
        .unwrap()
}

fn built_for(architecture: &str, author: &str) -> BuiltImage {
    let settings = json!({ "Labels": { architecture: "" } });
    let config = json!({ "os": "linux", "architecture": architecture, "author": author, "config": settings });
    BuiltImage {
        config: serde_json::from_value(config).unwrap(),
        ..BuiltImage::default()
    }
}

#[tokio::test]
async fn builds_that_differ_in_another_platform_each_keep_theirs() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let store = &fixture.store;
    let host = Platform::host().architecture;
    let indexes = ["one", "two", "three"].map(|tag| {
        let images = vec![built_for(&host, ""), built_for("s390x", tag)];
        let name = Reference::parse(&format!("app:{tag}")).unwrap();
        let (added, _) = store.add_built(images, vec![name], None).unwrap();
        added.manifest.unwrap().digest
    });
    let report = store.prune(&Filters::default()).await.unwrap();
    assert_eq!(report.images_deleted.unwrap_or_default(), []);
    assert_eq!(store.list(&ImageListOptions::default()).unwrap().len(), 1);

    for (number, index) in indexes.iter().enumerate() {
        let tag = number.to_string();
        store.tag(&index.to_string(), "copy", &tag).await.unwrap();
        let name = Reference::parse(&format!("copy:{tag}")).unwrap();
        let packed = store
            .packed_with(
                &name,
                None,
                shoal_image::store::packed::Scope::Stored,
                &|_, _| {},
            )
            .unwrap();
        assert_eq!(packed.manifests.last().unwrap().0.digest, *index);
    }

    for (name, left) in [("app:two", 4), (&indexes[1].to_string(), 3)] {
        store
            .remove(name, ImageRemoveOptions::default())
            .await
            .unwrap();
        assert_eq!(store.count(), left, "after {name}");
    }

    let platforms = store.family("app:three");
    assert_eq!(platforms.len(), 2);
    assert!(platforms.iter().all(|id| store.is_name_of("app:three", id)));
    let others = Filters::default()
        .with("dangling", "false")
        .with("label!", "s390x");
    let report = store.prune(&others).await.unwrap();
    assert_eq!(
        report.images_deleted.unwrap_or_default(),
        [],
        "one platform is spared"
    );
}

#[tokio::test]
async fn a_tag_keeps_the_platforms_of_its_build_when_another_moves_to_one() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let store = &fixture.store;
    let images = vec![
        built_for(&Platform::host().architecture, ""),
        built_for("s390x", ""),
    ];
    let names = ["app:1", "app:latest"].map(|name| Reference::parse(name).unwrap());
    let (added, _) = store.add_built(images, names.to_vec(), None).unwrap();
    let index = added.manifest.unwrap().digest;

    // A pull for another platform does the same.
    let foreign = store.resolve_for("app:1", &Platform::parse("linux/s390x"));
    let exact = Reference::parse(&format!("app:1@{index}")).unwrap();
    let pulled = exact.clone().for_lookup();
    store.add_reference(&pulled, &foreign.unwrap().id).unwrap();
    store.add_tag_of(&exact).unwrap();
    assert_eq!(store.resolve("app:1").unwrap().architecture, "s390x");
    for name in &names {
        let packed = store.packed(name, None).unwrap();
        assert_eq!(packed.manifests.last().unwrap().0.digest, index, "{name}");
    }
}

#[tokio::test]
async fn each_platform_of_a_build_can_be_removed() {
    let host = Platform::host().architecture;
    let all = [host.as_str(), "s390x", "ppc64le"];
    for removed in all {
        let fixture = Fixture::new(SnapshotDriver::Overlay);
        let store = &fixture.store;
        let images = Vec::from(all.map(|architecture| built_for(architecture, "")));
        let name = Reference::parse("app:one").unwrap();
        store.add_built(images, vec![name], None).unwrap();
        let own = Platform::host();
        let name = Reference::parse("app:one").unwrap();
        let pushed = store.packed(&name, Some(&own)).unwrap();
        let digest = name.with_digest(pushed.manifests[0].0.digest);
        store.add_reference(&digest, &pushed.id).unwrap();
        let all = ImageListOptions {
            all: true,
            manifests: true,
            folds_platforms: true,
            ..ImageListOptions::default()
        };
        let listed = store.list(&all).unwrap();
        assert_eq!((listed.len(), listed[0].parent_id.as_str()), (1, ""));
        assert_eq!(listed[0].manifests.as_ref().unwrap().len(), 3);

        let options = ImageRemoveOptions::default();
        let platforms = [Platform::parse(&format!("linux/{removed}"))];
        store
            .remove_platforms("app:one", options, &platforms)
            .await
            .unwrap();
        assert_eq!(store.count(), 2, "without {removed}");
        store.remove("app:one", options).await.unwrap();
        assert_eq!(store.count(), 0, "without {removed}");
    }
}

#[tokio::test]
async fn a_prune_deletes_the_replaced_platform_of_a_rebuilt_image() {
    let fixture = Fixture::new(SnapshotDriver::Overlay);
    let store = &fixture.store;
    let host = Platform::host().architecture;
    for version in ["one", "two"] {
        let images = vec![built_for(&host, ""), built_for("s390x", version)];
        let name = Reference::parse("app:1").unwrap();
        store.add_built(images, vec![name], None).unwrap();
    }
    store.prune(&Filters::default()).await.unwrap();
    assert_eq!((store.count(), store.family("app:1").len()), (2, 2));
}

#[tokio::test]
async fn names_that_share_one_platform_keep_their_others_in_an_archive() {
    let [source, copy] = [(); 2].map(|()| Fixture::new(SnapshotDriver::Overlay));
    let host = Platform::host().architecture;
    let names = ["app:single", "app:one", "app:two"].map(str::to_owned);
    for (number, name) in names.iter().enumerate() {
        let mut images = vec![built_for(&host, "")];
        images.extend((number > 0).then(|| built_for("s390x", name)));
        let name = Reference::parse(name).unwrap();
        source
            .store
            .add_built(images, vec![name], Some(&Packing::default()))
            .unwrap();
    }
    let archive = source.store.save(&names, None).await.unwrap();
    let mut progress = copy.store.load(archive, true, None);
    while let Some(message) = progress.next().await {
        assert_eq!(message.error, None);
    }
    for name in &names {
        assert_eq!(copy.store.family(name), source.store.family(name), "{name}");
    }
}
