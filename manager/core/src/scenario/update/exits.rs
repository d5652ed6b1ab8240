//! Updates of services whose restart policy lets tasks end.

use std::time::Duration;

use shoal_proto::id::ServiceId;
use shoal_proto::spec::{
    FailureAction, RestartCondition, RestartPolicy, TaskSpec, UpdateConfig, UpdateOrder,
};

use super::with;
use crate::testing::{Fate, World, global, image, replicated, with_task};

fn restart_on_failure(task: &mut TaskSpec) {
    task.restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure,
        ..RestartPolicy::default()
    });
}

fn never_restart(task: &mut TaskSpec) {
    task.restart = Some(RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    });
}

/// Starts three replicas of `first` that restart only after a failure. Images named `once:N` exit with 0.
fn started(first: &str, update: UpdateConfig, history: u64) -> (World, ServiceId) {
    let mut world = World::new(3);
    world.limit_history(history);
    for name in ["once:1", "once:2"] {
        world.fates.insert(name.to_owned(), Fate::Completes);
    }
    let mut spec = with_task(with(update, 3), restart_on_failure);
    image(&mut spec, first);
    let web = world.create(spec);
    world.run();
    world.pass(100);
    (world, web)
}

fn on_failure(failure_action: FailureAction, order: UpdateOrder) -> UpdateConfig {
    UpdateConfig {
        failure_action,
        order,
        ..UpdateConfig::default()
    }
}

#[test]
fn an_exit_in_place_of_a_running_task_fails_the_update() {
    for history in [1, 5] {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            for (action, state, running) in [
                (FailureAction::Pause, "paused", 2),
                (FailureAction::Rollback, "rollback_completed", 3),
            ] {
                let (mut world, web) = started("web:1", on_failure(action, order), history);
                world.update(web, |spec| {
                    image(spec, "once:2");
                    spec.update.as_mut().expect("settings").delay = Duration::from_secs(1);
                });
                world.run();
                let outcome = (world.update_state(web), world.running(web).len());
                assert_eq!(outcome, (state, running), "{history} {order:?}");
                world.pass(5);
                world.run();
                let tasks = world.store.tasks_of_service(web).count() as u64;
                assert!(tasks <= 3 * history, "{}", world.show(web));
            }
        }
    }
}

#[test]
fn tasks_that_always_exit_are_updated_with_the_delay() {
    let update = UpdateConfig {
        delay: Duration::from_secs(10),
        ..UpdateConfig::default()
    };
    let (mut world, web) = started("once:1", update, 5);
    world.update(web, |spec| image(spec, "once:2"));
    for expected in 1..=3 {
        world.run();
        let tasks = world.store.tasks_of_service(web);
        assert_eq!(
            tasks.filter(|task| task.spec_version == 2).count(),
            expected
        );
        world.pass(10);
    }
    world.run();
    assert_eq!(world.update_state(web), "completed");
}

#[test]
fn a_node_that_is_away_runs_a_global_task_when_it_returns() {
    let (mut world, _) = started("once:1", UpdateConfig::default(), 5);
    let mut spec = with_task(global("prune"), restart_on_failure);
    image(&mut spec, "once:1");
    let prune = world.create(spec);
    world.run();
    world.lose(3);
    let done = |world: &World| {
        let tasks = world.store.tasks_of_service(prune);
        let new = tasks.filter(|task| task.spec_version == 2).count();
        (world.update_state(prune), new)
    };
    world.update(prune, |spec| image(spec, "once:2"));
    world.run();
    assert_eq!(done(&world), ("completed", 2));
    world.back(3);
    world.run();
    assert_eq!(done(&world), ("completed", 3));
}

#[test]
fn a_slot_that_is_being_removed_gets_no_task_of_an_update() {
    let (mut world, web) = started("web:1", UpdateConfig::default(), 5);
    world.update(web, |spec| never_restart(super::task(spec)));
    world.run();
    world.stubborn = true;
    world.scale(web, 0);
    world.run();
    world.update(web, |spec| image(spec, "web:2"));
    world.plan();
    assert!(world.runnable(web).is_empty(), "{}", world.show(web));
}

#[test]
fn a_task_that_never_runs_and_is_not_restarted_fails_the_update() {
    for spec in [replicated("job", 1), global("job")] {
        let mut world = World::new(1);
        world.fates.insert("web:1".to_owned(), Fate::Completes);
        let job = world.create(with_task(spec, never_restart));
        world.run();
        world.pass(100);
        world.update(job, |spec| super::task(spec).force_update = 1);
        world.settle();
        world.lose(1);
        world.run();
        assert_eq!(world.update_state(job), "paused");
        let message = super::message(&world, job);
        assert!(message.contains("node became unavailable"), "{message}");
    }
}
