//! Slots with volumes on their node's own disk.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::{ControlRequest, Report};
use shoal_proto::extension::VOLUME_AFFINITY;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::level::LEVEL;
use shoal_proto::object::TaskState;
use shoal_proto::spec::{Availability, Mount, MountKind, ServiceSpec, VolumeAffinity};

use crate::report::incident::{Incident, incidents};
use crate::store::migrate::raise;
use crate::testing::{World, image, per_node, replicated, with_task};

fn spec(volume_affinity: Option<VolumeAffinity>) -> ServiceSpec {
    let mount = Mount {
        kind: MountKind::Volume,
        source: "rows".into(),
        target: "/data".into(),
        ..Mount::default()
    };
    let spec = ServiceSpec {
        volume_affinity,
        ..replicated("db", 1)
    };
    with_task(spec, |task| task.container.mounts = vec![mount])
}

/// A database on n1. The scheduler would prefer n2, which is idle.
struct Database {
    world: World,
    id: ServiceId,
}

impl Database {
    fn new(affinity: Option<VolumeAffinity>) -> Self {
        Self::of(per_node(spec(affinity)), LEVEL)
    }

    fn of(spec: ServiceSpec, level: u32) -> Self {
        let mut world = World::with_level(1, level);
        world.limit_history(0);
        let id = world.create(spec);
        world.create(with_task(replicated("neighbour", 3), |task| {
            task.placement.constraints = vec!["node.hostname==n1".into()]
        }));
        world.run();
        world.add_node(2);
        Self { world, id }
    }

    /// Returns where the newest task runs after so many seconds, or why it waits.
    fn after(&mut self, seconds: u64) -> String {
        self.world.run();
        self.world.pass(seconds);
        self.world.run();
        let task = self.world.runnable(self.id).pop().unwrap();
        let Some(node) = task.node_id else {
            return task.status.error.clone();
        };
        assert_eq!(task.status.state, TaskState::Running);
        let left = task
            .data_left_on
            .as_ref()
            .map(|old| format!(", data on {old}"));
        format!("n{}{}", node.bits(), left.unwrap_or_default())
    }

    fn crash(&mut self) -> String {
        let task = self.world.running(self.id)[0].id;
        self.world.report(task, TaskState::Failed);
        self.after(60)
    }

    fn scale(&mut self, steps: &[u64]) {
        for replicas in steps {
            self.world.scale(self.id, *replicas);
            self.world.run();
            self.world.fail_over();
        }
    }
}

#[test]
fn a_slot_returns_after_crashes_an_update_and_a_scale_to_zero() {
    let mut db = Database::new(None);
    for _ in 0..7 {
        assert_eq!(db.crash(), "n1");
    }
    db.world.update(db.id, |spec| image(spec, "web:2"));
    assert_eq!(db.after(10), "n1");
    db.scale(&[0, 1]);
    assert_eq!(db.after(0), "n1");
    db.world.availability(1, Availability::Pause);
    assert_eq!(db.crash(), "n1");
}

#[test]
fn a_slot_waits_two_minutes_for_a_lost_node_and_then_has_a_new_home() {
    let mut db = Database::new(Some(VolumeAffinity::Preferred));
    db.world.lose(1);
    assert!(
        db.after(119)
            .starts_with("waiting for its data on n1: the node is down")
    );
    assert_eq!(db.after(1), "n2, data on n1");
    let events = db.world.store.changes_since(0).unwrap();
    assert_eq!(
        events
            .iter()
            .flat_map(|event| incidents(event))
            .filter(|incident| matches!(incident, Incident::DataLeft(_)))
            .count(),
        1
    );
    db.world.back(1);
    assert_eq!(db.crash(), "n2");
}

#[test]
fn the_time_for_which_the_whole_cluster_was_off_is_no_waiting() {
    let mut db = Database::new(None);
    db.world.lose(1);
    db.world.run();
    db.world.pass(3_600);
    db.world.fail_over();
    db.world.planner.set_tenure(Duration::from_secs(60));
    db.world.plan();
    db.world.back(1);
    assert_eq!(db.after(0), "n1");
}

