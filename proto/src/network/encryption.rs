//! Encrypted overlay networks: the cluster's settings, and the facts that nodes need for their tunnel.
//!
//! ## Design notes
//! Each node has one WireGuard tunnel for all its encrypted networks. The node makes its own key when it gets
//! the first such network, and reports the public half. So a cluster without encryption stores and sends
//! nothing for it.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::id::{NetworkId, NodeId};

/// Name of the driver option that encrypts a single network.
pub const OPTION: &str = "encrypted";
/// Default UDP port of the tunnel. Swarm uses it between all nodes, too, so many firewalls already allow it.
pub const DEFAULT_PORT: u16 = 7946;

/// A public key of WireGuard.
pub type PublicKey = [u8; 32];

/// The cluster's settings for encrypted networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EncryptionSpec {
    /// Whether all overlay networks are encrypted, whatever their options say.
    pub covers_all: bool,
    pub tunnel: TunnelSpec,
}

impl EncryptionSpec {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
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
