//! Nodes that return after they were down.

use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::{Availability, RestartCondition, UpdateConfig, UpdateOrder};

use super::job::{restarting, started};
use crate::testing::{Fate, World, global, image, replicated};

#[test]
fn a_node_keeps_the_tasks_that_nothing_could_replace() {
    let once = restarting(replicated("web", 1), RestartCondition::None, 0);
    for spec in [replicated("web", 2), global("web"), once] {
        let (mut world, web) = started(1, spec);
        let before = world.show(web);
        world.cut_off([1]);
        world.run();
        world.pass(3600);
        world.fail_over();
        world.run();

        world.back(1);
        world.run();
        assert_eq!(world.show(web), before);
    }
}

#[test]
fn a_task_is_kept_until_its_replacement_is_told_to_start() {
    for (fate, node) in [(Fate::Hangs, 1), (Fate::NoImage, 1), (Fate::Runs, 2)] {
        let (mut world, web) = started(1, replicated("web", 1));
        world.add_node(2);
        world.fates.insert("web:1".into(), fate);
        world.cut_off([1]);
        world.turn();

        world.back(1);
        world.settle();
        assert_eq!(world.runnable(web).len(), 1);
        assert_eq!(world.on_nodes(web), [(node, 1)].into(), "{fate:?}");
    }
}

#[test]
fn a_task_that_completed_while_its_node_was_down_does_not_run_again() {
    for is_resumed_first in [false, true] {
        let (mut world, id) = started(
            1,
            restarting(replicated("migrate", 1), RestartCondition::OnFailure, 0),
        );
        let task = world.running(id)[0].id;
        world.add_node(2);
        world.fates.insert("web:1".into(), Fate::Rejected);
        world.cut_off([1]);
        world.turn();

        world.back(1);
        if is_resumed_first {
            world.settle();
        }
        world.report(task, TaskState::Complete);
        world.run();
        assert_eq!(world.show(id), "1 n1 shutdown/complete v1");
    }
}

#[test]
fn a_returning_node_stops_a_task_if_a_user_has_demanded_it() {
    let demands: [fn(&mut World, ServiceId); 4] = [
        |world, web| world.scale(web, 0),
        |world, web| world.remove(web),
        |world, web| world.update(web, |spec| image(spec, "web:2")),
        |world, _| world.availability(1, Availability::Drain),
    ];
    for demand in demands {
        let (mut world, web) = started(1, replicated("web", 1));
        let task = world.running(web)[0].id;
        world.cut_off([1]);
        world.run();
        demand(&mut world, web);
        world.run();

        world.back(1);
        world.run();
        assert!(
            world
                .store
                .task(task)
                .is_none_or(|task| task.status.state == TaskState::Shutdown && !task.is_on_standby)
        );
    }
}

#[test]
fn after_the_first_worker_has_returned_the_others_get_time() {
    for (seconds, kept) in [(29, Some(&2)), (30, None)] {
        let (mut world, web) = started(2, replicated("web", 4));
        world.cut_off([1, 2]);
        world.run();
        world.pass(3600);
        world.back(1);
        world.run();
        world.pass(seconds);
        world.run();

        world.back(2);
        world.run();
        assert_eq!(world.on_nodes(web).get(&2), kept);
    }
}

#[test]
fn a_manager_that_hears_no_worker_waits_before_it_takes_their_tasks() {
    let (mut world, web) = started(3, replicated("web", 3));
    world.make_manager(1);
    world.cut_off([2, 3]);
    for (seconds, running) in [(29, 1), (1, 3)] {
        world.pass(seconds);
        world.run();
        assert_eq!(world.running(web).len(), running);
    }
}

#[test]
fn the_plan_that_places_a_start_first_successor_gives_the_old_task_up() {
    let mut spec = replicated("web", 1);
    spec.update = Some(UpdateConfig {
        order: UpdateOrder::StartFirst,
        ..UpdateConfig::default()
    });
    let (mut world, web) = started(1, spec);
    world.update(web, |spec| {
        Arc::make_mut(&mut spec.task).placement.constraints = vec!["node.hostname==n2".into()];
    });
    world.run();
    world.cut_off([1]);
    world.run();
    let has_standby = |world: &World| world.store.tasks().any(|task| task.is_on_standby);
    assert!(has_standby(&world));

    world.add_node(2);
    world.plan();
    let starts =
        |task: &Arc<Task>| task.node_id.is_some() && task.desired_state == TaskState::Running;
    assert!(world.store.tasks().any(starts));
    assert!(!has_standby(&world));
}
