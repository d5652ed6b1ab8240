//! The stored fields of each feature. The fields of settings are reset by their rows.

use std::sync::Arc;

use shoal_proto::extension::Extended;
use shoal_proto::object::stack::Stack;
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::ServiceSpec;

use super::specs_of;
use crate::store::change::{Change, Object};

/// A stored value with fields that the previous level lacks.
pub trait Restrict {
    /// Resets the fields that a manager of this level would drop. The codec omits such defaults.
    fn restrict(&mut self, level: u32);
}

impl<T: Restrict> Restrict for Option<T> {
    fn restrict(&mut self, level: u32) {
        if let Some(value) = self {
            value.restrict(level);
        }
    }
}

impl<T: Restrict + Clone> Restrict for Arc<T> {
    fn restrict(&mut self, level: u32) {
        Self::make_mut(self).restrict(level);
    }
}

impl Restrict for Change {
    fn restrict(&mut self, level: u32) {
        match self {
            Self::Put { object, .. } => object.restrict(level),
            Self::Stack { patch, .. } => patch
                .changes
                .iter_mut()
                .for_each(|change| change.restrict(level)),
            // No patch and no new task has gained a field.
            Self::Node { .. }
            | Self::Service { .. }
            | Self::NewTask(_)
            | Self::Task { .. }
            | Self::Delete { .. } => {}
        }
    }
}

impl Restrict for Object {
    fn restrict(&mut self, level: u32) {
        match self {
            Self::Stack(stack) => stack.restrict(level),
            Self::Cluster(cluster) => cluster.restrict(level),
            Self::Service(service) => service.restrict(level),
            // The other kinds have gained no field, and requests for a newer kind are refused below its level.
            _ => {}
        }
    }
}

impl Restrict for Cluster {
    fn restrict(&mut self, level: u32) {
        self.spec.reset_extensions_above(level);
    }
}

impl Restrict for Service {
    fn restrict(&mut self, level: u32) {
        self.spec.restrict(level);
        self.previous_spec.restrict(level);
        for former in &mut self.history {
            Arc::make_mut(former).spec.restrict(level);
        }
        if let Some(proven) = &mut self.proven {
            Arc::make_mut(proven).spec.restrict(level);
        }
    }
}

impl Restrict for Stack {
    fn restrict(&mut self, level: u32) {
        specs_of(self).for_each(|spec| spec.restrict(level));
    }
}

impl Restrict for ServiceSpec {
    fn restrict(&mut self, level: u32) {
        self.reset_extensions_above(level);
    }
}
