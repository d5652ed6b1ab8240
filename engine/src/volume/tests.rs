use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use shoal_kit::clock::ManualClock;
use shoal_model::Filters;

use super::server::{preferred, with_address};
use super::*;

#[test]
fn a_server_is_mounted_by_its_ipv4_address() {
    let found = |addresses: &[&str]| {
        let addresses = addresses.iter().map(|text| text.parse().unwrap());
        preferred(addresses).map(|address: IpAddr| address.to_string())
    };
    let both = found(&["[::1]:0", "10.0.0.1:0"]);
    assert_eq!(both.as_deref(), Some("10.0.0.1"));
    assert_eq!(found(&["[::1]:0"]).as_deref(), Some("::1"));
    assert_eq!(found(&[]), None);
}

struct Fixture {
    host: tempfile::TempDir,
    store: VolumeStore,
}

struct Users(Vec<&'static str>);

impl VolumeUsers for Users {
    fn users(&self, volume: &str) -> Vec<String> {
        if volume == "used" {
            self.0.iter().map(|id| (*id).to_owned()).collect()
        } else {
            Vec::new()
        }
    }
}

fn open(host: &Path) -> VolumeStore {
    let clock = ManualClock::at(Timestamp(1_500_000_000_123_456_789));
    clock.advance(Duration::ZERO);
    let options = VolumeStoreOptions {
        root: host.join("volumes"),
        clock: Arc::new(clock),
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
        driver_opts: (!options.is_empty()).then_some(options),
        ..VolumeCreate::default()
    }
}

impl Fixture {
    fn new() -> Self {
        let host = tempfile::tempdir().unwrap();
        let store = open(host.path());
        Self { host, store }
    }

    fn names(&self, filters: &Filters) -> Vec<String> {
        self.store
            .list(filters)
            .unwrap()
            .volumes
            .into_iter()
            .map(|volume| volume.name)
            .collect()
    }
}

#[test]
fn a_volume_is_there_again_after_a_restart() {
    let mut fixture = Fixture::new();
    let mut wanted = request("data", &[]);
    wanted.labels = Some(BTreeMap::from([("a".to_owned(), "b".to_owned())]));
    let made = fixture.store.create(wanted).unwrap();
    let path = fixture.host.path().join("volumes/data/_data");
    assert_eq!(made.mountpoint, path.display().to_string());
    assert_eq!(
        path.metadata().unwrap().permissions().mode() & 0o7777,
        0o755
    );
    assert_eq!(
        fixture
            .host
            .path()
            .join("volumes")
            .metadata()
            .unwrap()
            .permissions()
            .mode()
            & 0o7777,
        0o700
    );
    let json = serde_json::to_value(&made).unwrap();
    assert_eq!(
        json,
        serde_json::json!({"CreatedAt": "2017-07-14T02:40:00Z", "Driver": "local", "Labels": {"a": "b"},
            "Mountpoint": made.mountpoint, "Name": "data", "Options": null, "Scope": "local"})
    );
    std::fs::write(path.join("file"), "x").unwrap();
    std::fs::create_dir_all(fixture.host.path().join("volumes/.new-half/_data")).unwrap();
    std::fs::create_dir_all(fixture.host.path().join("volumes/.gone-half/_data")).unwrap();
    let stage = fixture.host.path().join("volumes/data/filling");
    std::fs::create_dir_all(stage.join("half")).unwrap();
    fixture.store = open(fixture.host.path());
    assert!(!stage.exists());
    assert_eq!(fixture.store.inspect("data").unwrap(), made);
    assert_eq!(
        fixture.store.create(request("data", &[])).unwrap(),
        made,
        "again is the same one"
    );
    assert_eq!(
        std::fs::read_dir(fixture.host.path().join("volumes"))
            .unwrap()
            .count(),
        1
    );
    assert!(path.join("file").exists());
    fixture.store.remove("data", false).unwrap();
    assert_eq!(
        fixture.store.inspect("data").unwrap_err().message,
        "get data: no such volume"
    );
    assert_eq!(
        fixture.store.remove("data", false).unwrap_err().kind,
        ErrorKind::NotFound
    );
    fixture.store.remove("data", true).unwrap();
    assert_eq!(
        std::fs::read_dir(fixture.host.path().join("volumes"))
            .unwrap()
            .count(),
        0
    );
}

#[test]
fn wrong_requests_are_refused() {
    let fixture = Fixture::new();
    for wrong in [
        request("../x", &[]),
        request("a", &[]),
        request("ok", &[("x", "y")]),
    ] {
        assert_eq!(
            fixture.store.create(wrong).unwrap_err().kind,
            ErrorKind::InvalidArgument
        );
    }
    let error = fixture
        .store
        .create(VolumeCreate {
            driver: "nfs".to_owned(),
            ..request("ok", &[])
        })
        .unwrap_err();
    assert_eq!(
        error.message,
        "error looking up volume plugin nfs: plugin \"nfs\" not found: start it, or use \
         the driver local, which also mounts NFS and CIFS"
    );
    assert!(fixture.names(&Filters::default()).is_empty());
}

#[test]
fn a_removal_is_refused_in_advance_unless_all_users_leave() {
    let fixture = Fixture::new();
    fixture.store.create(request("used", &[])).unwrap();
    fixture.store.set_users(Arc::new(Users(vec!["c1", "c2"])));
    let leaving = ["c1", "c2"].map(str::to_owned);
    let error = fixture
        .store
        .check_removal("used", &leaving[..1])
        .unwrap_err();
    assert_eq!(error.message, "remove used: volume is in use - [c2]");
    fixture.store.check_removal("used", &leaving).unwrap();
}

#[test]
fn what_containers_refer_to_stays() {
    let fixture = Fixture::new();
    for name in ["used", "free"] {
        fixture.store.create(request(name, &[])).unwrap();
    }
    let anonymous = fixture.store.create(request("", &[])).unwrap();
    assert_eq!(anonymous.name.len(), 64);
    fixture.store.set_users(Arc::new(Users(vec!["c1", "c2"])));
    let error = fixture.store.remove("used", true).unwrap_err();
    assert_eq!(
        (error.kind, error.message.as_str()),
        (
            ErrorKind::Conflict,
            "remove used: volume is in use - [c1, c2]"
        )
    );
    assert_eq!(
        fixture.names(&Filters::default().with("dangling", "false")),
        ["used"]
    );
    assert_eq!(
        fixture
            .names(&Filters::default().with("dangling", "1"))
            .len(),
        2
    );
    assert_eq!(
        fixture.names(&Filters::default().with("name", "se")),
        ["used"]
    );
    assert_eq!(
        fixture.names(&Filters::default().with("label", ANONYMOUS)),
        std::slice::from_ref(&anonymous.name)
    );
    assert!(
        fixture
            .names(&Filters::default().with("driver", "nfs"))
            .is_empty()
    );
    assert!(
        fixture
            .store
            .list(&Filters::default().with("x", "y"))
            .is_err()
    );
    std::fs::write(Path::new(&anonymous.mountpoint).join("f"), "12345").unwrap();
    let usage = fixture.store.usage();
    let of = |name: &str| {
        usage
            .iter()
            .find(|volume| volume.name == name)
            .unwrap()
            .usage_data
            .unwrap()
    };
    assert_eq!((of("used").ref_count, of(&anonymous.name).size), (2, 5));
    let report = fixture.store.prune(&Filters::default()).unwrap();
    assert_eq!(
        (report.volumes_deleted, report.space_reclaimed),
        (Some(vec![anonymous.name]), 5)
    );
    let report = fixture
        .store
        .prune(&Filters::default().with("all", "true"))
        .unwrap();
    assert_eq!(report.volumes_deleted, Some(vec!["free".to_owned()]));
    assert_eq!(fixture.names(&Filters::default()), ["used"]);
}

#[test]
fn volumes_that_mount_a_file_system_are_not_pruned() {
    let fixture = Fixture::new();
    let options = [("type", "tmpfs"), ("device", "tmpfs")];
    fixture.store.create(request("shared", &options)).unwrap();

    let all = Filters::default().with("all", "true");
    fixture.store.prune(&all).unwrap();
    assert_eq!(fixture.names(&Filters::default()), ["shared"]);
}

#[test]
fn a_volume_whose_folder_was_deleted_can_be_removed() {
    let fixture = Fixture::new();
    let volume = fixture.store.create(request("data", &[])).unwrap();
    std::fs::remove_dir_all(Path::new(&volume.mountpoint).parent().unwrap()).unwrap();
    fixture.store.remove("data", false).unwrap();
    assert!(fixture.names(&Filters::default()).is_empty());
}

#[test]
fn the_longest_name_can_be_created_and_removed() {
    let fixture = Fixture::new();
    let name = "a".repeat(255);
    let volume = fixture.store.create(request(&name, &[])).unwrap();
    assert!(Path::new(&volume.mountpoint).is_dir());
    fixture.store.remove(&name, false).unwrap();
    assert!(!Path::new(&volume.mountpoint).exists());
}

#[test]
fn subpaths_stay_inside() {
    let fixture = Fixture::new();
    let volume = fixture.store.create(request("data", &[])).unwrap();
    let data = Path::new(&volume.mountpoint);
    std::fs::create_dir(data.join("inside")).unwrap();
    std::fs::create_dir(fixture.host.path().join("etc")).unwrap();
    let host_etc = fixture.host.path().join("etc");
    std::os::unix::fs::symlink(&host_etc, data.join("absolute")).unwrap();
    std::os::unix::fs::symlink("../../../etc", data.join("climbing")).unwrap();
    std::os::unix::fs::symlink("/inside", data.join("back")).unwrap();
    std::os::unix::fs::symlink("/proc/self/root", data.join("magic")).unwrap();
    for path in ["inside", "back", "./inside/", ""] {
        let opened = fixture.store.open_subpath("data", Path::new(path)).unwrap();
        assert!(fs::real_path(&opened).unwrap().starts_with(data), "{path}");
    }
    for path in [
        "absolute",
        "climbing",
        "missing",
        "magic/etc",
        "../data",
        "/inside",
        "inside/../../x",
    ] {
        fixture
            .store
            .open_subpath("data", Path::new(path))
            .unwrap_err();
    }
}

#[test]
fn servers_are_found_by_name() {
    let with = |kind: &str, options: &str| with_address(kind, ":/export", options);
    let share = |options| with_address("cifs", "//localhost/share", options).unwrap();
    let found = share("password=a,,b");
    let expected = ["addr=127.0.0.1,password=a,,b", "addr=::1,password=a,,b"];
    assert!(expected.contains(&found.as_str()), "{found}");
    assert_eq!(share("ip=10.0.0.1"), "ip=10.0.0.1");
    let found = with("nfs", "nolock,addr=localhost,rw").unwrap();
    assert!(
        ["nolock,addr=127.0.0.1,rw", "nolock,addr=::1,rw"].contains(&found.as_str()),
        "{found}"
    );
    for (kind, options) in [
        ("nfs", "addr=10.0.0.1"),
        ("tmpfs", "addr=localhost"),
        ("nfs4", ""),
    ] {
        assert_eq!(with(kind, options).unwrap(), options);
    }
    assert!(with("cifs", "addr=nowhere.invalid").is_err());
}

#[test]
fn messages_have_no_passwords() {
    assert_eq!(
        without_passwords("user=u,password=a,,b,ro,pass=c"),
        "user=u,password=********,ro,pass=********"
    );
}

#[test]
fn folders_and_links_of_an_administrator_are_volumes() {
    let Fixture { host, store } = Fixture::new();
    let path = |below: &str| host.path().join(below);
    std::fs::create_dir_all(path("volumes/restored/_data")).unwrap();
    std::fs::write(path("volumes/restored/_data/file"), "kept").unwrap();
    store.create(request("restored", &[])).unwrap();

    std::fs::rename(path("volumes/restored"), path("big")).unwrap();
    std::os::unix::fs::symlink(path("big"), path("volumes/restored")).unwrap();
    let data = open(host.path()).mount("restored", "container").unwrap();
    assert_eq!(std::fs::read(data.join("file")).unwrap(), b"kept");
}

#[test]
fn a_folder_of_dockerd_keeps_its_options() {
    let Fixture { host, .. } = Fixture::new();
    let folder = host.path().join("volumes/share");
    std::fs::create_dir_all(folder.join("_data")).unwrap();
    let stored =
        r#"{"MountType":"nfs","MountOpts":"addr=nas","MountDevice":":/x","Quota":{"Size":0}}"#;
    std::fs::write(folder.join("opts.json"), stored).unwrap();
    let expected = request(
        "share",
        &[("type", "nfs"), ("o", "addr=nas"), ("device", ":/x")],
    );
    let found = open(host.path()).create(request("share", &[])).unwrap();
    assert_eq!(found.options, expected.driver_opts);
}

#[test]
fn a_damaged_record_stops_only_a_volume_without_local_data() {
    let Fixture { host, store } = Fixture::new();
    let path = |below: &str| host.path().join("volumes").join(below);
    for name in ["local", "share"] {
        store.create(request(name, &[])).unwrap();
        std::fs::write(path(name).join("volume.json"), "").unwrap();
    }
    std::fs::write(path("local/_data/file"), "kept").unwrap();
    let store = open(host.path());
    store.mount("local", "container").unwrap();
    let failure = store.mount("share", "container").unwrap_err();
    assert!(failure.message.contains("share/volume.json"), "{failure}");

    // The lost labels may have protected the volumes.
    let filters = Filters::default()
        .with("all", "true")
        .with("label!", "keep");
    assert_eq!(
        store.prune(&filters).unwrap().volumes_deleted,
        Some(Vec::new())
    );
}

#[test]
fn a_container_in_creation_keeps_its_volume() {
    let fixture = Fixture::new();
    fixture.store.hold("data", "new");
    fixture.store.create(request("data", &[])).unwrap();
    assert!(fixture.store.remove("data", true).is_err());
    fixture.store.release("new");
    fixture.store.remove("data", false).unwrap();
}
