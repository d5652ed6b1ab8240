//! The list of problems tells whenever a restore or a promotion would fail.

use shoal_proto::object::backup::Chore;
use shoal_proto::object::backup::check::{Checks, Extent, Finding};
use shoal_proto::spec::Cover;

use super::*;
use crate::data::backups::{Data, Subject, soundness};

const WEEK: u64 = 7 * 24 * HOUR;

impl Site {
    /// Returns a service that has a backup in the repository `a`.
    fn with_backup(spec: ServiceSpec) -> (Self, ServiceId) {
        let (mut site, id) = Self::protecting(saved(spec));
        site.add_again("a", Checks::Data);
        site.wait(HOUR);
        site.finish(0, None);
        assert_eq!(site.faults(), []);
        (site, id)
    }

    fn add_again(&mut self, repository_id: &str, checks: Checks) {
        let former = self.world.store.backup_target("shelf").unwrap();
        let target = Box::new(Target {
            repository_id: repository_id.into(),
            checks,
            ..former.clone()
        });
        self.order(BackupRequest::RemoveTarget("shelf".into()));
        self.review();
        self.order(BackupRequest::PutTarget {
            name: "shelf".into(),
            target,
        });
        self.review();
    }

    fn find(&mut self, finding: Finding) {
        self.order(BackupRequest::Finding {
            repository_id: self.repository_id(),
            finding,
        });
    }

    fn damage(&mut self, extent: Extent) {
        let reason = "a pack is missing".into();
        self.find(Finding::Damaged { extent, reason });
    }

    fn backed_up_at(&self) -> Option<Timestamp> {
        soundness::of_volume(&self.world.store, &self.rows(1)).ok()?
    }

    fn due_check(&self) -> Option<Extent> {
        let mut all = due::wanted(&self.world.store, self.world.now).into_iter();
        all.find_map(|one| match one.data {
            Data::Packs(extent) => Some(extent),
            _ => None,
        })
    }

    /// Ends a backup whose volumes have these sizes, and returns the names of those that it has left out.
    fn save(&mut self, sizes: &[u64], anonymous: &[&str]) -> Vec<String> {
        let subject = Subject::all(&self.world.store).remove(0);
        let total = sizes.iter().sum();
        let mut contents = subject.contents(&self.world.store, sizes, total);
        contents.anonymous = anonymous.iter().map(|path| (*path).into()).collect();
        let emptied = Vec::from_iter(contents.emptied.clone());
        self.order(BackupRequest::Note(Box::new(RunNote {
            service: "db".into(),
            part: subject.part,
            chore: Chore::Backup,
            target: subject.target,
            pause: Duration::ZERO,
            has_point_failed: false,
            result: Ok((self.world.now, total)),
            repository_id: self.repository_id(),
            contents: Some(contents),
        })));
        emptied
    }

    pub(super) fn accept(&mut self, service: ServiceId, only: Option<Cover>) {
        self.order(BackupRequest::Accept { service, only });
        self.review();
    }
}

#[test]
fn runs_follow_their_repository_and_a_replaced_one_counts_at_once() {
    let (mut site, _) = Site::with_backup(single("db"));
    let at = site.backed_up_at();
    site.add_again("a", Checks::Data);
    assert!(at.is_some() && site.backed_up_at() == at && site.faults().is_empty());

    site.add_again("b", Checks::Data);
    assert_eq!(
        (site.faults(), site.backed_up_at()),
        (vec![Kind::BackupMissing], None)
    );
    assert!(site.due().contains(&"Backup db.1".to_owned()));
    site.finish(0, None);
    assert_eq!(site.faults(), []);
}

#[test]
fn the_runs_of_release_0_4_belong_to_the_present_repository() {
    for is_opened in [true, false] {
        let (mut site, _) = Site::protecting(saved(single("db")));
        assert_eq!((site.faults(), site.backed_up_at()), (vec![], None));
        site.wait(HOUR);
        site.finish(0, None);
        if is_opened {
            site.order(BackupRequest::Finding {
                repository_id: "a".into(),
                finding: Finding::Opened {
                    target: "shelf".into(),
                    node_key: Some("key".into()),
                },
            });
        }
        site.review();
        assert!(site.backed_up_at().is_some());

        site.add_again("a", Checks::Data);
        assert_eq!(site.faults().is_empty(), is_opened);
    }
}

#[test]
fn a_folder_without_its_node_is_a_problem_at_once() {
    let (mut site, _) = Site::with_backup(single("db"));
    site.remove_node(2);
    assert_eq!(
        (site.faults(), site.backed_up_at()),
        (vec![Kind::BackupMissing], None)
    );
}

