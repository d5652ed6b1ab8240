//! Global services: one task on every suitable node.

use std::cell::LazyCell;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, Service, Slot, Task, TaskState};
use shoal_proto::spec::{Availability, TaskSpec};
use shoal_proto::time::Timestamp;

use crate::slot::direction::is_going_back;
use crate::slot::drain;
use crate::slot::restart::is_gone;
use crate::slot::{Eligible, Origin, Source, fill, is_filled, runs_somewhere, tasks_in};
use crate::store::Store;
use crate::store::constraint::{all_match, platform_fits};
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;

/// Stops tasks on nodes that no longer match the service, or that are unreachable or drained. New constraints may be
/// a mistake, so they count only when the new spec runs somewhere.
/// `only` restricts the check to one node.
pub(crate) fn leave(draft: &mut Draft<'_>, service: &Arc<Service>, only: Option<NodeId>) {
    let eligible = Eligible::new(service);
    let mut tasks: Vec<_> = match only {
        Some(node) => draft
            .store
            .tasks_of_service_on(service.id, node)
            .cloned()
            .collect(),
        None => draft.store.tasks_of_service(service.id).cloned().collect(),
    };
    let store = &draft.store;
    let runs_somewhere = LazyCell::new(|| runs_somewhere(store, service));
    let may_stay = |task: &Arc<Task>, node: &Node| {
        // As in Swarm, the labels of a paused node count when it is active again.
        let is_frozen = node.spec.availability == Availability::Pause
            && !is_gone(Some(node))
            && task.spec.placement.constraints == service.spec.task.placement.constraints;
        is_frozen
            || eligible.keeps(Some(node))
            || drain::may_stay(store, task, draft.now)
            || is_newly_excluded(store, service, node) && !*runs_somewhere
            || eligible.wants(node) && is_wrong_image(draft, service, &eligible, node)
    };
    tasks.retain(|task| {
        let node = store.node_of(task);
        task.is_runnable() && !node.is_some_and(|node| may_stay(task, node))
    });

    for task in tasks {
        draft.set_desired(&task, TaskState::Shutdown);
    }
}

/// Returns whether a node in service satisfies the constraints of its task, but not the current ones.
fn is_newly_excluded(store: &Store, service: &Service, node: &Node) -> bool {
    let suits = |spec: &TaskSpec| all_match(&spec.placement.constraints, node);
    let mut tasks = store.tasks_of_service_on(service.id, node.id);
    !is_gone(Some(node))
        && node.spec.availability != Availability::Drain
        && !suits(&service.spec.task)
        && tasks.any(|task| task.is_runnable() && suits(&task.spec))
}

/// Returns whether the service's image, which is not for the platform of `node`, may be a mistake. The update
/// then has to fail without stopping anything.
fn is_wrong_image(draft: &Draft<'_>, service: &Service, eligible: &Eligible, node: &Node) -> bool {
    let mut ran = draft
        .store
        .tasks_of_service_on(service.id, node.id)
        .filter(|task| {
            task.running_since != Timestamp::ZERO
                && platform_fits(&task.spec.placement.platforms, node)
        });
    let mut nodes = draft.store.nodes();
    if is_going_back(service) && nodes.any(|other| eligible.keeps(Some(other))) {
        // A rollback leaves the nodes that only the version before it has reached.
        return ran.any(|task| task.is_runnable() && task.spec_version + 1 != service.spec_version);
    }
    ran.next().is_some()
}

/// Creates a task on each suitable node that has no task of the service. `only` restricts the check
/// to one node.
pub(crate) fn fill_nodes(draft: &mut Draft<'_>, service: &Arc<Service>, only: Option<NodeId>) {
    let eligible = Eligible::new(service);
    let proven = Eligible::of_proven_spec(&draft.store, service);
    let is_wanted = |node: &&Arc<Node>| {
        fits(&eligible, node) || proven.as_ref().is_some_and(|proven| fits(proven, node))
    };
    let store = &draft.store;
    let nodes: Vec<Arc<Node>> = match only {
        Some(node) => Vec::from_iter(store.node(node).filter(is_wanted).cloned()),
        None => store.nodes().filter(is_wanted).cloned().collect(),
    };

    let mut source = None;
    for node in nodes {
        let key = SlotKey {
            service: service.id,
            slot: Slot::OnNode(node.id),
        };
        let slot = tasks_in(&draft.store, key);
        if !is_filled(&slot, draft.now) {
            let source = source
                .get_or_insert_with(|| Source::of_empty_slots(&draft.store, service, draft.now));
            let source = source.for_slot(&draft.store, service, &slot);
            if source != Source::Current || eligible.matches(&node) {
                let origin = Origin::EmptySlot(source);
                fill(draft, service, key, &slot, TaskState::Running, origin);
            }
        }
    }
}

fn fits(eligible: &Eligible, node: &Node) -> bool {
    node.status.is_responsive()
        && node.spec.availability == Availability::Active
        && eligible.matches(node)
}
