//! Jobs: completions, failures, lost nodes and history.

mod late_nodes;
mod schedule;
mod troubles;

use std::collections::BTreeSet;

use proptest::prelude::*;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::object::job::RunState::{self, Completed, Failed, Replaced, Running};
use shoal_proto::object::rollout::Outcome;
use shoal_proto::spec::{
    Availability, RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, UpdateConfig,
};

use crate::report::trouble::{Kind as Fault, Trouble, jobs};
use crate::services::job::Progress;
use crate::testing::{Fate, World, image, replicated, with_task};

pub(super) fn job(completions: u64, max_concurrent: u64) -> ServiceSpec {
    ServiceSpec {
        mode: ServiceMode::ReplicatedJob {
            completions,
            max_concurrent,
        },
        ..replicated("job", 0)
    }
}

fn global_job() -> ServiceSpec {
    ServiceSpec {
        mode: ServiceMode::GlobalJob,
        ..replicated("job", 0)
    }
}

pub(super) fn restarting(
    spec: ServiceSpec,
    condition: RestartCondition,
    max_attempts: u64,
) -> ServiceSpec {
    let policy = RestartPolicy {
        condition,
        max_attempts,
        ..RestartPolicy::default()
    };
    with_task(spec, |task| task.restart = Some(policy))
}

pub(super) fn started(nodes: u128, spec: ServiceSpec) -> (World, ServiceId) {
    let mut world = World::new(nodes);
    let id = world.create(spec);
    world.run();
    (world, id)
}

fn runs(world: &World, id: ServiceId) -> Vec<RunState> {
    world
        .service(id)
        .job
        .runs
        .iter()
        .map(|run| run.state)
        .collect()
}

fn running_slots(world: &World, id: ServiceId) -> Vec<u64> {
    world.running(id).iter().map(|task| task.slot).collect()
}

/// Lets the running tasks complete.
fn complete(world: &mut World, id: ServiceId) {
    for task in world.running(id) {
        world.report(task.id, TaskState::Complete);
    }
    world.run();
}

fn wait(world: &mut World, seconds: u64) {
    world.pass(seconds);
    world.run();
}

fn run_again(world: &mut World, id: ServiceId, replace: bool) -> Result<(), Failure> {
    world.request(ControlRequest::RunJob { id, replace })?;
    world.run();
    Ok(())
}

fn trouble(world: &World, id: ServiceId) -> Option<Trouble> {
    jobs::of(&world.store, &world.service(id))
}

fn fault(world: &World, id: ServiceId) -> Option<Fault> {
    trouble(world, id).map(|trouble| trouble.kind)
}

#[track_caller]
fn assert_trouble(world: &World, id: ServiceId, expected: Fault, words: &str) {
    let found = trouble(world, id).expect("a trouble");
    assert!(
        found.kind == expected && found.detail.contains(words),
        "{found:?}"
    );
}

fn refusal(world: &mut World, spec: ServiceSpec) -> String {
    world
        .request(ControlRequest::CreateService(Box::new(spec)))
        .unwrap_err()
        .message
}

#[test]
fn each_slot_completes_once_over_changes_of_the_leader_and_without_history() {
    let (mut world, id) = started(2, job(5, 2));
    world.limit_history(0);
    for slots in [vec![1, 2], vec![3, 4], vec![5], vec![], vec![]] {
        assert_eq!(running_slots(&world, id), slots);
        world.fail_over();
        complete(&mut world, id);
        wait(&mut world, 3_600);
    }
    assert_eq!(runs(&world, id), [Completed]);
    assert_eq!(world.store.tasks_of_service(id).count(), 5);
}

#[test]
fn an_update_begins_a_run_after_the_old_tasks_have_stopped() {
    let (mut world, id) = started(1, job(1, 1));
    world.stubborn = true;
    world.update(id, |spec| image(spec, "web:2"));
    world.run();
    assert_eq!(world.show(id), "1 n1 shutdown/running v1");

    world.stubborn = false;
    world.run();
    complete(&mut world, id);
    world.update(id, |_| {});
    world.run();
    assert_eq!(runs(&world, id), [Replaced, Completed, Running]);

    let version = world.service(id).meta.version;
    world
        .request(ControlRequest::RollbackService { id, version })
        .unwrap();
    world.run();
    assert_eq!(world.running(id)[0].spec.container.image, "web:1");
    assert_eq!(world.update_state(id), "none");

    world.remove(id);
    world.run();
    assert!(world.store.service(id).is_none());
}

