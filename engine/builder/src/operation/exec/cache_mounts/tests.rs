use futures::FutureExt;
use shoal_image::ImageStoreOptions;
use shoal_image::layer::pack::{Packer, XattrFilter};
use shoal_kit::clock::ManualClock;

use super::*;

struct Fixture {
    folder: tempfile::TempDir,
    images: ImageStore,
    clock: Arc<ManualClock>,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at(Timestamp::from_seconds(1_700_000_000)));
        let options = ImageStoreOptions {
            root: folder.path().join("image"),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
        };
        Self {
            images: ImageStore::open(options).unwrap(),
            folder,
            clock,
        }
    }

    fn open(&self) -> CacheMounts {
        let path = self.folder.path().join("mounts");
        let clock = Arc::clone(&self.clock) as Arc<dyn Clock>;
        CacheMounts::load(path, self.images.clone(), clock).unwrap()
    }
}

fn request(id: &str, sharing: Sharing) -> CacheMountRequest<'_> {
    CacheMountRequest {
        id,
        base: None,
        sharing,
        description: "cached mount /c from exec make".to_owned(),
    }
}

/// A step with its cache mounts.
#[derive(Default)]
struct Step(Vec<Arc<UsedMount>>);

impl Step {
    async fn open(&mut self, mounts: &CacheMounts, id: &str, sharing: Sharing) -> PathBuf {
        match mounts
            .open(request(id, sharing), &mut self.0)
            .await
            .unwrap()
        {
            // The lease ends here, but the step still holds the mount.
            MountSource::Path { path, .. } => path,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn files_stay_for_later_steps_and_builders() {
    let fixture = Fixture::new();
    let mounts = fixture.open();
    let mut step = Step::default();
    let path = step.open(&mounts, "npm", Sharing::Shared).await;
    std::fs::write(path.join("left-pad"), "1").unwrap();
    let name = mounts.list()[0].name.clone();
    assert!(!mounts.remove(&name).unwrap(), "a step uses it");
    drop(step);
    drop(mounts);

    std::fs::create_dir(fixture.folder.path().join("mounts/.half")).unwrap();
    let mounts = fixture.open();
    assert!(!fixture.folder.path().join("mounts/.half").exists());
    let mut step = Step::default();
    let again = step.open(&mounts, "npm", Sharing::Private).await;
    assert_eq!(again, path);
    assert_eq!(std::fs::read(again.join("left-pad")).unwrap(), b"1");
    let listed = &mounts.list()[0];
    assert_eq!((listed.record.uses, listed.is_in_use), (2, true));
    assert_eq!(listed.record.description, "cached mount /c from exec make");

    drop(step);
    assert!(mounts.size(&name).unwrap() > 0);
    assert!(mounts.remove(&name).unwrap());
    assert!(mounts.list().is_empty() && !path.exists());
}

#[tokio::test]
async fn a_locked_mount_waits_for_the_other_step() {
    let fixture = Fixture::new();
    let mounts = fixture.open();
    let mut first = Step::default();
    let path = first.open(&mounts, "apt", Sharing::Locked).await;
    assert_eq!(
        first.open(&mounts, "apt", Sharing::Locked).await,
        path,
        "the same step"
    );

    let mut private = Step::default();
    assert_ne!(private.open(&mounts, "apt", Sharing::Private).await, path);

    let mut second = Step::default();
    {
        let mut waiting = Box::pin(second.open(&mounts, "apt", Sharing::Locked));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(waiting.await, path);
    }
}

#[tokio::test]
async fn steps_share_a_folder_that_is_being_made() {
    let fixture = Fixture::new();
    let mounts = fixture.open();
    let (mut one, mut other) = (Step::default(), Step::default());
    let (one_path, other_path) = tokio::join!(
        one.open(&mounts, "go", Sharing::Shared),
        other.open(&mounts, "go", Sharing::Shared)
    );
    assert_eq!(one_path, other_path);
    assert_eq!(mounts.list().len(), 1);
}

#[tokio::test]
async fn archives_restore_a_mount() {
    let fixture = Fixture::new();
    let mounts = fixture.open();
    let mut step = Step::default();
    let path = step.open(&mounts, "m2", Sharing::Locked).await;
    std::fs::create_dir(path.join("repository")).unwrap();
    std::fs::write(path.join("repository/a.jar"), "jar").unwrap();

    let refused = mounts.export("m2").unwrap_err();
    assert!(refused.message.contains("m2 is in use"), "{refused}");
    drop(step);
    let mut archive = Vec::new();
    let export = mounts.export("m2").unwrap();
    export.write(&mut archive, None).unwrap();
    std::fs::write(path.join("repository/a.jar"), "other").unwrap();

    let name = mounts.import(archive.as_slice()).unwrap().name;
    let listed = mounts.list();
    assert_eq!(
        (listed.len(), &listed[0].name),
        (1, &name),
        "the old one is replaced"
    );
    let restored = Step::default().open(&mounts, "m2", Sharing::Shared).await;
    assert_eq!(
        std::fs::read(restored.join("repository/a.jar")).unwrap(),
        b"jar"
    );
    let of_name = mounts.export(&name);
    assert!(of_name.is_ok(), "the name in lists is valid, too");
    assert!(mounts.export("m3").is_err());
}

#[tokio::test]
async fn other_archives_are_refused() {
    let fixture = Fixture::new();
    let mounts = fixture.open();
    assert!(mounts.import(&b"no archive"[..]).is_err());

    let mut other = Vec::new();
    let mut packer = Packer::new(&mut other, XattrFilter::All, None);
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("mount.json"), "{}").unwrap();
    let files = Directory::open(folder.path()).unwrap();
    packer.contents(&files, b"").unwrap();
    packer.finish().unwrap();
    let refused = mounts.import(other.as_slice()).unwrap_err();
    assert!(refused.message.contains("no archive of a cache mount"));
    assert!(mounts.list().is_empty());
}
