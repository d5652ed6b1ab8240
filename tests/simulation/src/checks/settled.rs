//! A cluster without faults reaches the state that its users want, and its nodes reach the state that the
//! store describes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_agent::assignments::{Assignments, NetworkView};
use shoal_manager_core::dispatch::Hub;
use shoal_manager_core::store::Store;
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::assignment::compact::Reader;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::{Service, Task, TaskState, UpdateState};
use shoal_proto::spec::ServiceMode;

use super::{copies, jobs};
use crate::containers::Containers;

/// A host that belongs to the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Expected {
    pub(crate) node: NodeId,
    pub(crate) addr: IpAddr,
    pub(crate) containers: Containers,
}

fn should_run(task: &Task) -> bool {
    task.desired_state == TaskState::Running && task.status.state == TaskState::Running
}

/// Returns why the cluster has not reached its final state yet.
pub(crate) fn settled(store: &Store, nodes: &[Expected]) -> Result<(), String> {
    for service in store.services() {
        check_service(store, service, nodes)?;
        check_history(store, service)?;
    }
    if let Some(stack) = store.stacks().find(|stack| stack.is_deploying()) {
        return Err(format!(
            "stack {} is deploying: {:?}",
            stack.name, stack.steps
        ));
    }
    if let Some(network) = store.networks().find(|network| network.pending_delete) {
        return Err(format!("network {} is not deleted yet", network.spec.name));
    }

    let mut hub = Hub::new(store.clone());
    for expected in nodes {
        check_node(store, &mut hub, expected)?;
        check_backends(expected, nodes)?;
    }

    copies::check_settled(store, nodes)
}

fn check_service(store: &Store, service: &Service, nodes: &[Expected]) -> Result<(), String> {
    let name = &service.spec.name;
    let is_alive = |task: &Task| nodes.iter().any(|one| Some(one.node) == task.node_id);
    if service.pending_delete {
        // A task on a lost host may still run, so it keeps its addresses and its service for a day.
        let mut tasks = store.tasks_of_service(service.id).peekable();
        let waits =
            tasks.peek().is_some() && tasks.all(|task| task.node_id.is_some() && !is_alive(task));
        return waits
            .then_some(())
            .ok_or_else(|| format!("service {name} is not deleted yet"));
    }

    let state = service.update_status.as_ref().map(|status| status.state);
    if let Some(state @ (UpdateState::Updating | UpdateState::RollbackStarted)) = state {
        return Err(format!("service {name} is {}", state.into_str()));
    }

    if service.is_rebalancing() {
        return Err(format!("service {name} is being rebalanced"));
    }

    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Global => nodes.len() as u64,
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
            let alive = Vec::from_iter(nodes.iter().map(|one| one.node));
            return jobs::check_ended(store, service, &alive);
        }
    };
    let tasks = || {
        store
            .tasks_of_service(service.id)
            .filter(|task| task.desired_state <= TaskState::Running)
    };
    let running = tasks()
        .filter(|task| should_run(task) && is_alive(task))
        .count() as u64;
    if (running, tasks().count() as u64) == (wanted, wanted) {
        return Ok(());
    }

    let problems: BTreeSet<String> = tasks()
        .filter(|task| !should_run(task))
        .map(|task| format!("{} {}", task.status.state, task.status.error))
        .collect();
    Err(format!(
        "service {name} has {running} of {wanted} tasks running: {problems:?}"
    ))
}

/// Checks that no slot has more terminated tasks than the cluster's settings allow.
fn check_history(store: &Store, service: &Service) -> Result<(), String> {
    let limit = store
        .cluster()
        .map_or(0, |cluster| cluster.spec.task_history_limit);
    let mut counts = BTreeMap::new();
    for task in store.tasks_of_service(service.id) {
        let slot = (task.slot, task.slot().node());
        *counts.entry(slot).or_default() += u64::from(task.status.state.is_terminal());
    }

    match counts.into_values().find(|count: &u64| *count > limit) {
        Some(count) => Err(format!(
            "a slot of {} has {count} old tasks",
            service.spec.name
        )),
        None => Ok(()),
    }
}