#[test]
fn a_label_repeats_only_a_job_that_has_not_completed() {
    let label = |world: &mut World, id: ServiceId, value: &str| {
        world.update(id, |spec| {
            spec.labels.insert("team".into(), value.into());
        });
        world.run();
    };
    for spec in [job(1, 1), global_job()] {
        let (mut world, id) = started(1, spec);
        label(&mut world, id, "shop");
        complete(&mut world, id);
        assert_eq!(runs(&world, id), [Replaced, Completed]);

        label(&mut world, id, "sales");
        assert_eq!(runs(&world, id), [Replaced, Completed]);
        assert!(!world.service(id).job.is_deferred);

        world.update(id, |spec| {
            spec.labels.clear();
            image(spec, "web:2");
        });
        world.run();
        assert_eq!(runs(&world, id), [Replaced, Completed, Running]);
    }
}

#[test]
fn a_completed_job_stays_completed_in_a_rollback() {
    let (mut world, id) = started(1, job(1, 1));
    complete(&mut world, id);
    world.update(id, |spec| image(spec, "web:2"));
    world.run();
    complete(&mut world, id);

    let version = world.service(id).meta.version;
    world
        .request(ControlRequest::RollbackService { id, version })
        .unwrap();
    world.run();
    assert_eq!(runs(&world, id), [Completed, Completed]);
    assert_eq!(Progress::of(&world.store, &world.service(id)).completed, 1);

    run_again(&mut world, id, false).unwrap();
    assert_eq!(world.running(id)[0].spec.container.image, "web:1");
}

#[test]
fn a_job_fails_when_its_attempts_are_used_up() {
    for spec in [job(1, 1), global_job()] {
        for fate in [Fate::Fails, Fate::Rejected] {
            let mut world = World::new(1);
            world.limit_history(0);
            world.fates.insert("web:1".into(), fate);
            let id = world.create(restarting(spec.clone(), RestartCondition::Any, 2));
            world.run();
            assert_eq!(runs(&world, id), [Running], "the retry waits for its delay");

            for _ in 0..5 {
                world.fail_over();
                wait(&mut world, 60);
            }
            assert_eq!(runs(&world, id), [Failed]);
            let tasks = world.store.tasks_of_service(id);
            assert_eq!(Vec::from_iter(tasks.map(|task| task.restart.attempts)), [2]);
        }
    }
}

#[test]
fn the_runs_decide_which_spec_was_good() {
    let (mut world, id) = started(1, restarting(job(1, 1), RestartCondition::None, 0));
    for (end, next) in [
        (TaskState::Complete, "web:2"),
        (TaskState::Failed, "web:3"),
        (TaskState::Running, "web:4"),
    ] {
        wait(&mut world, 600);
        world.report(world.running(id)[0].id, end);
        world.run();
        world.update(id, |spec| image(spec, next));
    }
    let outcomes = Vec::from_iter(
        world
            .service(id)
            .history
            .iter()
            .map(|former| former.revision.outcome),
    );
    assert_eq!(
        outcomes,
        [Outcome::Good, Outcome::Failed, Outcome::Unproven]
    );
}

#[test]
fn a_failed_slot_stops_no_other() {
    let (mut world, id) = started(1, restarting(job(2, 1), RestartCondition::None, 0));
    world.report_error(world.running(id)[0].id, TaskState::Failed, "exit 3");
    world.run();
    assert_eq!(running_slots(&world, id), [2]);
    complete(&mut world, id);
    assert_eq!(
        world.service(id).job.runs[0].error,
        "1 of 2 tasks did not complete; slot 1: exit 3"
    );
}

#[test]
fn a_task_that_completes_while_its_node_is_down_does_not_run_again() {
    let once = restarting(job(1, 1), RestartCondition::None, 0);
    for (spec, meanwhile) in [(job(1, 1), Running), (once, Failed), (global_job(), Failed)] {
        let (mut world, id) = started(1, spec);
        world.lose(1);
        wait(&mut world, 600);
        assert_eq!(runs(&world, id), [meanwhile]);

        world.back(1);
        world.run();
        complete(&mut world, id);
        assert_eq!(runs(&world, id), [Completed]);
        assert_eq!(world.store.tasks_of_service(id).count(), 1);
    }
}

#[test]
fn another_node_takes_over_from_a_lost_one() {
    let (mut world, id) = started(1, job(2, 1));
    world.add_node(2);
    world.lose(1);
    wait(&mut world, 1);
    assert_eq!(
        world.show(id),
        "1 n1 shutdown/running v1\n1 n2 running/running v1"
    );
}

#[test]
fn a_drain_lets_a_task_work_until_the_deadline() {
    let (mut world, id) = started(1, job(1, 1));
    world.add_node(2);
    let node = world.store.nodes().next().unwrap().clone();
    let mut spec = node.spec.clone();
    spec.availability = Availability::Drain;
    world
        .request(ControlRequest::UpdateNode {
            id: node.id,
            version: node.meta.version,
            spec,
        })
        .unwrap();
    wait(&mut world, 1);
    assert_eq!(world.show(id), "1 n1 running/running v1");
    wait(&mut world, 600);
    assert_eq!(
        world.show(id),
        "1 n1 shutdown/shutdown v1\n1 n2 running/running v1"
    );
}

