//! The stored fields of each feature. The fields of settings are reset by their rows.

use std::sync::Arc;

use shoal_proto::extension::Extended;
use shoal_proto::level::Feature;
use shoal_proto::network::encryption::Coverage;
use shoal_proto::object::backup::Protection;
use shoal_proto::object::image::KeptImage;
use shoal_proto::object::stack::Stack;
use shoal_proto::object::{
    Cluster, Inherited, Node, NodeDescription, Service, Task, TaskStatus, Volume, VolumeKind,
};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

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
            Self::Task { patch, .. } => patch.status.restrict(level),
            Self::Node { patch, .. } => {
                patch.description.restrict(level);
                patch
                    .reported_after
                    .take_if(|_| !Feature::Census.is_in(level));
            }
            // No other patch has gained a field, and a new task has found nothing yet.
            Self::Service { .. } | Self::NewTask(_) | Self::Delete { .. } => {}
        }
    }
}

impl Restrict for Object {
    fn restrict(&mut self, level: u32) {
        match self {
            Self::Stack(stack) => stack.restrict(level),
            Self::Cluster(cluster) => cluster.restrict(level),
            Self::Node(node) => node.restrict(level),
            Self::Service(service) => service.restrict(level),
            Self::Task(task) => task.restrict(level),
            Self::Volume(volume) => volume.restrict(level),
            Self::Protection(record) => record.restrict(level),
            Self::KeptImage(kept) => kept.restrict(level),
            // The other kinds have gained no field, and requests for a newer kind are refused below its level.
            _ => {}
        }
    }
}

impl Restrict for Cluster {
    fn restrict(&mut self, level: u32) {
        self.spec.reset_extensions_above(level);
        if !Feature::Encryption.is_in(level) {
            self.encryption_coverage = Coverage::Chosen;
        }
        if let Some(recovery) = self
            .recovery
            .as_mut()
            .filter(|_| !Feature::Census.is_in(level))
        {
            recovery.base_version = 0;
        }
        if !Feature::Backups.is_in(level) {
            self.default_target = None;
            for target in self.backup_targets.values_mut() {
                target.is_append_only = false;
            }
        }
        if !Feature::Guards.is_in(level) {
            self.port_guards.clear();
            let hosts = self.route_guards.values_mut();
            for stored in hosts.flat_map(|of_host| of_host.values_mut()) {
                stored.inherits = false;
                stored.is_deployers = false;
                stored.is_allow_in_file = false;
                stored.is_password_in_file = false;
            }
        }
    }
}

impl Restrict for KeptImage {
    fn restrict(&mut self, level: u32) {
        self.image.needs_login &= Feature::PrivateImages.is_in(level);
    }
}

impl Restrict for Protection {
    fn restrict(&mut self, level: u32) {
        for runs in self
            .parts
            .values_mut()
            .flat_map(|part| part.runs.values_mut())
        {
            runs.contents.has_blind_pipe &= Feature::Backups.is_in(level);
        }
    }
}

impl Restrict for Node {
    fn restrict(&mut self, level: u32) {
        self.description.restrict(level);
        self.reported_after
            .take_if(|_| !Feature::Census.is_in(level));
    }
}

impl Restrict for NodeDescription {
    fn restrict(&mut self, level: u32) {
        let Some(host) = &mut self.host_network else {
            return;
        };
        if !Feature::Encryption.is_in(level) {
            let host = Arc::make_mut(host);
            host.tunnel_error.clear();
            host.passed_trial = None;
        }
        if !Feature::Firewall.is_in(level) {
            Arc::make_mut(host).exemption.clear();
        }
    }
}

impl Restrict for Service {
    fn restrict(&mut self, level: u32) {
        if !Feature::Data.is_in(level) {
            self.inherited = Inherited::default();
        }
        if !Feature::Rollbacks.is_in(level) {
            self.login_since = Timestamp::ZERO;
            for former in &mut self.history {
                Arc::make_mut(former).revision.was_good = false;
            }
            if let Some(revision) = &mut self.revision {
                revision.was_good = false;
            }
        }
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
        if !Feature::Rollbacks.is_in(level) {
            self.logins_since = Timestamp::ZERO;
        }
        specs_of(self).for_each(|spec| spec.restrict(level));
    }
}

impl Restrict for ServiceSpec {
    fn restrict(&mut self, level: u32) {
        self.reset_extensions_above(level);
        if !Feature::Guards.is_in(level) {
            self.routes.iter_mut().for_each(|one| one.is_open = false);
        }
    }
}

impl Restrict for Task {
    fn restrict(&mut self, level: u32) {
        self.status.restrict(level);
        if !Feature::Data.is_in(level) {
            self.slot_volumes = Box::default();
        }
        self.has_new_image &= Feature::NewImages.is_in(level);
    }
}

impl Restrict for TaskStatus {
    fn restrict(&mut self, level: u32) {
        if !Feature::Data.is_in(level) {
            self.found = Box::default();
        }
        if !Feature::Ends.is_in(level) {
            self.halt = None;
        }
        self.is_paused &= Feature::Backups.is_in(level);
    }
}

impl Restrict for Volume {
    fn restrict(&mut self, level: u32) {
        if !Feature::Data.is_in(level) {
            self.kind = VolumeKind::Named;
        }
    }
}
