//! The state and the names of tasks, as these operations and the API show them.

use shoal_api_types::{RenewedVolume, TaskTarget};
use shoal_manager_core::store::Store;
use shoal_proto::object::{NodeState, Slot, Task, TaskState};
use shoal_proto::volume::FoundKind;

pub fn shown(store: &Store, task: &Task) -> TaskTarget {
    let node = task
        .node_id
        .map(|id| store.node_name(id))
        .unwrap_or_default();
    let name = match task.slot() {
        Slot::Numbered(number) => format!("{}.{number}", task.service_name),
        Slot::OnNode(_) => format!("{}.{node}", task.service_name),
    };
    TaskTarget {
        id: task.id.to_string(),
        name,
        node,
    }
}

/// Returns whether a task has a process. A task that waits for its first health check has one.
pub fn is_live(store: &Store, task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running)
        && !lacks_node(store, task)
}

/// Returns whether a task has no node, or one that is down or disconnected.
pub fn lacks_node(store: &Store, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| store.node(id));
    node.is_none_or(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected))
}

/// Names the data that a task has left behind: the local volumes and the binds of its spec, or else unnamed volumes.
pub fn volume_names(task: &Task) -> String {
    let container = &task.spec.container;
    let binds = container.mounts.iter().filter(|one| one.is_written_bind());
    let mounts = container.local_volumes().chain(binds);
    let names = Vec::from_iter(mounts.map(|mount| mount.source.as_str()));
    match names.is_empty() {
        true => "unnamed volumes".to_owned(),
        false => names.join(", "),
    }
}

/// Returns the changed volumes that a task has not got, as long as its node keeps them.
pub fn renewed_volumes(store: &Store, task: &Task) -> Vec<RenewedVolume> {
    let all = task.status.found.iter();
    all.filter(|found| found.kind == FoundKind::Renewed)
        .filter_map(|found| Some((found, store.volume_at(&found.source, task.node_id?)?)))
        .map(|(found, volume)| RenewedVolume {
            name: volume.name.clone(),
            node: volume.node_name.to_string(),
            path: found.target.clone(),
        })
        .collect()
}
