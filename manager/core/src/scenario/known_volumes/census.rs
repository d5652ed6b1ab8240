//! A restored store meets the volumes that came after its backup.

use shoal_proto::id::VolumeId;
use shoal_proto::object::ManagerMember;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::volume::Mark;

use super::*;
use crate::cluster::recovery::{self, Survivor};
use crate::report::trouble;

impl Site {
    /// Restores a backup in which the first task of `db` is on its way to n2. The data is on n3, which stays away.
    fn restored(id: impl FnOnce(&Volume) -> VolumeId) -> (Self, ServiceId) {
        let mut site = Self::new(1);
        site.world.add_node(2);
        let db = site.world.create(single("db"));
        site.world.settle();
        site.world.add_node(3);
        let mark = Mark {
            id: id(&site.rows(2)),
            epoch: 2,
        };
        site.disk(3).push(CopyReport {
            mark: Some(mark),
            ..unmarked("rows")
        });

        site.restore();
        site.world.lose(3);
        site.pass(0);
        (site, db)
    }

    fn restore(&mut self) {
        let survivor = Survivor {
            node: node(1),
            member: ManagerMember {
                raft_id: 1,
                addr: ([127, 0, 0, 1], 2377).into(),
            },
            replaces: Some(node(1)),
            displaced: BTreeMap::new(),
            is_new_site: false,
        };
        let World { store, now, .. } = &mut self.world;
        let version = recovery::next_version(store, *now);
        let changes = recovery::plan(store, &survivor, version, *now).unwrap();
        store.apply(version, *now, &changes).unwrap();
        self.world.fail_over();
    }

    /// Unlike `run`, lets no node create a volume by itself.
    fn pass(&mut self, seconds: u64) {
        self.world.pass(seconds);
        for _ in 0..4 {
            self.world.settle();
            let store = self.world.store.clone();
            for live in store.nodes().filter(|one| one.status.is_responsive()) {
                let copies = self.disk(live.id.bits()).clone();
                self.report(live.id.bits(), store.version(), copies);
                self.step_tasks(live.id);
            }
            let review = ControlRequest::Backups(BackupRequest::Review);
            self.world.request(review).unwrap();
        }
    }

    fn cures(&self) -> Vec<String> {
        let all = trouble::data::all(&self.world.store).into_iter();
        all.map(|one| one.advice).collect()
    }
}

#[test]
fn a_slot_waits_for_all_reports_and_then_runs_where_a_lost_move_has_taken_its_data() {
    let (mut site, db) = Site::restored(|planned| planned.id);
    site.pass(100);
    let reason = &site.world.runnable(db)[0].status.error;
    assert!(
        reason.contains("n3 has not reported its volumes"),
        "{reason}"
    );

    site.world.back(3);
    site.pass(1);
    assert_eq!(site.place(db), "n3");
    assert_eq!(site.cures(), [""; 0]);
}

#[test]
fn a_removed_node_is_not_awaited() {
    let (mut site, db) = Site::restored(|planned| planned.id);
    site.remove_node(3);
    site.pass(1);
    assert_eq!(site.world.running(db).len(), 1);
}

#[test]
fn data_that_returns_after_a_new_beginning_stays_and_is_a_problem() {
    let ids: [fn(&Volume) -> VolumeId; 2] = [|planned| planned.id, |_| VolumeId::of("later")];
    for id in ids {
        let (mut site, db) = Site::restored(id);
        site.pass(121);
        assert_eq!(site.place(db), "n2");

        site.world.back(3);
        site.run();
        site.pass(1);
        let cures = site.cures();
        assert!(
            cures
                .iter()
                .any(|cure| cure.contains("shoal volume use rows n3")),
            "{cures:?}"
        );
        site.choose(3).unwrap();
        assert_eq!(site.place(db), "n3");
    }
}

#[test]
fn a_task_that_waits_on_the_former_node_does_not_start_there() {
    let (mut site, db) = Site::with(single("db"));
    let mut moved = site.disk(1).remove(0);
    moved.mark.as_mut().unwrap().epoch += 1;
    site.disk(2).push(moved);
    site.restore();
    let former = site.world.runnable(db)[0].id;
    site.pass(1);
    assert!(
        site.world
            .store
            .task(former)
            .is_none_or(|task| !task.is_runnable())
    );
    assert_eq!(site.place(db), "n2");
}

#[test]
fn a_copy_that_a_lost_move_has_closed_stays_closed() {
    let (mut site, _) = Site::with(single("db"));
    site.disk(1)[0].state = CopyState::Closed;
    site.restore();
    let duties =
        |site: &Site| Vec::from_iter(records(&site.world.store, node(1)).map(|record| record.duty));
    assert_eq!(duties(&site), [Duty::Report]);

    site.pass(1);
    assert_eq!(duties(&site), [Duty::Close]);
    let cures = site.cures().concat();
    assert!(cures.contains("shoal volume use rows"), "{cures}");
}
