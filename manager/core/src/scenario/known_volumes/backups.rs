//! Schedules, retention, standby copies and restores.

mod everything;
mod losses;
mod soundness;

use std::time::Duration;

use shoal_proto::id::VolumeId;
use shoal_proto::object::ManagerMember;
use shoal_proto::object::backup::{BackupRequest, Hidden, Location, PasswordStep, RunNote, Target};
use shoal_proto::spec::Retention;
use shoal_proto::time::Timestamp;

use super::*;
use crate::cluster::recovery::{self, Survivor};
use crate::data::backups::retention::{Snapshot, expired};
use crate::data::backups::{Subject, due, restore_choice, review, turns};
use crate::report::trouble::{self, Kind};
use crate::testing::per_node;

const HOUR: u64 = 3600;
const DAY: i64 = 24 * 3600;

fn saved(mut spec: ServiceSpec) -> ServiceSpec {
    spec.backup.target = Some("shelf".into());
    spec
}

fn copied(mut spec: ServiceSpec, copies: u8) -> ServiceSpec {
    spec.backup.copies = copies;
    spec
}

impl Site {
    /// Returns a service on n1, and a target on n2 with a backup each hour.
    fn protecting(spec: ServiceSpec) -> (Self, ServiceId) {
        let mut site = Self::new(1);
        let target = Target {
            node_key: Some("key".into()),
            schedule: "@hourly".into(),
            ..Target::at(Location::Folder {
                path: "/shelf".into(),
                node: Some(node(2)),
            })
        };
        site.order(BackupRequest::PutTarget {
            name: "shelf".into(),
            target: Box::new(target),
        });
        let id = site.start(spec);
        site.world.add_node(2);
        site.review();
        (site, id)
    }

    fn order(&mut self, request: BackupRequest) {
        self.world
            .request(ControlRequest::Backups(request))
            .unwrap();
    }

    fn review(&mut self) {
        self.run();
        self.order(BackupRequest::Review);
        assert_eq!(review(&self.world.store, self.world.now), []);
        self.run();
    }

    fn wait(&mut self, seconds: u64) {
        self.world.now = self.world.now.after(Duration::from_secs(seconds));
        self.review();
    }

    fn due(&self) -> Vec<String> {
        let all = due::wanted(&self.world.store, self.world.now);
        all.iter()
            .map(|one| format!("{:?} {}", one.chore, one.name()))
            .collect()
    }

    /// Ends all runs that are due.
    fn finish(&mut self, pause_seconds: u64, failure: Option<&str>) {
        for subject in due::wanted(&self.world.store, self.world.now) {
            self.order(BackupRequest::Note(Box::new(RunNote {
                service: subject.service_name().into(),
                part: subject.part.clone(),
                chore: subject.chore,
                target: subject.target.clone(),
                pause: Duration::from_secs(pause_seconds),
                has_point_failed: false,
                repository_id: self.repository_id(),
                contents: None,
                result: failure.map_or(Ok((self.world.now, 1)), |reason| Err(reason.into())),
            })));
        }
    }

    fn repository_id(&self) -> String {
        let target = self.world.store.backup_target("shelf");
        target
            .map(|one| one.repository_id.clone())
            .unwrap_or_default()
    }

    fn faults(&self) -> Vec<Kind> {
        let all = trouble::backups::all(&self.world.store).into_iter();
        all.filter(|one| !one.subject.is_empty())
            .map(|one| one.kind)
            .collect()
    }

    fn standbys(&self) -> Vec<u128> {
        self.rows(1)
            .standbys
            .iter()
            .map(|one| one.node.bits())
            .collect()
    }

    /// Puts a hidden copy of a volume of n1 on another node.
    fn add_point(&mut self, number: u128, name: &str, state: CopyState) {
        let mark = self
            .world
            .store
            .volume_at(name, node(1))
            .map(|one| one.mark());
        self.disk(number).push(CopyReport {
            mark,
            state,
            ..unmarked(name)
        });
        self.run();
    }

