//! Reboots, power cuts and lost nodes are no failures of a program.

use std::time::Duration;

use shoal_proto::id::ServiceId;
use shoal_proto::spec::{FailureAction, RestartCondition, ServiceSpec, UpdateConfig};

use super::job::{job, restarting, started};
use crate::testing::{Fate, World, global, image, replicated};

/// Begins an update of all slots, which rolls back after a failure.
fn updating(mut spec: ServiceSpec, fate: Fate) -> (World, ServiceId) {
    spec.update = Some(UpdateConfig {
        parallelism: 0,
        failure_action: FailureAction::Rollback,
        ..UpdateConfig::default()
    });
    let (mut world, id) = started(3, spec);
    world.fates.insert("web:2".into(), fate);
    world.pass(60);
    world.update(id, |spec| image(spec, "web:2"));
    world.run();
    (world, id)
}

fn outcome(world: &mut World, id: ServiceId) -> &'static str {
    for _ in 0..20 {
        world.run();
        world.pass(5);
    }
    world.update_state(id)
}

#[test]
fn reboots_use_up_no_attempt_but_the_condition_none_holds() {
    for spec in [replicated("web", 1), global("web"), job(1, 1)] {
        for (condition, running) in [
            (RestartCondition::OnFailure, 1),
            (RestartCondition::None, 0),
        ] {
            let (mut world, id) = started(1, restarting(spec.clone(), condition, 1));
            for _ in 0..3 {
                world.interrupt(id);
                world.run();
                assert_eq!(world.running(id).len(), running, "{}", world.show(id));
            }
            assert!(world.store.tasks().all(|task| task.restart.attempts == 0));
        }
    }
}

#[test]
fn an_update_survives_one_power_cut_of_all_nodes_and_pauses_at_the_second() {
    for spec in [replicated("web", 3), global("web")] {
        for (cuts, expected) in [(1, "completed"), (2, "paused")] {
            let (mut world, web) = updating(spec.clone(), Fate::Runs);
            for _ in 0..cuts {
                world.fail_over();
                world.interrupt(web);
                world.run();
            }
            assert_eq!(outcome(&mut world, web), expected);
            assert_eq!(world.running(web).len(), 3);
        }
    }
}

#[test]
fn a_version_that_takes_its_nodes_down_pauses_at_the_second() {
    let (mut world, web) = updating(replicated("web", 1), Fate::Runs);
    for expected in ["updating", "paused"] {
        world.cut_off(Vec::from_iter(world.on_nodes(web).into_keys()));
        world.run();
        assert_eq!(world.update_state(web), expected);
    }
    let status = world.service(web).update_status.clone().unwrap();
    assert!(status.message.contains("lost twice"), "{status:?}");
}

#[test]
fn losses_are_not_in_a_row_if_a_new_task_has_lasted_in_between() {
    let mut spec = replicated("web", 8);
    spec.update = Some(UpdateConfig {
        delay: Duration::from_secs(20),
        ..UpdateConfig::default()
    });
    let (mut world, web) = started(8, spec);
    world.update(web, |spec| image(spec, "web:2"));
    for _ in 0..3 {
        world.run();
        world.pass(21);
        world.run();
        assert_eq!(world.update_state(web), "updating");

        let new = world.running(web).into_iter().find(|task| task.by_update);
        world.lose(new.unwrap().node_id.unwrap().bits());
    }
}

#[test]
fn an_update_does_not_go_on_while_the_node_of_its_new_task_is_silent() {
    let (mut world, web) = updating(replicated("web", 3), Fate::Runs);
    world.silence([1], false);
    assert_eq!(outcome(&mut world, web), "updating");
    world.back(1);
    assert_eq!(outcome(&mut world, web), "completed");
}

#[test]
fn a_night_without_power_is_no_missed_deadline() {
    let (mut world, web) = updating(replicated("web", 1), Fate::Hangs);
    world.pass(8 * 3600);
    world.fail_over();
    world.planner.set_tenure(Duration::ZERO);
    world.fates.clear();
    assert_eq!(outcome(&mut world, web), "completed");
}
