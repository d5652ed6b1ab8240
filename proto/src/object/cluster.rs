//! The cluster as a whole.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backup::{DefaultTarget, Target};
use super::certificate::RouteKeys;
use super::{LimitedToken, Meta, RootCa, User, UserCa, is_zero};
use crate::id::{ClusterId, NodeId};
use crate::level::Feature;
use crate::network::encryption::Coverage;
use crate::spec::{AddressPools, ClusterSpec, Retention};
use crate::time::Timestamp;

/// The cluster itself. Exactly one exists after the first manager was created.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Cluster {
    /// Id of the cluster, which is the organisation in every certificate.
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    /// Address pools for networks. They cannot be changed.
    pub pools: AddressPools,
    pub root_ca: RootCa,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limited_tokens: Vec<LimitedToken>,
    /// `None` until the first user is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_ca: Option<UserCa>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<User>,
    /// Key that unlocks managers if `auto_lock_managers` is on, in the text form `SWMKEY-1-…`.
    pub unlock_key: String,
    /// Nodes that were removed, each with the time when its last certificate expires at the latest.
    /// Until then, no manager accepts the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_nodes: BTreeMap<NodeId, Timestamp>,
    /// Longest validity period of certificates that the cluster has had before the present one, or that an external
    /// CA has chosen.
    #[serde(skip_serializing_if = "Duration::is_zero")]
    pub longest_cert_expiry: Duration,
    /// The last recovery of the cluster; `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Level of the cluster: the newest set of formats and rules that all managers support. 0 in clusters
    /// of release 485eb5d; see `shoal_manager_core::store::migrate`.
    #[serde(skip_serializing_if = "is_zero")]
    pub level: u32,
    /// Level at which the cluster was created; 0 if that was below 4. An upgrade keeps the defaults of this level.
    #[serde(skip_serializing_if = "is_zero")]
    pub first_level: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_targets: BTreeMap<String, Target>,
    /// `None` if only the services that name a target have backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_target: Option<DefaultTarget>,
    /// The retentions that admins have set, by the service's name in lower case. They outlast their services, as the
    /// backups do.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub retention_floors: BTreeMap<String, Retention>,
    /// The guards of routes, by host and path. Those of admins outlast a deployer's removal of the service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub route_guards: BTreeMap<String, crate::network::route::HostGuards>,
    /// The guards of published ports, by the name of their service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub port_guards: BTreeMap<String, Vec<PortGuard>>,
    #[serde(skip_serializing_if = "RouteKeys::is_empty")]
    pub route_keys: RouteKeys,
    #[serde(skip_serializing_if = "crate::codec::is_default")]
    pub encryption_coverage: Coverage,
}

/// The scopes of a published port, which the cluster stores beside the spec of its service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortGuard {
    /// The port as the last spec with scopes had it.
    pub port: crate::spec::PortConfig,
    /// Whether a file has had the scopes, and so lifts them by dropping them.
    pub is_in_file: bool,
}

/// A new start of the cluster with a single manager, from the data of that manager or from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// Version of the store at the new start. It is higher than every version before, so the latest of
    /// two recoveries is the one with the higher version.
    pub version: u64,
    /// Version of the state from which the recovery began; 0 if it is not stored.
    #[serde(skip_serializing_if = "crate::codec::is_default")]
    pub base_version: u64,
    /// The other managers at that time, which are no members any more, each with the address of its
    /// cluster port.
    pub former_managers: BTreeMap<NodeId, SocketAddr>,
    /// Whether the recovery may be a rehearsal, while the real cluster runs elsewhere. The cluster then contacts no
    /// former node, changes no backup, and runs no job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
}

impl Cluster {
    /// Returns whether the cluster has to leave the outside world alone, see [`Recovery::is_unconfirmed`].
    pub fn is_unconfirmed(&self) -> bool {
        let recovery = self.recovery.as_ref();
        recovery.is_some_and(|last| last.is_unconfirmed)
    }

    /// Returns whether all overlay networks are encrypted, whatever their options say.
    pub fn encrypts_all(&self) -> bool {
        match Feature::Encryption.is_in(self.level) {
            true => self.encryption_coverage == Coverage::All,
            false => self.spec.encryption.covers_all,
        }
    }

    /// Returns whether a node was removed. Its certificate may still be valid.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.removed_nodes.contains_key(&node)
    }
}