    /// Opens the points as an agent would.
    fn open_points(&mut self, number: u128) {
        for record in Vec::from_iter(records(&self.world.store, node(number))) {
            self.disk(number).retain(|copy| copy.name != record.name);
            self.disk(number).push(CopyReport {
                mark: Some(record.mark),
                ..unmarked(&record.name)
            });
        }
        self.run();
    }
}

const fn standby_of(seconds: i64) -> CopyState {
    CopyState::Standby {
        at: Timestamp::from_seconds(seconds),
    }
}

#[test]
fn a_backup_is_due_until_it_has_succeeded_and_failures_back_off() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    assert_eq!(site.due(), [""; 0]);
    site.wait(HOUR);
    assert_eq!(site.due(), ["Backup db.1", "Backup cluster"]);
    assert_eq!(site.faults(), []);
    site.wait(3 * HOUR + 1);
    assert_eq!(site.faults(), [Kind::BackupLate]);
    assert_eq!(site.world.problems(), ["backup", "backup:db"]);

    for pause in [30, 60, 120] {
        site.finish(0, Some("the disk is full"));
        assert_eq!(site.faults(), [Kind::BackupFailed]);
        site.wait(pause - 5);
        assert_eq!(site.due(), [""; 0]);
        site.wait(5);
        assert_eq!(site.due().len(), 2);
    }
    site.finish(0, None);
    assert_eq!((site.due(), site.faults()), (vec![], vec![]));
    assert!(site.world.problems().is_empty());

    site.wait(24 * HOUR);
    assert!(site.due().contains(&"Prune cluster".to_owned()));
}

#[test]
fn the_state_and_the_prune_wait_for_the_other_runs_of_their_target() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    site.wait(HOUR);
    site.finish(0, None);
    site.wait(24 * HOUR);
    assert_eq!(
        site.due(),
        ["Backup db.1", "Backup cluster", "Prune cluster"]
    );

    let World { store, now, .. } = &site.world;
    let [volumes, state, prune] = &due::wanted(store, *now)[..] else {
        unreachable!()
    };
    let first = turns::due(store, *now, &[]);
    assert_eq!(Vec::from_iter(first.iter().map(|one| one.name())), ["db.1"]);
    for (running, begun) in [(volumes, 0), (state, 1), (prune, 0)] {
        let beside = turns::due(store, *now, std::slice::from_ref(running));
        assert_eq!(beside.len(), begun, "beside {}", running.name());
    }
}

#[test]
fn a_clock_that_was_ahead_stops_no_backups() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    let present = site.world.now;
    site.wait(365 * 24 * HOUR);
    site.finish(1, None);
    let store = &site.world.store;
    assert!(
        due::wanted(store, present)
            .iter()
            .any(|one| one.name() == "db.1")
    );
}

#[test]
fn pauses_take_at_most_two_percent_of_the_time() {
    let mut spec = copied(single("db"), 1);
    spec.backup.copy_period = Some(Duration::from_secs(10));
    let (mut site, _) = Site::protecting(spec);
    site.add_point(2, "rows", standby_of(1));
    let mut paused = 0;
    for _ in 0..200 {
        paused += 2 * site.due().iter().filter(|one| *one == "Copy db.1").count();
        site.finish(2, None);
        site.wait(5);
    }
    assert!((16..=20).contains(&paused), "{paused} s of 1000");
}

#[test]
fn settings_that_protect_nothing_are_refused() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    let mut unknown = single("a");
    unknown.backup.target = Some("attic".into());
    let mut untimely = saved(single("a"));
    untimely.backup.schedule = Some("nightly".into());
    for (spec, cause) in [
        (unknown, "target attic not found"),
        (untimely, "of shoal.backup-schedule"),
        (
            copied(with_affinity(single("a"), VolumeAffinity::None), 1),
            "another volume affinity",
        ),
    ] {
        let refusal = site
            .world
            .request(ControlRequest::CreateService(Box::new(spec)));
        assert!(refusal.unwrap_err().message.contains(cause), "{cause}");
    }

    // Only its node can tell that an image has no volume.
    let stateless = site.start(saved(replicated("a", 1)));
    assert_eq!(site.faults(), [Kind::BackupFailed]);
    site.remove(stateless);

    site.order(BackupRequest::RemoveTarget("shelf".into()));
    assert_eq!(site.faults(), [Kind::BackupFailed]);
}

