//! Finds the services whose replicas would all be lost with one node, for `doctor` and for the planner.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::{Availability, ServiceMode};
use shoal_proto::time::Timestamp;

use crate::scheduler::{self, Vacancy};
use crate::slot::restart::should_restart;
use crate::store::Store;

/// A service whose replicas share one node, while another node fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Crowding {
    pub node: NodeId,
    pub vacant_node: NodeId,
    /// Whether a rebalancing may move a task. It spares paused nodes, and tasks that must not start again.
    pub can_rebalance: bool,
}

impl Crowding {
    /// Returns `None` if the service is spread, has data, or fits no other node.
    pub fn of(store: &Store, service: &Arc<Service>, now: Timestamp) -> Option<Self> {
        let node = shared_node(store, service)?;
        let task = replica(store, service)?;
        let Vacancy::On(vacant_node) = scheduler::vacancy(store, service, task, store.nodes(), now)
        else {
            return None;
        };

        let is_active = store.node(node)?.spec.availability == Availability::Active;
        Some(Self {
            node,
            vacant_node,
            can_rebalance: is_active && should_restart(task, now),
        })
    }
}

/// Returns the node that has all tasks of a service with several replicas and no data.
pub(crate) fn shared_node(store: &Store, service: &Service) -> Option<NodeId> {
    let has_several =
        matches!(service.spec.mode, ServiceMode::Replicated { replicas } if replicas > 1);
    if !has_several || service.pending_delete {
        return None;
    }

    let placement = store.placement_of(service.id);
    let mut used = placement.filter(|(_, count)| count.active > 0);
    let (node, count) = used.next()?;
    (count.active > 1 && used.next().is_none() && !has_data(store, service, node)).then_some(node)
}

/// Returns the running task in the highest slot.
pub(crate) fn replica<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Task>> {
    let tasks = store.tasks_of_service(service.id);
    tasks
        .filter(|task| task.is_serving())
        .max_by_key(|task| task.slot)
}

/// Shared storage counts, too, because the old and the new task of a slot would write to it together.
fn has_data(store: &Store, service: &Service, node: NodeId) -> bool {
    let mut tasks = store.tasks_of_service_on(service.id, node);
    store.data_of_service(&service.spec).next().is_some()
        || tasks.any(|task| store.tie_of(task).is_some() || store.may_hide_data(task))
}
