//! Scheduled global jobs, of which one node hangs, fails or is down.

use std::time::Duration;

use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::spec::Overlap;

use super::schedule::{at, hourly};
use super::*;

const RULES: [Overlap; 3] = [Overlap::Skip, Overlap::Queue, Overlap::Replace];

/// Creates an hourly job on two nodes.
fn on_two_nodes(overlap: Overlap) -> (World, ServiceId) {
    let mut spec = global_job();
    spec.schedule.overlap = overlap;
    let (mut world, id) = hourly(spec);
    world.add_node(2);
    world.run();
    (world, id)
}

fn running_on(world: &World, id: ServiceId, node: u128) -> Option<TaskId> {
    let mut tasks = world.running(id).into_iter();
    let task = tasks.find(|task| task.node_id == Some(NodeId::from_bits(node)))?;
    Some(task.id)
}

#[track_caller]
fn end_on(world: &mut World, id: ServiceId, node: u128, state: TaskState) {
    let task = running_on(world, id, node).expect("a running task");
    world.report(task, state);
    world.run();
}

#[test]
fn a_slow_node_keeps_its_task_and_blocks_no_other() {
    for (overlap, skipped) in [(Overlap::Skip, 19), (Overlap::Queue, 18)] {
        let (mut world, id) = on_two_nodes(overlap);
        at(&mut world, 1, 0);
        let slow = running_on(&world, id, 2);
        for hour in 2..=20 {
            end_on(&mut world, id, 1, TaskState::Complete);
            world.fail_over();
            at(&mut world, hour, 0);
            assert_eq!(world.on_nodes(id), [(1, 1), (2, 1)].into());
            assert_eq!(running_on(&world, id, 2), slow);
        }
        let words = format!("on node n2, and has made the schedule skip {skipped} times");
        assert_trouble(&world, id, Fault::JobSkipping, &words);
        assert_eq!(runs(&world, id).len(), 10);
        assert_eq!(runs(&world, id)[..2], [Running, Completed]);

        end_on(&mut world, id, 2, TaskState::Complete);
        assert_eq!(runs(&world, id)[0], Completed);
        assert_eq!(
            running_on(&world, id, 2).is_some(),
            overlap == Overlap::Queue
        );
        assert_eq!(fault(&world, id), None);
    }
}

#[test]
fn a_failing_node_blocks_no_other_and_is_a_trouble_until_it_completes() {
    for overlap in RULES {
        let (mut world, id) = on_two_nodes(overlap);
        // The times come faster than the retries.
        world.update(id, |spec| spec.schedule.cron = Some("@every 1s".into()));
        let mut failures = 0;
        for second in 1..=30 {
            wait(&mut world, 1);
            end_on(&mut world, id, 1, TaskState::Complete);
            if running_on(&world, id, 2).is_some() {
                end_on(&mut world, id, 2, TaskState::Failed);
                failures += 1;
            }
            if second >= 10 {
                assert_trouble(&world, id, Fault::JobFailed, "node n2");
            }
        }
        assert!(failures >= 3, "{overlap:?}");

        world.fates.insert("web:1".into(), Fate::Completes);
        for _ in 0..30 {
            wait(&mut world, 1);
        }
        assert_eq!(fault(&world, id), None, "{overlap:?}");
    }
}

#[test]
fn a_task_that_does_not_stop_holds_up_only_its_own_node() {
    let (mut world, id) = on_two_nodes(Overlap::Replace);
    at(&mut world, 1, 0);
    end_on(&mut world, id, 1, TaskState::Complete);
    world.stubborn = true;
    at(&mut world, 2, 0);
    assert_eq!(world.on_nodes(id), [(1, 1)].into());
    assert_trouble(&world, id, Fault::JobFailed, "node n2");

    world.stubborn = false;
    world.run();
    assert_eq!(world.on_nodes(id), [(1, 1), (2, 1)].into());
    complete(&mut world, id);
    assert_eq!(fault(&world, id), None);
}

#[test]
fn a_late_node_that_is_lost_fails_its_run_and_returns_without_a_second_task() {
    let (mut world, id) = on_two_nodes(Overlap::Skip);
    at(&mut world, 1, 0);
    end_on(&mut world, id, 1, TaskState::Complete);
    at(&mut world, 2, 0);
    world.lose(2);
    world.run();
    end_on(&mut world, id, 1, TaskState::Complete);
    assert_eq!(runs(&world, id), [Failed, Completed]);
    assert_trouble(&world, id, Fault::JobFailed, "node n2: the node is down");

    at(&mut world, 3, 0);
    world.stubborn = true;
    world.back(2);
    world.run();
    assert_eq!(world.on_nodes(id), [(1, 1)].into());
    world.stubborn = false;
    world.run();
    assert_eq!(world.on_nodes(id), [(1, 1), (2, 1)].into());
}

#[test]
fn a_late_node_keeps_the_deadline_of_its_run() {
    let (mut world, id) = on_two_nodes(Overlap::Skip);
    world.update(id, |spec| spec.job_timeout = Some(Duration::from_mins(90)));
    at(&mut world, 1, 0);
    end_on(&mut world, id, 1, TaskState::Complete);
    at(&mut world, 2, 0);
    at(&mut world, 2, 1_800);
    assert_eq!(runs(&world, id), [Failed, Running]);
    assert_eq!(world.on_nodes(id), [(1, 1)].into());

    end_on(&mut world, id, 1, TaskState::Complete);
    assert_trouble(
        &world,
        id,
        Fault::JobFailed,
        "with unfinished work in node n2",
    );
    at(&mut world, 3, 0);
    complete(&mut world, id);
    assert_eq!(fault(&world, id), None);
}

#[test]
fn a_queued_time_begins_with_the_first_free_node() {
    let (mut world, id) = on_two_nodes(Overlap::Queue);
    at(&mut world, 1, 0);
    at(&mut world, 2, 0);
    assert_eq!(runs(&world, id), [Running]);

    end_on(&mut world, id, 1, TaskState::Complete);
    assert_eq!(runs(&world, id), [Running, Running]);
    for node in [1, 2, 2] {
        end_on(&mut world, id, node, TaskState::Complete);
    }
    assert_eq!(runs(&world, id), [Completed, Completed]);
}

/// Returns the number of a job's tasks that a node was allowed to start, and that have not ended.
fn started_on(world: &World, id: ServiceId, node: u128) -> usize {
    let tasks = world.store.tasks_of_service_on(id, NodeId::from_bits(node));
    tasks
        .filter(|task| matches!(task.desired_state, TaskState::Running | TaskState::Shutdown))
        .filter(|task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state))
        .count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_node_has_two_tasks_and_every_trouble_ends(
        rule in 0..3usize,
        has_timeout in any::<bool>(),
        events in prop::collection::vec((0..11u8, 1..=3u128), 0..80),
    ) {
        let mut spec = global_job();
        spec.schedule.cron = Some("@every 20s".into());
        spec.schedule.overlap = RULES[rule];
        spec.job_timeout = has_timeout.then_some(Duration::from_secs(45));
        let (mut world, id) = started(3, spec);
        wait(&mut world, 20);
        for (event, node) in events {
            disturb(&mut world, id, event, node);
            world.settle();
            prop_assert!((1..=3).all(|node| started_on(&world, id, node) <= 1));
        }

        world.fates.insert("web:1".into(), Fate::Completes);
        for node in 1..=3 {
            world.back(node);
            world.availability(node, Availability::Active);
        }
        for _ in 0..6 {
            wait(&mut world, 20);
        }
        prop_assert_eq!(trouble(&world, id), None);
        prop_assert!(!world.service(id).job.is_running());
    }
}
