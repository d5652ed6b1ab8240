//! Decides whether tasks on silent nodes get traffic. They do only as the last backends of their service, because a
//! silent node may still serve, and a service without backends surely does not.

use std::collections::BTreeMap;

use shoal_proto::id::{NetworkId, ServiceId};
use shoal_proto::object::{NodeState, Task, TaskState};

use crate::store::Store;

/// Returns whether a task serves on a node that sends heartbeats.
pub(super) fn is_responsive(store: &Store, task: &Task) -> bool {
    task.status.can_serve()
        && task.is_runnable()
        && store
            .node_of(task)
            .is_some_and(|node| node.status.is_responsive())
}

/// Remembers the answers for one version of the store, because each may need all tasks of a service.
pub(super) struct Backends<'a> {
    pub(super) store: &'a Store,
    known: BTreeMap<(ServiceId, NetworkId), bool>,
}

impl<'a> Backends<'a> {
    pub(super) const fn of(store: &'a Store) -> Self {
        Self {
            store,
            known: BTreeMap::new(),
        }
    }

    /// Returns whether a task in its stop delay still gets traffic, because no other task could answer.
    pub(super) fn keeps_delayed(&mut self, task: &Task, network: NetworkId) -> bool {
        task.stop_delay_ms.is_some() && !self.has_responsive(task.service_id, network)
    }

    /// Returns whether a task on standby keeps its names and connections, because its service has no other backend.
    pub(super) fn is_last_resort(&mut self, task: &Task, network: NetworkId) -> bool {
        let store = self.store;
        let Some(node) = store.node_of(task) else {
            return false;
        };

        let may_answer = if task.is_on_standby {
            node.status.silent || node.status.state == NodeState::Ready
        } else {
            // The standby begins one entry after the node went down.
            node.status.silent
                && task.desired_state == TaskState::Running
                && store
                    .service(task.service_id)
                    .is_some_and(|service| !service.spec.mode.is_job())
        };
        may_answer && !self.has_responsive(task.service_id, network)
    }

    /// Returns whether a service can do without its tasks on suspect nodes.
    pub(super) fn has_responsive(&mut self, service: ServiceId, network: NetworkId) -> bool {
        let store = self.store;
        let is_attached = |task: &Task| task.networks.iter().any(|one| one.network == network);
        let mut tasks = store.tasks_of_service(service);
        let search = || tasks.any(|task| is_attached(task) && is_responsive(store, task));
        *self.known.entry((service, network)).or_insert_with(search)
    }
}
