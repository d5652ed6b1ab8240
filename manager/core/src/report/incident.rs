//! Tells what a change of the store means to users. Events, the log and the metrics only format the result.

mod certificates;
mod decisions;
mod lifecycle;

use shoal_proto::object::cause::Cause;
use shoal_proto::object::certificate::{Certificate, Issued, Setback};
use shoal_proto::object::rollout::{Comparison, Verdict};
use shoal_proto::object::{Node, NodeState, Service, Task, TaskState, UpdateState, Volume};
use shoal_proto::spec::autoscale::Step;
use strum::{EnumIter, IntoStaticStr};

pub use self::lifecycle::Fact;
use crate::slot::restart::should_restart;
use crate::store::Event;
use crate::store::change::Object;
use crate::store::fate::has_ended_by_itself;

#[derive(Debug, Clone, PartialEq)]
pub enum Incident<'a> {
    /// A node, service, network, secret or config is new. The next two are about the same kinds of objects.
    Created(&'a Object),
    /// Has the old and the new value of each fact that differs; none if only other settings have changed.
    Updated(&'a Object, Vec<(Fact<'a>, Fact<'a>)>),
    Removed(&'a Object),
    CertificateIssued(&'a Certificate, &'a Issued),
    CertificateFailed(&'a Certificate, &'a Setback),
    NodeDown(&'a Node),
    NodeSuspect(&'a Node),
    NodeReadyAgain(&'a Node),
    /// The text is the reason, as in the next incident.
    UpdateFailed(&'a Service, &'a str),
    RebalanceFailed(&'a Service, &'a str),
    Autoscaled(&'a Service, &'a Step),
    /// A wait for requests is told once, although its figures change.
    CanariesJudged(&'a Service, Verdict, Comparison),
    /// The task is new, or has another state or error.
    TaskChanged(&'a Task),
    /// The task has ended by itself, and its restart policy asks for a replacement.
    TaskRestarted(&'a Task, RestartReason),
    /// The task was placed on another node than its volumes.
    DataLeft(&'a Task),
    VolumeMoveStarted(&'a Volume),
    VolumeMoved(&'a Volume),
    /// A move has failed, was cancelled or cannot begin. The text is the reason.
    VolumeMoveFailed(&'a Volume, &'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum RestartReason {
    Exited,
    OutOfMemory,
    Rejected,
    Unhealthy,
}

/// Returns the incidents of a change. Tasks change by the million, so their incidents allocate nothing.
pub fn incidents(change: &Event) -> impl Iterator<Item = Incident<'_>> {
    let particular = match (&change.before, &change.after) {
        (Some(Object::Task(old)), Some(Object::Task(new))) => of_task(Some(old), new),
        (None, Some(Object::Task(new))) => of_task(None, new),
        (old, Some(Object::Certificate(new))) => [certificates::of(old.as_ref(), new), None, None],
        (Some(Object::Node(old)), Some(Object::Node(new))) => [of_node(old, new), None, None],
        (Some(Object::Service(old)), Some(Object::Service(new))) => [
            of_rebalance(old, new),
            of_update(old, new),
            decisions::incident(old, new),
        ],
        (Some(Object::Volume(old)), Some(Object::Volume(new))) => [of_volume(old, new), None, None],
        _ => [None, None, None],
    };
    let general = lifecycle::incidents(change).into_iter();
    general.chain(particular.into_iter().flatten())
}

fn of_task<'a>(old: Option<&Task>, task: &'a Task) -> [Option<Incident<'a>>; 3] {
    let status = &task.status;
    let is_changed =
        old.is_none_or(|old| old.status.state != status.state || old.status.error != status.error);
    let is_restarted = has_ended_by_itself(task)
        && old.is_some_and(Task::is_alive)
        && should_restart(task, task.ended_at);
    let has_left = task.data_left_on.is_some() && old.is_none_or(|old| old.data_left_on.is_none());
    [
        is_changed.then_some(Incident::TaskChanged(task)),
        is_restarted.then(|| Incident::TaskRestarted(task, restart_reason(task))),
        has_left.then_some(Incident::DataLeft(task)),
    ]
}

fn restart_reason(task: &Task) -> RestartReason {
    match task.status.cause() {
        Some(Cause::OutOfMemory) => RestartReason::OutOfMemory,
        Some(Cause::Unhealthy) => RestartReason::Unhealthy,
        _ if task.status.state == TaskState::Rejected => RestartReason::Rejected,
        _ => RestartReason::Exited,
    }
}

fn of_node<'a>(old: &Node, node: &'a Node) -> Option<Incident<'a>> {
    let was_down = old.status.state == NodeState::Down;
    if node.status.state == NodeState::Down {
        (!was_down).then_some(Incident::NodeDown(node))
    } else if node.status.is_suspect() {
        (!old.status.is_suspect()).then_some(Incident::NodeSuspect(node))
    } else {
        let is_back = node.status.is_responsive() && (was_down || old.status.silent);
        is_back.then_some(Incident::NodeReadyAgain(node))
    }
}

fn of_volume<'a>(old: &Volume, volume: &'a Volume) -> Option<Incident<'a>> {
    let target = |volume: &Volume| volume.moving.as_ref().map(|moving| moving.to);
    let reason = volume
        .move_failure
        .as_ref()
        .map(|failure| failure.reason.as_str());
    match (target(old), target(volume)) {
        (before, Some(to)) => (before != Some(to)).then_some(Incident::VolumeMoveStarted(volume)),
        (Some(to), None) if to == volume.node => Some(Incident::VolumeMoved(volume)),
        (Some(_), None) => Some(Incident::VolumeMoveFailed(
            volume,
            reason.unwrap_or("the move was cancelled"),
        )),
        (None, None) => old
            .move_failure
            .is_none()
            .then_some(Incident::VolumeMoveFailed(volume, reason?)),
    }
}

fn of_rebalance<'a>(old: &Service, service: &'a Service) -> Option<Incident<'a>> {
    let error = &service.rebalance.as_ref()?.error;
    let has_failed = !error.is_empty() && old.rebalance != service.rebalance;
    has_failed.then_some(Incident::RebalanceFailed(service, error))
}

/// A rollback is named once, in whichever of its states it is first seen.
fn of_update<'a>(old: &Service, service: &'a Service) -> Option<Incident<'a>> {
    let failure = |service: &Service| {
        let status = service.update_status.as_ref()?;
        let is_paused = status.hold.is_none()
            && matches!(
                status.state,
                UpdateState::Paused | UpdateState::RollbackPaused
            );
        (is_paused || !status.rollback_reason.is_empty()).then_some((status.started_at, is_paused))
    };
    let reason = &service.update_status.as_ref()?.message;
    (Some(failure(service)?) != failure(old)).then_some(Incident::UpdateFailed(service, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fate, World, image, replicated};

    /// Returns the incidents so far, without the everyday ones.
    fn told(world: &World) -> Vec<&'static str> {
        let name = |incident| match incident {
            Incident::NodeSuspect(_) => Some("suspect"),
            Incident::NodeDown(_) => Some("down"),
            Incident::NodeReadyAgain(_) => Some("ready"),
            Incident::UpdateFailed(..) => Some("update failed"),
            Incident::TaskRestarted(_, RestartReason::Exited) => Some("exited"),
            _ => None,
        };
        let changes = world.store.changes_since(0).unwrap().into_iter();
        changes.flat_map(incidents).filter_map(name).collect()
    }

    #[test]
    fn each_step_of_an_outage_is_told_once() {
        let mut world = World::new(3);
        world.change_node(1, |node| node.status.silent = true);
        world.label(1, "a", "1");
        world.lose(1);
        world.label(1, "a", "2");
        world.back(1);
        world.label(1, "a", "3");
        assert_eq!(told(&world), ["suspect", "down", "ready"]);
    }

    #[test]
    fn a_failed_update_is_told_once_and_a_stopped_task_is_no_restart() {
        let mut world = World::new(1);
        let web = world.create(replicated("web", 1));
        world.run();
        world.fates.insert("web:2".into(), Fate::Fails);
        world.update(web, |spec| image(spec, "web:2"));
        world.run();
        world.scale(web, 0);
        world.run();
        assert_eq!(told(&world), ["exited", "update failed"]);
    }
}
