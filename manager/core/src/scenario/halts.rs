//! Tasks whose containers a person stops, and starts again.

use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::level::OLDEST_LEVEL;
use shoal_proto::object::job::RunState;
use shoal_proto::object::{Halt, Task, TaskState, Volume};
use shoal_proto::spec::{Mount, MountKind, RestartCondition};

use super::job::{job, restarting, started};
use crate::store::change::Change;
use crate::testing::{World, global, replicated, with_task};

/// Reports that the program of a task has exited with 0 on a person's stop signal.
fn stop(world: &mut World, id: ServiceId) -> Arc<Task> {
    world.pass(60);
    let task = world.running(id).remove(0);
    world.report_change(&task, |status| {
        status.state = TaskState::Complete;
        status.halt = Some(Halt::Stopped);
    });
    task
}

fn start(world: &mut World, task: &Task) -> Result<(), Failure> {
    let request = ControlRequest::ResumeSlot {
        node: task.node_id.unwrap(),
        task: task.id,
    };
    world.request(request).map(drop)
}

fn run_a_minute(world: &mut World) {
    world.run();
    world.pass(60);
    world.run();
}

#[test]
fn a_stopped_task_is_missing_until_its_container_is_started() {
    for spec in [replicated("queue", 1), global("queue")] {
        for condition in [RestartCondition::OnFailure, RestartCondition::None] {
            let (mut world, id) = started(1, restarting(spec.clone(), condition, 0));
            world.limit_history(0);
            let task = stop(&mut world, id);
            let early = start(&mut world, &task).unwrap_err();
            assert_eq!(early.kind, ErrorKind::Unavailable);

            run_a_minute(&mut world);
            assert!(world.runnable(id).is_empty(), "{}", world.show(id));
            assert!(!world.problems().is_empty());

            start(&mut world, &task).unwrap();
            run_a_minute(&mut world);
            assert_eq!(world.running(id)[0].slot(), task.slot());
            assert_eq!(world.problems(), [""; 0]);
        }
    }
}

#[test]
fn a_start_is_refused_if_the_slot_has_another_task() {
    let (mut world, id) = started(1, replicated("web", 1));
    let task = stop(&mut world, id);
    run_a_minute(&mut world);
    assert_eq!(world.running(id).len(), 1);
    let refusal = start(&mut world, &task).unwrap_err();
    assert!(refusal.message.contains("another task"), "{refusal}");
}

#[test]
fn a_start_is_refused_if_the_volume_is_on_another_node() {
    let mount = Mount {
        kind: MountKind::Volume,
        source: "rows".into(),
        target: "/rows".into(),
        ..Mount::default()
    };
    let spec = with_task(replicated("db", 1), |task| {
        task.container.mounts = vec![mount]
    });
    let (mut world, id) = started(1, restarting(spec, RestartCondition::OnFailure, 0));
    world.add_node(2);
    let task = stop(&mut world, id);
    world.run();

    let mut volume = Volume::clone(world.store.volumes().next().unwrap());
    volume.node = NodeId::from_bits(2);
    world.apply(&[Change::update(volume)]);
    let refusal = start(&mut world, &task).unwrap_err();
    assert!(refusal.message.contains("volume rows"), "{refusal}");
}

#[test]
fn a_stopped_job_neither_completes_nor_runs_again() {
    let (mut world, id) = started(1, job(1, 1));
    let task = stop(&mut world, id);
    run_a_minute(&mut world);
    assert!(world.runnable(id).is_empty(), "{}", world.show(id));
    assert_eq!(world.service(id).job.run().unwrap().state, RunState::Failed);
    assert!(start(&mut world, &task).is_err());
}

#[test]
fn the_previous_level_stores_a_completed_task() {
    let mut world = World::with_level(1, OLDEST_LEVEL);
    let id = world.create(replicated("web", 1));
    world.run();
    let task = stop(&mut world, id);
    let status = &world.store.task(task.id).unwrap().status;
    assert_eq!((status.state, status.halt), (TaskState::Complete, None));
}