#[test]
fn a_drain_a_constraint_or_a_removal_moves_a_slot_unless_its_data_is_required() {
    type Event = fn(&mut World, ServiceId);
    let drain: Event = |world, _| world.availability(1, Availability::Drain);
    let constrain: Event = |world, id| {
        world.update(id, |spec| {
            Arc::make_mut(&mut spec.task).placement.constraints = vec!["node.hostname==n2".into()]
        })
    };
    let remove: Event = |world, _| {
        let id = NodeId::from_bits(1);
        world
            .request(ControlRequest::RemoveNode { id, force: true })
            .unwrap();
    };
    for (event, reason) in [
        (drain, "drained"),
        (constrain, "constraints"),
        (remove, "removed"),
    ] {
        let mut db = Database::new(Some(VolumeAffinity::Preferred));
        event(&mut db.world, db.id);
        // These nodes never confirm the volume, so it cannot move along.
        assert_eq!(db.after(60), "n2, data on n1");

        let mut db = Database::new(Some(VolumeAffinity::Required));
        event(&mut db.world, db.id);
        assert!(db.after(300).contains(reason), "{reason}");
        db.world.update(db.id, |spec| {
            spec.volume_affinity = Some(VolumeAffinity::Preferred)
        });
        assert_eq!(db.after(0), "n2, data on n1");
    }
}

#[test]
fn required_data_is_awaited_for_days() {
    let mut db = Database::new(Some(VolumeAffinity::Required));
    db.world.lose(1);
    assert!(db.after(3 * 86_400).contains("the node is down"));
    db.world.back(1);
    assert_eq!(db.after(0), "n1");
}

#[test]
fn an_update_takes_over_the_room_of_its_predecessor_and_never_moves_for_room() {
    let reserving = with_task(spec(None), |task| {
        task.resources.reservations.memory_bytes = 6 << 30
    });
    let mut db = Database::of(reserving, LEVEL);
    db.world.update(db.id, |spec| image(spec, "web:2"));
    assert_eq!(db.after(10), "n1");
    db.world.change_node(1, |node| {
        node.description.as_mut().unwrap().resources.memory_bytes = 1 << 30
    });
    assert!(db.after(600).contains("the node has insufficient memory"));
}

#[test]
fn scaling_up_brings_back_the_slot_that_was_removed_last() {
    let mut db = Database::new(Some(VolumeAffinity::Preferred));
    db.scale(&[2]);
    db.world.lose(1);
    db.scale(&[1]);
    db.world.back(1);
    db.scale(&[0, 1]);
    assert_eq!(db.after(0), "n2");
}

#[test]
fn without_affinity_or_with_shared_volumes_any_node_will_do() {
    assert_eq!(Database::new(Some(VolumeAffinity::None)).crash(), "n2");

    let mut db = Database::new(None);
    let task = db.world.running(db.id).remove(0);
    let mut status = task.status.clone();
    status.has_shared_volumes = true;
    let report = Report::Task {
        node: NodeId::from_bits(1),
        id: task.id,
        status,
    };
    db.world
        .request(ControlRequest::Report(vec![report]))
        .unwrap();
    assert_eq!(db.crash(), "n2");
}

#[test]
fn services_of_an_older_level_get_their_homes_and_settings_when_it_rises() {
    let mut labelled = spec(None);
    labelled
        .labels
        .insert(VOLUME_AFFINITY.into(), "required".into());
    let mut db = Database::of(labelled, 2);
    db.world.apply(&raise(&db.world.store, LEVEL));
    db.world.lose(1);
    assert!(db.after(600).starts_with("waiting for its data on n1"));
}

#[test]
fn an_update_that_does_not_fit_the_home_stops_nothing() {
    let mut db = Database::new(None);
    let before = db.world.running(db.id);
    db.world.update(db.id, |spec| {
        Arc::make_mut(&mut spec.task)
            .resources
            .reservations
            .memory_bytes = 9 << 30
    });
    assert!(db.after(60).contains("insufficient memory"));
    assert_eq!(db.world.running(db.id), before);
}
