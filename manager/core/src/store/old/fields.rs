//! The stored fields of each feature. The fields of settings are reset by their rows.

use std::sync::Arc;

use shoal_proto::backup::check::Checks;
use shoal_proto::backup::{Chore, Contents, Cover, Protection};
use shoal_proto::certificate::{Certificate, RouteKeys};
use shoal_proto::extension::Extended;
use shoal_proto::image::DigestSource;
use shoal_proto::job::JobStatus;
use shoal_proto::level::Feature;
use shoal_proto::note::Note;
use shoal_proto::object::{
    Cluster, Network, Node, NodeDescription, NodeStatus, Service, Task, TaskStatus, UpdateStatus,
    Volume,
};
use shoal_proto::rollout::{Drain, Rebalance, Revision};
use shoal_proto::spec::{ServiceSpec, VolumeAffinity};
use shoal_proto::stack::Stack;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::MountSet;

use crate::store::change::{Change, Object};
use crate::store::newer::specs_of;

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
            Self::Node { patch, .. } => {
                patch.description.restrict(level);
                patch.status.restrict(level);
            }
            Self::Service { patch, .. } => {
                patch.update_status.restrict(level);
                patch.rebalance.restrict(level);
            }
            Self::NewTask(task) => task.status.restrict(level),
            Self::Task { patch, .. } => patch.status.restrict(level),
            Self::Stack { patch, .. } => patch
                .changes
                .iter_mut()
                .for_each(|change| change.restrict(level)),
            Self::Delete { .. } => {}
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
            Self::Network(network) => network.restrict(level),
            Self::Task(task) => task.restrict(level),
            Self::Volume(volume) => volume.restrict(level),
            Self::Certificate(record) => record.restrict(level),
            Self::Protection(record) => record.restrict(level),
            // The other kinds have gained no field, and requests for a newer kind are refused below its level.
            _ => {}
        }
    }
}

impl Restrict for Cluster {
    fn restrict(&mut self, level: u32) {
        self.spec.reset_extensions_above(level);
        if !Feature::Volumes.is_in(level) {
            self.first_level = 0;
        }
        if !Feature::Backups.is_in(level) {
            self.backup_targets.clear();
            if let Some(recovery) = &mut self.recovery {
                recovery.is_unconfirmed = false;
            }
        }
        if !Feature::RetentionFloors.is_in(level) {
            self.retention_floors.clear();
        }
        if !Feature::RouteOptions.is_in(level) {
            self.route_guards.clear();
        }
        if !Feature::Teams.is_in(level) {
            self.users.iter_mut().for_each(|user| user.sessions.clear());
        }
        if !Feature::PasswordChanges.is_in(level) {
            for target in self.backup_targets.values_mut() {
                target.former_passwords.clear();
            }
        }
        if !Feature::SoundBackups.is_in(level) {
            for target in self.backup_targets.values_mut() {
                target.repository_id.clear();
                target.checks = Checks::default();
                target.options.clear();
            }
        }
        if !Feature::Routes.is_in(level) {
            self.route_keys = RouteKeys::default();
            self.users
                .iter_mut()
                .for_each(|user| user.spec.hosts.clear());
        }
        if !Feature::RootRotation.is_in(level) {
            self.root_ca.external_cas.clear();
            self.root_ca.rotation = None;
        }
        if !Feature::LimitedTokens.is_in(level) {
            self.limited_tokens.clear();
        }
        if !Feature::Users.is_in(level) {
            self.user_ca = None;
            self.users.clear();
        }
        if !Feature::Recoveries.is_in(level) {
            self.recovery = None;
        }
    }
}

impl Restrict for Node {
    fn restrict(&mut self, level: u32) {
        self.description.restrict(level);
        self.status.restrict(level);
        self.drain.restrict(level);
        if !Feature::Encryption.is_in(level) {
            self.tunnel = None;
        }
        if !Feature::Rollouts.is_in(level) {
            self.drain = None;
            self.offered_in = None;
        }
        if !Feature::Alone.is_in(level) {
            self.steady = None;
        }
    }
}

impl Restrict for Drain {
    fn restrict(&mut self, level: u32) {
        if !Feature::Volumes.is_in(level) {
            self.is_deadline_set = false;
            self.keeps_volumes = false;
        }
    }
}