#[test]
fn a_schedule_that_never_comes_is_refused_unless_it_is_stored() {
    const NEVER: &str = "0 2 30 2 *";
    let (mut site, id) = Site::protecting(saved(single("db")));
    let mut target = site.world.store.backup_target("shelf").unwrap().clone();
    target.schedule = NEVER.into();
    let put = BackupRequest::PutTarget {
        name: "attic".into(),
        target: Box::new(target),
    };
    let refusal = site.world.request(ControlRequest::Backups(put));
    assert_eq!(
        refusal.unwrap_err().message,
        "--schedule names a day that does not exist"
    );

    let store = &site.world.store;
    let mut service = shoal_proto::object::Service::clone(store.service(id).unwrap());
    let mut spec = service.spec.clone();
    spec.backup.schedule = Some("0 2 29 2 *".into());
    crate::services::validate::service_update(&service, &spec, store).unwrap();
    spec.backup.schedule = Some(NEVER.into());
    for refusal in [
        crate::services::validate::service(&spec, store),
        crate::services::validate::service_update(&service, &spec, store),
    ] {
        let message = refusal.unwrap_err().message;
        assert!(message.starts_with("shoal.backup-schedule names a day"));
    }

    service.previous_spec = Some(spec.clone().into());
    crate::services::validate::service_update(&service, &spec, store).unwrap();
    service.spec = spec.clone();
    service.previous_spec = None;
    crate::services::validate::service_update(&service, &spec, store).unwrap();
}

#[test]
fn a_password_stays_known_until_its_key_is_removed() {
    use PasswordStep::{Added, Removed};

    let (mut site, _) = Site::protecting(saved(single("db")));
    for (step, password, current, others) in [
        (Added, "old", "old", &[""][..]),
        (Removed, "", "old", &[]),
        // A change is interrupted and repeated, then overtaken by another, and at last taken back.
        (Added, "first", "first", &["old"]),
        (Added, "first", "first", &["old"]),
        (Added, "second", "second", &["old", "first"]),
        (Added, "old", "old", &["first", "second"]),
        (Removed, "old", "old", &["first", "second"]),
        (Removed, "first", "old", &["second"]),
        (Removed, "second", "old", &[]),
    ] {
        site.order(BackupRequest::Password {
            name: "shelf".into(),
            password: Hidden::new(password),
            step,
        });
        let target = site.world.store.backup_target("shelf").unwrap();
        let known = Vec::from_iter(target.former_passwords.iter().map(Hidden::reveal));
        assert_eq!(target.password.reveal(), current, "{step:?} {password}");
        assert_eq!(known, others, "{step:?} {password}");
    }
}

#[test]
fn standbys_lie_in_other_zones_and_are_replaced_only_after_a_while() {
    let spread = |spec| {
        with_task(spec, |task| {
            task.placement.spread = vec!["node.labels.zone".into()]
        })
    };
    let (mut site, db) = Site::protecting(spread(single("db")));
    site.world.add_node(3);
    site.world.add_node(4);
    for (number, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        site.world.label(number, "zone", zone);
    }
    site.world.update(db, |spec| spec.backup.copies = 1);
    site.review();
    assert_eq!(site.standbys(), [3]);
    assert_eq!(site.duties(3), [Duty::Keep]);

    site.add_point(3, "rows", standby_of(1));
    site.world.lose(3);
    site.wait(60);
    assert_eq!(site.standbys(), [3]);
    site.wait(HOUR);
    assert_eq!(site.standbys(), [3, 4]);
    site.add_point(4, "rows", standby_of(2));
    site.review();
    assert_eq!(site.standbys(), [4]);

    site.world.update(db, |spec| spec.backup.copies = 4);
    site.review();
    assert_eq!(site.standbys(), [2, 4]);
    assert!(site.world.problems().contains(&"standby:db".to_owned()));
    site.world.update(db, |spec| spec.backup.copies = 0);
    site.review();
    assert!(!site.faults().contains(&Kind::Standby));
}

