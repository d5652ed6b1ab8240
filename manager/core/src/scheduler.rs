//! Selects a node for each task.
//!
//! ## Design notes
//! Tasks with the same service and spec are placed as a group. Readiness, constraints and platform
//! do not depend on the load, so they are checked once for each node. Each placement then takes the
//! best node from a heap and puts it back with its new load. A placement costs the logarithm of the
//! number of nodes and never scans all nodes.
//!
//! The order of nodes follows Swarm's. Nodes on which the spec keeps failing come last. Among the
//! others, the node with the fewest tasks of the service comes first. If several nodes have equally
//! few, the one with the fewest tasks of all services comes first. With spread preferences, tasks
//! are first distributed evenly over the values of each label. A hash of node and service breaks
//! ties, so that small services do not all land on the first node.
//!
//! Unlike in Swarm, tasks that an update is replacing do not count as tasks of the service, so an update keeps
//! the spread. If they run until the new ones do, an equally good node without them comes first.
//!
//! Unlike in Swarm, a rejection counts at once among nodes with equally many tasks of the service,
//! because its cause usually lies in the node. A crash does not.
//!
//! A slot with data skips this order and returns to its [`home`].
//!
//! A node with disk [`pressure`] gets no new slots.

mod balance;
mod exclusion;
mod explain;
mod gather;
mod home;
mod moving;
mod named;
mod node;
mod pressure;
pub(crate) mod reclaim;
mod target;
mod tree;

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::object::rollout::MoveReason;
use shoal_proto::object::{Service, Task, TaskState, TaskStatus};
use shoal_proto::spec::{UpdateOrder, VolumeAffinity};
use shoal_proto::time::Timestamp;

use crate::slot::direction::order;
use crate::slot::tasks_in;
use crate::slot::wait::{awaited_data, awaited_writer};
use crate::slot::{holds_host_port, outgoing, predecessor};
use crate::store::Store;
use crate::store::change::Standby;
use crate::store::change::TaskPatch;
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::store::plan::SlotKey;
use crate::volumes::{awaited_restore, census};
pub(crate) use balance::{Vacancy, balance, vacancy};
pub use exclusion::Exclusion;
pub(crate) use exclusion::exclusions;
pub(crate) use explain::bytes;
use gather::Gathering;
use node::{Cluster, Needs};
pub(crate) use target::{Arrival, Reservations, Targets};
use tree::Tree;
pub(crate) use tree::{is_spread_descriptor, spread_value};

/// A node on which a spec failed this many times within `FAILURE_WINDOW` becomes the last choice
/// for this spec. So does the node of every fifth crash in a row: the history of a slot is too short to count them,
/// and the delays of a crash loop soon outgrow the window.
const FAILURES: usize = 5;
const FAILURE_WINDOW: Duration = Duration::from_secs(300);
/// Shortest time between two updates of the waiting reason in the status of a task.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(5);

const ASSIGNED_MESSAGE: &str = "scheduler assigned task to node";

/// Places the waiting tasks of these services.
pub(crate) fn schedule(draft: &mut Draft<'_>, services: &[ServiceId], reservations: &Reservations) {
    let mut cluster: Option<Cluster> = None;

    // Tasks are read from a copy, because the draft changes while they are placed.
    let view = draft.store.clone();
    // A task of a global service, or one with volumes, can run nowhere else. So it gets free resources first.
    let mut services = services.to_vec();
    services.sort_by_cached_key(|id| {
        let spec = &view.service(*id)?.spec;
        let is_free = view.volume_affinity(spec) == VolumeAffinity::None;
        Some((!spec.mode.is_global(), !spec.follows_volumes(), is_free))
    });
    for service in &services {
        let waiting = view
            .tasks_unassigned_of(*service)
            .filter_map(|(_, _, id)| view.task(id));
        let mut tasks: Vec<&Arc<Task>> = waiting.collect();
        // Neighbouring slots go to different nodes, so scaling down can remove the highest numbers.
        tasks.sort_by_cached_key(|task| (task.spec_version, task.slot));
        for group in tasks.chunk_by(|a, b| a.spec_version == b.spec_version) {
            let cluster =
                cluster.get_or_insert_with(|| reservations.subtract_from(Cluster::observe(&view)));
            place_group(draft, cluster, *service, group);
        }
    }
}

/// Returns the only node for a task: that of its global slot, or the one that a rebalancing has chosen. If the
/// slot's old task is gone, any node is better than a wait.
fn bound_node(store: &Store, task: &Task) -> Option<NodeId> {
    match task.by_move.as_ref().map(|purpose| purpose.reason) {
        Some(MoveReason::Rebalance { to }) if outgoing(store, task).is_some() => Some(to),
        _ => task.node_id,
    }
}

