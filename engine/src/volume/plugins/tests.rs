//! Tests of the store against a plugin whose answers each test gives, call by call.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread::scope;

use serde_json::{Value, json};
use shoal_kit::clock::SystemClock;
use shoal_kit::entropy::Entropy;
use shoal_model::{Filters, VolumeCreate};
use shoal_proto::error::{ErrorKind, Failure};

use crate::volume::{VolumeStore, VolumeStoreOptions};

struct Shelf {
    host: tempfile::TempDir,
    listener: UnixListener,
}

fn request(name: &str, driver: &str) -> VolumeCreate {
    VolumeCreate {
        name: name.to_owned(),
        driver: driver.to_owned(),
        ..VolumeCreate::default()
    }
}

fn found() -> (&'static str, Value) {
    ("Get", json!({"Volume": {"Name": "data"}}))
}

fn refusal(method: &'static str) -> (&'static str, Value) {
    (method, json!({"Err": "no way"}))
}

impl Shelf {
    /// Returns the plugin, and a store that has found the plugin's volume `data` without being told the driver.
    fn new() -> (Self, VolumeStore) {
        let host = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(host.path().join("shelf.sock")).unwrap();
        let shelf = Self { host, listener };
        let store = shelf.store();
        let volume = scope(|scope| {
            let creation = scope.spawn(|| store.create(request("data", "")));
            shelf.greet();
            shelf.answer(&found());
            shelf.answer(&found());
            creation.join().unwrap().unwrap()
        });
        assert_eq!([volume.driver, volume.scope], ["shelf", "global"]);
        (shelf, store)
    }

    fn store(&self) -> VolumeStore {
        let options = VolumeStoreOptions {
            root: self.host.path().join("volumes"),
            clock: Arc::new(SystemClock),
            entropy: Entropy::from_seed(1),
            owner: (0, 0),
            plugin_folders: vec![self.host.path().to_owned()],
        };
        VolumeStore::open(options).unwrap()
    }

    /// Takes the next call, which must be of this method, and returns its connection and its body.
    fn receive(&self, method: &str) -> (UnixStream, Value) {
        let (stream, _) = self.listener.accept().unwrap();
        let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let first = lines.next().unwrap();
        assert!(first.contains(&format!(".{method} ")), "{first}");
        let body = lines.find(|line| line.starts_with('{')).unwrap();
        (stream, serde_json::from_str(&body).unwrap())
    }

    /// Answers the next call. The answer null closes the connection instead.
    fn answer(&self, (method, answer): &(&str, Value)) -> Value {
        let (mut stream, body) = self.receive(method);
        if !answer.is_null() {
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{answer}").unwrap();
        }
        body
    }

    fn greet(&self) {
        self.answer(&("Activate", json!({"Implements": ["VolumeDriver"]})));
        self.answer(&("Capabilities", json!({"Capabilities": {"Scope": "global"}})));
    }

    /// Gives these answers during an operation, and returns the bodies of the calls.
    fn during(&self, answers: &[(&str, Value)], operation: impl FnOnce() + Send) -> Vec<Value> {
        scope(|scope| {
            scope.spawn(operation);
            answers.iter().map(|answer| self.answer(answer)).collect()
        })
    }

    fn mount(&self, store: &VolumeStore, container: &str) -> Value {
        let answer = ("Mount", json!({"Mountpoint": self.host.path()}));
        let mount = || assert_eq!(store.mount("data", container).unwrap(), self.host.path());
        self.during(&[answer], mount).remove(0)
    }

    fn unmounted(&self) -> Value {
        self.answer(&("Unmount", json!({})))
    }
}

#[test]
fn a_restart_keeps_the_mounts_of_running_containers_and_ends_the_others() {
    let (shelf, store) = Shelf::new();
    let running = shelf.mount(&store, "running");
    let exited = shelf.mount(&store, "exited");
    assert_ne!(running, exited);

    // The plugin answers nothing during these steps.
    let store = shelf.store();
    store.claim("data", "running").unwrap();
    store.unmount("data", "exited").unwrap();
    store.unmount_unused();

    shelf.greet();
    assert_eq!(shelf.unmounted(), exited);
    assert_eq!(store.mount("data", "running").unwrap(), shelf.host.path());
    let unmount = || store.unmount("data", "running").unwrap();
    assert_eq!(shelf.during(&[("Unmount", json!({}))], unmount), [running]);
}

