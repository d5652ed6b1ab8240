//! Gives a task the stop delay that its service has when the task is told to stop. A new delay therefore replaces no
//! task, and the agent, the load balancers and the planners all read one value.

use shoal_proto::level::Feature;
use shoal_proto::object::{NodeState, Task};
use shoal_proto::task_state::TaskState;

use super::{Store, shares_volume};

impl Store {
    /// Returns whether a start-first update has already started another task on the volumes of `task`.
    fn has_second_writer(&self, task: &Task) -> bool {
        let node = task
            .node_id
            .filter(|_| task.spec.container.has_local_volumes());
        node.into_iter()
            .flat_map(|node| self.tasks_of_service_on(task.service_id, node))
            .filter(|other| other.id != task.id && other.slot == task.slot)
            .any(|other| other.desired_state == TaskState::Running && shares_volume(task, other))
    }

    /// A task that got no requests needs no delay, and an older node would not keep it.
    pub(super) fn set_stop_delay(&self, before: &Task, after: &mut Task) {
        if before.desired_state == TaskState::Running
            && after.desired_state > TaskState::Running
            && after.status.can_serve()
            && let Some(service) = self.service(after.service_id)
            && service.spec.stop_delay_ms.is_some()
            && let Some(node) = after.node_id.and_then(|id| self.node(id))
            && node.supports(Feature::StopDelay)
            && node.status.state == NodeState::Ready
            && !self.has_second_writer(before)
        {
            after.stop_delay_ms = service.spec.stop_delay_ms;
        }
    }
}