impl Restrict for NodeDescription {
    fn restrict(&mut self, level: u32) {
        if !Feature::NamedResources.is_in(level) {
            self.named_resources.clear();
        }
        if !Feature::DiskPressure.is_in(level) {
            self.has_disk_pressure = false;
        }
        if !Feature::Upkeep.is_in(level) {
            self.ailments = None;
            self.started_at = Timestamp::ZERO;
        }
        if !Feature::MetricsDiscovery.is_in(level) {
            self.metrics_addr = None;
        }
        if !Feature::NodeLevels.is_in(level) {
            self.exchanges_images = false;
            self.level = 0;
        }
        if !Feature::HostNetworks.is_in(level) {
            self.host_network = None;
        }

        if !Feature::Growth.is_in(level)
            && let Some(host) = self
                .host_network
                .as_mut()
                .filter(|host| host.contacted.is_some())
        {
            Arc::make_mut(host).contacted = None;
        }
        if !Feature::Routes.is_in(level)
            && let Some(host) = &mut self.host_network
            && !host.proxy_error.is_empty()
        {
            Arc::make_mut(host).proxy_error.clear();
        }
    }
}

/// Registry credentials are not removed here, because the user needs a warning (`control::service`).
impl Restrict for Service {
    fn restrict(&mut self, level: u32) {
        self.spec.restrict(level);
        self.previous_spec.restrict(level);
        for former in &mut self.history {
            let former = Arc::make_mut(former);
            former.spec.restrict(level);
            former.revision.restrict(level);
        }
        self.revision.restrict(level);
        if let Some(proven) = &mut self.proven {
            Arc::make_mut(proven).spec.restrict(level);
        }
        self.update_status.restrict(level);
        if !Feature::Routes.is_in(level) {
            self.autoscaled = None;
        }
        if !Feature::SiteFailures.is_in(level) {
            self.site_failure = None;
        }
        if !Feature::ProvenSpecs.is_in(level) {
            self.proven = None;
        }
        if !Feature::StopOrder.is_in(level) {
            self.stops_after.clear();
        }
        self.job.restrict(level);
        if !Feature::Listening.is_in(level) {
            self.listens = false;
        }
        if !Feature::ServiceDetails.is_in(level) {
            self.image_since = Timestamp::ZERO;
            self.previous_image_since = Timestamp::ZERO;
        }
        if !Feature::Rollouts.is_in(level) {
            self.revision = None;
            self.history.clear();
            self.rebalance = None;
        }
        self.rebalance.restrict(level);
    }
}

impl Restrict for Revision {
    fn restrict(&mut self, level: u32) {
        if !Feature::Routes.is_in(level) {
            self.comparison = None;
        }
        if !Feature::Problems.is_in(level) {
            self.author.clear();
        }
        self.has_failed_requests &= Feature::SiteFailures.is_in(level);
        if !Feature::Teams.is_in(level) {
            self.note = Note::default();
        }
    }
}

impl Restrict for Rebalance {
    fn restrict(&mut self, level: u32) {
        if !Feature::Alone.is_in(level) {
            self.separation = None;
        }
    }
}

impl Restrict for JobStatus {
    fn restrict(&mut self, level: u32) {
        self.is_imported &= Feature::EndedTasks.is_in(level);
        if !Feature::Jobs.is_in(level) {
            *self = Self::default();
        }
        if !Feature::Problems.is_in(level) {
            self.skipping_nodes.clear();
            self.failure = None;
            for run in &mut self.runs {
                run.resumed_at = Timestamp::ZERO;
                run.is_timed_out = false;
                run.overlapped_times = 0;
                run.late_nodes.clear();
                run.skipped_nodes = 0;
            }
        }
    }
}

impl Restrict for Stack {
    fn restrict(&mut self, level: u32) {
        specs_of(self).for_each(|spec| spec.restrict(level));
        for revision in self.history.iter_mut().chain([&mut self.revision]) {
            if !Feature::Problems.is_in(level) {
                revision.author.clear();
            }
            if !Feature::Teams.is_in(level) {
                revision.note = Note::default();
            }
        }
    }
}

impl Restrict for ServiceSpec {
    fn restrict(&mut self, level: u32) {
        // The newer options of mounts are refused below their level.
        self.reset_extensions_above(level);
        if !Feature::Volumes.is_in(level) {
            self.volume_affinity
                .take_if(|chosen| *chosen == VolumeAffinity::Follow);
        }
        if !Feature::RouteOptions.is_in(level) {
            for route in &mut self.routes {
                route.is_sticky = false;
                route.allowed.clear();
                route.password = None;
            }
        }
        if !Feature::ClusterImages.is_in(level) {
            self.digest_source = DigestSource::Unknown;
        }
        if !Feature::ServiceDetails.is_in(level) {
            self.lone_amount = false;
        }
    }
}