#[test]
fn a_mount_is_undone_unless_the_plugin_has_refused_it() {
    let (shelf, store) = Shelf::new();
    let fail = || assert!(store.mount("data", "c1").is_err());
    shelf.during(&[refusal("Mount")], fail);
    for answer in [Value::Null, json!({"Mountpoint": "relative"})] {
        let calls = shelf.during(&[("Mount", answer)], fail);
        assert_eq!(calls, [shelf.unmounted()]);
    }
}

#[test]
fn an_unanswered_unmount_is_repeated() {
    let (shelf, store) = Shelf::new();
    let mounted = shelf.mount(&store, "c1");
    shelf.during(&[("Unmount", Value::Null)], || {
        assert!(store.unmount("data", "c1").is_err())
    });
    assert_eq!(shelf.unmounted(), mounted);
}

#[test]
fn a_silent_plugin_holds_up_only_its_own_volumes() {
    let (shelf, store) = Shelf::new();
    scope(|scope| {
        let waiting = scope.spawn(|| store.mount("data", "c1"));
        let _unanswered = shelf.receive("Mount");

        store.create(request("near", "local")).unwrap();
        store.mount("near", "c2").unwrap();
        let list = store.list(&Filters::default()).unwrap();
        assert_eq!(list.volumes.len(), 2);
        assert!(list.warnings.unwrap()[0].contains("shelf"));
        store.remove("near", false).unwrap();

        assert!(!waiting.is_finished());
        store.close();
        assert!(waiting.join().unwrap().is_err());
    });
}

#[test]
fn a_name_belongs_to_one_driver() {
    let (shelf, store) = Shelf::new();
    let create = |name: &str, driver: &str| {
        store
            .create(request(name, driver))
            .map(drop)
            .map_err(|failure: Failure| failure.kind)
    };
    assert_eq!(create("data", "local"), Err(ErrorKind::Conflict));
    assert_eq!(create("data", "other"), Err(ErrorKind::Conflict));

    let answers = ["Get", "Create", "Get"].map(refusal);
    shelf.during(&answers, || {
        assert_eq!(create("near", "shelf"), Err(ErrorKind::Internal))
    });
    assert_eq!(create("near", "local"), Ok(()));
    assert_eq!(create("near", "shelf"), Err(ErrorKind::Conflict));
}

#[test]
fn a_volume_is_forgotten_only_when_its_plugin_has_lost_it() {
    let (shelf, store) = Shelf::new();
    let pruned = store
        .prune(&Filters::default().with("all", "true"))
        .unwrap();
    assert_eq!(pruned.volumes_deleted, Some(Vec::new()));
    store.hold("data", "c1");
    assert_eq!(
        store.remove("data", true).unwrap_err().kind,
        ErrorKind::Conflict
    );
    store.release("c1");

    for (listed, is_gone) in [(json!([{"Name": "data"}]), false), (json!([]), true)] {
        let answers = [refusal("Remove"), ("List", json!({"Volumes": listed}))];
        shelf.during(&answers, || {
            assert_eq!(store.remove("data", false).is_ok(), is_gone)
        });
        assert_eq!(shelf.store().driver_of("data").is_none(), is_gone);
    }
}

#[test]
fn an_unknown_name_becomes_local_only_if_the_plugin_denies_it() {
    let (shelf, store) = Shelf::new();
    let refuses = |store: &VolumeStore| {
        let failure = store.create(request("notes", "")).unwrap_err();
        assert!(failure.message.contains("plugin shelf"), "{failure}");
        assert_eq!(store.driver_of("notes"), None);
    };
    shelf.during(&[("Get", Value::Null)], || refuses(&store));
    shelf.during(&[refusal("Get")], || {
        assert_eq!(store.create(request("near", "")).unwrap().driver, "local")
    });

    let restarted = shelf.store();
    shelf.during(&[("Activate", Value::Null)], || refuses(&restarted));
    drop(shelf.listener);
    refuses(&restarted);
}
