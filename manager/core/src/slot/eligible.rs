//! The nodes on which a global service has slots.

use std::sync::Arc;

use shoal_proto::object::{Node, Service};
use shoal_proto::spec::{Availability, TaskSpec};

use crate::constraint::{self, Constraint};
use crate::restart::is_gone;

/// Selects the nodes on which a global service runs.
pub(crate) struct Eligible {
    constraints: Option<Vec<Constraint>>,
    spec: Arc<TaskSpec>,
}

impl Eligible {
    pub(crate) fn new(service: &Service) -> Self {
        let constraints = constraint::parse_all(&service.spec.task.placement.constraints).ok();
        Self {
            constraints,
            spec: Arc::clone(&service.spec.task),
        }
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
