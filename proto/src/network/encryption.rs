//! Encrypted overlay networks: the cluster's settings, and the facts that nodes need for their tunnel.
//!
//! ## Design notes
//! Each node has one WireGuard tunnel for all its encrypted networks. The node makes its own key when it gets a
//! [`TunnelRecord`] or the first such network, and reports the public half. So a cluster without encryption stores and
//! sends nothing for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::id::{NetworkId, NodeId};

/// Name of the driver option that encrypts a single network.
pub const OPTION: &str = "encrypted";
/// Default UDP port of the tunnel. Swarm uses it between all nodes, too, so many firewalls already allow it.
pub const DEFAULT_PORT: u16 = 7946;
/// UDP port of the tunnel on machines whose dockerd holds the default one.
pub const PORT_BESIDE_DOCKER: u16 = 7947;

/// A public key of WireGuard.
pub type PublicKey = [u8; 32];

/// The cluster's settings for encrypted networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EncryptionSpec {
    /// Whether a user has asked to encrypt all overlay networks. From level 6, [`Coverage`] says whether they are.
    pub covers_all: bool,
    pub tunnel: TunnelSpec,
}

impl EncryptionSpec {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The networks that a cluster encrypts. A running cluster passes the states in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Coverage {
    /// Only the networks with the option `encrypted`.
    #[default]
    Chosen,
    /// As `Chosen`, but the cluster waits for the tunnel's port to become free.
    Wanted,
    /// As `Chosen`, but all nodes open their tunnels and probe them with packets of full size.
    Trial,
    /// All overlay networks, whatever their options say.
    All,
}

impl Coverage {
    /// Returns whether the cluster is on its way to [`Self::All`].
    pub const fn is_pending(self) -> bool {
        matches!(self, Self::Wanted | Self::Trial)
    }

    /// Returns whether nodes open their tunnels even without an encrypted network.
    pub const fn needs_tunnels(self) -> bool {
        matches!(self, Self::Trial | Self::All)
    }
}

/// Settings that the tunnels of all nodes share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TunnelSpec {
    /// UDP port.
    pub port: u16,
    /// Each node makes a new key when this number changes.
    pub key_generation: u64,
}

impl Default for TunnelSpec {
    fn default() -> Self {
        Self {
            port: DEFAULT_PORT,
            key_generation: 0,
        }
    }
}

/// A node's end of the tunnel. No two nodes have the same key or the same address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelEnd {
    pub key: PublicKey,
    /// Address inside the tunnel. Neither hosts nor containers see it, so it may overlap their networks.
    pub address: Ipv4Addr,
}

/// A node on an encrypted network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    pub network: NetworkId,
    pub node: NodeId,
    /// Address to which the encrypted packets for the node are sent.
    pub node_addr: IpAddr,
    pub end: TunnelEnd,
}

/// Tells a node to keep its tunnel open, and to probe a few other nodes through it. So a closed port is noticed before a
/// network needs it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TunnelRecord {
    pub spec: TunnelSpec,
    /// `None` until the managers have announced the node's key.
    pub end: Option<TunnelEnd>,
    /// Each of these nodes has this node as a neighbour, too.
    pub neighbours: BTreeMap<NodeId, Neighbour>,
    /// Whether the cluster waits for a [`PassedTrial`].
    pub is_trial: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    /// Address to which the encrypted packets for the node are sent.
    pub addr: IpAddr,
    pub end: TunnelEnd,
    pub answers_probes: bool,
}

/// A node's report that its tunnel is open, and has carried packets of full size to all its neighbours.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PassedTrial {
    /// UDP port of the tunnel.
    pub port: u16,
    pub neighbours: BTreeSet<NodeId>,
}

/// The private keys of a node's tunnel, in the engine's encoding; empty if the node has none.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PrivateKeys(pub Vec<u8>);

impl fmt::Debug for PrivateKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKeys")
    }
}
