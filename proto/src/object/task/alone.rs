//! What a node may do by itself while it has no manager.
//!
//! ## Design notes
//! A node decides nothing: it only starts containers that it has already run. The managers know whether the cluster
//! could start another writer of a task's data, so they send a [`Restraint`] with the task. The node checks the rest.

use serde::{Deserialize, Serialize};

use crate::object::{Cluster, Task, TaskStatus};
use crate::spec::{NodeRole, RestartCondition, SecretStorage};

/// The reason why a node that boots alone must not start a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restraint {
    /// The task belongs to a job. It is not restarted in place either.
    Job,
    /// The service has `shoal.boot-alone=false`.
    Setting,
    /// The cluster may start another writer of one of the task's volumes without this node.
    Volume,
}

impl Restraint {
    /// Returns the reason for users.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Job => "it is a job",
            Self::Setting => "its service has --boot-alone=false",
            Self::Volume => "another node may have taken over its volume",
        }
    }
}

/// The reason why a service would not work after a reboot without managers, although its user has not chosen that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// A task needs secrets on a node that does not store them.
    Secrets,
    /// A route needs a certificate or the key of the hop on a node that does not store them.
    RouteKeys,
    /// The affinity lets a single replica start on another node.
    LooseVolume,
    /// A volume has a standby copy, or is to get one.
    StandbyCopy,
    /// A volume is on its way to another node, or a restored or promoted copy is replacing it.
    MovingVolume,
    /// A volume belongs to a plugin, or lies on a shared file system.
    SharedVolume,
}

impl Cluster {
    /// Returns whether nodes store their assignments, to start their tasks after a boot without a manager.
    pub fn boots_alone(&self) -> bool {
        // An upgrade must not put assignments on further disks, so older clusters have to ask for it.
        self.spec.boots_alone.unwrap_or(self.first_level >= 5)
    }

    /// Returns whether the stored assignments of a node with this desired role include secrets and the keys of routes.
    pub fn stores_secrets_on(&self, role: NodeRole) -> bool {
        self.boots_alone()
            && match self.spec.secret_storage.unwrap_or_default() {
                SecretStorage::None => false,
                SecretStorage::Managers => {
                    role == NodeRole::Manager && !self.spec.auto_lock_managers
                }
                SecretStorage::All => true,
            }
    }
}

impl Task {
    /// Returns after which ends a node without a manager starts the task's container again. Only the managers can
    /// count attempts.
    pub fn restart_in_place(&self) -> RestartCondition {
        match &self.spec.restart {
            _ if self.restraint == Some(Restraint::Job) => RestartCondition::None,
            Some(policy) if policy.max_attempts > 0 => RestartCondition::None,
            Some(policy) => policy.condition,
            None => RestartCondition::Any,
        }
    }
}

impl TaskStatus {
    /// Takes over the restarts of an earlier status, which a node may have forgotten.
    pub fn keep_restarts(&mut self, earlier: &Self) {
        if earlier.restarts > 0 {
            self.restarts = self.restarts.max(earlier.restarts);
            self.first_run = earlier.first_run;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::{BOOT_ALONE, Extended, STORE_SECRETS};
    use crate::spec::ClusterSpec;

    fn cluster(first_level: u32, labels: &[(&str, &str)]) -> Cluster {
        let mut spec = ClusterSpec::default();
        for (label, value) in labels {
            spec.labels.insert((*label).to_owned(), (*value).to_owned());
        }
        Cluster {
            first_level,
            spec: spec.with_extensions().unwrap(),
            ..Cluster::default()
        }
    }

    #[test]
    fn only_new_clusters_boot_alone_by_default() {
        assert!(cluster(5, &[]).boots_alone());
        assert!(!cluster(5, &[(BOOT_ALONE, "false")]).boots_alone());
        assert!(!cluster(4, &[]).boots_alone());
        assert!(cluster(4, &[(BOOT_ALONE, "true")]).boots_alone());
    }

    #[test]
    fn secrets_reach_no_further_disk_by_default() {
        let all = (STORE_SECRETS, "all");
        for (labels, is_locked, expected) in [
            (&[][..], false, [true, false]),
            (&[], true, [false, false]),
            (&[(STORE_SECRETS, "none")], false, [false, false]),
            (&[all], true, [true, true]),
            (&[all, (BOOT_ALONE, "false")], false, [false, false]),
        ] {
            let mut cluster = cluster(5, labels);
            cluster.spec.auto_lock_managers = is_locked;
            let roles = [NodeRole::Manager, NodeRole::Worker];
            let found = roles.map(|role| cluster.stores_secrets_on(role));
            assert_eq!(found, expected, "{labels:?}");
        }
    }
}