#[test]
fn a_promotion_takes_one_moment_for_all_volumes_and_sets_the_former_data_aside() {
    let (mut site, db) = Site::protecting(copied(mounting(single("db"), &["logs"]), 1));
    for (name, seconds) in [("rows", 1), ("logs", 1), ("rows", 2)] {
        site.add_point(2, name, standby_of(seconds));
    }
    let id = site.rows(1).id;
    site.world.lose(1);
    site.wait(HOUR);
    site.waits(db, "shoal volume promote");

    let promote = |seconds| BackupRequest::Promote {
        id,
        node: node(2),
        at: Timestamp::from_seconds(seconds),
    };
    assert!(
        site.world
            .request(ControlRequest::Backups(promote(2)))
            .is_err()
    );
    site.order(promote(1));
    let at = Timestamp::from_seconds(1);
    assert!(
        site.world
            .store
            .volumes_on(node(2))
            .map(|one| one.origin)
            .eq([Origin::Point { at }; 2])
    );

    site.world.back(1);
    site.run();
    assert_eq!(site.duties(1), [Duty::Close, Duty::Close]);
    site.open_points(2);
    assert_eq!(site.duties(1), [Duty::SetAside, Duty::SetAside]);
    assert_eq!(site.world.on_nodes(db), [(2, 1)].into());
}

#[test]
fn a_promotion_supersedes_the_backup_that_was_planned_before_it() {
    let (mut site, _) = Site::protecting(saved(copied(single("db"), 1)));
    site.add_point(2, "rows", standby_of(1));
    let plan = |site: &Site| Subject::all(&site.world.store).remove(0);
    let before = plan(&site);
    assert!(before.superseded(&site.world.store).is_none());

    let id = site.rows(1).id;
    site.order(BackupRequest::Promote {
        id,
        node: node(2),
        at: Timestamp::from_seconds(1),
    });
    let found = before.superseded(&site.world.store);
    assert_eq!(found.map(|volume| volume.id), Some(id));

    site.open_points(2);
    let after = plan(&site);
    assert_eq!(after.node(), Some(node(2)));
    assert!(after.superseded(&site.world.store).is_none());
}

#[test]
fn other_data_gets_the_proven_spec_while_an_update_waits() {
    let (mut site, db) = Site::protecting(copied(single("db"), 1));
    site.add_point(2, "rows", standby_of(1));
    site.world.update(db, |spec| {
        let task = Arc::make_mut(&mut spec.task);
        task.placement.constraints = vec!["node.labels.disk==sdd".into()];
    });
    site.run();
    let problems = site.world.find_problems();
    assert!(problems.iter().all(|one| !one.is_bad), "{problems:?}");

    site.order(BackupRequest::Promote {
        id: site.rows(1).id,
        node: node(2),
        at: Timestamp::from_seconds(1),
    });
    site.open_points(2);
    site.wait(10);
    let running = site.world.running(db);
    let nodes = Vec::from_iter(running.iter().filter_map(|task| task.node_id));
    assert_eq!(nodes, [node(2)], "{}", site.world.show(db));
}

#[test]
fn under_preferred_a_lost_task_goes_on_from_its_standby() {
    let (mut site, db) = Site::protecting(copied(
        with_affinity(single("db"), VolumeAffinity::Preferred),
        1,
    ));
    site.world.add_node(3);
    site.add_point(2, "rows", standby_of(1));
    site.world.lose(1);
    site.wait(121);
    site.open_points(2);
    assert_eq!(site.world.on_nodes(db), [(2, 1)].into());
    assert_eq!(site.state(2), State::InUse);
}

