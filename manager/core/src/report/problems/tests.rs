//! Each kind of problem appears and ends. The scenarios of volumes, backups, networks and jobs check their own kinds.

mod messages;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::TaskState;
use shoal_proto::spec::{Availability, RestartCondition, RestartPolicy, ServiceSpec};

use super::*;
use crate::network::certificates::{State, Status};
use crate::report::health::ManagerFault;
use crate::testing::{Fate, World, global, image, port, replicated, with_task};

const NONE: [&str; 0] = [];

fn keys(world: &World, outside: &Outside) -> Vec<String> {
    let found = find(&world.store, outside, world.now);
    found.iter().map(|one| one.key().to_string()).collect()
}

/// Checks the list, and that `service why` and the dashboard's health agree with it.
#[track_caller]
fn assert_only(world: &World, id: ServiceId, expected: &str) {
    assert_eq!(world.problems(), [expected]);
    assert!(!world.diagnosis(id).is_as_wanted());
    let health = world.health(id).health;
    assert!(health.condition.needs_a_person(), "{health:?}");
}

fn pinned(world: &mut World, name: &str, replicas: u64, node: &str) -> ServiceId {
    let id = world.create(with_task(replicated(name, replicas), |task| {
        task.placement.constraints = vec![format!("node.hostname=={node}")];
    }));
    world.run();
    id
}

