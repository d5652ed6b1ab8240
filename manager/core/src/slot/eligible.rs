//! The nodes on which a global service has slots.

use std::sync::Arc;

use shoal_proto::object::{Node, Service, TaskState};
use shoal_proto::spec::{Availability, TaskSpec};

use super::Freshness;
use crate::slot::restart::is_gone;
use crate::store::Store;
use crate::store::constraint::{self, Constraint};

/// Selects the nodes on which a global service runs.
pub(crate) struct Eligible {
    constraints: Option<Vec<Constraint>>,
    spec: Arc<TaskSpec>,
}

impl Eligible {
    pub(crate) fn new(service: &Service) -> Self {
        Self::of(&service.spec.task)
    }

    fn of(spec: &Arc<TaskSpec>) -> Self {
        Self {
            constraints: constraint::parse_all(&spec.placement.constraints).ok(),
            spec: Arc::clone(spec),
        }
    }

    /// Returns the nodes of the proven spec, as long as a global service with other constraints runs nowhere.
    pub(crate) fn of_proven_spec(store: &Store, service: &Arc<Service>) -> Option<Self> {
        let proven = &service.proven.as_ref()?.spec.task;
        let is_waiting = service.spec.mode.is_global()
            && proven.placement.constraints != service.spec.task.placement.constraints
            && !runs_somewhere(store, service);
        is_waiting.then(|| Self::of(proven))
    }

    /// Returns whether a global service may not leave some node yet that its constraints exclude.
    pub(crate) fn has_stranded_nodes(store: &Store, service: &Arc<Service>) -> bool {
        Self::of_proven_spec(store, service).is_some_and(|proven| {
            let current = Self::new(service);
            let mut nodes = store.nodes();
            nodes.any(|node| proven.matches(node) && !current.meets_constraints(node))
        })
    }

    pub(crate) fn matches(&self, node: &Node) -> bool {
        self.meets_constraints(node) && self.has_platform(node)
    }

    fn meets_constraints(&self, node: &Node) -> bool {
        let constraints = self.constraints.as_ref();
        constraints.is_some_and(|all| all.iter().all(|constraint| constraint.matches(node)))
    }

    fn has_platform(&self, node: &Node) -> bool {
        constraint::platform_fits(&self.spec.placement.platforms, node)
    }

    /// Returns whether a task may stay on a node. `None` stands for a node that was removed.
    pub(crate) fn keeps(&self, node: Option<&Node>) -> bool {
        node.is_some_and(|node| self.wants(node) && self.has_platform(node))
    }

    /// Returns whether a task may stay on a node if there is an image for its platform.
    pub(crate) fn wants(&self, node: &Node) -> bool {
        !is_gone(Some(node))
            && node.spec.availability != Availability::Drain
            && self.meets_constraints(node)
    }
}

/// Returns whether a task that satisfies the current spec runs, or has done its work.
pub(crate) fn runs_somewhere(store: &Store, service: &Arc<Service>) -> bool {
    let mut freshness = Freshness::new(service);
    store.tasks_of_service(service.id).any(|task| {
        (task.is_serving() || task.status.state == TaskState::Complete)
            && !freshness.is_dirty(store, task)
    })
}
