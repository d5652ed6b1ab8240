//! The WireGuard device of this node, which carries the VXLAN packets of all encrypted networks.
//!
//! The device is the only link of the transit namespace, and its UDP socket is in the host's namespace.
//! So a packet can neither leave nor enter the transit namespace in clear, whatever happens to the
//! firewall, and the addresses inside cannot collide with those of a site.
//!
//! ## Design notes
//! - The kernel's WireGuard is used where it exists. Elsewhere the companion runs [`shoal_wireguard`]
//!   on a TUN device. Both follow the same [`plan`].
//! - A new key or peer begins its handshakes at once. Of two nodes, the one that learns of a new key
//!   last then succeeds, and no connection waits for WireGuard's timers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use shoal_engine_sys::netns;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_wireguard::PrivateKey;
pub(crate) use shoal_wireguard::PublicKey;
pub(crate) use shoal_wireguard::plan::Peer;
use shoal_wireguard::plan::{Settings, plan};

use self::kernel::Kernel;
use self::keys::Keys;
pub(crate) use self::transit::Transit;
use crate::core::Core;
use crate::error::{Collected, NetworkError, Result};

mod fallback;
mod kernel;
mod keys;
mod transit;

/// Name under which the transit namespace is bound. No container has this id.
pub(crate) const TRANSIT_FILE: &str = "transit";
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
}

/// The keys of this node, and its device.
#[derive(Debug, Default)]
pub(crate) struct Tunnel {
    keys: Keys,
    /// `None` while no network is encrypted.
    device: Option<Device>,
    /// Number of transit namespaces that this daemon has opened.
    opened: u64,
}

#[derive(Debug)]
struct Device {
    transit: Transit,
    /// `None` selects the fallback in the companion.
    kernel: Option<Kernel>,
    desired: Desired,
    /// Settings that the device has confirmed; `None` if the device must be read again.
    applied: Option<Settings>,
}

impl Core {
    /// Returns this node's public key of a generation, and creates the key if it is new. The device changes
    /// its key only in [`Self::sync_tunnel`].
    pub(crate) fn tunnel_key(&self, generation: u64) -> Result<PublicKey> {
        self.tunnel.lock().keys.of(&self.disk, generation)
    }

    /// Deletes all private keys, for a node that has left its cluster.
    pub(crate) fn forget_tunnel_keys(&self) -> Result<()> {
        self.tunnel.lock().keys.forget(&self.disk)
    }

    /// Runs `work` with the transit namespace. Returns `None` unless [`Self::sync_tunnel`] has opened one.
    pub(crate) fn with_transit<T>(&self, work: impl FnOnce(&mut Transit) -> T) -> Option<T> {
        let mut tunnel = self.tunnel.lock();
        let device = tunnel.device.as_mut()?;
        Some(work(&mut device.transit))
    }

    /// Creates, changes or takes over the transit namespace and the device, or removes both for `None`.
    /// Returns the number of changes. Only with `reads_kernel` are the changes of other programs found.
    pub(crate) fn sync_tunnel(
        &self,
        desired: Option<&Desired>,
        reads_kernel: bool,
    ) -> Result<usize> {
        let tunnel = &mut *self.tunnel.lock();
        match desired {
            Some(desired) => self.put_tunnel(tunnel, desired, reads_kernel),
            None if reads_kernel || tunnel.device.is_some() => self.remove_tunnel(tunnel),
            None => Ok(0),
        }
    }

    /// Gives a new companion the device of the one that has ended.
    pub(crate) fn restore_tunnel(&self) -> Result<()> {
        let tunnel = &mut *self.tunnel.lock();
        let Some(desired) = tunnel.device.as_ref().map(|device| device.desired.clone()) else {
            return Ok(());
        };
        self.put_tunnel(tunnel, &desired, true).map(drop)
    }

