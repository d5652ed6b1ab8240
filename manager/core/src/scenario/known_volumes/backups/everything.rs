//! The target that saves all services, new volumes, binds, and the turns of several targets.

use shoal_proto::object::backup::{DefaultTarget, Omission};
use shoal_proto::volume::{Found, FoundKind};

use super::*;
use crate::data::backups::soundness::omissions;

impl Site {
    fn set_default(&mut self, skipped: Option<&[VolumeId]>) {
        self.order(BackupRequest::SetDefault(skipped.map(|skipped| {
            DefaultTarget {
                name: "shelf".into(),
                skipped: skipped.iter().copied().collect(),
            }
        })));
        self.review();
    }

    fn omitted(&self) -> Vec<Omission> {
        let all = omissions(&self.world.store);
        all.map(|(.., omission)| omission).collect()
    }

    /// Returns the names of the backups of services, and notes a success for each that is due.
    fn save_due(&mut self) -> Vec<String> {
        let store = self.world.store.clone();
        let mut due = due::wanted(&store, self.world.now);
        due.retain(|subject| subject.service.is_some());
        for subject in &due {
            self.order(BackupRequest::Note(Box::new(RunNote {
                service: subject.service_name().into(),
                part: subject.part.clone(),
                chore: subject.chore,
                target: subject.target.clone(),
                pause: Duration::ZERO,
                has_point_failed: false,
                repository_id: String::new(),
                contents: Some(subject.contents(&store, &[1, 1], 2)),
                result: Ok((self.world.now, 2)),
            })));
        }
        due.iter().map(Subject::name).collect()
    }

    fn find_bind(&mut self, id: ServiceId) {
        let task = self.world.running(id).remove(0);
        self.world.report_change(&task, |status| {
            status.found = [Found {
                kind: FoundKind::Bind,
                source: "/srv/uploads".into(),
                target: "/uploads".into(),
            }]
            .into();
        });
        self.review();
    }
}

fn bound(spec: ServiceSpec) -> ServiceSpec {
    with_task(spec, |task| {
        task.container.mounts.push(Mount {
            kind: MountKind::Bind,
            source: "/srv/uploads".into(),
            target: "/uploads".into(),
            ..Mount::default()
        });
    })
}

#[test]
fn the_default_target_saves_each_new_volume_within_minutes_until_its_service_declines() {
    let (mut site, db) = Site::protecting(single("db"));
    assert_eq!(site.omitted(), [Omission::NoTarget]);
    site.set_default(Some(&[site.rows(1).id]));
    assert_eq!(site.omitted(), [Omission::NoRoom]);
    site.set_default(Some(&[]));
    assert_eq!(
        (site.omitted(), site.save_due()),
        (vec![Omission::NotYet], vec![])
    );
    site.wait(181);
    assert_eq!(site.save_due(), ["db.1"]);
    assert_eq!((site.omitted(), site.save_due()), (vec![], vec![]));

    site.world
        .update(db, |spec| *spec = mounting(spec.clone(), &["more"]));
    site.wait(10);
    site.wait(10);
    assert_eq!(site.omitted(), [Omission::NotYet]);
    site.wait(181);
    assert_eq!(site.save_due(), ["db.1"]);

    site.world
        .update(db, |spec| spec.backup.target = Some("none".into()));
    site.wait(2 * HOUR);
    assert_eq!(
        (site.omitted(), site.save_due(), site.faults()),
        (vec![], vec![], vec![])
    );
}

#[test]
fn backups_by_default_end_in_silence_only_on_request() {
    let (mut site, _) = Site::protecting(single("db"));
    site.set_default(Some(&[]));
    let target = site.world.store.backup_target("shelf").unwrap().clone();
    site.order(BackupRequest::RemoveTarget("shelf".into()));
    assert_eq!(site.faults(), [Kind::ProtectionEnded]);

    site.order(BackupRequest::PutTarget {
        name: "shelf".into(),
        target: Box::new(target),
    });
    assert_eq!(site.faults(), []);
    site.set_default(None);
    assert_eq!(
        (site.faults(), site.omitted()),
        (vec![], vec![Omission::NoTarget])
    );
}

#[test]
fn a_bind_has_a_run_of_its_own_or_is_a_problem_until_it_is_accepted() {
    let (mut site, db) = Site::protecting(bound(single("db")));
    site.find_bind(db);
    site.set_default(Some(&[]));
    assert_eq!(site.faults(), [Kind::BackupGap]);
    site.order(BackupRequest::Accept {
        service: db,
        only: None,
    });
    site.wait(181);
    assert_eq!(
        (site.faults(), site.save_due()),
        (vec![], vec!["db.1".to_owned()])
    );

    site.world.update(db, |spec| *spec = saved(spec.clone()));
    site.wait(1);
    site.wait(181);
    let names = site.save_due();
    assert!(
        matches!(&names[..], [only] if only.starts_with("db.1.bind-srv-uploads-")),
        "{names:?}"
    );
}

#[test]
fn a_stuck_target_takes_no_turn_of_another_one() {
    let (mut site, _) = Site::protecting(saved(single("db")));
    site.wait(181);
    let (store, now) = (&site.world.store, site.world.now);
    let own = Subject::all(store).remove(0);
    let stuck = |target: &str| {
        ["2", "3"].map(|part| Subject {
            part: part.into(),
            target: target.into(),
            ..own.clone()
        })
    };
    let begins = |running: &[Subject]| {
        turns::due(store, now, running)
            .iter()
            .any(|one| one.name() == "db.1")
    };
    assert!(!begins(&stuck("shelf")));
    assert!(begins(&stuck("offsite")));
}

#[test]
fn a_paused_task_counts_as_missing() {
    let (mut site, db) = Site::with(single("db"));
    for is_paused in [true, false] {
        let task = site.world.running(db).remove(0);
        site.world.report_change(&task, |status| {
            status.is_paused = is_paused;
            status.error = if is_paused { "paused" } else { "" }.to_owned();
        });
        assert_eq!(site.world.health(db).tasks.running, u64::from(!is_paused));
        assert_eq!(site.world.problems().len(), usize::from(is_paused));
    }
}
