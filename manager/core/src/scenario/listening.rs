//! Services whose tasks listen on a port.

use shoal_proto::id::ServiceId;
use shoal_proto::spec::ServiceMode;

use crate::testing::{World, image, replicated};

fn listen(world: &mut World, service: ServiceId) {
    world.run();
    world.pass(1);
    assert!(!world.running(service).is_empty());
    for task in world.running(service) {
        world.report_change(&task, |status| status.listens = true);
    }
}

fn awaiting(world: &mut World, service: ServiceId) -> usize {
    world.run();
    let tasks = world.runnable(service);
    tasks.iter().filter(|task| task.awaits_port).count()
}

#[test]
fn one_stored_report_makes_later_tasks_wait_unless_the_user_objects() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 3));
    assert_eq!(awaiting(&mut world, web), 0);
    let version = world.service(web).meta.version;
    listen(&mut world, web);
    let tasks = world.running(web);
    assert_eq!(tasks.iter().filter(|task| task.status.listens).count(), 1);
    assert!(tasks.iter().all(|task| task.status.timestamp < world.now));
    assert_eq!(world.service(web).meta.version, version);

    world.scale(web, 0);
    world.run();
    world.fail_over();
    world.scale(web, 2);
    assert_eq!(awaiting(&mut world, web), 2);
    world.update(web, |spec| spec.skips_port_wait = true);
    world.scale(web, 3);
    assert_eq!(awaiting(&mut world, web), 2);
}

#[test]
fn only_a_whole_update_without_a_listener_ends_the_waiting() {
    for listens in [true, false] {
        let mut world = World::new(1);
        let web = world.create(replicated("web", 2));
        listen(&mut world, web);
        world.update(web, |spec| image(spec, "web:2"));
        if listens {
            listen(&mut world, web);
        }
        for _ in 0..4 {
            world.pass(10);
            world.run();
        }

        assert_eq!(world.update_state(web), "completed");
        assert_eq!(awaiting(&mut world, web), 2);
        assert_eq!(world.service(web).listens, listens);
    }
}

#[test]
fn jobs_learn_nothing() {
    let mut world = World::new(1);
    let mut spec = replicated("web", 1);
    spec.mode = ServiceMode::GlobalJob;
    let web = world.create(spec);
    listen(&mut world, web);
    assert!(!world.service(web).listens);
}