#[test]
fn weekly_checks_read_all_parts_in_turn_unless_the_setting_says_otherwise() {
    let (mut site, _) = Site::with_backup(single("db"));
    for number in (1..=13).chain([1]) {
        assert_eq!(site.due_check(), None);
        site.wait(WEEK);
        assert_eq!(site.due_check(), Some(Extent::Part(number)));
        site.finish(0, None);
        site.find(Finding::Passed(Extent::Part(number)));
    }

    for (checks, expected) in [
        (Checks::default(), Some(Extent::Structure)),
        (Checks::None, None),
    ] {
        site.add_again("a", checks);
        site.wait(WEEK);
        assert_eq!(site.due_check(), expected);
    }
}

#[test]
fn damage_lasts_until_its_data_is_read_again_and_stops_prunes() {
    let (mut site, _) = Site::with_backup(single("db"));
    site.damage(Extent::Part(3));
    site.add_again("a", Checks::Data);
    site.wait(25 * HOUR);
    let prunes = |site: &Site| site.due().contains(&"Prune cluster".to_owned());
    for extent in [Extent::Structure, Extent::Part(4), Extent::Part(3)] {
        assert!(site.faults().contains(&Kind::BackupDamaged) && !prunes(&site));
        site.find(Finding::Passed(extent));
    }
    assert!(prunes(&site));
    site.finish(0, None);
    assert_eq!(site.faults(), []);

    site.damage(Extent::Part(1));
    site.damage(Extent::Part(2));
    site.find(Finding::Passed(Extent::Part(2)));
    assert_eq!(site.faults(), [Kind::BackupDamaged]);
    site.find(Finding::Passed(Extent::All));
    assert_eq!(site.faults(), [Kind::BackupMissing]);
    site.finish(0, None);
    assert_eq!(site.faults(), []);
}

#[test]
fn each_volume_is_judged_alone() {
    let (mut site, db) = Site::with_backup(mounting(single("db"), &["logs"]));
    assert_eq!(site.save(&[0, 5], &[]), [""; 0]);
    assert_eq!(site.save(&[5, 5], &[]), [""; 0]);
    for _ in 0..2 {
        assert_eq!(site.save(&[5, 0], &[]), ["rows"]);
        assert_eq!(
            (site.faults(), site.backed_up_at()),
            (vec![Kind::BackupGap], None)
        );
    }
    site.accept(db, Some(Cover::ALL));
    assert_eq!(site.faults(), [Kind::BackupGap]);
    site.accept(db, None);
    assert_eq!(site.save(&[5, 0], &[]), [""; 0]);
    assert_eq!(site.faults(), []);

    site.save(&[5, 5], &["/base"]);
    assert_eq!(site.faults(), [Kind::BackupGap]);
    site.accept(db, None);
    site.save(&[5, 5], &["/base"]);
    assert_eq!(site.faults(), []);
}

#[test]
fn protection_ends_only_on_request() {
    let (mut site, db) = Site::with_backup(single("db"));
    let set = |site: &mut Site, target: Option<&str>| {
        site.world
            .update(db, |spec| spec.backup.target = target.map(Into::into));
        site.review();
        site.faults()
    };
    assert_eq!(set(&mut site, None), [Kind::ProtectionEnded]);
    assert_eq!(set(&mut site, Some("shelf")), []);
    set(&mut site, None);
    let only = |backups: bool| {
        Some(Cover {
            backups,
            copies: !backups,
        })
    };
    site.accept(db, only(false));
    assert_eq!(site.faults(), [Kind::ProtectionEnded]);
    site.accept(db, only(true));
    assert_eq!(site.faults(), []);

    // A removal is a request, but the volume's next service has to take its protection over.
    set(&mut site, Some("shelf"));
    site.remove(db);
    assert_eq!(site.faults(), []);
    site.start(single("renamed"));
    assert_eq!(site.faults(), [Kind::ProtectionEnded]);
}

#[test]
fn a_standby_that_cannot_be_promoted_is_a_problem() {
    let (mut site, _) = Site::protecting(copied(single("db"), 1));
    site.add_point(2, "rows", standby_of(1));
    site.wait(15 * 60);
    site.finish(0, None);
    assert_eq!(site.faults(), []);

    site.disk(2).push(unmarked("rows"));
    site.review();
    assert_eq!(site.faults(), [Kind::Standby]);
}

