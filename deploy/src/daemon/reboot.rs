//! Keeps a cluster with one manager from showing the tasks of the last boot as running.
//!
//! ## Design notes
//! After a power failure, the stored state is that from before, until the agent has reported. A script that waits
//! for its services at boot would go on while none of them runs. With several managers, the API cannot wait
//! for a majority.

use std::time::Duration;

use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_node::Node;
use shoal_proto::object::TaskState;

/// Longest time for which the API waits.
const LONGEST: Duration = Duration::from_secs(2);

/// Waits until the only manager of the cluster knows which tasks of this node have ended.
pub(super) async fn await_reports(node: &Node, engine: &Engine) {
    let Some(manager) = node.running_manager().filter(ManagerHandle::is_alone) else {
        return;
    };
    manager
        .wait_while(LONGEST, |_| is_outdated(&manager, engine))
        .await;
}

fn is_outdated(manager: &ManagerHandle, engine: &Engine) -> bool {
    let store = manager.local();
    let tasks = store.tasks_of_node(manager.node_id());
    let mut running = tasks.filter(|task| task.status.state == TaskState::Running);
    running.any(|task| {
        let container = engine.find_task_container(task.id, &task.name());
        container.is_none_or(|container| !container.phase.is_running())
    })
}
