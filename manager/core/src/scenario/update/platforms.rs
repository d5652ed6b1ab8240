//! Updates to an image for another platform.

use shoal_proto::control::ControlResponse;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{Platform, ServiceMode};

use super::*;

fn for_arm(spec: &mut ServiceSpec) {
    image(spec, "web:2");
    task(spec).placement.platforms = vec![Platform {
        architecture: "arm64".into(),
        os: "linux".into(),
    }];
}

fn make_arm(world: &mut World, number: u128) {
    world.change_node(number, |node| {
        if let Some(description) = &mut node.description {
            description.platform.architecture = "aarch64".into();
        }
    });
}

#[test]
fn an_image_for_the_wrong_platform_stops_no_task() {
    let three = ServiceMode::Replicated { replicas: 3 };
    let clusters = [
        (three, false),
        (three, true),
        (ServiceMode::Global, false),
        (ServiceMode::Global, true),
    ];
    for (mode, has_arm) in clusters {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            for (failure_action, state) in [
                (FailureAction::Pause, "paused"),
                (FailureAction::Rollback, "rollback_completed"),
            ] {
                let mut world = World::new(3);
                if has_arm {
                    make_arm(&mut world, 1);
                }
                let update = UpdateConfig {
                    order,
                    failure_action,
                    ..config()
                };
                let mut spec = ServiceSpec {
                    mode,
                    ..with(update, 0)
                };
                task(&mut spec).placement.max_replicas = u64::from(mode == three);
                let web = world.create(spec);
                world.run();
                world.update(web, for_arm);
                for _ in 0..15 {
                    world.run();
                    assert_eq!(world.running(web).len(), 3, "{}", world.show(web));
                    world.pass(60);
                }
                assert_eq!(world.update_state(web), state, "{}", world.show(web));
                let message = message(&world, web);
                assert!(
                    message.contains("the image is for linux/arm64"),
                    "{message}"
                );
            }
        }
    }
}

#[test]
fn a_rollback_leaves_the_nodes_that_only_the_newer_image_has_reached() {
    let mut world = World::new(3);
    make_arm(&mut world, 1);
    let mode = ServiceMode::Global;
    let mut spec = ServiceSpec {
        mode,
        ..with(config(), 0)
    };
    task(&mut spec).placement.platforms = vec![Platform {
        architecture: "amd64".into(),
        os: "linux".into(),
    }];
    let web = world.create(spec);
    world.run();
    world.update(web, |spec| {
        image(spec, "web:2");
        task(spec).placement.platforms.clear();
    });
    world.run();
    assert_eq!(world.running(web).len(), 3);
    let version = world.service(web).meta.version;
    world
        .request(ControlRequest::RollbackService { id: web, version })
        .expect("rollback");
    world.run();
    assert_eq!(world.update_state(web), "rollback_completed");
    assert_eq!(world.runnable(web).len(), 2, "{}", world.show(web));
}

#[test]
fn a_rollback_to_the_wrong_image_stops_no_task() {
    let mut world = World::new(3);
    make_arm(&mut world, 1);
    let mode = ServiceMode::Global;
    let web = world.create(ServiceSpec {
        mode,
        ..with(config(), 0)
    });
    world.run();
    world.update(web, for_arm);
    world.run();
    world.update(web, |spec| task(spec).force_update = 1);
    world.run();
    let steering = Steering::RollBackTo(2);
    world
        .request(ControlRequest::SteerService { id: web, steering })
        .expect("rollback");
    world.run();
    assert_eq!(world.running(web).len(), 3, "{}", world.show(web));
}

#[test]
fn nodes_of_another_platform_come_last_and_fail_the_update_also_after_a_crash() {
    let mut world = World::new(3);
    make_arm(&mut world, 2);
    make_arm(&mut world, 3);
    let mode = ServiceMode::Global;
    let web = world.create(ServiceSpec {
        mode,
        ..with(config(), 0)
    });
    world.run();
    world.update(web, for_arm);
    world.run();
    let (new, old): (Vec<_>, Vec<_>) = world
        .running(web)
        .into_iter()
        .partition(|task| task.spec_version == 2);
    assert_eq!((new.len(), old.len()), (2, 1), "{}", world.show(web));
    world.report(old[0].id, TaskState::Failed);
    world.run();
    world.pass(600);
    world.run();
    assert_eq!(world.update_state(web), "paused", "{}", world.show(web));
}

#[test]
fn a_constraint_takes_a_global_service_off_a_platform() {
    let mut world = World::new(3);
    make_arm(&mut world, 1);
    let mode = ServiceMode::Global;
    let web = world.create(ServiceSpec {
        mode,
        ..with(config(), 0)
    });
    world.run();
    world.update(web, |spec| {
        for_arm(spec);
        task(spec).placement.constraints = vec!["node.platform.arch==aarch64".into()];
    });
    world.run();
    assert_eq!(world.update_state(web), "completed");
    assert_eq!(world.running(web).len(), 1, "{}", world.show(web));
}

#[test]
fn the_client_is_warned_if_no_node_has_the_platform() {
    let mut world = World::new(2);
    let warnings = |world: &mut World, name| {
        let mut spec = replicated(name, 1);
        for_arm(&mut spec);
        match world.request(ControlRequest::CreateService(Box::new(spec))) {
            Ok(ControlResponse::Service(_, warnings)) => warnings.concat(),
            other => panic!("{other:?}"),
        }
    };
    assert!(warnings(&mut world, "first").contains("is for linux/arm64"));
    make_arm(&mut world, 2);
    assert_eq!(warnings(&mut world, "second"), "");
}

#[test]
fn only_an_update_to_another_image_has_its_platform_checked() {
    let (mut world, web) = started(config(), 1);
    let is_checked = |world: &mut World| {
        world.run();
        world.pass(100);
        world.run();
        world.running(web)[0].has_new_image
    };
    assert!(!is_checked(&mut world));

    world.update(web, |spec| task(spec).force_update += 1);
    assert!(!is_checked(&mut world));

    world.update(web, |spec| image(spec, "web:2"));
    assert!(is_checked(&mut world));

    let version = world.service(web).meta.version;
    world
        .request(ControlRequest::RollbackService { id: web, version })
        .expect("rollback");
    assert!(!is_checked(&mut world));
}
