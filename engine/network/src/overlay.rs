//! Overlay networks of the cluster on this node. Each has a network namespace with a bridge and a
//! VXLAN device.
//!
//! [`plan`] computes the changes that an overlay network needs, [`device`] applies them to the
//! kernel.
//!
//! ## Design notes
//! - The cluster's store knows which node runs which endpoint. The daemon writes this information
//!   into the kernel's neighbour and forwarding tables, and VXLAN learns no addresses from packets.
//! - The VXLAN device answers ARP requests for remote endpoints from its neighbour table. ARP
//!   requests are therefore never flooded to other nodes.
//! - The VXLAN device is created in the daemon's network namespace and then moved to the namespace
//!   of the overlay network. Its UDP socket therefore stays in the daemon's namespace, which can
//!   reach the other nodes. The device of an encrypted network is created in the tunnel's namespace instead.

pub(crate) mod derived;
pub mod device;
pub(crate) mod encrypted;
mod members;
mod mtu;
pub mod plan;
pub(crate) mod tunnel;
mod underlay;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::id::NetworkId;
use shoal_proto::object::host_network::ETHERNET_MTU;

use device::Overlay;
use members::MemberRules;

/// The overlay networks of this node.
#[derive(Debug, Default)]
pub(crate) struct Overlays {
    in_kernel: Mutex<BTreeMap<NetworkId, Overlay>>,
    /// Underlay address of this node, and the MTU of its link in bytes, as last read.
    pub underlay: Mutex<Option<(IpAddr, u32)>>,
    /// Whether the state of the cluster's networks has changed since it was last written to disk.
    pub is_unsaved: AtomicBool,
    /// Whether the tunnel matches the networks' records and peers.
    pub is_tunnel_current: AtomicBool,
    pub member_rules: Mutex<MemberRules>,
}

impl Overlays {
    /// Returns the networks that exist in the kernel.
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<NetworkId, Overlay>> {
        self.in_kernel.lock()
    }

    /// Returns the MTU of the underlay in bytes, as last read.
    pub(crate) fn underlay_mtu(&self) -> u32 {
        self.underlay.lock().map_or(ETHERNET_MTU, |(_, mtu)| mtu)
    }
}