#[test]
fn no_clock_decides_which_backup_is_the_last() {
    let (site, _) = Site::protecting(saved(single("db")));
    let own = [site.rows(1)];
    let made = |(version, day)| Snapshot {
        version,
        ..snapshot(&site, day, own[0].id, 1)
    };
    let now = Timestamp::from_seconds(400 * DAY);
    let last = |all: &[Snapshot]| {
        restore_choice::newest(&site.world.store, all.iter(), &own, now)
            .unwrap()
            .id
            .clone()
    };
    assert_eq!(last(&[(1, 399), (2, 900), (3, 5)].map(made)), "5");
    assert_eq!(last(&[(0, 399), (0, 900)].map(made)), "399");

    // Twenty wrong dates take no period from the real backups, and the last backup stays whatever its date is.
    let real = Vec::from_iter((300..400).map(|day| made((1, day))));
    let wrong = (0..20).map(|month| made((2, 900 + 31 * month)));
    let all = Vec::from_iter(real.iter().cloned().chain(wrong).chain([made((3, 301))]));
    let removed = |all| expired(&site.world.store, "shelf", all, now);
    assert_eq!(removed(&all), removed(&real));
}

#[test]
fn a_restore_ends_the_stated_time_and_makes_a_backup_due() {
    let (mut site, _) = Site::with_backup(single("db"));
    site.save(&[5], &[]);
    let at = site.world.now;
    site.add_point(1, "rows", CopyState::Restored { at });
    site.order(BackupRequest::Switch {
        volumes: [(site.rows(1).id, "rows".into())].into(),
        node: node(1),
        at,
    });
    site.open_points(1);
    assert!(site.backed_up_at().is_none() && site.due().contains(&"Backup db.1".to_owned()));
    site.save(&[5], &[]);
    assert!(site.backed_up_at().is_some());
}

#[test]
fn a_deleted_snapshot_is_missed_and_a_partial_one_is_noticed() {
    let (mut site, _) = Site::with_backup(mounting(single("db"), &["logs"]));
    let rows = Snapshot {
        at: site.world.now,
        version: 2,
        ..snapshot(&site, 0, site.rows(1).id, 1)
    };
    let state = Snapshot {
        service: String::new(),
        part: "shelf".into(),
        ..rows.clone()
    };
    let mut both = snapshot(&site, 0, site.rows(1).id, 1);
    let lacks = |all: [&Snapshot; 2]| {
        soundness::lacks_backups(&site.world.store, "shelf", &all.map(Clone::clone))
    };
    assert!(!lacks([&rows, &state]) && lacks([&both, &state]));
    site.find(Finding::Lacking);
    assert_eq!(site.faults(), [Kind::BackupMissing]);

    let volumes = Vec::from_iter(site.world.store.volumes().cloned());
    both.volumes = volumes
        .iter()
        .map(|one| (one.name.clone(), one.id))
        .collect();
    let is_outdated = |volumes| restore_choice::has_newer_part([&rows].into_iter(), &both, volumes);
    assert!(is_outdated(&volumes) && !is_outdated(&volumes[..1]));
}

#[test]
fn a_clock_that_was_slightly_ahead_does_not_delay_the_first_backup() {
    let mut spec = saved(single("db"));
    spec.backup.schedule = Some("* * * * *".into());
    let (mut site, _) = Site::protecting(spec);
    site.world.now = Timestamp(site.world.now.0 - Timestamp::from_seconds(600).0);
    site.review();
    site.wait(60);
    assert_eq!(site.due(), ["Backup db.1"]);
}

#[test]
fn a_clock_that_was_slightly_ahead_does_not_delay_a_retry() {
    let mut spec = saved(single("db"));
    spec.backup.schedule = Some("* * * * *".into());
    let (mut site, _) = Site::protecting(spec);
    let now = site.world.now;
    site.wait(600);
    site.finish(0, Some("the node does not answer"));
    site.world.now = now;
    site.review();
    site.wait(30);
    assert_eq!(site.due(), ["Backup db.1"]);
}

#[test]
fn a_clock_that_was_ahead_does_not_prolong_the_rest_after_a_pause() {
    let mut spec = saved(single("db"));
    spec.backup.schedule = Some("* * * * *".into());
    let (mut site, _) = Site::protecting(spec);
    let now = site.world.now;
    site.world.now = now.after(std::time::Duration::from_hours(2));
    site.finish(1, None);
    site.world.now = now;
    site.review();
    site.wait(120);
    assert!(site.due().iter().any(|run| run == "Backup db.1"));
}