#[test]
fn a_global_job_runs_once_on_each_node_that_fits_now_or_later() {
    let spec = with_task(global_job(), |task| {
        task.placement.constraints = vec!["node.labels.a==b".into()]
    });
    let (mut world, id) = started(3, spec);
    assert_eq!(runs(&world, id), [Running]);
    for node in [1, 2] {
        world.label(node, "a", "b");
        world.run();
        assert_eq!(world.on_nodes(id), [(node, 1)].into());
        complete(&mut world, id);
    }

    world.lose(1);
    world.run();
    world.back(1);
    world.run();
    assert_eq!(
        world.show(id),
        "0 n1 shutdown/complete v1\n0 n2 shutdown/complete v1"
    );
    assert_eq!(runs(&world, id), [Completed]);
}

#[test]
fn the_retry_of_a_global_job_starts_when_its_silent_node_answers() {
    let (mut world, id) = started(1, global_job());
    world.report(world.running(id)[0].id, TaskState::Failed);
    world.silence([1], false);
    world.run();
    wait(&mut world, 6);
    assert_eq!(world.running(id).len(), 0);
    world.back(1);
    world.run();
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn many_runs_leave_a_short_history() {
    let (mut world, id) = started(1, job(2, 2));
    world.limit_history(3);
    assert_eq!(
        run_again(&mut world, id, false).unwrap_err().kind,
        ErrorKind::Conflict
    );
    run_again(&mut world, id, true).unwrap();
    for _ in 0..12 {
        complete(&mut world, id);
        run_again(&mut world, id, false).unwrap();
    }
    assert_eq!(runs(&world, id).len(), 10);
    assert_eq!(world.store.tasks_of_service(id).count(), 6);

    world.update(id, |spec| *spec = job(0, 0));
    world.run();
    assert_eq!(world.show(id), "");
    assert_eq!(runs(&world, id).last(), Some(&Completed));
}

#[test]
fn bad_jobs_are_refused_by_name() {
    let mut world = World::new(1);
    let updating = ServiceSpec {
        update: Some(UpdateConfig::default()),
        ..global_job()
    };
    assert!(refusal(&mut world, updating).contains("update config"));
    assert!(refusal(&mut world, job(1, 0)).contains("MaxConcurrent"));
    assert!(refusal(&mut world, job(u64::MAX, 1)).contains("TotalCompletions"));

    let web = world.create(replicated("web", 1));
    assert!(
        run_again(&mut world, web, false)
            .unwrap_err()
            .message
            .contains("not a job")
    );
}

/// Lets one thing happen to a node or to its task.
fn disturb(world: &mut World, id: ServiceId, event: u8, node: u128) {
    let task = world
        .running(id)
        .into_iter()
        .find(|task| task.node_id.is_some_and(|id| id.bits() == node));
    match (event, task) {
        (0 | 1, Some(task)) => world.report(task.id, TaskState::Complete),
        (2, Some(task)) => world.report(task.id, TaskState::Failed),
        (3, _) => world.lose(node),
        (4, _) => world.back(node),
        (5, _) => world.availability(node, Availability::Drain),
        (6, _) => world.availability(node, Availability::Active),
        (7, _) => world.fail_over(),
        (8, _) => world.pass(30),
        _ => world.agents(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_completed_slot_runs_again_and_every_slot_completes(
        is_global in any::<bool>(),
        history in 0..3u64,
        events in prop::collection::vec((0..11u8, 1..=3u128), 0..60),
    ) {
        let (spec, total, at_once) = if is_global { (global_job(), 3, 3) } else { (job(5, 2), 5, 2) };
        let (mut world, id) = started(3, spec);
        world.limit_history(history);
        let mut done = BTreeSet::new();
        for (event, node) in events {
            disturb(&mut world, id, event, node);
            let tasks = world.store.tasks_of_service(id);
            let completed = tasks.filter(|task| task.status.state == TaskState::Complete);
            done.extend(completed.map(|task| task.slot()));
            world.settle();

            let wanted = world.runnable(id);
            prop_assert!(wanted.iter().all(|task| !done.contains(&task.slot())));
            let released = wanted.iter().filter(|task| task.desired_state == TaskState::Running);
            prop_assert!(released.count() <= at_once);
        }

        world.fates.insert("web:1".into(), Fate::Completes);
        for node in 1..=3 {
            world.back(node);
            world.availability(node, Availability::Active);
        }
        for _ in 0..3 {
            wait(&mut world, 60);
        }
        prop_assert_eq!(Progress::of(&world.store, &world.service(id)).completed, total);
        prop_assert_eq!(runs(&world, id), [Completed]);
    }
}
