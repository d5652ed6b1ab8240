//! The WireGuard device of this node, which carries the VXLAN packets of all encrypted networks.
//!
//! The device is the only link of the transit namespace, and its UDP socket is in the host's namespace.
//! So a packet can neither leave nor enter the transit namespace in clear, whatever happens to the
//! firewall, and the addresses inside cannot collide with those of a site.
//!
//! ## Design notes
//! - The kernel's WireGuard is used where it exists. Elsewhere the companion runs [`shoal_wireguard`]
//!   on a TUN device. Both follow the same [`shoal_wireguard::plan`].
//! - A new key or peer begins its handshakes at once. Of two nodes, the one that learns of a new key
//!   last then succeeds, and no connection waits for WireGuard's timers.
//! - All nodes are on the routing mesh. So a peer that shares no other network waits for the first packet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use parking_lot::Mutex;
use shoal_engine_sys::netns;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::network::encryption::PrivateKeys;
pub(crate) use shoal_wireguard::PublicKey;
pub(crate) use shoal_wireguard::plan::Peer;

use self::device::Device;
use self::keys::Keys;
pub(crate) use self::transit::Transit;
use crate::companion::{Companion, TRANSIT_FILE};
use crate::error::{Collected, NetworkError, Result};
use crate::host::Host;
use crate::state::disk::Disk;

mod device;
mod fallback;
mod kernel;
mod keys;
mod transit;

/// Name of the device. Old kernels require that the host has no link with this name either.
const DEVICE: &str = "shoal-wg";

/// The wanted state of the device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Desired {
    /// UDP port, on all addresses of the host.
    pub port: u16,
    /// Address of this node inside the tunnel.
    pub address: Ipv4Addr,
    /// MTU of the device in bytes.
    pub mtu: u32,
    /// Whether this node is behind NAT, and must keep the router's mappings alive.
    pub keepalive: bool,
    /// Key that the managers announce for this node.
    pub key: PublicKey,
    pub peers: BTreeMap<PublicKey, Peer>,
    /// The peers with which only a packet begins a handshake.
    pub quiet: BTreeSet<PublicKey>,
}

/// The keys of this node, and its device.
#[derive(Debug)]
pub(crate) struct Tunnel {
    disk: Disk,
    state: Mutex<TunnelState>,
    /// The reason why the last change of the device has failed; empty if it has not.
    pub error: Mutex<String>,
}

#[derive(Debug, Default)]
struct TunnelState {
    keys: Keys,
    /// `None` while no network is encrypted.
    device: Option<Device>,
    /// Number of transit namespaces that this daemon has opened.
    opened: u64,
}

impl Tunnel {
    pub(crate) fn new(disk: Disk) -> Self {
        Self {
            disk,
            state: Mutex::default(),
            error: Mutex::default(),
        }
    }

    /// Returns this node's public key of a generation, and creates the key if it is new. The device changes
    /// its key only in [`Self::sync`].
    pub(crate) fn key(&self, generation: u64) -> Result<PublicKey> {
        self.state.lock().keys.of(&self.disk, generation)
    }

    pub(crate) fn export_keys(&self) -> PrivateKeys {
        self.state.lock().keys.export(&self.disk)
    }

    pub(crate) fn import_keys(&self, keys: &PrivateKeys) -> Result<()> {
        self.state.lock().keys.import(&self.disk, keys)
    }

    /// Deletes all private keys, for a node that has left its cluster.
    pub(crate) fn forget_keys(&self) -> Result<()> {
        self.state.lock().keys.forget(&self.disk)
    }

    /// Runs `work` with the transit namespace. Returns `None` unless [`Self::sync`] has opened one.
    pub(crate) fn with_transit<T>(&self, work: impl FnOnce(&mut Transit) -> T) -> Option<T> {
        let mut tunnel = self.state.lock();
        let device = tunnel.device.as_mut()?;
        Some(work(&mut device.transit))
    }

    /// Creates, changes or takes over the transit namespace and the device, or removes both for `None`.
    /// Returns the number of changes. Only with `reads_kernel` are the changes of other programs found.
    pub(crate) fn sync(
        &self,
        host: &Host,
        companion: &Mutex<Companion>,
        desired: Option<&Desired>,
        reads_kernel: bool,
    ) -> Result<usize> {
        let tunnel = &mut *self.state.lock();
        match desired {
            Some(desired) => self.put(host, companion, tunnel, desired, reads_kernel),
            None if reads_kernel || tunnel.device.is_some() => remove(host, companion, tunnel),
            None => Ok(0),
        }
    }

    /// Gives a new companion the device of the one that has ended.
    pub(crate) fn restore(&self, host: &Host, companion: &Mutex<Companion>) -> Result<()> {
        let tunnel = &mut *self.state.lock();
        let Some(desired) = tunnel.device.as_ref().map(|device| device.desired.clone()) else {
            return Ok(());
        };
        self.put(host, companion, tunnel, &desired, true).map(drop)
    }

    fn put(
        &self,
        host: &Host,
        companion: &Mutex<Companion>,
        tunnel: &mut TunnelState,
        desired: &Desired,
        reads_kernel: bool,
    ) -> Result<usize> {
        let device = match &mut tunnel.device {
            Some(device) => device,
            None => {
                tunnel.opened += 1;
                let device = Device::open(host, tunnel.opened, desired)?;
                tunnel.device.insert(device)
            }
        };

        let (key, private) = tunnel.keys.select(&self.disk, &desired.key)?;
        device.sync(host, companion, desired, (key, &private), reads_kernel)
    }
}

fn port_in_use(port: u16) -> NetworkError {
    let message = format!(
        "cannot encrypt networks: another program uses UDP port {port}; stop that program, or choose \
         another port with `shoal swarm update --encryption-port`"
    );
    Failure::new(ErrorKind::Conflict, message).into()
}

fn remove(host: &Host, companion: &Mutex<Companion>, tunnel: &mut TunnelState) -> Result<usize> {
    companion.lock().close_tunnel();
    let path = host.netns_folder().join(TRANSIT_FILE);
    let mut transit = match tunnel.device.take() {
        Some(device) => device.transit,
        None if netns::is_bound(&path) => Transit::open(path, 0)?,
        None => return Ok(0),
    };

    // The kernel removes an unbound namespace with a delay. Removing the device frees its port at once.
    let mut errors = Collected::default();
    errors.note(transit.remove_device());
    errors.note(transit.unbind());
    errors.finish().map(|()| 1)
}
