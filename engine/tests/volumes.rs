//! Volumes with mount options, on the real kernel: these tests need root.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use shoal_engine::volume::{VolumeStore, VolumeStoreOptions};
use shoal_engine_sys::mount;
use shoal_kit::clock::SystemClock;
use shoal_kit::entropy::Entropy;
use shoal_model::VolumeCreate;

fn open(host: &Path) -> VolumeStore {
    let options = VolumeStoreOptions {
        root: host.join("volumes"),
        clock: Arc::new(SystemClock),
        entropy: Entropy::from_seed(1),
        owner: (0, 0),
        plugin_folders: Vec::new(),
    };
    VolumeStore::open(options).unwrap()
}

fn request(name: &str, options: &[(&str, &str)]) -> VolumeCreate {
    let options: BTreeMap<_, _> = options
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    VolumeCreate {
        name: name.to_owned(),
        driver_opts: Some(options),
        ..VolumeCreate::default()
    }
}

#[test]
fn options_are_mounted_while_containers_use_them() {
    let host = tempfile::tempdir().unwrap();
    let store = open(host.path());
    let directory = host.path().join("shown");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("file"), "x").unwrap();
    let source = directory.display().to_string();
    let bind = [
        ("type", "none"),
        ("device", source.as_str()),
        ("o", "bind,ro"),
    ];
    store.create(request("shown", &bind)).unwrap();
    let tmpfs = [
        ("type", "tmpfs"),
        ("device", "tmpfs"),
        ("o", "size=1m,uid=1000,noexec"),
    ];
    store.create(request("memory", &tmpfs)).unwrap();
    let shown = store.mount("shown", "c1").unwrap();
    assert!(shown.join("file").exists());
    assert!(std::fs::write(shown.join("new"), "x").is_err(), "read-only");
    let memory = store.mount("memory", "c1").unwrap();
    assert_eq!(store.mount("memory", "c2").unwrap(), memory);
    std::fs::write(memory.join("file"), "x").unwrap();
    // After a restart, the store finds the mounted volumes and unmounts only the unused ones.
    let again = open(host.path());
    again.mount("memory", "c2").unwrap();
    again.unmount_unused();
    assert!(memory.join("file").exists());
    assert!(!shown.join("file").exists());
    again.unmount("memory", "c1").unwrap();
    assert!(memory.join("file").exists());
    again.unmount("memory", "c2").unwrap();
    assert!(!mount::is_mountpoint(&memory).unwrap());
    // Removing a volume must not delete files in the file system that is mounted as the volume.
    again.mount("shown", "c1").unwrap();
    again.remove("shown", false).unwrap();
    assert!(directory.join("file").exists());
    let missing = [
        ("type", "none"),
        ("device", "/nonexistent/x"),
        ("o", "bind"),
    ];
    again.create(request("missing", &missing)).unwrap();
    let error = again.mount("missing", "c1").unwrap_err();
    assert!(
        error
            .message
            .starts_with("failed to mount local volume: mount /nonexistent/x:"),
        "{error}"
    );
    again.remove("memory", false).unwrap();
}

#[test]
fn a_volume_that_cannot_be_deleted_stays_and_does_not_stop_the_next_start() {
    let host = tempfile::tempdir().unwrap();
    let store = open(host.path());
    let path = |below: &str| host.path().join("volumes").join(below);
    for name in ["disk", "fixed"] {
        store.create(request(name, &[])).unwrap();
    }
    std::fs::create_dir_all(path(".gone-old/_data")).unwrap();
    for data in [path("disk/_data"), path(".gone-old/_data")] {
        mount::bind(&data, &data).unwrap();
    }
    std::fs::write(path("disk/_data/kept"), "").unwrap();
    let fixed = std::fs::File::create(path("fixed/_data/kept")).unwrap();
    let flags = ioctl_getflags(&fixed).unwrap();
    ioctl_setflags(&fixed, flags | IFlags::IMMUTABLE).unwrap();

    let refusal = |name| {
        store
            .remove(name, false)
            .err()
            .map(|failure| failure.message)
            .unwrap_or_default()
    };
    let refusals = [refusal("disk"), refusal("fixed")];
    let again = open(host.path());
    let has_data = |name| {
        again
            .mount(name, "c1")
            .is_ok_and(|data| data.join("kept").exists())
    };
    let kept = [has_data("disk"), has_data("fixed")];
    ioctl_setflags(&fixed, flags).unwrap();
    for volume in std::fs::read_dir(path("")).unwrap() {
        mount::detach(&volume.unwrap().path().join("_data")).unwrap();
    }

    assert!(
        refusals[0].contains("/volumes/disk/_data: device or resource busy"),
        "{refusals:?}"
    );
    assert!(
        refusals[1].contains("/volumes/fixed/_data/kept: operation not permitted"),
        "{refusals:?}"
    );
    assert_eq!(kept, [true; 2]);
    again.remove("fixed", false).unwrap();
}
