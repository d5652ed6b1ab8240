//! Refuses the changes of a service that its tasks on nodes of older releases could not follow.

use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::spec::ServiceSpec;

use crate::slot::direction::changes_tasks;
use crate::store::Store;

/// Fails if the first route would lead to tasks that stay on a node without a proxy.
pub(super) fn check_routed_nodes(
    spec: &ServiceSpec,
    own: &Service,
    store: &Store,
) -> Result<(), Failure> {
    if !own.spec.routes.is_empty() || changes_tasks(&own.spec, spec) {
        return Ok(());
    }

    let tasks = store
        .tasks_of_service(own.id)
        .filter(|task| task.is_runnable());
    let mut nodes = tasks.filter_map(|task| store.node(task.node_id?));
    match nodes.find(|node| !node.supports(Feature::Routes)) {
        Some(node) => Err(Failure::conflict(format!(
            "routes cannot reach the tasks on node {}, whose release is too old: upgrade the node, \
             or add --force, which replaces the tasks",
            store.node_name(node.id)
        ))),
        None => Ok(()),
    }
}
