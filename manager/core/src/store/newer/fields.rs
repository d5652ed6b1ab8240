//! The stored fields of each feature.

use std::sync::Arc;

use shoal_proto::level::Feature;
use shoal_proto::object::{Cluster, Network, Node, NodeDescription, Service, UpdateStatus};
use shoal_proto::time::Timestamp;

use crate::change::{Change, Object};

/// A stored value with fields that lower levels lack.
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
            Self::Node { patch, .. } => patch.description.restrict(level),
            Self::Service { patch, .. } => patch.update_status.restrict(level),
            Self::Delete { .. } | Self::NewTask(_) | Self::Task { .. } => {}
        }
    }
}

impl Restrict for Object {
    fn restrict(&mut self, level: u32) {
        match self {
            Self::Cluster(cluster) => cluster.restrict(level),
            Self::Node(node) => node.restrict(level),
            Self::Service(service) => service.restrict(level),
            Self::Network(network) => network.restrict(level),
            Self::Task(_) | Self::Secret(_) | Self::Config(_) | Self::Attachment(_) => {}
        }
    }
}

impl Restrict for Cluster {
    fn restrict(&mut self, level: u32) {
        if !Feature::Recoveries.is_in(level) {
            self.recovery = None;
        }
    }
}

impl Restrict for Node {
    fn restrict(&mut self, level: u32) {
        self.description.restrict(level);
    }
}

impl Restrict for NodeDescription {
    fn restrict(&mut self, level: u32) {
        if !Feature::NodeLevels.is_in(level) {
            self.exchanges_images = false;
            self.level = 0;
        }
    }
}

/// Registry credentials are not removed here, because the user needs a warning (`control::service`).
impl Restrict for Service {
    fn restrict(&mut self, level: u32) {
        self.update_status.restrict(level);
        if !Feature::ServiceDetails.is_in(level) {
            self.spec.lone_amount = false;
            self.image_since = Timestamp::ZERO;
            self.previous_image_since = Timestamp::ZERO;
        }
    }
}

impl Restrict for UpdateStatus {
    fn restrict(&mut self, level: u32) {
        if !Feature::ServiceDetails.is_in(level) {
            self.rollback_reason.clear();
        }
    }
}

impl Restrict for Network {
    fn restrict(&mut self, level: u32) {
        if !Feature::PathMtu.is_in(level) {
            self.spec.mtu_is_of_path = false;
        }
    }
}
