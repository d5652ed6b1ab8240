//! Updates to tasks that exit with 0, under restart policies that allow this.

use std::time::Duration;

use shoal_proto::id::ServiceId;
use shoal_proto::spec::{
    FailureAction, RestartCondition, RestartPolicy, UpdateConfig, UpdateOrder,
};
use shoal_proto::task_state::TaskState;

use super::with;
use crate::change::Change;
use crate::testing::{Fate, World, image, with_task};

/// Starts three replicas of `first` that restart only after a failure. Images named `once:N` exit with 0.
fn started(first: &str, update: UpdateConfig, history: u64) -> (World, ServiceId) {
    let mut world = World::new(3);
    let mut cluster = (**world.store.cluster().expect("a cluster")).clone();
    cluster.spec.task_history_limit = history;
    world.apply(&[Change::update(cluster)]);
    for name in ["once:1", "once:2"] {
        world.fates.insert(name.to_owned(), Fate::Completes);
    }
    let mut spec = with_task(with(update, 3), |task| {
        task.restart = Some(RestartPolicy {
            condition: RestartCondition::OnFailure,
            ..RestartPolicy::default()
        });
    });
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
                let tasks = world.store.tasks_of_service(web).count() as u64;
                assert!(tasks <= 3 * history, "{}", world.show(web));
            }
        }
    }
}

/// A task with a health check may exit before it counts as running, so the old task is never stopped.
#[test]
fn an_exit_beside_the_old_task_is_not_repeated() {
    for history in [0, 1, 5] {
        let update = on_failure(FailureAction::Continue, UpdateOrder::StartFirst);
        let (mut world, web) = started("web:1", update, history);
        world.fates.insert("slow".to_owned(), Fate::Hangs);
        world.update(web, |spec| image(spec, "slow"));
        let mut starts = 0;
        for _ in 0..10 {
            world.run();
            for task in world.runnable(web) {
                if task.spec_version == 2 {
                    world.report(task.id, TaskState::Complete);
                    starts += 1;
                }
            }
        }
        let outcome = (world.update_state(web), world.running(web).len(), starts);
        assert_eq!(outcome, ("completed", 3, 3), "{history}");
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
