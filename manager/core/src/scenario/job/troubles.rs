//! Timeouts, and the troubles of jobs from their beginning to their end.

use std::time::Duration;

use super::schedule::{at, hourly};
use super::*;
use crate::report::diagnosis::Kind;
use crate::report::health::Condition;

fn with_timeout(spec: ServiceSpec, seconds: u64) -> ServiceSpec {
    ServiceSpec {
        job_timeout: Some(Duration::from_secs(seconds)),
        ..spec
    }
}

/// Checks that the health and `service why` tell a trouble.
#[track_caller]
fn assert_told(world: &World, id: ServiceId, condition: Condition, kind: Kind) {
    let rated = world.health(id);
    assert_eq!(rated.health.condition, condition);
    let problem = match condition {
        Condition::Failed => "job-failed:job",
        _ => "job-stuck:job",
    };
    assert!(world.problems().contains(&problem.to_owned()));

    let found = world.diagnosis(id);
    assert!(!found.is_as_wanted());
    assert!(
        found.findings.iter().any(|one| one.kind == kind),
        "{found:?}"
    );
}

#[test]
fn a_run_fails_at_its_deadline_also_under_another_leader() {
    for (spec, slots) in [(job(3, 1), "slot 1 and 2 more"), (global_job(), "node n1")] {
        let (mut world, id) = started(1, with_timeout(spec, 100));
        world.fail_over();
        wait(&mut world, 99);
        assert_eq!(runs(&world, id), [Running]);

        wait(&mut world, 1);
        assert_eq!(
            world.service(id).job.runs[0].error,
            format!("timed out after 1m40s, with unfinished work in {slots}")
        );
        world.fail_over();
        wait(&mut world, 600);
        assert_eq!(runs(&world, id), [Failed]);
        assert!(world.runnable(id).is_empty());
        assert_told(&world, id, Condition::Failed, Kind::JobFailed);

        run_again(&mut world, id, false).unwrap();
        assert_trouble(&world, id, Fault::JobFailed, "timed out");
        world.fates.insert("web:1".into(), Fate::Completes);
        world.run();
        assert!(world.problems().is_empty());
    }
}

#[test]
fn a_timeout_ends_the_retries() {
    let mut world = World::new(1);
    world.fates.insert("web:1".into(), Fate::Fails);
    let id = world.create(with_timeout(job(1, 1), 3));
    world.run();
    assert_eq!(world.runnable(id).len(), 1);

    wait(&mut world, 3);
    assert_eq!(runs(&world, id), [Failed]);
    assert!(world.runnable(id).is_empty());
}

#[test]
fn a_node_that_joins_later_gets_the_whole_time() {
    let (mut world, id) = started(1, with_timeout(global_job(), 100));
    complete(&mut world, id);
    wait(&mut world, 1_000);
    world.add_node(2);
    world.run();
    wait(&mut world, 99);
    assert_eq!(world.on_nodes(id), [(2, 1)].into());
    wait(&mut world, 1);
    assert_eq!(runs(&world, id), [Failed]);
}

#[test]
fn a_timeout_needs_a_job() {
    let spec = with_timeout(replicated("web", 1), 100);
    assert!(refusal(&mut World::new(1), spec).contains("shoal.job-timeout needs a job"));
}

#[test]
fn a_run_that_hangs_is_stuck_once_it_has_skipped_a_time() {
    let (mut world, id) = hourly(job(1, 1));
    at(&mut world, 1, 0);
    at(&mut world, 2, -1);
    assert_eq!(fault(&world, id), None);

    for hour in 2..=11 {
        at(&mut world, hour, 0);
        world.fail_over();
        assert_told(&world, id, Condition::Stuck, Kind::JobStuck);
    }
    assert_trouble(&world, id, Fault::JobSkipping, "skip 10 times");

    // A new timeout also holds for the present run.
    world.update(id, |spec| spec.job_timeout = Some(Duration::from_mins(30)));
    world.run();
    at(&mut world, 12, 0);
    assert_eq!(runs(&world, id), [Failed, Running]);
    complete(&mut world, id);
    assert_eq!(fault(&world, id), None);
}

#[test]
fn a_run_that_keeps_failing_is_a_trouble_until_a_run_completes() {
    let (mut world, id) = hourly(job(1, 1));
    world.limit_history(0);
    world.fates.insert("web:1".into(), Fate::Fails);
    at(&mut world, 1, 0);
    assert_eq!(fault(&world, id), None, "one failure may be an accident");

    for hour in 2..=4 {
        at(&mut world, hour, 0);
        assert_trouble(&world, id, Fault::JobFailed, "slot 1: task: non-zero exit");
        assert_told(&world, id, Condition::Failed, Kind::JobFailed);
    }

    world.fates.clear();
    run_again(&mut world, id, true).unwrap();
    assert_eq!(fault(&world, id), Some(Fault::JobFailed));
    complete(&mut world, id);
    assert_eq!(fault(&world, id), None);
}

#[test]
fn a_failed_run_stays_a_trouble_during_the_next_one() {
    let mut world = World::new(1);
    let id = world.create(restarting(job(1, 1), RestartCondition::None, 0));
    world.run();
    world.report_error(world.running(id)[0].id, TaskState::Failed, "exit 3");
    world.run();
    run_again(&mut world, id, false).unwrap();
    assert_trouble(&world, id, Fault::JobFailed, "slot 1: exit 3");
    complete(&mut world, id);
    assert_eq!(fault(&world, id), None);
}

#[test]
fn a_job_is_stuck_while_no_node_can_take_it() {
    for spec in [job(1, 1), global_job()] {
        let spec = with_task(spec, |task| {
            task.placement.constraints = vec!["node.labels.a==b".into()]
        });
        let (mut world, id) = started(1, spec);
        assert_told(&world, id, Condition::Stuck, Kind::NoNode);

        world.label(1, "a", "b");
        world.run();
        assert_eq!(fault(&world, id), None);
    }
}

#[test]
fn tasks_that_wait_for_the_room_of_their_own_job_are_no_trouble() {
    let spec = with_task(job(2, 2), |task| {
        task.resources.reservations.memory_bytes = 5 << 30
    });
    let (world, id) = started(1, spec);
    assert_eq!(world.running(id).len(), 1);
    assert_eq!(fault(&world, id), None);
}