    fn put_tunnel(
        &self,
        tunnel: &mut Tunnel,
        desired: &Desired,
        reads_kernel: bool,
    ) -> Result<usize> {
        let device = match &mut tunnel.device {
            Some(device) => device,
            None => {
                tunnel.opened += 1;
                tunnel
                    .device
                    .insert(self.open_tunnel(tunnel.opened, desired)?)
            }
        };

        let (key, private) = tunnel.keys.select(&self.disk, &desired.key)?;
        let has_key = |applied: &Settings| applied.key == Some(key);
        let is_applied = device.desired == *desired && device.applied.as_ref().is_some_and(has_key);
        if is_applied && !reads_kernel {
            return Ok(0);
        }

        let link = |of: &Desired| (of.port, of.address, of.mtu);
        let must_read = reads_kernel || link(&device.desired) != link(desired);
        device.desired.clone_from(desired);
        self.change_tunnel(device, key, &private, must_read)
    }

    fn open_tunnel(&self, id: u64, desired: &Desired) -> Result<Device> {
        self.prepare_netns_folder()?;
        let transit = Transit::open(self.netns_folder().join(TRANSIT_FILE), id)?;
        let kernel = match self.options.local.userland_wireguard {
            true => None,
            false => Kernel::find(&transit)?,
        };

        let wireguard = kernel.as_ref().map_or("userland", |_| "kernel");
        tracing::info!(wireguard, port = desired.port, "encrypting networks");
        Ok(Device {
            transit,
            kernel,
            desired: desired.clone(),
            applied: None,
        })
    }

    fn change_tunnel(
        &self,
        device: &mut Device,
        key: PublicKey,
        private: &PrivateKey,
        must_read: bool,
    ) -> Result<usize> {
        let mut wanted = Settings {
            key: Some(key),
            keepalive: device.desired.keepalive,
            peers: device.desired.peers.clone(),
        };
        // The kernel ignores a peer with the device's own key, so each plan would add it again.
        wanted.peers.remove(&key);

        // After an error, `applied` stays empty, and the next call reads the device.
        let mut count = 0;
        let observed = match device.applied.take() {
            Some(applied) if !must_read => applied,
            applied => self.observe_tunnel(device, applied.as_ref(), &mut count)?,
        };

        let changes = plan(&observed, &wanted, private);
        count += changes.len();
        match &mut device.kernel {
            _ if count == 0 => {}
            Some(kernel) => kernel.change(&changes, &wanted)?,
            None => self.change_fallback(device.desired.mtu, changes)?,
        }

        device.applied = Some(wanted);
        Ok(count)
    }

    /// Repairs the link, and returns the device's settings. Adds the number of repairs to `count`.
    fn observe_tunnel(
        &self,
        device: &mut Device,
        applied: Option<&Settings>,
        count: &mut usize,
    ) -> Result<Settings> {
        let Device {
            transit,
            kernel,
            desired,
            ..
        } = device;
        *count += usize::from(transit.ensure_bound()?);

        let kind = if kernel.is_some() { "wireguard" } else { "tun" };
        if transit.device()?.is_none_or(|link| link.kind != kind) {
            // The device of the other kind holds the port.
            self.close_fallback();
            transit.remove_device()?;
            if kernel.is_some() {
                transit.create_wireguard(&mut self.route.lock(), self.group)?;
            }
            *count += 1;
        }

        let settings = match kernel {
            Some(kernel) => kernel.observe(desired, applied, self.options.clock.now(), count)?,
            None => self.observe_fallback(transit, desired.port, count)?,
        };
        *count += transit.configure(desired.address, desired.mtu)?;
        Ok(settings)
    }

    fn remove_tunnel(&self, tunnel: &mut Tunnel) -> Result<usize> {
        self.close_fallback();
        let path = self.netns_folder().join(TRANSIT_FILE);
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
}

fn port_in_use(port: u16) -> NetworkError {
    let message = format!(
        "cannot encrypt networks: another program uses UDP port {port}; stop that program, or move it \
         to another port"
    );
    Failure::new(ErrorKind::Conflict, message).into()
}
