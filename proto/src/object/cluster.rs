//! The cluster and its certificate authority.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Meta, is_zero};
use crate::id::{ClusterId, NodeId};
use crate::spec::{AddressPools, ClusterSpec};
use crate::time::Timestamp;

/// The cluster itself. Exactly one exists after the first manager was created.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// Id of the cluster, which is the organisation in every certificate.
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    /// Address pools for networks. They cannot be changed.
    pub pools: AddressPools,
    pub root_ca: RootCa,
    /// Key that unlocks managers if `auto_lock_managers` is on, in the text form `SWMKEY-1-…`.
    pub unlock_key: String,
    /// Nodes that were removed, each with the time when its last certificate expires at the latest.
    /// Until then, no manager accepts the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_nodes: BTreeMap<NodeId, Timestamp>,
    /// Longest validity period of certificates that the cluster has had before the present one.
    #[serde(skip_serializing_if = "Duration::is_zero")]
    pub longest_cert_expiry: Duration,
    /// The last recovery of the cluster; `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Level of the cluster: the newest set of formats and rules that all managers support. 0 in clusters
    /// of release 485eb5d; see `shoal_manager_core::store::newer`.
    #[serde(skip_serializing_if = "is_zero")]
    pub level: u32,
}

/// A new start of the cluster with a single manager, from the data of that manager or from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// Version of the store at the new start. It is higher than every version before, so the latest of
    /// two recoveries is the one with the higher version.
    pub version: u64,
    /// The other managers at that time, which are no members any more, each with the address of its
    /// cluster port.
    pub former_managers: BTreeMap<NodeId, SocketAddr>,
}

impl Cluster {
    /// Returns whether a node was removed. Its certificate may still be valid.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.removed_nodes.contains_key(&node)
    }
}

/// The root certificate of a cluster, and the tokens with which new nodes join.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootCa {
    /// Root certificate in PEM format.
    pub certificate_pem: String,
    /// Private key of the root certificate in PEM format (PKCS#8). Encrypted on disk like the rest
    /// of the store; never printed.
    pub key_pem: String,
    pub worker_token: String,
    pub manager_token: String,
    /// SHA-256 digests, in hexadecimal, of the tokens that the last rotations replaced. A node that
    /// joins with such a token gets a message that the token was rotated.
    pub retired_tokens: Vec<String>,
}

impl std::fmt::Debug for RootCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootCa")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}
