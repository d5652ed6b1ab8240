//! Tells users why tasks are still on a drained node.

use std::fmt;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Task, TaskState, Volume};
use shoal_proto::spec::VolumeAffinity;

use super::present;
use crate::slot::restart::is_gone;
use crate::store::Store;
use crate::volumes::moves::{
    Group, Unplaced, describe, holds_tasks, keeps_volumes, stays_with_data,
};

/// The step at which the drain of one task stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Other slots use the service's parallelism.
    Queued,
    /// The task is global.
    Last,
    /// The task belongs to a job.
    Finishing,
    /// No node fits the replacement, for this reason.
    Unplaced(String),
    /// The replacement has ended with this error.
    Retrying(String),
    /// The replacement is on the node with this name.
    Moving(String),
    /// The task leaves with its volumes. The text tells how far these are.
    Volume(String),
    Stopping,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queued => f.write_str("waiting for its turn"),
            Self::Last => f.write_str("waiting for the other tasks of the node"),
            Self::Finishing => f.write_str("running until it completes, or until the deadline"),
            Self::Unplaced(reason) => write!(
                f,
                "running until the deadline, because no node fits its replacement ({reason})"
            ),
            Self::Retrying(error) => write!(
                f,
                "trying again, because its replacement has ended ({error})"
            ),
            Self::Moving(node) => write!(f, "moving to {node}"),
            Self::Volume(text) => f.write_str(text),
            Self::Stopping => f.write_str("stopping"),
        }
    }
}

/// Returns the tasks for which the drain of a node waits. It waits for none if the node is down.
pub fn progress(store: &Store, node: NodeId) -> Vec<(&Arc<Task>, Step)> {
    if is_gone(store.node(node).map(Arc::as_ref)) {
        return Vec::new();
    }

    let mut tasks = Vec::from_iter(present(store, node));
    tasks.sort_by_key(|task| (Arc::clone(&task.service_name), task.slot));
    tasks
        .into_iter()
        .map(|task| (task, step(store, task)))
        .collect()
}

/// Returns the volumes for which the drain of a node waits: those that have to leave it, and those whose new node has not
/// confirmed them.
pub fn awaited_volumes(store: &Store, node: NodeId) -> Vec<&Arc<Volume>> {
    if keeps_volumes(store, node) {
        return Vec::new();
    }

    let groups = Group::all_on(store, node, &Unplaced::of(store), true).into_iter();
    let leaving = groups.filter(|group| {
        let affinity = match group.affinity() {
            VolumeAffinity::Follow if group.is_surplus(store) => VolumeAffinity::Preferred,
            affinity => affinity,
        };
        let is_one_of_several = group.is_one_of_several(store);
        group.moving().is_some() || holds_tasks(store, &group.volumes, affinity, is_one_of_several)
    });
    let is_in_transit = |volume: &&Arc<Volume>| {
        !volume.is_confirmed()
            && volume
                .copies
                .iter()
                .any(|copy| copy.node == node && copy.is_source)
    };
    leaving
        .flat_map(|group| group.volumes)
        .chain(store.volumes_involving(node).filter(is_in_transit))
        .collect()
}

fn step(store: &Store, task: &Task) -> Step {
    if !task.is_runnable() {
        return Step::Stopping;
    }
    if store
        .service(task.service_id)
        .is_some_and(|service| service.spec.mode.is_job())
    {
        return Step::Finishing;
    }
    if task.slot().node().is_some() {
        return Step::Last;
    }
    if stays_with_data(store, task)
        && let Some(volume) = store.ties(task).volumes.first()
    {
        return Step::Volume(describe(store, volume));
    }

    let mut slot = store.tasks_of_slot(task.service_id, task.slot);
    let Some(next) = slot.find(|other| other.id != task.id && other.is_runnable()) else {
        return Step::Queued;
    };
    let error = next.status.error.clone();
    match next.node_id {
        _ if next.status.state == TaskState::Complete => Step::Retrying("exit code 0".to_owned()),
        _ if next.status.state.is_terminal() => Step::Retrying(error),
        Some(node) => Step::Moving(store.node_name(node)),
        None if error.is_empty() => Step::Queued,
        None => Step::Unplaced(error),
    }
}
