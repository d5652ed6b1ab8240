//! Gives a task the stop delay that its service has when the task is told to stop. A new delay therefore replaces no
//! task, and the agent, the load balancers and the planners all read one value.

use std::sync::Arc;

use shoal_proto::object::{NodeState, Task, TaskState};

use super::migrate::since;

use super::{Store, shares_volume};

impl Store {
    /// A task that got no requests needs no delay, and none is stored for a node below level 4.
    pub(super) fn set_stop_delay(&self, before: &Task, after: &mut Task) {
        // A start-first update may already have started another task on the same volumes.
        let is_second_writer = |other: &Arc<Task>| {
            other.id != before.id
                && other.slot == before.slot
                && other.desired_state == TaskState::Running
                && shares_volume(before, other)
        };
        if before.desired_state == TaskState::Running
            && !after.is_runnable()
            && after.status.can_serve()
            && let Some(service) = self.service(after.service_id)
            && service.spec.stop_delay_ms.is_some()
            && let Some(node) = after.node_id.and_then(|id| self.node(id))
            && node
                .description
                .as_ref()
                .is_some_and(|known| known.level >= since::STOP_DELAYS)
            && node.status.state == NodeState::Ready
            && !self
                .tasks_of_service_on(service.id, node.id)
                .any(is_second_writer)
        {
            after.stop_delay_ms = service.spec.stop_delay_ms;
        }
    }
}
