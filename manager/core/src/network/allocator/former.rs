//! Tells which networks and aliases a service keeps for the tasks that an update has not replaced yet.

use shoal_proto::object::{Service, Task};
use shoal_proto::spec::NetworkAttachmentSpec;

use crate::store::Store;

/// Returns the networks and aliases of the service's old tasks.
pub(crate) fn former_networks<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = &'a NetworkAttachmentSpec> {
    store
        .tasks_of_service(service.id)
        .filter(|task| has_former_networks(service, task))
        .flat_map(|task| &task.spec.networks)
}

/// Returns whether the task is still on other networks than its service, or has other aliases.
pub(crate) fn has_former_networks(service: &Service, task: &Task) -> bool {
    task.spec_version != service.spec_version
        && task.is_alive()
        && !task.networks.is_empty()
        && task.spec.networks != service.spec.task.networks
}
