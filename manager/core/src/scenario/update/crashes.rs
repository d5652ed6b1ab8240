//! Updates to tasks that crash after they have run for some time.

use std::time::Duration;

use shoal_proto::object::TaskState;
use shoal_proto::spec::{FailureAction, UpdateConfig, UpdateOrder};

use super::{config, started};
use crate::testing::{Fate, image};

/// Updates three replicas to tasks that crash after `life` seconds. Returns the state of the update and the
/// number of old tasks after five minutes.
fn outcome(monitor: u64, delay: u64, life: u64) -> (&'static str, usize) {
    let update = UpdateConfig {
        monitor: Duration::from_secs(monitor),
        delay: Duration::from_secs(delay),
        ..UpdateConfig::default()
    };
    let (mut world, web) = started(update, 3);
    world.update(web, |spec| image(spec, "crashes"));
    for _ in 0..300 {
        world.pass(1);
        world.run();
        for task in world.running(web) {
            let age = world.now.since(task.running_since);
            if task.spec_version == 2 && age >= Duration::from_secs(life) {
                world.report(task.id, TaskState::Failed);
            }
        }
    }
    let running = world.running(web);
    let old = running.iter().filter(|task| task.spec_version == 1).count();
    (world.update_state(web), old)
}

#[test]
fn a_crash_within_the_delay_fails_the_update() {
    assert_eq!(outcome(5, 10, 8), ("paused", 2));
}

#[test]
fn a_tolerated_failure_does_not_shorten_the_delay() {
    for history in [0, 5] {
        let update = UpdateConfig {
            delay: Duration::from_secs(30),
            failure_action: FailureAction::Continue,
            ..UpdateConfig::default()
        };
        let (mut world, web) = started(update, 3);
        world.limit_history(history);
        world.update(web, |spec| image(spec, "crashes"));
        let mut left = Vec::new();
        for _ in 0..100 {
            world.run();
            let (new, old): (Vec<_>, Vec<_>) = world
                .running(web)
                .into_iter()
                .partition(|task| task.spec_version == 2);
            left.push(old.len());
            new.iter()
                .for_each(|task| world.report(task.id, TaskState::Failed));
            world.run();
            world.pass(1);
        }
        assert_eq!(
            [left[29], left[31], left[59], left[62]],
            [2, 1, 1, 0],
            "{history}"
        );
        assert_eq!(world.update_state(web), "completed");
    }
}

#[test]
fn an_early_crash_leaves_half_of_the_old_tasks() {
    assert_eq!(outcome(5, 0, 2), ("paused", 1));
    assert_eq!(outcome(60, 0, 4), ("paused", 1));
}

#[test]
fn half_of_the_tasks_wait_five_seconds_for_the_first_new_one() {
    // Replicas, parallelism and monitoring period; new tasks at once, after four and after five seconds.
    let cases = [
        ((10, 1, 60), [5, 5, 10]),
        ((10, 3, 4), [5, 10, 10]),
        ((10, 8, 5), [8, 8, 10]),
        ((10, 0, 5), [10, 10, 10]),
        ((1, 1, 5), [1, 1, 1]),
    ];
    for (case @ (replicas, parallelism, monitor), expected) in cases {
        let update = UpdateConfig {
            parallelism,
            monitor: Duration::from_secs(monitor),
            ..UpdateConfig::default()
        };
        let (mut world, web) = started(update, replicas);
        world.update(web, |spec| image(spec, "web:2"));
        let counts = [0, 4, 1].map(|seconds| {
            world.pass(seconds);
            world.run();
            let running = world.running(web);
            running.iter().filter(|task| task.spec_version == 2).count()
        });
        assert_eq!(counts, expected, "{case:?}");
    }
}

#[test]
fn later_crashes_do_not_keep_an_update_from_ending() {
    for (monitor, delay, life) in [(5, 0, 7), (5, 10, 12), (20, 3, 22), (0, 8, 9)] {
        let outcome = outcome(monitor, delay, life);
        assert_eq!(outcome, ("completed", 0), "{monitor} {delay} {life}");
    }
}

#[test]
fn a_task_that_start_first_has_replaced_holds_up_no_later_one() {
    let update = UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..config()
    };
    let (mut world, web) = started(update, 1);
    world.stubborn = true;
    for name in ["web:2", "web:3"] {
        world.update(web, |spec| image(spec, name));
        world.run();
        assert_eq!(world.running(web)[0].spec.container.image, name);
        world.pass(1);
    }

    world.report(world.running(web)[0].id, TaskState::Failed);
    world.run();
    world.pass(10);
    world.run();
    assert_eq!(world.running(web).len(), 1, "{}", world.show(web));
}

#[test]
fn a_task_that_start_first_has_abandoned_holds_up_no_later_one() {
    let update = UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..config()
    };
    let (mut world, web) = started(update, 1);
    world.stubborn = true;
    world.fates.insert("web:2".into(), Fate::Hangs);
    for name in ["web:2", "web:3"] {
        world.pass(1);
        world.update(web, |spec| image(spec, name));
        world.run();
    }
    let running = world.running(web);
    assert_eq!(
        running[0].spec.container.image,
        "web:3",
        "{}",
        world.show(web)
    );
}

#[test]
fn a_starting_task_that_ran_beside_no_other_holds_up_its_slot() {
    let update = UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..config()
    };
    let (mut world, web) = started(update, 1);
    world.fates.insert("web:1".into(), Fate::Hangs);
    world.report(world.running(web)[0].id, TaskState::Failed);
    for _ in 0..2 {
        world.run();
        world.pass(10);
    }
    world.stubborn = true;
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    assert!(world.running(web).is_empty(), "{}", world.show(web));
    world.stubborn = false;
    world.run();
    assert_eq!(world.running(web).len(), 1, "{}", world.show(web));
}
