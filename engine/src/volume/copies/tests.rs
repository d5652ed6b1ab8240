mod kept;

use std::cell::Cell;
use std::path::{Path, PathBuf};

use shoal_kit::clock::ManualClock;
use shoal_kit::entropy::Entropy;
use shoal_model::{Filters, VolumeCreate};
use shoal_proto::error::ErrorKind;
use shoal_proto::id::VolumeId;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::CopyState::{Closed, Open, Partial, Removed, Retired, Verified};

use super::*;
use crate::volume::hidden::{LIFETIME, RESTORE_GRACE};
use crate::volume::{Description, Incoming, Progress, Shadows, VolumeStoreOptions, VolumeUsers};

const ID: VolumeId = VolumeId::from_bits(7);
const OLD: Mark = Mark { id: ID, epoch: 1 };
const NEW: Mark = Mark { id: ID, epoch: 2 };
const VERIFIED: CopyState = Verified { attempt: 5 };
const PROGRESS: Progress = Progress {
    done_bytes: 1,
    total_bytes: 6,
};

thread_local! {
    static STEPS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Fails for every step after a kill, so the disk stays as a dead daemon would leave it.
pub(in crate::volume) fn survive() -> io::Result<()> {
    let left = STEPS_LEFT.get().checked_sub(1);
    STEPS_LEFT.set(left.ok_or_else(|| io::Error::other("killed"))?);
    Ok(())
}

struct Node {
    root: tempfile::TempDir,
    clock: Arc<ManualClock>,
    store: VolumeStore,
}

fn open(root: &Path, clock: &Arc<ManualClock>) -> VolumeStore {
    VolumeStore::open(VolumeStoreOptions {
        owner: (0, 0),
        plugin_folders: Vec::new(),
        root: root.to_owned(),
        clock: clock.clone(),
        entropy: Entropy::from_system(),
    })
    .unwrap()
}

impl Node {
    fn empty() -> Self {
        let root = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at(Timestamp::from_seconds(1000)));
        let store = open(root.path(), &clock);
        Self { root, clock, store }
    }

    fn source() -> Self {
        let node = Self::empty();
        node.create("db").unwrap();
        std::fs::write(node.path("db/_data/rows"), "orders").unwrap();
        node.open(OLD).unwrap();
        node
    }

    fn target() -> Self {
        let node = Self::empty();
        node.last_pass(OLD, 5).unwrap();
        node
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn restart(&mut self) {
        self.store = open(self.root.path(), &self.clock);
    }

    fn create(&self, name: &str) -> Result<String, Failure> {
        let request = VolumeCreate {
            name: name.to_owned(),
            ..VolumeCreate::default()
        };
        Ok(self.store.create(request)?.name)
    }

    fn open(&self, mark: Mark) -> Result<(), Failure> {
        self.store.open_copy(&self.store.copies()[0], mark)
    }

    fn retire(&self, mark: Mark) -> Result<(), Failure> {
        self.store.close_copy("db", mark)?;
        self.store.retire_copy("db", mark)
    }

    fn receive(&self, mark: Mark) -> Result<Incoming, Failure> {
        self.store
            .begin_receive("db", mark, Description::default(), || PROGRESS)
    }

    fn last_pass(&self, mark: Mark, attempt: u64) -> Result<(), Failure> {
        let incoming = self.receive(mark)?;
        std::fs::write(incoming.data.join("rows"), "ord").unwrap();
        survive().map_err(|error| Failure::internal(&error))?;
        std::fs::write(incoming.data.join("rows"), "orders").unwrap();
        incoming.verified(attempt)
    }

    fn need(&self, name: &str) {
        let needs = Needs {
            names: [name.to_owned()].into(),
            ids: [ID].into(),
        };
        self.store.set_needs(needs).unwrap();
    }

    fn states(&self) -> Vec<(CopyState, Mark)> {
        let copies = self.store.copies();
        Vec::from_iter(copies.iter().map(|copy| (copy.state, copy.mark.unwrap())))
    }

    /// Returns the data of all copies on the disk.
    fn rows(&self) -> Vec<String> {
        let folders = self.root.path().read_dir().unwrap().flatten();
        let files = folders.map(|folder| folder.path().join("_data/rows"));
        files.flat_map(std::fs::read_to_string).collect()
    }

    fn wait_a_week(&mut self) {
        self.store.expire_copies();
        self.clock.advance(LIFETIME);
        self.restart();
        self.store.expire_copies();
    }

    fn spared(&self) -> Vec<String> {
        let all = Filters::default().with("all", "true");
        self.store.prune(&all).unwrap().volumes_spared
    }
}

/// Kills the daemon before each step of an operation, and returns the states that the next daemons find. Each of them
/// must have the data that its state promises, and must be able to complete the operation.
fn states_after_kills(
    prepare: fn() -> Node,
    operation: fn(&Node) -> Result<(), Failure>,
) -> Vec<(CopyState, Mark)> {
    let spared = prepare();
    operation(&spared).unwrap();

    let mut seen = Vec::new();
    for steps in 0.. {
        let mut node = prepare();
        STEPS_LEFT.set(steps);
        let result = operation(&node);
        STEPS_LEFT.set(usize::MAX);
        node.restart();

        let states = node.states();
        match states[..] {
            [] | [(Removed, _)] => assert!(node.rows().is_empty()),
            [(Partial, _)] => {}
            [_] => assert_eq!(node.rows(), ["orders"]),
            _ => panic!("several copies: {states:?}"),
        }
        if states != spared.states() {
            assert!(result.is_err());
            operation(&node).unwrap();
            assert_eq!(node.states(), spared.states());
        }
        seen.extend(states);
        if result.is_ok() {
            break;
        }
    }
    seen.dedup();
    seen
}

#[test]
fn a_killed_source_keeps_its_data() {
    let seen = states_after_kills(Node::source, |node| node.retire(OLD));
    assert_eq!(seen, [(Open, OLD), (Closed, OLD), (Retired, OLD)]);
}

#[test]
fn a_killed_pass_leaves_no_verified_copy_with_half_of_the_data() {
    let seen = states_after_kills(Node::empty, |node| node.last_pass(OLD, 5));
    assert_eq!(seen, [(Partial, OLD), (VERIFIED, OLD)]);

    let seen = states_after_kills(Node::target, |node| node.last_pass(NEW, 6));
    let again = Verified { attempt: 6 };
    assert_eq!(
        seen,
        [
            (VERIFIED, OLD),
            (Partial, OLD),
            (Partial, NEW),
            (again, NEW)
        ]
    );
}

#[test]
fn a_killed_target_never_opens_with_the_old_mark() {
    let seen = states_after_kills(Node::target, |node| node.open(NEW));
    assert_eq!(
        seen,
        [(VERIFIED, OLD), (Closed, OLD), (Closed, NEW), (Open, NEW)]
    );
}

#[test]
fn a_killed_removal_leaves_the_volume_or_its_tombstone() {
    let seen = states_after_kills(Node::source, |node| node.store.remove("db", false));
    assert_eq!(seen, [(Open, OLD), (Removed, OLD)]);
}

#[test]
fn the_last_pass_waits_for_every_writer() {
    let node = Node::source();
    let store = &node.store;
    let must_wait = || {
        let failure = store.begin_send("db", OLD, true).unwrap_err();
        assert_eq!(failure.kind, ErrorKind::Unavailable);
        store.retire_copy("db", OLD).unwrap_err();
    };
    must_wait();

    store.mount("db", "running").unwrap();
    store.close_copy("db", OLD).unwrap();
    store.mount("db", "late").unwrap_err();
    must_wait();
    store.unmount("db", "running").unwrap();

    store.claim("db", "adopted").unwrap();
    must_wait();
    let cp = store.access_files("db");
    store.unmount("db", "adopted").unwrap();
    must_wait();
    drop(cp);

    store.begin_send("db", NEW, true).unwrap_err();
    let _outgoing = store.begin_send("db", OLD, true).unwrap();
    store.remove("db", true).unwrap_err();
}

struct StoppedContainer {
    is_plain: bool,
}

impl VolumeUsers for StoppedContainer {
    fn users(&self, _: &str) -> Vec<String> {
        vec!["id".to_owned()]
    }

    fn plain_user(&self, _: &str) -> Option<String> {
        self.is_plain.then(|| "backup".to_owned())
    }
}

#[test]
fn only_plain_containers_keep_a_volume_from_moving_away_and_back() {
    let node = Node::source();
    let store = &node.store;
    store.set_users(Arc::new(StoppedContainer { is_plain: true }));
    let refusal = store.begin_send("db", OLD, false).unwrap_err();
    assert!(refusal.message.contains("container backup"), "{refusal}");

    store.set_users(Arc::new(StoppedContainer { is_plain: false }));
    store.begin_send("db", OLD, false).unwrap();
    assert!(!store.has_moved("db"));
    node.retire(OLD).unwrap();
    store.mount("db", "id").unwrap_err();

    let back = Mark { id: ID, epoch: 3 };
    node.last_pass(NEW, 5).unwrap();
    node.open(back).unwrap();
    assert_eq!(node.states(), [(Open, back)]);
    assert!(store.has_moved("db"));
    assert_eq!(node.rows().len(), 2);

    node.retire(back).unwrap();
    assert_eq!(node.states(), [(Retired, back)]);
    assert_eq!(node.rows().len(), 1);
}

#[test]
fn an_incoming_copy_replaces_no_other_data() {
    let node = Node::empty();
    let incoming = node.receive(NEW).unwrap();
    assert!(node.receive(NEW).is_err(), "a second writer");
    node.open(NEW).unwrap_err();
    node.create("db").unwrap();
    incoming.verified(5).unwrap_err();
    assert!(node.receive(NEW).is_err(), "a namesake");

    node.store.remove("db", false).unwrap();
    node.last_pass(NEW, 5).unwrap();
    node.need("db");
    node.create("db").unwrap_err();
    assert!(node.receive(OLD).is_err(), "an older epoch");
}

#[test]
fn hidden_copies_expire_a_week_after_their_last_need() {
    let mut node = Node::target();
    node.store.expire_copies();
    node.need("db");
    node.wait_a_week();
    let report = node.store.prune_copies(&Filters::default()).unwrap();
    assert_eq!(report.volumes_spared, ["db"]);

    node.store.set_needs(Needs::default()).unwrap();
    node.store.expire_copies();
    assert_eq!(node.rows(), ["orders"]);
    node.wait_a_week();
    assert!(node.rows().is_empty() && node.states().is_empty());
}

#[test]
fn a_user_sees_and_frees_hidden_copies() {
    let node = Node::source();
    node.retire(OLD).unwrap();
    let _incoming = node.receive(NEW).unwrap();
    let mut polls = std::iter::repeat_with(|| node.store.copy_usage()).take(30);
    let usage = polls.find(|usage| usage[1].bytes == Some(6)).unwrap();
    assert_eq!(
        (usage[0].progress, usage[0].expires_at),
        (Some(PROGRESS), None)
    );
    assert!(usage[1].expires_at.is_some());

    assert!(node.spared().is_empty());
    let report = node.store.prune_copies(&Filters::default()).unwrap();
    assert_eq!(report.space_reclaimed, 6);
    assert!(node.rows().is_empty());
    assert_eq!(node.states(), [(Partial, NEW)]);
}

#[test]
fn prunes_spare_needed_volumes_even_after_the_node_has_left() {
    let mut node = Node::source();
    node.need("db");
    node.restart();
    assert_eq!(node.spared(), ["db"]);

    std::fs::write(node.path(".needs.json"), "{").unwrap();
    node.restart();
    assert_eq!(node.spared(), ["db"]);

    node.need("other");
    node.store.close_copy("db", OLD).unwrap();
    assert_eq!(node.spared(), ["db"]);

    node.need("db");
    node.store.leave_cluster().unwrap();
    node.restart();
    assert_eq!(node.spared(), ["db"]);
    node.store.remove("db", false).unwrap();
    assert_eq!(node.states(), [(Removed, OLD)]);
    node.store.drop_tombstone("db", OLD).unwrap();
    assert_eq!(node.states(), []);
}

#[test]
fn anonymous_volumes_count_only_when_a_service_names_them() {
    let node = Node::empty();
    let changes = node.store.changes();
    let name = node.create("").unwrap();
    assert!(!changes.has_changed().unwrap() && node.store.copies().is_empty());

    node.need(&name);
    assert!(changes.has_changed().unwrap() && node.store.is_needed(&name));
    assert_eq!(node.store.copies()[0].name, name);
}

#[test]
fn a_folder_under_another_name_is_another_volume() {
    let mut node = Node::source();
    node.retire(OLD).unwrap();
    std::fs::rename(node.path(&format!(".retired-{ID}")), node.path("rescued")).unwrap();
    node.restart();
    let copy = &node.store.copies()[0];
    assert_eq!((copy.state, copy.mark), (Open, None));
}

/// Gives a node whole data of the time 5 in a spare copy.
fn add_point(node: &Node, role: Role, rows: &str) {
    let spares = node.store.take_spares(&[(role, "db".into(), ID)]);
    let spare = spares.unwrap().unwrap().remove(0);
    spare.begin_change(OLD, &Description::default()).unwrap();
    std::fs::write(spare.data.join("rows"), rows).unwrap();
    spare.finish(Timestamp(5)).unwrap();
}

#[test]
fn a_killed_promotion_never_opens_the_standby_with_the_old_mark() {
    let standby = || {
        let node = Node::empty();
        add_point(&node, Role::Standby, "orders");
        node
    };
    let point = CopyState::Standby { at: Timestamp(5) };
    let seen = states_after_kills(standby, |node| node.open(NEW));
    assert_eq!(
        seen,
        [(point, OLD), (point, NEW), (Closed, NEW), (Open, NEW)]
    );
}

#[test]
fn replaced_data_outlasts_prunes_restarts_and_further_restores() {
    let mut node = Node::source();
    for (epoch, rows) in [(1, "first"), (2, "second")] {
        add_point(&node, Role::Restored, rows);
        node.store.close_copy("db", Mark { id: ID, epoch }).unwrap();
        node.store.set_aside("db", Mark { id: ID, epoch }).unwrap();
        let point = node.store.copies().pop().unwrap();
        node.store
            .open_copy(
                &point,
                Mark {
                    id: ID,
                    epoch: epoch + 1,
                },
            )
            .unwrap();
        node.wait_a_week();
    }

    node.need("db");
    assert_eq!(node.spared().len(), 3);
    let mut rows = node.rows();
    rows.sort();
    assert_eq!(rows, ["first", "orders", "second"]);
}

#[test]
fn a_move_begins_with_the_shadow_unless_that_has_the_newest_point() {
    let node = Node::empty();
    add_point(&node, Role::Shadow, "orders");
    assert!(!node.receive(OLD).unwrap().data.join("rows").exists());

    let node = Node::empty();
    add_point(&node, Role::Shadow, "orders");
    add_point(&node, Role::Standby, "orders");
    assert_eq!(
        std::fs::read_to_string(node.receive(OLD).unwrap().data.join("rows")).unwrap(),
        "orders"
    );
}

#[test]
fn a_standby_copy_expires_only_a_whole_week_after_the_node_has_joined_again() {
    let mut node = Node::empty();
    add_point(&node, Role::Standby, "orders");
    add_point(&node, Role::Shadow, "orders");
    node.store.set_needs(Needs::default()).unwrap();
    node.store.expire_copies();
    node.store.leave_cluster().unwrap();
    node.clock.advance(LIFETIME);

    node.store.set_needs(Needs::default()).unwrap();
    node.store.expire_copies();
    assert_eq!(node.rows().len(), 2);
    node.wait_a_week();
    assert!(node.rows().is_empty());
}

#[test]
fn outside_of_a_cluster_only_a_prune_removes_a_standby_copy() {
    let mut node = Node::empty();
    add_point(&node, Role::Standby, "orders");
    add_point(&node, Role::Shadow, "orders");
    add_point(&node, Role::Restored, "restored");
    node.need("db");
    node.store.leave_cluster().unwrap();
    node.wait_a_week();
    node.wait_a_week();
    assert_eq!(node.rows(), ["orders", "orders"]);

    node.store.prune_copies(&Filters::default()).unwrap();
    assert!(node.rows().is_empty());
}

#[test]
fn a_prune_spares_a_restored_copy_for_a_day() {
    let node = Node::empty();
    add_point(&node, Role::Restored, "restored");
    for _ in 0..2 {
        let report = node.store.prune_copies(&Filters::default()).unwrap();
        assert_eq!(report.volumes_spared, ["db"]);
        node.store.expire_copies();
    }

    node.clock.advance(RESTORE_GRACE);
    node.store.prune_copies(&Filters::default()).unwrap();
    assert!(node.rows().is_empty());
}

#[test]
fn a_shadow_gives_way_unless_its_standby_copy_is_behind() {
    let node = Node::empty();
    add_point(&node, Role::Shadow, "shadow");
    drop(node.store.take_spares(&[(Role::Standby, "db".into(), ID)]));
    node.store.discard_shadows(Shadows::All);
    assert_eq!(node.rows(), ["shadow"]);

    add_point(&node, Role::Standby, "standby");
    node.need("db");
    node.store.discard_shadows(Shadows::Needless);
    assert_eq!(node.rows().len(), 2);
    node.store.discard_shadows(Shadows::All);
    assert_eq!(node.rows(), ["standby"]);
}
