//! The state and the names of tasks, as these operations and the API show them.

use shoal_api_types::TaskTarget;
use shoal_manager_core::store::Store;
use shoal_proto::object::{NodeState, Slot, Task, TaskState};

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

/// Returns the names of a task's local volumes, as its spec has them.
pub fn volume_names(task: &Task) -> String {
    let volumes = task.spec.container.local_volumes();
    Vec::from_iter(volumes.map(|mount| mount.source.as_str())).join(", ")
}
