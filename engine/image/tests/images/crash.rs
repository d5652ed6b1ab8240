//! Tests that the store is consistent after its process was killed at any time.

use std::path::PathBuf;
use std::time::Duration;

use shoal_image::snapshot::PrepareOptions;
use shoal_image::{ImageRemoveOptions, ImageStore, ImageStoreOptions};
use shoal_kit::clock::SystemClock;
use shoal_model::ImageListOptions;

use super::support::{Fixture, archive, stream};

/// Environment variable with the root directory of the store, set for the process that the test
/// kills.
const VARIABLE: &str = "SHOAL_TEST_CRASH_ROOT";

fn files(number: usize) -> Vec<u8> {
    let content = vec![u8::try_from(number % 251).unwrap(); 40_000];
    let names: Vec<_> = (0..20)
        .map(|file| format!("directory{number}/file{file}"))
        .collect();
    archive(
        &names
            .iter()
            .map(|name| (name.as_str(), content.as_slice()))
            .collect::<Vec<_>>(),
    )
}

/// Runs in the process that the test kills. Imports, tags and removes images and prepares
/// containers in an endless loop.
async fn victim(root: PathBuf) {
    let options = ImageStoreOptions {
        root,
        clock: std::sync::Arc::new(SystemClock),
    };
    let store = ImageStore::open(options).unwrap();
    for number in 0.. {
        let request = shoal_image::ImportRequest {
            repository: format!("app{}", number % 5),
            ..shoal_image::ImportRequest::default()
        };
        store
            .import(stream(&files(number % 7)), request)
            .await
            .unwrap();
        let name = format!("app{}", number % 5);
        store
            .tag(&name, "other", &format!("v{}", number % 3))
            .await
            .unwrap();
        let layers = store.resolve(&name).unwrap().layers.clone();
        let container = format!("c{}", number % 2);
        let snapshots = store.snapshots();
        snapshots.remove(&container).unwrap();
        snapshots
            .prepare(&container, &layers, PrepareOptions::default())
            .unwrap();
        if number % 3 == 0 {
            let _ = store
                .remove(
                    &name,
                    ImageRemoveOptions {
                        force: true,
                        no_prune: false,
                    },
                )
                .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[expect(
    clippy::disallowed_methods,
    reason = "a process of our own that is killed"
)]
async fn a_kill_at_any_instant_leaves_a_whole_store() {
    if let Some(root) = std::env::var_os(VARIABLE) {
        return victim(root.into()).await;
    }

    let mut fixture = Fixture::new();
    let root = fixture.host.path().join("image");
    for round in 0..25_u64 {
        let mut victim = std::process::Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "images::crash::a_kill_at_any_instant_leaves_a_whole_store",
            ])
            .env(VARIABLE, &root)
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(40 + round * 7 % 90)).await;
        assert!(victim.try_wait().unwrap().is_none(), "it ended by itself");
        victim.kill().unwrap();
        victim.wait().unwrap();
        fixture.reopen();
        let store = &fixture.store;
        let snapshots = store.snapshots();
        // Checks that every image is complete: its layers can be written as tar archives, and a
        // container can use the image.
        for image in store.list(&ImageListOptions::default()).unwrap() {
            fixture.save(&[&image.id]).await;
            let layers = store.resolve(&image.id).unwrap().layers.clone();
            snapshots
                .prepare("probe", &layers, PrepareOptions::default())
                .unwrap();
            drop(snapshots.open_root("probe").unwrap());
            snapshots.remove("probe").unwrap();
        }
        for container in snapshots.list() {
            drop(snapshots.open_root(&container).unwrap());
        }
        if round % 4 == 3 {
            for container in ["c0", "c1"] {
                snapshots.remove(container).unwrap();
            }
            fixture.reopen();
            fixture.assert_clean();
        }
    }
}