/// Checks that a node sends traffic only to running containers, at the present addresses of their hosts.
fn check_backends(sender: &Expected, nodes: &[Expected]) -> Result<(), String> {
    let view = sender.containers.networks();
    let endpoints = view
        .networks
        .values()
        .flat_map(|network| network.endpoints.values());
    for endpoint in endpoints.filter(|endpoint| endpoint.serving) {
        let hosts = nodes
            .iter()
            .filter(|host| Some(host.addr) == endpoint.node_addr);
        let mut tasks = hosts.flat_map(|host| host.containers.running());
        if !tasks.any(|task| EndpointOwner::Task(task.id) == endpoint.owner) {
            return Err(format!(
                "traffic goes to {}, which does not run there",
                endpoint.name
            ));
        }
    }

    Ok(())
}

fn check_node(store: &Store, hub: &mut Hub, expected: &Expected) -> Result<(), String> {
    let id = expected.node;
    let name = store.node_name(id);
    let node = store
        .node(id)
        .ok_or_else(|| format!("node {id} is unknown"))?;
    if !node.status.is_responsive() {
        let state = node.status.state.into_str();
        return Err(format!("node {name} is {state}: {}", node.status.message));
    }

    let wanted: BTreeSet<TaskId> = store
        .tasks_of_node(id)
        .filter(|task| should_run(task))
        .map(|task| task.id)
        .collect();
    let running = expected.containers.running();
    let running: BTreeSet<TaskId> = running.iter().map(|task| task.id).collect();
    if let Some(missing) = wanted.difference(&running).next() {
        return Err(format!("task {missing} does not run on node {name}"));
    }
    if let Some(extra) = running.difference(&wanted).next() {
        return Err(format!("task {extra} must not run on node {name}"));
    }

    let assigned = store.tasks_of_node(id).count();
    let containers = expected.containers.count();
    if containers > assigned {
        return Err(format!(
            "node {name} has {containers} containers for {assigned} tasks"
        ));
    }
    if *expected.containers.networks() != networks(hub, id)? {
        return Err(format!("the networks on node {name} differ from the store"));
    }

    Ok(())
}

/// Returns the state of the networks that the store describes for a node.
fn networks(hub: &mut Hub, node: NodeId) -> Result<NetworkView, String> {
    let message = hub.attach(node).compact();
    hub.detach(node);
    let set = Reader::default()
        .read(&message)
        .map_err(|error| error.to_string())?;
    let mut assignments = Assignments::default();
    assignments.apply(set).map_err(|error| error.to_string())?;
    Ok(assignments.network_view())
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::ServiceId;
    use shoal_proto::object::NodeState;
    use shoal_proto::object::{Node, NodeStatus};

    use super::*;
    use crate::checks::unique::tests::{Built, task};

    fn built(state: NodeState) -> (Built, Expected) {
        let mut built = Built::default();
        let id = NodeId::from_bits(1);
        built.add(Node {
            id,
            status: NodeStatus {
                state,
                ..NodeStatus::default()
            },
            ..Node::default()
        });
        let expected = Expected {
            node: id,
            addr: [192, 0, 2, 1].into(),
            containers: Containers::default(),
        };
        (built, expected)
    }

    #[test]
    fn an_empty_cluster_is_settled_when_its_nodes_are_ready() {
        let (ready, node) = built(NodeState::Ready);
        settled(&ready.store, &[node]).unwrap();
        let (down, node) = built(NodeState::Down);
        let reason = settled(&down.store, &[node]).unwrap_err();
        assert!(reason.contains("is down"), "{reason}");
    }

    #[test]
    fn tasks_that_do_not_run_are_named() {
        let (mut cluster, node) = built(NodeState::Ready);
        let mut service = Service {
            id: ServiceId::from_bits(1),
            ..Service::default()
        };
        service.spec.name = "web".to_owned();
        cluster.add(service);
        let reason = settled(&cluster.store, std::slice::from_ref(&node)).unwrap_err();
        assert!(reason.contains("0 of 1 tasks"), "{reason}");
        let mut running = task(0, 1, 1, TaskState::Running);
        running.node_id = Some(node.node);
        cluster.add(running);
        let reason = settled(&cluster.store, &[node]).unwrap_err();
        assert!(reason.contains("does not run on node"), "{reason}");
    }
}