#[test]
fn a_new_site_runs_no_job_and_starts_no_task_without_its_data() {
    let (mut site, db) = Site::protecting(saved(with_affinity(
        single("db"),
        VolumeAffinity::Preferred,
    )));
    let survivor = Survivor {
        node: node(2),
        member: ManagerMember {
            raft_id: 1,
            addr: ([127, 0, 0, 1], 2377).into(),
        },
        replaces: None,
        displaced: BTreeMap::new(),
        is_new_site: true,
    };
    let store = &site.world.store;
    let changes = recovery::plan(store, &survivor, store.version() + 1, site.world.now);
    site.world.apply(&changes.unwrap());
    assert_eq!(site.world.store.node(node(1)).unwrap().status.addr, None);
    let mut mail = backup(1);
    mail.task = replicated("mail", 1).task;
    let job = site.start(mail);

    site.wait(24 * HOUR);
    site.waits(db, "shoal backup restore --all");
    assert_eq!(site.world.store.tasks_of_service(job).count(), 0);
    assert!(site.world.problems().contains(&"unconfirmed".to_owned()));

    let awaited = restore_choice::awaited(&site.world.store).concat();
    assert_eq!(
        restore_choice::destination(&site.world.store, &awaited),
        Ok(node(2))
    );
    let at = site.world.now;
    site.add_point(2, "rows", CopyState::Restored { at });
    site.order(BackupRequest::Switch {
        volumes: [(awaited[0].id, "rows".into())].into(),
        node: node(2),
        at,
    });
    site.open_points(2);
    assert_eq!(site.world.on_nodes(db), [(2, 1)].into());

    site.order(BackupRequest::Confirm);
    site.review();
    assert_eq!(site.world.store.tasks_of_service(job).count(), 1);
    assert!(!site.world.problems().contains(&"unconfirmed".to_owned()));
    assert!(site.due().contains(&"Backup db.1".to_owned()));
}

#[test]
fn backups_beside_their_data_are_a_problem_until_the_target_is_elsewhere() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    for (number, expected) in [(1, &["backup-node:db"][..]), (2, &[])] {
        let mut cluster = (**site.world.store.cluster().unwrap()).clone();
        cluster.backup_targets.get_mut("shelf").unwrap().location = Location::Folder {
            path: "/shelf".into(),
            node: Some(node(number)),
        };
        site.world
            .apply(&[crate::store::change::Change::update(cluster)]);
        assert_eq!(site.world.problems(), expected);
    }
}

fn snapshot(site: &Site, day: i64, id: VolumeId, bytes: u64) -> Snapshot {
    Snapshot {
        id: day.to_string(),
        at: Timestamp::from_seconds(day * DAY),
        cluster: site.world.store.cluster().unwrap().id.to_string(),
        service: "db".into(),
        part: "1".into(),
        volumes: [("rows".into(), id)].into(),
        bytes,
        ..Snapshot::default()
    }
}

#[test]
fn only_good_backups_of_the_same_volume_displace_each_other() {
    let (site, _) = Site::protecting(saved(single("db")));
    let id = site.rows(1).id;
    let kept = |all: &[Snapshot]| {
        let expired = expired(&site.world.store, "shelf", all, Timestamp::MAX);
        let kept = all.iter().filter(|one| !expired.contains(one));
        Vec::from_iter(
            kept.map(|one| one.at.0 / 1_000_000_000 / DAY)
                .filter(|day| *day < 365),
        )
    };
    // The last day is Thursday, 31 December 1970.
    let year = Vec::from_iter((0..365).map(|day| snapshot(&site, day, id, 1)));
    let months = [211, 242, 272, 303, 333];
    let expected = [&months[..], &[346, 353], &Vec::from_iter(358..365)].concat();
    assert_eq!(kept(&year), expected);

    for (later_id, bytes, cluster) in [
        (id, 0, None),
        (VolumeId::from_bits(9), 1, None),
        (id, 1, Some("other")),
    ] {
        let later = (365..800).map(|day| {
            let one = snapshot(&site, day, later_id, bytes);
            Snapshot {
                cluster: cluster.map_or(one.cluster.clone(), str::to_owned),
                ..one
            }
        });
        assert_eq!(
            kept(&Vec::from_iter(year.iter().cloned().chain(later))),
            expected
        );
    }
}

