//! Until its deadline, a drain stops a start-first task only after its successor, and a global task only after the
//! other tasks. A task that writes data stops first. No more slots move at a time than the service allows.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_manager_core::store::change::Object;
use shoal_manager_core::store::{Event, Store};
use shoal_proto::level::Feature;
use shoal_proto::object::{MovePhase, Node, NodeState, Service, Task, TaskState};
use shoal_proto::spec::{Availability, ServiceMode, UpdateOrder};

use super::volumes::PLAN_AGE;
use crate::checks::Violation;
use crate::containers::mounts::has_data;

/// Follows the changes of one history.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// Version of the last check; `None` before the first one.
    seen: Option<u64>,
}

impl Drains {
    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        let seen = self.seen.replace(store.version());
        for event in seen
            .and_then(|seen| store.changes_since(seen))
            .iter()
            .flatten()
        {
            if let Some(task) = stopped(event)
                && let Some(node) = task.node_id.and_then(|id| store.node(id))
                && had_time(store, node, task)
                && let Some(fault) = fault(store, node, task)
            {
                return Err(Violation::new(
                    "drains",
                    format!("{} was stopped {fault}", store.place(task)),
                ));
            }
        }
        store
            .services()
            .try_for_each(|service| check_parallelism(store, service))
    }
}

/// Returns the healthy task that this change has told to stop.
pub(super) fn stopped(event: &Event) -> Option<&Arc<Task>> {
    let (Some(Object::Task(before)), Some(Object::Task(task))) = (&event.before, &event.after)
    else {
        return None;
    };
    let is_stop =
        before.desired_state == TaskState::Running && task.desired_state == TaskState::Shutdown;
    (is_stop && task.status.can_serve() && task.status.error.is_empty()).then_some(task)
}

/// Returns whether the plan that stopped `task` must have seen it running on a node whose drain had time left.
fn had_time(store: &Store, node: &Node, task: &Task) -> bool {
    let is_excuse = |event: &Event| match &event.before {
        Some(Object::Node(old)) if old.id == node.id => {
            old.status.state != NodeState::Ready
                || old.spec.availability == Availability::Drain && old.drain != node.drain
        }
        Some(Object::Task(old)) => old.id == task.id && old.status.state < TaskState::Running,
        _ => false,
    };
    let recent = || store.changes_since(task.meta.version.saturating_sub(PLAN_AGE));
    node.drain
        // A drain that keeps the volumes gives their tasks no time.
        .filter(|drain| !drain.keeps_volumes || store.tie_of(task).is_none())
        .is_some_and(|drain| (drain.since..drain.end()).contains(&task.meta.updated_at))
        && node.status.state == NodeState::Ready
        && node.meta.version < task.meta.version
        && recent().is_some_and(|events| !events.into_iter().any(is_excuse))
}

fn fault(store: &Store, node: &Node, task: &Task) -> Option<&'static str> {
    let service = store
        .service(task.service_id)
        .filter(|service| !service.pending_delete)?;
    // A volume moves only while its tasks are stopped. The move may have failed since.
    let mounts = store.volume_names(task, node.id);
    let moves = |event: &&Event| {
        matches!(&event.after, Some(Object::Volume(volume)) if volume.node == node.id
            && volume.moving.as_ref().is_some_and(|moving| moving.phase > MovePhase::Copying)
            && mounts.iter().any(|(name, _)| *name == volume.name))
    };
    let recent = store.changes_since(task.meta.version.saturating_sub(PLAN_AGE))?;
    if recent.iter().any(moves) {
        return None;
    }

    let writes_data = task.spec.container.has_local_volumes() || has_data(task);
    let stops_first = writes_data && store.allows(Feature::Data);
    match service.spec.mode {
        ServiceMode::Replicated { .. }
            if !stops_first && service.spec.update.as_ref()?.order == UpdateOrder::StartFirst =>
        {
            let has_taken_over = |other: &Arc<Task>| {
                let has_ended_before = other.status.state.is_terminal()
                    && other.meta.version + PLAN_AGE < task.meta.version;
                other.id != task.id && !other.running_since.is_zero() && !has_ended_before
            };
            let mut slot = store.tasks_of_slot(service.id, task.slot);
            (!slot.any(has_taken_over)).then_some("before its successor ran")
        }
        // An update that was planned just before the drain may stop an outdated task.
        ServiceMode::Global if task.spec_version == service.spec_version => store
            .tasks_of_node(node.id)
            .any(|other| other.slot().node().is_none() && other.status.state == TaskState::Running)
            .then_some("before the other tasks of its node"),
        _ => None,
    }
}

fn check_parallelism(store: &Store, service: &Service) -> Result<(), Violation> {
    let limit = service
        .spec
        .update
        .as_ref()
        .map_or(1, |config| config.parallelism);
    let moving = store.tasks_of_service(service.id).filter(|task| {
        task.by_move.is_some()
            && task.desired_state <= TaskState::Running
            && task.status.state < TaskState::Running
    });
    // The slots that share a volume can only move together, and so count as one.
    let unit = |task: &Arc<Task>| {
        store
            .ties(task)
            .volumes
            .first()
            .map(|volume| volume.id)
            .ok_or(task.id)
    };
    let moving = BTreeSet::from_iter(moving.map(unit)).len() as u64;
    if limit > 0 && moving > limit {
        let name = &service.spec.name;
        return Err(Violation::new(
            "drains",
            format!("{moving} slots of {name} are moving, but only {limit} may"),
        ));
    }
    Ok(())
}
