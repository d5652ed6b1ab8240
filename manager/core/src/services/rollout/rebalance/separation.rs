//! Moves one task of a service whose replicas all share a node. This is the rebalancing that needs no label.
//!
//! ## Design notes
//! Nobody has asked for the move, so the new task starts first, and both nodes must have been steady for a minute.
//!
//! A separation that has created a task uses up the turn of all steady nodes, even if it succeeds. Otherwise a task
//! that keeps crashing on the other node would go back and forth. A node gets its next turn when it has been away.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::rollout::{MoveReason, Rebalance, Separation};
use shoal_proto::object::{Node, Service, Task};
use shoal_proto::time::Timestamp;

use super::{end, moves, store};
use crate::scheduler::{self, Vacancy};
use crate::services::crowding::{replica, shared_node};
use crate::slot::Freshness;
use crate::slot::direction::is_unfinished;
use crate::slot::restart::should_restart;
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::Due;

const STEADY: Duration = Duration::from_secs(60);
/// Most tasks of one separation. A failure ends it at once, but other tasks may take the room on the chosen node.
const ATTEMPTS: u32 = 3;

/// Returns the node of all replicas if the settings let one of them move.
pub(crate) fn source(store: &Store, service: &Service) -> Option<NodeId> {
    let is_allowed = store.separates_replicas()
        && !service.spec.rebalances_only_by_hand()
        && !is_unfinished(service);
    is_allowed.then(|| shared_node(store, service))?
}

/// Starts the separations that the changes of these services and nodes allow. The next pass chooses their moves, so
/// tasks that wait for room get it first.
pub(crate) fn start(
    draft: &mut Draft<'_>,
    services: &BTreeSet<ServiceId>,
    nodes: &BTreeSet<NodeId>,
) {
    if !draft.store.separates_replicas() {
        return;
    }

    let mut changed = Vec::new();
    for id in nodes {
        let node = draft.store.node(*id).cloned();
        match node.as_ref().and_then(|node| steady_at(node, draft.now)) {
            Some(at) if at > draft.now => draft.wake(Due::Node(*id), at),
            Some(_) => changed.extend(node),
            None => {}
        }
    }

    let is_crowded = |service: &&Arc<Service>| {
        !service.is_rebalancing() && source(&draft.store, service).is_some()
    };
    let crowded = if changed.is_empty() {
        let named = services.iter().filter_map(|id| draft.store.service(*id));
        Vec::from_iter(named.filter(is_crowded).cloned())
    } else {
        Vec::from_iter(draft.store.services().filter(is_crowded).cloned())
    };

    for service in crowded {
        // Unless the service or its own node has changed, only a changed node can have begun to fit.
        let is_changed = services.contains(&service.id)
            || source(&draft.store, &service).is_some_and(|node| nodes.contains(&node));
        let found = match is_changed {
            true => find_move(&draft.store, &service, draft.store.nodes(), draft.now),
            false => find_move(&draft.store, &service, changed.iter(), draft.now),
        };
        match found.map(|(_, vacancy)| vacancy) {
            Some(Vacancy::On(_)) => store(draft, service.id, started(&service)),
            Some(Vacancy::NotBefore(at)) => draft.wake(Due::Service(service.id), at),
            Some(Vacancy::None) | None => {}
        }
    }
}

fn started(service: &Service) -> Rebalance {
    let last = service.rebalance.as_ref();
    let separation = Separation {
        attempts: 0,
        covers_version: covered_version(service),
    };
    Rebalance {
        separation: Some(separation),
        ..Rebalance::started(last.map_or(0, |last| last.covers_version))
    }
}

/// Begins the move of a running separation, or ends the separation.
pub(super) fn advance(draft: &mut Draft<'_>, service: &Arc<Service>, mut running: Rebalance) {
    let found = find_move(&draft.store, service, draft.store.nodes(), draft.now);
    let Some((task, Vacancy::On(to))) = found.filter(|_| running.moved == 0) else {
        return end(draft, service.id, String::new());
    };

    let separation = running.separation.get_or_insert_default();
    if separation.attempts >= ATTEMPTS {
        let error = format!("none of {ATTEMPTS} new tasks could start on another node");
        return end(draft, service.id, error);
    }
    separation.attempts += 1;
    store(draft, service.id, running);

    moves::begin(draft, service, &task, MoveReason::Rebalance { to });
}

/// Uses up the turn of the steady nodes if a separation has created a task. So does any rebalancing that fails,
/// because a separation would repeat its move at once, and erase the reason.
pub(super) fn conclude(draft: &Draft<'_>, ended: &mut Rebalance) {
    let has_tried = ended.separation.is_some_and(|one| one.attempts > 0) || !ended.error.is_empty();
    if has_tried && draft.store.separates_replicas() {
        let separation = ended.separation.get_or_insert_default();
        let nodes = draft.store.nodes();
        let versions = nodes.filter_map(|node| steady_version(node, draft.now));
        separation.covers_version = versions.fold(separation.covers_version, u64::max);
    }
}

/// Returns the task that may move now, and the best of `nodes` for its successor.
fn find_move<'a>(
    store: &Store,
    service: &Arc<Service>,
    nodes: impl Iterator<Item = &'a Arc<Node>>,
    now: Timestamp,
) -> Option<(Arc<Task>, Vacancy)> {
    let from = store.node(source(store, service)?)?;
    steady_version(from, now)?;

    let covered = covered_version(service);
    let has_turn = |node: &&Arc<Node>| {
        node.id != from.id && steady_version(node, now).is_some_and(|version| version > covered)
    };
    let mut nodes = nodes.filter(has_turn).peekable();
    nodes.peek()?;

    // A task that is starting or outdated may still change the spread.
    let mut freshness = Freshness::new(service);
    let tasks = store.tasks_of_service(service.id);
    let is_at_rest = tasks
        .filter(|task| task.is_runnable())
        .all(|task| task.is_serving() && !freshness.is_dirty(store, task));
    let task = replica(store, service).filter(|task| is_at_rest && should_restart(task, now))?;
    let vacancy = scheduler::vacancy(store, service, task, nodes, now);
    Some((Arc::clone(task), vacancy))
}

fn covered_version(service: &Service) -> u64 {
    let last = service.rebalance.as_ref().and_then(|last| last.separation);
    last.map_or(0, |last| last.covers_version)
}

/// Returns the time from which a node counts as steady. After the clock was set back, the node does not wait for it.
fn steady_at(node: &Node, now: Timestamp) -> Option<Timestamp> {
    let since = node.steady?.since;
    Some(if since > now {
        now
    } else {
        since.after(STEADY)
    })
}

/// Returns `None` unless the node has been steady for long enough.
fn steady_version(node: &Node, now: Timestamp) -> Option<u64> {
    steady_at(node, now).filter(|at| *at <= now)?;
    Some(node.steady?.version)
}
