//! Gives each node that reports a key its end of the tunnel.

use std::net::Ipv4Addr;

use imbl::OrdSet;
use ipnet::Ipv4Net;
use shoal_proto::id::NodeId;
use shoal_proto::network::encryption::{PublicKey, TunnelEnd};
use shoal_proto::object::Node;

/// Addresses inside the tunnel. All managers have to choose alike, so another range needs a new level.
const ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The keys and addresses that nodes have.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct TunnelEnds {
    keys: OrdSet<PublicKey>,
    addresses: OrdSet<Ipv4Addr>,
}

impl TunnelEnds {
    pub(super) fn node_changed(&mut self, before: Option<&Node>, after: Option<&Node>) {
        let old = before.and_then(|node| node.tunnel);
        let new = after.and_then(|node| node.tunnel);
        if old == new {
            return;
        }

        if let Some(end) = old {
            self.keys.remove(&end.key);
            self.addresses.remove(&end.address);
        }
        if let Some(end) = new {
            self.keys.insert(end.key);
            self.addresses.insert(end.address);
        }
    }

    /// Returns the end of a changed node. WireGuard knows a peer only by its key, so a node that got the key of
    /// another one would take that node's place. Such a report is ignored.
    pub(super) fn end_of(&self, before: Option<&Node>, after: &Node) -> Option<TunnelEnd> {
        let present = before.and_then(|node| node.tunnel);
        let Some(key) = after.reported_key().filter(|key| !self.keys.contains(key)) else {
            return present;
        };
        let address = match present {
            Some(end) => end.address,
            None => self.free_address(after.id)?,
        };
        Some(TunnelEnd { key, address })
    }

    /// Ids are random, so the search that begins at the id ends after a few steps.
    fn free_address(&self, node: NodeId) -> Option<Ipv4Addr> {
        let count = u32::from(ADDRESSES.hostmask()) - 1;
        let start = u32::try_from(node.bits() % u128::from(count)).ok()?;
        let first = u32::from(ADDRESSES.network()) + 1;
        (0..count)
            .map(|step| Ipv4Addr::from(first + (start + step) % count))
            .find(|address| !self.addresses.contains(address))
    }
}
