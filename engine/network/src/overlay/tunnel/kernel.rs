//! Reads and changes the device if the kernel has WireGuard.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_engine_sys::netlink::wireguard::{self, WireGuard};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_proto::time::Timestamp;
use shoal_wireguard::plan::{Change, KEEPALIVE_SECONDS, Peer, Settings};

use super::{DEVICE, Desired, Transit, port_in_use};
use crate::error::{NetworkError, Result};

/// Time after its handshake at which WireGuard ends a session.
const SESSION_LIFE: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub(super) struct Kernel {
    /// Generic netlink socket in the transit namespace.
    socket: NetlinkSocket,
    wireguard: WireGuard,
}

impl Kernel {
    /// Returns `None` if the kernel has no WireGuard.
    pub(super) fn find(transit: &Transit) -> Result<Option<Self>> {
        let opened = transit
            .namespace
            .enter(|| NetlinkSocket::open(Family::Generic));
        let mut socket = opened
            .flatten()
            .map_err(NetworkError::io("open a netlink socket"))?;
        let wireguard = WireGuard::find(&mut socket, DEVICE)?;
        Ok(wireguard.map(|wireguard| Self { socket, wireguard }))
    }

    /// Repairs the port, and returns the device's settings. Adds the number of repairs to `count`.
    pub(super) fn observe(
        &mut self,
        desired: &Desired,
        applied: Option<&Settings>,
        now: Timestamp,
        count: &mut usize,
    ) -> Result<Settings> {
        let device = self.wireguard.read(&mut self.socket)?;
        if device.port != desired.port {
            match self.socket.request(self.wireguard.set_port(desired.port)) {
                Err(error) if error.source.kind() == ErrorKind::AddrInUse => {
                    return Err(port_in_use(desired.port));
                }
                other => other?,
            }
            *count += 1;
        }
        Ok(settings(&device, desired, applied, now))
    }

    /// Tries all changes, and returns the first error. `wanted` is their result.
    pub(super) fn change(&mut self, changes: &[Change], wanted: &Settings) -> Result<()> {
        let wireguard = self.wireguard;
        let mut requests = Vec::new();
        let mut greeted = BTreeSet::new();
        for change in changes {
            match change {
                Change::Remove(key) => requests.push(wireguard.remove_peer(key)),
                Change::Key(key) => {
                    requests.push(wireguard.set_key(key.expose()));
                    greeted.extend(wanted.peers.keys());
                }
                Change::Keepalive(_) => greeted.extend(wanted.peers.keys()),
                Change::Put(key, peer) => {
                    requests.push(wireguard.put_peer(key, peer.endpoint, peer.address));
                    greeted.insert(key);
                }
                Change::PutQuietly(key, peer) => {
                    requests.push(wireguard.put_peer(key, peer.endpoint, peer.address));
                    greeted.remove(key);
                }
            }
        }

        // The kernel has no request for a handshake, but begins one when keepalives are switched on.
        for key in greeted {
            let intervals = [0, KEEPALIVE_SECONDS, interval(wanted.keepalive)];
            requests.extend(intervals.map(|seconds| wireguard.set_keepalive(key, seconds)));
        }

        let mut results = self.socket.batch(&requests).into_iter();
        Ok(results.try_for_each(|result| result)?)
    }
}

fn interval(keepalive: bool) -> u16 {
    if keepalive { KEEPALIVE_SECONDS } else { 0 }
}

/// Describes the kernel's device so that a plan repairs every difference from `desired`.
fn settings(
    device: &wireguard::Device,
    desired: &Desired,
    applied: Option<&Settings>,
    now: Timestamp,
) -> Settings {
    let configured = applied.map_or(&desired.peers, |applied| &applied.peers);
    let describe = |(key, peer): (&wireguard::Key, &wireguard::Peer)| {
        // The kernel replaces the endpoint with the source of the peer's packets. Behind NAT only that
        // source works, so it is no difference while the session lasts.
        let age = now.since(Timestamp::from_seconds(peer.handshake_seconds));
        let working = configured.get(key).filter(|_| age < SESSION_LIFE);
        let endpoint = working.map(|peer| peer.endpoint).or(peer.endpoint);
        let peer = Peer {
            endpoint: endpoint.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()),
            address: match peer.allowed[..] {
                [(IpAddr::V4(address), 32)] => address,
                _ => Ipv4Addr::UNSPECIFIED,
            },
        };
        (*key, peer)
    };

    let mut intervals = device.peers.values().map(|peer| peer.keepalive_seconds);
    let has_other_interval = intervals.any(|seconds| seconds != interval(desired.keepalive));
    Settings {
        key: device.key,
        keepalive: desired.keepalive != has_other_interval,
        peers: device.peers.iter().map(describe).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: wireguard::Key = [2; 32];

    /// Returns whether a plan would leave the device alone after `change`.
    fn is_accepted(change: impl FnOnce(&mut wireguard::Peer)) -> bool {
        let peer = Peer {
            endpoint: ([192, 0, 2, 2], 4790).into(),
            address: [10, 0, 0, 2].into(),
        };
        let desired = Desired {
            port: 4790,
            address: [10, 0, 0, 1].into(),
            mtu: 1440,
            keepalive: false,
            key: [1; 32],
            peers: [(PEER, peer)].into(),
            quiet: BTreeSet::new(),
        };

        let mut in_kernel = wireguard::Peer {
            endpoint: Some(peer.endpoint),
            allowed: vec![(peer.address.into(), 32)],
            ..wireguard::Peer::default()
        };
        change(&mut in_kernel);
        let device = wireguard::Device {
            peers: [(PEER, in_kernel)].into(),
            ..wireguard::Device::default()
        };

        let observed = settings(&device, &desired, None, Timestamp::from_seconds(1000));
        !observed.keepalive && observed.peers == desired.peers
    }

    #[test]
    fn a_learnt_endpoint_stays_while_its_session_lasts() {
        for (handshake_seconds, stays) in [(900, true), (800, false), (0, false)] {
            let accepted = is_accepted(|peer| {
                peer.endpoint = Some(([192, 0, 2, 99], 1).into());
                peer.handshake_seconds = handshake_seconds;
            });
            assert_eq!(accepted, stays, "handshake at {handshake_seconds}");
        }
    }

    #[test]
    fn changes_of_other_programs_are_differences() {
        assert!(is_accepted(|_| {}));
        assert!(!is_accepted(|peer| peer.allowed[0].1 = 24));
        assert!(!is_accepted(|peer| peer.allowed.push(peer.allowed[0])));
        assert!(!is_accepted(|peer| peer.keepalive_seconds = 5));
        assert!(!is_accepted(|peer| peer.endpoint = None));
    }
}