#[test]
fn a_prune_keeps_to_the_floor_whatever_the_spec_says() {
    let mut spec = saved(single("db"));
    spec.backup.keep = Retention::parse("1d");
    let (mut site, _) = Site::protecting(spec);
    let id = site.rows(1).id;
    let year = Vec::from_iter((0..365).map(|day| snapshot(&site, day, id, 1)));

    for (floor, kept) in [("", 14), ("30d", 30), ("1d", 1)] {
        let mut cluster = shoal_proto::object::Cluster::clone(site.world.store.cluster().unwrap());
        let floors = Retention::parse(floor).map(|keep| ("db".to_owned(), keep));
        cluster.retention_floors = floors.into_iter().collect();
        site.world
            .apply(&[crate::store::change::Change::update(cluster)]);
        let removed = expired(&site.world.store, "shelf", &year, Timestamp::MAX).len();
        assert_eq!(year.len() - removed, kept, "{floor}");
    }
}

#[test]
fn a_restore_takes_neither_an_empty_backup_nor_that_of_another_replica() {
    let (mut site, db) = Site::protecting(saved(per_node(single("db"))));
    site.world.scale(db, 2);
    site.run();
    let own = [site.rows(1)];
    let lost = VolumeId::from_bits(9);
    let all = [
        (1, lost, 1),
        (2, own[0].id, 1),
        (3, own[0].id, 0),
        (4, site.rows(2).id, 1),
    ];
    let all = all.map(|(day, id, bytes)| snapshot(&site, day, id, bytes));

    let newest = |day: Option<i64>| {
        let until = day.map(|day| Timestamp::from_seconds(day * DAY));
        let early = all
            .iter()
            .filter(|one| until.is_none_or(|until| one.at <= until));
        restore_choice::newest(&site.world.store, early, &own, Timestamp::MAX)
            .map(|one| one.id.as_str())
    };
    assert_eq!(
        [newest(None), newest(Some(1)), newest(Some(0))],
        [Some("2"), Some("1"), None]
    );
}

#[test]
fn a_restore_makes_a_copy_due_even_if_one_was_made_while_it_ran() {
    let (mut site, _) = Site::protecting(copied(single("db"), 1));
    let at = site.world.now;
    site.add_point(2, "rows", standby_of(1));
    site.add_point(1, "rows", CopyState::Restored { at });
    site.wait(10);
    site.finish(0, None);
    site.wait(10);
    site.order(BackupRequest::Switch {
        volumes: [(site.rows(1).id, "rows".into())].into(),
        node: node(1),
        at,
    });
    assert_eq!(site.due(), [""; 0]);
    site.open_points(1);
    assert_eq!(site.due(), ["Copy db.1"]);
}

#[test]
fn a_drain_prefers_the_standby_and_avoids_the_node_with_the_backups() {
    for copies in [0, 1] {
        let (mut site, db) = Site::protecting(saved(single("db")));
        site.world.add_node(3);
        site.world.add_node(4);
        site.start(pinned(replicated("busy", 3), 3));
        site.world.update(db, |spec| spec.backup.copies = copies);
        site.review();
        site.world
            .availability(1, shoal_proto::spec::Availability::Drain);
        site.run();
        let expected = if copies == 1 { 3 } else { 4 };
        assert_eq!(site.rows(1).moving.as_ref().unwrap().to, node(expected));
    }
}