#[test]
fn tasks_without_a_node_are_missing_until_one_joins() {
    let mut world = World::new(1);
    let db = pinned(&mut world, "db", 1, "n2");
    assert_only(&world, db, "replicas:db");
    world.add_node(2);
    world.run();
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_start_is_a_problem_only_when_it_hangs() {
    let mut world = World::new(1);
    world.fates.insert("db:2".into(), Fate::Hangs);
    let mut spec = replicated("db", 1);
    image(&mut spec, "db:2");
    let db = world.create(spec);
    world.run();
    world.pass(880);
    assert_eq!(world.problems(), NONE);
    world.pass(30);
    assert_only(&world, db, "replicas:db");

    world.fates.clear();
    world.run();
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_lost_task_that_nothing_replaces_is_missing() {
    let mut world = World::new(1);
    let db = world.create(once(replicated("db", 1)));
    world.run();
    world.add_node(2);
    world.lose(1);
    world.pass(60);
    world.run();
    assert_eq!(world.problems(), ["node-lost:n1", "replicas:db"]);

    world.scale(db, 0);
    world.back(1);
    world.run();
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_crash_loop_stays_between_the_crashes_and_ends_with_them() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    world.run();
    for round in 0..4 {
        world.report(world.running(web)[0].id, TaskState::Failed);
        world.run();
        world.pass(12);
        world.run();
        world.pass(12);
        assert_eq!(world.running(web).len(), 1);
        match round {
            0 => assert_eq!(world.problems(), NONE),
            _ => assert_only(&world, web, "crash-loop:web"),
        }
    }
    world.pass(120);
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_crash_loop_needs_no_history_of_tasks() {
    let mut world = World::new(1);
    world.limit_history(0);
    world.fates.insert("web:1".into(), Fate::Fails);
    let web = world.create(replicated("web", 1));
    for _ in 0..5 {
        world.run();
        world.pass(10);
    }
    world.settle();
    assert_only(&world, web, "crash-loop:web");
}

fn once(spec: ServiceSpec) -> ServiceSpec {
    with_task(spec, |task| {
        task.restart = Some(RestartPolicy {
            condition: RestartCondition::None,
            ..RestartPolicy::default()
        });
    })
}

#[test]
fn a_program_that_has_completed_is_missing_only_if_it_is_a_server() {
    let mut world = World::new(2);
    world.fates.insert("web:1".into(), Fate::Completes);
    let ids = [replicated("migrate", 1), global("prepare")].map(|spec| world.create(once(spec)));
    world.run();
    world.pass(3600);
    assert_eq!(world.problems(), NONE);
    for id in ids {
        assert!(world.diagnosis(id).is_as_wanted());
    }

    let mut spec = once(replicated("web", 1));
    spec.endpoint.ports.push(port(80, 80));
    let web = world.create(spec);
    world.run();
    assert_only(&world, web, "replicas:web");
}

#[test]
fn a_node_that_a_global_service_has_given_up_is_missing() {
    let mut world = World::new(3);
    let agent = world.create(once(global("agent")));
    world.run();
    world.report_error(world.running(agent)[0].id, TaskState::Failed, "exit 1");
    world.run();
    assert_only(&world, agent, "replicas:agent");
    assert_eq!(world.find_problems()[0].summary, "agent runs 2 of 3 tasks");
}

#[test]
fn old_failures_and_workers_that_renew_themselves_are_no_problem() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    for state in [TaskState::Failed, TaskState::Complete, TaskState::Complete] {
        world.run();
        world.pass(60);
        world.report_error(world.running(web)[0].id, state, "ended");
        world.run();
        assert_eq!(world.problems().is_empty(), state == TaskState::Complete);
        world.pass(10);
    }
    world.run();
    world.scale(web, 3);
    world.settle();
    assert_eq!(world.problems(), NONE);
}

#[test]
fn an_update_that_fails_or_hangs_is_a_problem_until_the_next_one() {
    for fate in [Fate::NoImage, Fate::Hangs] {
        let mut world = World::new(1);
        let web = world.create(replicated("web", 2));
        world.run();
        world.fates.insert("web:2".into(), fate);
        world.update(web, |spec| image(spec, "web:2"));
        world.run();
        world.pass(910);
        world.run();
        assert!(world.problems().contains(&"update:web".to_owned()));

        world.update(web, |spec| image(spec, "web:3"));
        for _ in 0..5 {
            world.run();
            world.pass(10);
        }
        assert_eq!(world.problems(), NONE, "{fate:?}");
    }
}

#[test]
fn nodes_have_problems_unless_they_were_drained_for_a_shutdown() {
    let mut world = World::new(2);
    world.disk_pressure(1, true);
    world.lose(2);
    assert_eq!(world.problems(), ["node-lost:n2", "disk:n1"]);
    world.disk_pressure(1, false);
    world.availability(2, Availability::Drain);
    assert_eq!(world.problems(), NONE);

    let report = |world: &mut World, error: &str| {
        world.change_node(1, |node| {
            let description = node.description.as_mut().unwrap();
            let host = description.host_network.get_or_insert_default();
            std::sync::Arc::make_mut(host).proxy_error = error.to_owned();
        });
    };
    report(&mut world, "port 443 is taken");
    assert_eq!(world.problems(), ["node-fault:n1"]);
    report(&mut world, "");
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_node_with_a_namesake_or_an_odd_name_goes_by_its_id() {
    for name in ["n1", "x; reboot"] {
        let mut world = World::new(2);
        world.change_node(2, |node| {
            name.clone_into(&mut node.description.as_mut().unwrap().hostname);
        });
        world.lose(2);
        let expected = format!("node-lost:{}", NodeId::from_bits(2));
        assert_eq!(world.problems(), [expected]);
    }
}

#[test]
fn the_majority_is_at_risk_when_no_further_manager_may_fail() {
    use ManagerFault::{Diverged, Unreachable};

    let world = World::new(5);
    for (managers, faults, expected) in [
        (1, &[][..], &[][..]),
        (2, &[], &[]),
        (3, &[Unreachable], &["node-lost:n1", "majority"]),
        (5, &[Diverged], &["diverged:n1"]),
        (
            5,
            &[Diverged, Unreachable],
            &["diverged:n1", "node-lost:n2", "majority"],
        ),
    ] {
        let voter = |index: usize| {
            let id = NodeId::from_bits(index as u128 + 1);
            (id, faults.get(index).copied())
        };
        let outside = Outside {
            voters: Some((0..managers).map(voter).collect()),
            ..Outside::default()
        };
        assert_eq!(keys(&world, &outside), expected);
    }
    assert_eq!(keys(&world, &Outside::default()), ["no-leader"]);
}

#[test]
fn a_certificate_is_a_risk_until_it_ends() {
    let world = World::new(1);
    let later = Timestamp::MAX;
    for (state, message, not_after, expected) in [
        (State::Valid, "", later, None),
        (State::Pending, "ordered", Timestamp::ZERO, None),
        (State::Failing, "refused", later, Some(false)),
        (State::Own, "ends soon", later, Some(false)),
        (State::Expired, "expired", world.now, Some(true)),
    ] {
        let status = Status {
            state,
            issuer: String::new(),
            not_after,
            renew_at: Timestamp::ZERO,
            message: message.to_owned(),
        };
        let outside = Outside {
            voters: Some(Vec::new()),
            certificates: [("a.test".to_owned(), status)].into(),
        };
        let found = find(&world.store, &outside, world.now);
        assert_eq!(found.first().map(|one| one.is_bad), expected, "{state:?}");
    }
}

#[test]
fn a_look_reads_no_slot_that_merely_starts_or_has_recovered_long_ago() {
    let mut world = World::new(2);
    let web = world.create(replicated("web", 10));
    world.run();
    for task in world.running(web) {
        world.report_error(task.id, TaskState::Failed, "exit 1");
    }
    let recover = |world: &mut World| {
        world.run();
        world.pass(10);
        world.run();
    };
    let restless = |world: &World, since| world.store.restless_slots(web, since).count();
    let before = world.now;
    recover(&mut world);
    assert_eq!(restless(&world, before), 10);

    world.pass(600);
    let later = world.now;
    world.scale(web, 50);
    world.settle();
    assert_eq!(restless(&world, later), 0);
    assert_eq!(world.store.late_tasks(web, later), 0);
    assert_eq!(world.problems(), NONE);
    assert_eq!(world.health(web).error, Some("exit 1"));

    world.pass(121);
    assert_eq!(world.store.late_tasks(web, world.now), 40);
    assert_eq!(world.problems(), ["replicas:web"]);

    // Neither a new leader nor the end of the failed tasks leaves a wrong entry.
    world.report_error(world.running(web)[0].id, TaskState::Failed, "exit 2");
    world.fail_over();
    assert_eq!(restless(&world, later), 1);
    world.limit_history(0);
    recover(&mut world);
    crate::store::check_indexes(&world.store);
}

#[test]
fn a_hanging_health_check_is_a_problem_after_the_time_that_its_node_names() {
    let mut world = World::new(1);
    world.fates.insert("web:1".into(), Fate::Hangs);
    let web = world.create(replicated("web", 1));
    world.run();
    world.report_change(&world.runnable(web)[0], |status| {
        status.state = TaskState::Starting;
        status.container.get_or_insert_default().check_time =
            Some(std::time::Duration::from_secs(40));
    });

    world.pass(45);
    assert_eq!(world.problems(), NONE);
    world.pass(10);
    assert_eq!(world.problems(), ["replicas:web"]);
}
