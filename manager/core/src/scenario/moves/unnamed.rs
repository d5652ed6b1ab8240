use shoal_proto::control::ControlRequest;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::{Availability, ServiceMode, VolumeAffinity};
use shoal_proto::volume::{Found, FoundKind};

use super::{Site, Steering, mounting, node};
use crate::testing::{image, replicated};

/// Returns the name of a volume that an image of this major version has filled.
fn name(version: u8, slot: u64) -> String {
    format!("{version}{slot:063}")
}

impl Site {
    /// Lets a task report its first write to the volume at `/data0`, together with a state.
    fn write(&mut self, task: &Task, version: u8, state: TaskState) {
        self.world.report_change(task, |status| {
            status.state = state;
            status.found = Box::new([Found {
                kind: FoundKind::Unnamed,
                source: name(version, task.slot),
                target: "/data0".into(),
            }]);
        });
    }

    fn with_unnamed() -> Self {
        let mut site = Self::plain(|_| {});
        site.write_now(1);
        site
    }

    fn write_now(&mut self, version: u8) {
        for task in self.world.running(self.db) {
            self.write(&task, version, TaskState::Running);
        }
        self.world.run();
    }

    /// Returns whether the database runs with the volume of this version.
    fn has(&self, version: u8) -> bool {
        let task = &self.world.running(self.db)[0];
        let mut found = task.status.found.iter();
        found.any(|one| one.kind == FoundKind::Unnamed && one.source == name(version, 1))
    }

    fn is_needed(&self, version: u8) -> bool {
        let store = &self.world.store;
        store.is_volume_needed(store.volumes_named(&name(version, 1)).next().unwrap())
    }
}

#[test]
fn a_changed_volume_outlasts_a_crash_an_update_a_stop_and_a_removal() {
    let mut site = Site::plain(|_| {});
    site.write(&site.world.running(site.db)[0], 1, TaskState::Failed);
    assert_eq!(site.after(10), "n1");
    assert!(site.has(1));
    assert_eq!(site.release("web:1.1"), "n1");
    assert!(site.has(1));

    site.world.scale(site.db, 0);
    site.after(0);
    assert!(site.is_needed(1));
    site.world.remove(site.db);
    site.world.run();
    assert!(!site.is_needed(1));
    site.db = site.add(replicated("db", 1));
    assert!(site.has(1) && site.is_needed(1));
    assert_eq!(site.troubles(), "");
}

#[test]
fn an_unchanged_volume_ties_nothing_and_keeps_start_first() {
    let mut site = Site::plain(|_| {});
    assert_eq!(site.release("web:1.1"), "n2");
    assert_eq!(site.overlap(), 2);
    site.write_now(1);
    assert_eq!(site.overlap(), 1);
    assert!(site.has(1));
}

#[test]
fn a_changed_volume_moves_in_a_drain() {
    let mut site = Site::with_unnamed();
    site.drain(None, false);
    assert_eq!(site.after(0), "n2");
    assert!(site.has(1));
    assert_eq!(site.told(), ["started", "moved"]);
}

#[test]
fn data_that_is_first_written_at_the_stop_reaches_the_successor() {
    for is_drain in [false, true] {
        let mut site = Site::plain(|_| {});
        let old = site.world.running(site.db).remove(0);
        site.world.stubborn = true;
        match is_drain {
            true => site.drain(None, false),
            false => site.world.update(site.db, |spec| image(spec, "web:1.1")),
        }
        site.world.run();
        site.world.pass(1);
        site.write(&old, 1, TaskState::Shutdown);
        site.world.stubborn = false;
        assert_eq!(site.after(10), if is_drain { "n2" } else { "n1" });
        assert!(site.has(1));
        assert_eq!(site.troubles(), "");
    }
}

#[test]
fn a_slot_leaves_a_lost_node_after_two_minutes_and_can_return_to_its_data() {
    let mut site = Site::with_unnamed();
    site.world.cut_off([1]);
    assert_eq!(site.after(100), "");
    assert_eq!(site.after(60), "n2 without data");
    assert!(site.troubles().contains("unnamed volume at /data0 on n1"));
    site.world.back(1);
    site.world.run();
    assert!(site.is_needed(1));

    site.ask(ControlRequest::UseVolume {
        name: name(1, 1),
        node: node(1),
    })
    .unwrap();
    assert_eq!(site.after(10), "n1");
    assert!(site.has(1));
    assert_eq!(site.troubles(), "");
}

#[test]
fn data_that_a_returning_node_reports_late_is_a_problem() {
    for clock_error_s in [0, 600] {
        let mut site = Site::plain(|_| {});
        let old = site.world.running(site.db).remove(0);
        site.world.now.0 -= clock_error_s * 1_000_000_000;
        site.world.cut_off([1]);
        assert_eq!(site.after(60), "n2");
        site.world.back(1);
        site.write(&old, 1, TaskState::Shutdown);
        assert_eq!(site.after(10), "n2");
        assert!(site.troubles().contains("has started without its data"));
    }
}

#[test]
fn a_rollback_returns_to_a_volume_that_another_image_has_renewed() {
    let mut site = Site::with_unnamed();
    assert_eq!(site.release("web:2"), "n1");
    assert!(!site.has(1) && !site.is_needed(1));
    assert_eq!(site.release("web:1"), "n1");
    assert!(site.has(1) && site.is_needed(1));
    assert_eq!(site.troubles(), "");
}

#[test]
fn a_mount_that_covers_the_data_is_a_problem() {
    let mut site = Site::with_unnamed();
    site.world
        .update(site.db, |db| *db = mounting("db", &["rows"]));
    site.after(60);
    assert!(site.troubles().contains("after a change of mounts"));
    assert!(site.is_needed(1));
}

#[test]
fn with_the_affinity_none_each_task_starts_afresh() {
    let mut site = Site::plain(|db| db.volume_affinity = Some(VolumeAffinity::None));
    site.write_now(1);
    assert_eq!(site.release("web:1.1"), "n2");
    assert!(!site.is_needed(1));
    assert_eq!(site.troubles(), "");
}

#[test]
fn no_rebalancing_leaves_changed_data() {
    let mut site = Site::plain(|db| db.mode = ServiceMode::Replicated { replicas: 2 });
    site.world.availability(2, Availability::Pause);
    site.write_now(1);
    site.world.availability(2, Availability::Active);
    site.ask(ControlRequest::SteerService {
        id: site.db,
        steering: Steering::Rebalance,
    })
    .unwrap();
    assert_eq!(site.after(600), "n1 n1");
}

#[test]
fn a_switch_to_the_affinity_none_tells_of_the_data_and_keeps_it() {
    let mut site = Site::with_unnamed();
    site.world.update(site.db, |db| {
        db.volume_affinity = Some(VolumeAffinity::None);
    });
    site.release("web:1.1");
    assert!(!site.has(1) && site.is_needed(1));
    assert!(site.troubles().contains("no service uses the data"));
}

#[test]
fn only_its_own_stack_finds_the_volume_again_and_needs_it_from_the_first_task_on() {
    for (stack, is_found) in [("shop_eu", true), ("shop", false)] {
        let member = |stack: &str| {
            let mut spec = replicated("db", 1);
            spec.labels.insert(NAMESPACE_LABEL.into(), stack.into());
            spec
        };
        let mut site = Site::plain(|db| *db = member("shop_eu"));
        site.write_now(1);
        site.world.remove(site.db);
        site.after(60);
        site.db = site.world.create(member(stack));
        site.world.settle();
        assert_eq!(site.is_needed(1), is_found);
        site.world.run();
        assert_eq!(site.has(1), is_found);
    }
}
