//! Plans the changes of a WireGuard device, in the kernel or outside.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::key::{PrivateKey, PublicKey};

/// Interval of keepalive packets. NAT routers forget a silent flow after 30 seconds or more.
pub const KEEPALIVE_SECONDS: u16 = 25;

/// Another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Address to which datagrams go, until the peer sends from another one.
    pub endpoint: SocketAddr,
    /// Address inside the tunnel. The peer can send from no other address.
    pub address: Ipv4Addr,
}

/// Settings of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Public half of the device's key; `None` if the device has no key yet.
    pub key: Option<PublicKey>,
    /// Whether the device sends keepalive packets to all peers.
    pub keepalive: bool,
    pub peers: BTreeMap<PublicKey, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Removes a peer with its sessions.
    Remove(PublicKey),
    /// Ends all sessions, and begins a handshake with each peer.
    Key(PrivateKey),
    Keepalive(bool),
    /// Adds or changes a peer, and begins a handshake unless the peer has a session.
    Put(PublicKey, Peer),
    /// Adds or changes a peer, and leaves the handshake to the first packet.
    PutQuietly(PublicKey, Peer),
}

/// Returns the changes that lead from `observed` to `desired`. `private` belongs to the desired key.
pub fn plan(observed: &Settings, desired: &Settings, private: &PrivateKey) -> Vec<Change> {
    let known = observed.peers.keys();
    let gone = known.filter(|key| !desired.peers.contains_key(*key));
    let mut changes: Vec<_> = gone.copied().map(Change::Remove).collect();

    if observed.key != desired.key {
        changes.push(Change::Key(private.clone()));
    }
    if observed.keepalive != desired.keepalive {
        changes.push(Change::Keepalive(desired.keepalive));
    }

    let wanted = desired.peers.iter();
    let differing = wanted.filter(|(key, peer)| observed.peers.get(*key) != Some(peer));
    changes.extend(differing.map(|(key, peer)| Change::Put(*key, *peer)));
    changes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Device;

    fn peers() -> impl Strategy<Value = BTreeMap<PublicKey, Peer>> {
        let peer = (1..3_u16, 1..9_u8).prop_map(|(port, host)| Peer {
            endpoint: ([192, 0, 2, host], port).into(),
            address: [10, 0, 0, host].into(),
        });
        prop::collection::btree_map((1..9_u8).prop_map(|byte| [byte; 32]), peer, 0..6)
    }

    proptest! {
        #[test]
        fn a_device_follows_each_plan_and_removals_come_first(
            steps in prop::collection::vec((0..2_usize, any::<bool>(), peers()), 1..5),
        ) {
            let keys = [PrivateKey::generate().unwrap(), PrivateKey::generate().unwrap()];
            let mut device = Device::new(false);
            for (key, keepalive, peers) in steps {
                let private = &keys[key];
                let desired = Settings { key: Some(private.public()), keepalive, peers };
                let changes = plan(&device.settings(), &desired, private);
                let is_other = |change: &Change| !matches!(change, Change::Remove(_));
                prop_assert!(changes.is_sorted_by_key(is_other));

                device.change(changes);
                prop_assert_eq!(&device.settings(), &desired);
                prop_assert_eq!(plan(&desired, &desired, private), []);
            }
        }
    }

    #[test]
    fn a_change_does_not_print_its_key() {
        let change = Change::Key(PrivateKey::generate().unwrap());
        assert_eq!(format!("{change:?}"), "Key(PrivateKey)");
    }
}