/// Returns whether a task that has no addresses yet would get a node after the stop of `old`.
pub(crate) fn fits_after(store: &Store, task: &Task, old: &Task, now: Timestamp) -> bool {
    let needs = Needs::of(task);
    let mut cluster = Cluster::observe(store);
    cluster.enter_group(store, task.service_id, task.spec_version, now);
    let mut nodes = cluster
        .nodes
        .iter()
        .map(|one| Some(one.node.id))
        .enumerate();
    nodes.any(|(index, node)| match node == old.node_id {
        true => cluster.accepts_instead_of(index, &needs, old),
        false => task.node_id.is_none() && cluster.accepts(index, &needs),
    })
}

fn place_group(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    service: ServiceId,
    tasks: &[&Arc<Task>],
) {
    let Some(first) = tasks.first() else { return };
    let refusal = crate::cluster::privileges::check_task(&first.spec, &draft.store)
        .err()
        .map(|failure| failure.message);
    let refusal = refusal
        .or_else(|| awaited_restore(&draft.store, first))
        .or_else(|| awaited_data(&draft.store, first));
    if let Some(reason) = refusal.or_else(|| awaited_writer(&draft.store, first)) {
        for task in tasks {
            explain_to(draft, task, &reason);
        }
        return;
    }

    let needs = Needs::of(first);
    cluster.enter_group(&draft.store, service, first.spec_version, draft.now);
    let (bound, unbound): (Vec<&Arc<Task>>, Vec<_>) = tasks
        .iter()
        .copied()
        .partition(|task| bound_node(&draft.store, task).is_some());
    for task in bound {
        place_bound(draft, cluster, &needs, task);
    }

    let free = place_by_volumes(draft, cluster, &needs, unbound);
    let mut free = free.into_iter().peekable();
    if free.peek().is_none() {
        return;
    }

    let replaces = |task: &&Arc<Task>| task.by_update && outgoing(&draft.store, task).is_some();
    let updated = draft.store.service(service);
    let status = updated.and_then(|service| service.update_status.as_ref());
    if status.is_some_and(|status| status.state.is_running()) || tasks.iter().any(replaces) {
        note_outgoing(&draft.store, cluster, service);
    }

    let mut tree = Tree::grow(cluster, &needs, &first.spec.placement.spread);
    while free.peek().is_some() {
        let Some(index) = tree.take(cluster, &needs) else {
            break;
        };
        let node = cluster.take(index, &needs);
        if let Some(task) = free.next() {
            assign(draft, task, node);
        }
    }

    let mut waiting = Vec::new();
    for task in free {
        match node_of_slot(&draft.store, cluster, &needs, task) {
            Some(index) => assign(draft, task, cluster.take(index, &needs)),
            None => waiting.push(task),
        }
    }
    if let Some(first) = waiting.first() {
        wake_for_image(draft, cluster);
        let reason = explain::explain(cluster, &needs, None);
        draft.wait(Some(service), Some(first.id), reason.clone());
        for task in waiting {
            explain_to(draft, task, &reason);
        }
    }
}

/// Places the tasks whose volumes decide the node, and returns the others.
fn place_by_volumes<'a>(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    needs: &Needs,
    mut tasks: Vec<&'a Arc<Task>>,
) -> Vec<&'a Arc<Task>> {
    let has_volumes = tasks.iter().any(|task| draft.store.may_be_tied(task));
    if has_volumes && let Some((node, end)) = census::awaited(&draft.store, draft.now, draft.tenure)
    {
        let reason = format!(
            "waiting up to two minutes after the recovery, because {} has not reported its volumes yet",
            draft.store.node_name(node)
        );
        let store = draft.store.clone();
        for task in tasks.extract_if(.., |task| store.begins_volume(task)) {
            draft.wake(Due::Placement, end);
            explain_to(draft, task, &reason);
        }
    }

    tasks.retain(|task| !home::claims(draft, cluster, needs, task));
    if let Some(mut gathering) = tasks
        .first()
        .and_then(|task| Gathering::of(&draft.store, task))
    {
        // The placement of one task may tie the next one.
        tasks.retain(|task| {
            !home::claims(draft, cluster, needs, task)
                && !gathering.place(draft, cluster, needs, task)
        });
    }
    tasks
}

/// Tells the cluster of all tasks that an update keeps only until their successors are prepared or running.
fn note_outgoing(store: &Store, cluster: &mut Cluster, service: ServiceId) {
    let is_coming = |task: &&Arc<Task>| {
        task.by_update && task.is_runnable() && task.status.state < TaskState::Running
    };
    for task in store.tasks_of_service(service).filter(is_coming) {
        let old = predecessor(store, task).or_else(|| outgoing(store, task));
        if let Some(node) = old.and_then(|old| old.node_id) {
            cluster.leave(node, task.desired_state == TaskState::Running);
        }
    }
}

