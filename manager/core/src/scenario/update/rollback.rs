//! Rollbacks, by a failed update and by the user.

use shoal_proto::control::ControlRequest;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::{FailureAction, UpdateConfig};

use super::{config, failed, message, started};
use crate::store::change::Change;
use crate::testing::{Fate, image};

#[test]
fn a_failed_update_rolls_back_by_itself() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let (mut world, web) = started(update, 4);
    let before = world.running(web);
    world.fates.insert("web:2".into(), Fate::Fails);
    world.update(web, |spec| image(spec, "web:2"));
    for _ in 0..20 {
        if world.update_state(web) == "rollback_started" {
            break;
        }
        // The leader hears of the start and the failure at the same time.
        world.agents();
        world.agents();
        world.settle();
    }
    assert_eq!(world.update_state(web), "rollback_started");
    let culprit = failed(&world, web);
    let node = culprit.node_id.expect("a node").bits();
    let reason = format!(
        "failure or early termination of task {} (web.{} on node n{node}): task: non-zero exit (1)",
        culprit.id, culprit.slot
    );
    assert_eq!(
        message(&world, web),
        format!("update rolled back due to {reason}")
    );
    assert!(world.service(web).previous_spec.is_none(), "as in Swarm");
    world.run();
    assert_eq!(
        world.update_state(web),
        "rollback_completed",
        "{} {:?}",
        world.show(web),
        world.planner.wake_at()
    );
    assert_eq!(
        message(&world, web),
        format!("rollback completed after {reason}")
    );
    assert_eq!(world.service(web).spec.task.container.image, "web:1");
    assert_eq!(world.running(web).len(), 4);
    let kept = world
        .running(web)
        .iter()
        .filter(|task| before.iter().any(|old| old.id == task.id))
        .count();
    assert_eq!(kept, 3, "only the slot that failed was touched");
    let version = world.service(web).meta.version;
    let failure = world
        .request(ControlRequest::RollbackService { id: web, version })
        .expect_err("nothing there");
    assert_eq!(
        failure.message,
        format!("service {web} does not have a previous spec")
    );
}

#[test]
fn a_rollback_that_fails_pauses() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let (mut world, web) = started(update, 3);
    world.fates.insert("web:2".into(), Fate::Rejected);
    world.fates.insert("web:1".into(), Fate::Rejected);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    assert_eq!(world.update_state(web), "rollback_paused");
    assert!(
        message(&world, web)
            .starts_with("rollback paused due to failure or early termination of task ")
    );
}

#[test]
fn without_a_previous_spec_rollback_is_a_pause() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let (mut world, web) = started(update, 1);
    world.fates.insert("web:2".into(), Fate::Rejected);
    world.update(web, |spec| image(spec, "web:2"));
    let mut service = (*world.service(web)).clone();
    service.previous_spec = None;
    world.apply(&[crate::store::change::Change::update(service)]);
    world.run();
    assert_eq!(world.update_state(web), "paused");
}

#[test]
fn a_manual_rollback_swaps_the_specs() {
    let (mut world, web) = started(config(), 2);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    let service = world.service(web);
    world
        .request(ControlRequest::RollbackService {
            id: web,
            version: service.meta.version,
        })
        .expect("accepted");
    assert_eq!(message(&world, web), "manually requested rollback");
    world.settle();
    assert_eq!(world.update_state(web), "rollback_started");
    assert_eq!(
        world
            .service(web)
            .update_status
            .as_ref()
            .map(|status| status.total_slots),
        Some(2)
    );
    world.run();
    assert_eq!(world.update_state(web), "rollback_completed");
    assert_eq!(message(&world, web), "rollback completed");
    let service = world.service(web);
    assert_eq!(service.spec.task.container.image, "web:1");
    assert_eq!(
        service
            .previous_spec
            .as_ref()
            .map(|spec| spec.task.container.image.as_str()),
        Some("web:2")
    );
    assert!(service.spec_version > 2, "a number is never used again");

    // A second rollback restores the newer spec again.
    world
        .request(ControlRequest::RollbackService {
            id: web,
            version: service.meta.version,
        })
        .expect("accepted");
    world.run();
    assert_eq!(world.service(web).spec.task.container.image, "web:2");
    assert_eq!(world.running(web).len(), 2);
}

#[test]
fn a_rollback_uses_its_own_config() {
    let (mut world, web) = started(
        UpdateConfig {
            parallelism: 1,
            ..config()
        },
        3,
    );
    world.update(web, |spec| {
        image(spec, "web:2");
        spec.rollback = Some(UpdateConfig {
            parallelism: 0,
            ..config()
        });
    });
    world.run();

    // The rollback uses the settings in the spec that it restores, `web:2`. Their parallelism of 0
    // replaces all tasks at once.
    world.update(web, |spec| {
        image(spec, "web:3");
        spec.rollback = Some(config());
    });
    world.run();
    let version = world.service(web).meta.version;
    world
        .request(ControlRequest::RollbackService { id: web, version })
        .expect("accepted");
    world.settle();
    assert_eq!(
        world
            .show(web)
            .matches(&format!(
                "ready/assigned v{}",
                world.service(web).spec_version
            ))
            .count(),
        3
    );
}

#[test]
fn a_service_knows_since_when_it_has_its_image() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let (mut world, web) = started(update, 1);
    let created = world.service(web).image_since;
    assert_eq!(created, world.service(web).meta.created_at);
    world.scale(web, 0);
    world.scale(web, 1);
    world.run();
    assert_eq!(world.service(web).image_since, created);

    world.fates.insert("web:2".into(), Fate::NoImage);
    world.update(web, |spec| image(spec, "web:2"));
    let updated = world.service(web).image_since;
    world.pass(1);
    world.run();
    assert_eq!(world.update_state(web), "rollback_completed");
    assert!(created < updated);
    assert_eq!(world.service(web).image_since, created);
}

#[test]
fn a_rollback_that_changes_no_task_completes_beside_a_crash() {
    let (mut world, web) = started(config(), 1);
    world.update(web, |spec| image(spec, "web:2"));
    for _ in 0..3 {
        world.run();
        world.pass(60);
    }
    world.update(web, |spec| {
        spec.labels.insert("team".into(), "shop".into());
    });
    world.run();

    // After the correction of a clock, an earlier task can look like one of the rollback.
    let mut task = Task::clone(&world.running(web)[0]);
    task.running_since = world.now;
    world.apply(&[Change::update(task.clone())]);
    let version = world.service(web).meta.version;
    let rollback = ControlRequest::RollbackService { id: web, version };
    world.request(rollback).expect("rolled back");
    world.report(task.id, TaskState::Failed);
    world.run();
    world.pass(60);
    world.run();
    assert_eq!(world.update_state(web), "rollback_completed");
}
