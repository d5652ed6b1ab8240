//! Updates and removes nodes.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::level::check_manager;
use shoal_proto::object::{Node, NodeState, TaskState};
use shoal_proto::spec::{NodeRole, NodeSpec};
use shoal_proto::time::Timestamp;

use super::{Context, Planned, Reply, check_version, cluster, one};
use crate::services::validate;
use crate::slot::enforcer::orphan_status;
use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch, ObjectKey, TaskPatch};

pub(super) fn find(store: &Store, id: NodeId) -> Result<&Arc<Node>, Failure> {
    store
        .node(id)
        .ok_or_else(|| Failure::not_found(format!("node {id} not found")))
}

pub(super) fn update(
    store: &Store,
    id: NodeId,
    version: u64,
    spec: &NodeSpec,
    context: Context<'_>,
) -> Result<Planned, Failure> {
    let node = find(store, id)?;
    check_version(store, node, version)?;
    validate::node(spec)?;
    if node.spec.role == NodeRole::Manager && spec.role == NodeRole::Worker {
        check_demotion(store, node, context)?;
    }
    if node.spec.role == NodeRole::Worker && spec.role == NodeRole::Manager {
        check_promotion(store, node)?;
    }

    let patch = NodePatch {
        spec: Some(spec.clone()),
        ..NodePatch::default()
    };
    let change = Change::Node {
        id,
        patch: Box::new(patch),
        expect: Expect::Version(node.meta.version),
    };
    Ok(one(change, Reply::Node(id)))
}

/// Fails if the release of `node` is too old for a manager. A node without a description is checked when it
/// joins the raft group.
fn check_promotion(store: &Store, node: &Node) -> Result<(), Failure> {
    let Some(description) = &node.description else {
        return Ok(());
    };
    let name = store.node_name(node.id);
    check_manager(description.level, store.level())
        .map_err(|low| Failure::invalid(format!("cannot promote node {name}: {low}")))
}

/// Fails if the other managers would lose their quorum without `node`.
fn check_demotion(store: &Store, node: &Node, context: Context<'_>) -> Result<(), Failure> {
    let others: Vec<NodeId> = store
        .nodes()
        .filter(|other| {
            other.id != node.id
                && other.spec.role == NodeRole::Manager
                && other.manager.is_some()
                && context.voters.contains(&other.id)
        })
        .map(|other| other.id)
        .collect();
    if others.is_empty() {
        let is_promoted =
            |other: &Arc<Node>| other.id != node.id && other.spec.role == NodeRole::Manager;
        let hint = if store.nodes().any(is_promoted) {
            ": the others have no vote yet; wait until `node ls` shows one as Reachable"
        } else {
            ""
        };
        return Err(Failure::invalid(format!(
            "attempting to demote the last manager of the swarm{hint}"
        )));
    }

    let reachable = others
        .iter()
        .filter(|id| context.reachable_managers.contains(id))
        .count();
    let needed = others.len() / 2 + 1;
    if node.manager.is_some() && reachable < needed {
        return Err(Failure::invalid(format!(
            "can't remove member from the raft: this would result in a loss of quorum ({reachable} \
             of the {} other managers are reachable, {needed} are needed)",
            others.len()
        )));
    }

    Ok(())
}

pub(super) fn remove(
    store: &Store,
    id: NodeId,
    force: bool,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let node = find(store, id)?;
    if node.spec.role == NodeRole::Manager || node.manager.is_some() {
        return Err(Failure::invalid(format!(
            "node {id} is a cluster manager and is a member of the raft cluster. It must be \
             demoted to worker before removal"
        )));
    }
    if !force && node.status.state == NodeState::Ready {
        return Err(Failure::invalid(format!(
            "node {id} is not down and can't be removed"
        )));
    }

    // A removed node sends no more reports about its tasks. The tasks are marked as orphaned, which
    // releases their resources.
    let mut changes: Vec<Change> = store
        .tasks_of_node(id)
        .filter(|task| !task.status.state.is_terminal())
        .map(|task| {
            let status = match task.status.state {
                // The task was never sent to the node, so the message must not say that it was
                // running.
                state if state < TaskState::Assigned => {
                    orphan_status(task, "the node of the task was removed", now)
                }
                _ => orphan_status(task, "the node was removed while the task was running", now),
            };
            let patch = TaskPatch {
                status: Some(status),
                ..TaskPatch::default()
            };
            Change::Task {
                id: task.id,
                patch: Box::new(patch),
            }
        })
        .collect();
    let attached = store
        .attachments_of_node(id)
        .map(|attachment| ObjectKey::Attachment(attachment.id));
    changes.extend(attached.map(Change::delete));
    changes.push(Change::Delete {
        key: ObjectKey::Node(id),
        expect: Expect::Version(node.meta.version),
    });
    // The node keeps its certificate, which stays valid.
    changes.extend(store.cluster().map(|one| cluster::block(one, id, now)));
    Ok(Planned {
        changes,
        reply: Reply::Done,
    })
}