/// Places a task whose node is fixed, so only the free resources are checked.
fn place_bound(draft: &mut Draft<'_>, cluster: &mut Cluster, needs: &Needs, task: &Arc<Task>) {
    let index = bound_node(&draft.store, task).and_then(|id| cluster.index_of(id));
    let free = index.filter(|index| cluster.accepts(*index, needs));
    match free.or_else(|| node_of_slot(&draft.store, cluster, needs, task)) {
        Some(index) => assign(draft, task, cluster.take(index, needs)),
        None => {
            wake_for_image(draft, cluster);
            let reason = explain::explain(cluster, needs, Some(index));
            draft.wait(Some(task.service_id), Some(task.id), reason.clone());
            explain_to(draft, task, &reason);
        }
    }
}

/// Returns a node without room that a task may take by the rights of its slot.
fn node_of_slot(store: &Store, cluster: &mut Cluster, needs: &Needs, task: &Task) -> Option<usize> {
    node_of_predecessor(store, cluster, needs, task)
        .or_else(|| pressure::former_node(store, cluster, needs, task))
}

/// Returns the node on which a task that is only prepared can take over the resources of its predecessor.
fn node_of_predecessor(
    store: &Store,
    cluster: &Cluster,
    needs: &Needs,
    task: &Task,
) -> Option<usize> {
    let old = predecessor(store, task).filter(|_| task.by_move.is_none())?;
    // With start-first, a prepared task will run beside a serving predecessor, unless it can get its host port only
    // from that one. A stopping task will free the port on another node.
    let service = store.service(task.service_id);
    let starts_first = service.is_some_and(|one| order(store, one) == UpdateOrder::StartFirst);
    let frees_port = |other: &Arc<Task>| {
        let node = store.node_of(other).filter(|_| !other.is_runnable());
        !other.status.state.is_terminal() && node.is_some_and(|node| node.status.is_responsive())
    };
    let needs_port = || {
        holds_host_port(old, &task.ports)
            && (task.node_id.is_some() || !store.tasks_of_service(task.service_id).any(frees_port))
    };
    if starts_first && old.is_serving() && !needs_port() {
        return None;
    }

    let index = cluster.index_of(old.node_id?)?;
    cluster
        .accepts_instead_of(index, needs, old)
        .then_some(index)
}

/// Sets a timer for the time at which nodes without the image may try again.
fn wake_for_image(draft: &mut Draft<'_>, cluster: &Cluster) {
    if let Some(retry) = cluster.image_retry {
        draft.wake(Due::Placement, retry);
    }
}

fn assign(draft: &mut Draft<'_>, task: &Task, node: NodeId) {
    // Only a start-first update leaves a task on standby beside one that may start as soon as it has a node.
    if task.by_update && task.desired_state == TaskState::Running {
        for old in tasks_in(&draft.store, SlotKey::of(task))
            .iter()
            .filter(|old| old.is_on_standby)
        {
            draft.set_standby(old, Standby::GiveUp);
        }
    }

    let message = if task.restart.crash_streak < 2 {
        ASSIGNED_MESSAGE.to_owned()
    } else {
        task.status.message.clone()
    };
    let status = TaskStatus {
        state: TaskState::Assigned,
        timestamp: draft.now,
        message,
        ..TaskStatus::default()
    };
    let patch = TaskPatch {
        node_id: Some(node),
        status: Some(status),
        named_resources: named::choose(&draft.store, task, node),
        ..TaskPatch::default()
    };
    // The rest of this pass must see that names are taken, where volumes are, and where both tasks of an update are.
    let is_outdated = |service: &Arc<Service>| service.spec_version != task.spec_version;
    if patch.named_resources.is_some()
        || task.spec.container.named_volumes().next().is_some()
        || task.desired_state == TaskState::Ready
            && (task.by_update
                || draft
                    .store
                    .service(task.service_id)
                    .is_some_and(is_outdated))
    {
        draft.patch_task(task.id, patch);
    } else {
        draft.patch_task_unseen(task.id, patch);
    }
}

/// Writes the reason for waiting into the status of the task if the reason changed.
fn explain_to(draft: &mut Draft<'_>, task: &Task, reason: &str) {
    if task.status.error == reason {
        return;
    }

    let again = task.status.timestamp.after(EXPLAIN_INTERVAL);
    if !task.status.error.is_empty() && draft.now < again {
        draft.wake(Due::Placement, again);
        return;
    }

    let status = TaskStatus {
        timestamp: draft.now,
        error: reason.to_owned(),
        ..task.status.clone()
    };
    let patch = TaskPatch {
        status: Some(status),
        ..TaskPatch::default()
    };
    draft.patch_task_unseen(task.id, patch);
}

/// Returns the last tasks of a spec that failed within `FAILURE_WINDOW`, at most `FAILURES`.
fn recent_failures(
    failures: &[(Timestamp, u64, TaskId)],
    spec_version: u64,
    now: Timestamp,
) -> impl Iterator<Item = TaskId> + Clone {
    failures
        .iter()
        .rev()
        .take_while(move |(at, ..)| now.since(*at) <= FAILURE_WINDOW)
        .filter(move |(_, version, _)| *version == spec_version)
        .map(|(.., id)| *id)
        .take(FAILURES)
}
