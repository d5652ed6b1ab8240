//! Corrects times that a wrong clock has left in the future.
//!
//! ## Design notes
//! The store holds points in time, for example the end of a restart delay. If the leader's clock was
//! ahead for a moment, such a time may be hours away once the clock is right again. The leader
//! therefore moves these times back before it plans. The corrections are ordinary changes in the log,
//! so managers of all versions store the same result.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Node, NodeState, Service, Task};
use shoal_proto::time::Timestamp;

use crate::slot::restart;
use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch, ServicePatch};

/// Largest difference that is not corrected. Clocks of several managers differ by this much, and small
/// steps back are waited out.
pub const TOLERANCE: Duration = Duration::from_secs(10);

/// Returns the changes that move future times of waiting, running and failed objects to `now`. Each
/// change is independent of the others and is refused if its object has changed in the meantime.
/// Creation times stay, because nothing waits for them.
pub fn corrections(store: &Store, now: Timestamp) -> Vec<Change> {
    let tasks = store.tasks().filter_map(|task| correct_task(task, now));
    let services = store
        .services()
        .filter_map(|service| correct_service(service, now));
    let nodes = store.nodes().filter_map(|node| correct_node(node, now));
    tasks.chain(services).chain(nodes).collect()
}

/// Returns `at`, but at most `delay` after `now`.
fn within(at: Timestamp, now: Timestamp, delay: Duration) -> Timestamp {
    let latest = now.after(delay);
    if at > latest.after(TOLERANCE) {
        latest
    } else {
        at
    }
}

fn correct_task(task: &Arc<Task>, now: Timestamp) -> Option<Change> {
    let is_over = task.status.state.is_terminal();
    let latest = |at| within(at, now, Duration::ZERO);
    let not_before = within(task.not_before, now, restart::delay_of(task));
    let window_start = within(task.restart.window_start, now, restart::delay_of(task));
    let running_since = latest(task.running_since);
    let ended_at = latest(task.ended_at);

    // Some planners measure a time from the last change of a task. Storing the task again updates this
    // time.
    let is_from_future = !is_over && latest(task.meta.updated_at) != task.meta.updated_at;
    if !is_from_future
        && not_before == task.not_before
        && window_start == task.restart.window_start
        && running_since == task.running_since
        && ended_at == task.ended_at
    {
        return None;
    }

    let mut correct = Task::clone(task);
    correct.not_before = not_before;
    correct.restart.window_start = window_start;
    correct.running_since = running_since;
    correct.ended_at = ended_at;
    Some(Change::update(correct))
}

fn correct_service(service: &Arc<Service>, now: Timestamp) -> Option<Change> {
    let old = service.update_status.as_ref()?;
    let mut status = old.clone();
    status.started_at = within(old.started_at, now, Duration::ZERO);
    status.completed_at = within(old.completed_at, now, Duration::ZERO);
    status.next_batch_at = within(
        old.next_batch_at,
        now,
        crate::services::update::config(service).delay,
    );
    (status != *old).then(|| Change::Service {
        id: service.id,
        patch: Box::new(ServicePatch {
            update_status: Some(status),
            ..ServicePatch::default()
        }),
        expect: Expect::Version(service.meta.version),
    })
}

fn correct_node(node: &Arc<Node>, now: Timestamp) -> Option<Change> {
    let since = within(node.status.since, now, Duration::ZERO);
    if let Some(mut drain) = node.drain
        && within(drain.since, now, Duration::ZERO) != drain.since
    {
        drain.since = now;
        let mut correct = Node::clone(node);
        correct.drain = Some(drain);
        correct.status.since = since;
        return Some(Change::update(correct));
    }

    let waits = node.status.state != NodeState::Ready && since != node.status.since;
    waits.then(|| {
        let mut status = node.status.clone();
        status.since = since;
        Change::Node {
            id: node.id,
            patch: Box::new(NodePatch {
                status: Some(status),
                ..NodePatch::default()
            }),
            expect: Expect::Version(node.meta.version),
        }
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::TaskState;

    use super::*;
    use crate::testing::{Fate, World, image, replicated};

    const AHEAD: Duration = Duration::from_secs(8 * 3600);

    /// Sets the clock back after it was ahead, as the leader does it.
    fn set_clock_right(world: &mut World) {
        world.now = Timestamp(world.now.0 - i64::try_from(AHEAD.as_nanos()).unwrap());
        for change in corrections(&world.store, world.now) {
            world.apply(&[change]);
        }
        world.planner.reset();
        assert_eq!(corrections(&world.store, world.now), []);
    }

    #[test]
    fn a_right_clock_has_nothing_to_correct() {
        let mut world = World::new(2);
        world.fates.insert("web:1".into(), Fate::Fails);
        world.create(replicated("web", 3));
        for _ in 0..8 {
            world.run();
            world.pass(7);
            assert_eq!(corrections(&world.store, world.now), []);
        }
        world.lose(1);
        world.settle();
        assert_eq!(corrections(&world.store, world.now), []);
    }

    #[test]
    fn a_restart_waits_only_for_its_delay_after_the_clock_was_ahead() {
        let mut world = World::new(1);
        let web = world.create(replicated("web", 1));
        world.run();
        world.now = world.now.after(AHEAD);
        world.report(world.running(web)[0].id, TaskState::Failed);
        world.settle();
        set_clock_right(&mut world);
        world.run();
        assert_eq!(world.running(web).len(), 0, "the delay remains");
        world.pass(5);
        world.run();
        assert_eq!(world.running(web).len(), 1);
    }

    #[test]
    fn a_prepared_task_does_not_wait_hours_for_a_silent_predecessor() {
        let mut world = World::new(1);
        let web = world.create(replicated("web", 1));
        world.run();
        world.stubborn = true;
        world.now = world.now.after(AHEAD);
        world.update(web, |spec| image(spec, "web:2"));
        world.run();
        set_clock_right(&mut world);
        world.run();
        world.pass(80);
        world.run();
        let new = world.runnable(web);
        assert!(
            new.iter()
                .any(|task| task.desired_state == TaskState::Running)
        );
    }
}