impl Restrict for NodeStatus {
    fn restrict(&mut self, level: u32) {
        if !Feature::SuspectNodes.is_in(level) {
            self.silent = false;
        }
        if !Feature::ReturningNodes.is_in(level) {
            self.cut_off_at = Timestamp::ZERO;
        }
        if !Feature::Upkeep.is_in(level) {
            self.twin = None;
        }
    }
}

impl Restrict for Task {
    fn restrict(&mut self, level: u32) {
        if !Feature::NamedResources.is_in(level) {
            self.named_resources = None;
        }
        self.status.restrict(level);
        if !Feature::VolumeAffinity.is_in(level) {
            self.data_left_on = None;
        }
        if !Feature::Listening.is_in(level) {
            self.awaits_port = false;
        }
        if !Feature::StopDelay.is_in(level) {
            self.stop_delay_ms = None;
        }
        if !Feature::ReturningNodes.is_in(level) {
            self.is_on_standby = false;
        }
        if !Feature::Rollouts.is_in(level) {
            self.by_move = None;
        }
        if let Some(purpose) = &mut self.by_move {
            purpose.separates &= Feature::Alone.is_in(level);
        }
    }
}

impl Restrict for TaskStatus {
    fn restrict(&mut self, level: u32) {
        if !Feature::Listening.is_in(level) {
            self.listens = false;
        }
        let is_newer = self.cause == Some(shoal_proto::cause::Cause::NoAddress)
            && !Feature::Growth.is_in(level);
        if !Feature::Causes.is_in(level) || is_newer {
            self.cause = None;
            self.cause_since = Timestamp::ZERO;
        }
        if !Feature::Interruptions.is_in(level) {
            self.is_interrupted = false;
        }
        if !Feature::EndedTasks.is_in(level) {
            self.is_imported = false;
        }
        if !Feature::Alone.is_in(level) {
            self.restarts = 0;
            self.first_run = std::time::Duration::ZERO;
            self.is_out_of_service = false;
        }
        if !Feature::Upkeep.is_in(level) {
            self.is_shortage = false;
            self.is_starving = false;
            if let Some(container) = &mut self.container {
                container.check_time = None;
            }
        }
        if !Feature::VolumeAffinity.is_in(level) {
            self.has_shared_volumes = false;
        }
        if !Feature::Volumes.is_in(level) {
            self.shared_mounts = MountSet::default();
        }
    }
}

impl Restrict for UpdateStatus {
    fn restrict(&mut self, level: u32) {
        if !Feature::ServiceDetails.is_in(level) {
            self.rollback_reason.clear();
        }
        if !Feature::Interruptions.is_in(level) {
            self.node_lost_at = Timestamp::ZERO;
        }
        if !Feature::Rollouts.is_in(level) {
            self.hold = None;
            self.is_promoted = false;
        }
        if !Feature::Routes.is_in(level) {
            self.comparison = None;
        }
    }
}

impl Restrict for Network {
    fn restrict(&mut self, level: u32) {
        if !Feature::NodeLocalNetworks.is_in(level) {
            self.spec.node_local = None;
        }
        if !Feature::PathMtu.is_in(level) {
            self.spec.mtu_is_of_path = false;
        }
        if !Feature::Subnets.is_in(level) {
            self.spec.ipv6_subnet = None;
            if let Some(allocation) = &mut self.allocation {
                allocation.further_subnets.clear();
                allocation.ipv6_subnet = None;
            }
        }
        if !Feature::HostNetworks.is_in(level)
            && let Some(allocation) = &mut self.allocation
        {
            allocation.path_mtu = None;
        }

        if !Feature::Growth.is_in(level)
            && let Some(allocation) = &mut self.allocation
        {
            allocation.reclaimed.clear();
        }
    }
}

impl Restrict for Certificate {
    fn restrict(&mut self, level: u32) {
        if !Feature::Edge.is_in(level)
            && let Some(failure) = &mut self.failure
        {
            failure.passing_count = 0;
        }
    }
}

impl Restrict for Volume {
    fn restrict(&mut self, level: u32) {
        if !Feature::SoundBackups.is_in(level) {
            self.former_standbys.clear();
            self.cover = Cover::default();
            self.lost_since = None;
            self.is_displaced = false;
        }
    }
}

impl Restrict for Protection {
    fn restrict(&mut self, level: u32) {
        if Feature::SoundBackups.is_in(level) {
            return;
        }

        self.inspections.clear();
        self.trials.clear();
        self.accepted_paths.clear();
        for part in self.parts.values_mut() {
            part.runs.remove(&Chore::Check);
            for runs in part.runs.values_mut() {
                runs.repository_id.clear();
                runs.is_missing = false;
                runs.contents = Contents::default();
            }
        }
    }
}
