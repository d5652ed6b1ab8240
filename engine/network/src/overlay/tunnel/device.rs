//! Observes the WireGuard device and carries out its plan, in the kernel or in the companion.

use parking_lot::Mutex;
use shoal_wireguard::plan::{Change, Settings, plan};
use shoal_wireguard::{PrivateKey, PublicKey};

use super::kernel::Kernel;
use super::{Desired, Transit, fallback};
use crate::companion::{Companion, TRANSIT_FILE};
use crate::error::Result;
use crate::host::Host;

#[derive(Debug)]
pub(super) struct Device {
    pub transit: Transit,
    /// `None` selects the fallback in the companion.
    kernel: Option<Kernel>,
    pub desired: Desired,
    /// Settings that the device has confirmed; `None` if the device must be read again.
    applied: Option<Settings>,
}

impl Device {
    pub(super) fn open(host: &Host, id: u64, desired: &Desired) -> Result<Self> {
        host.prepare_netns_folder()?;
        let transit = Transit::open(host.netns_folder().join(TRANSIT_FILE), id)?;
        let kernel = match host.options.userland_wireguard {
            true => None,
            false => Kernel::find(&transit)?,
        };

        let wireguard = kernel.as_ref().map_or("userland", |_| "kernel");
        tracing::info!(wireguard, port = desired.port, "encrypting networks");
        Ok(Self {
            transit,
            kernel,
            desired: desired.clone(),
            applied: None,
        })
    }

    /// Returns the number of changes.
    pub(super) fn sync(
        &mut self,
        host: &Host,
        companion: &Mutex<Companion>,
        desired: &Desired,
        (key, private): (PublicKey, &PrivateKey),
        reads_kernel: bool,
    ) -> Result<usize> {
        let has_key = |applied: &Settings| applied.key == Some(key);
        let is_applied = self.desired == *desired && self.applied.as_ref().is_some_and(has_key);
        if is_applied && !reads_kernel {
            return Ok(0);
        }

        let link = |of: &Desired| (of.port, of.address, of.mtu);
        let must_read = reads_kernel || link(&self.desired) != link(desired);
        self.desired.clone_from(desired);

        let mut wanted = Settings {
            key: Some(key),
            keepalive: self.desired.keepalive,
            peers: self.desired.peers.clone(),
        };
        // The kernel ignores a peer with the device's own key, so each plan would add it again.
        wanted.peers.remove(&key);

        // After an error, `applied` stays empty, and the next call reads the device.
        let mut count = 0;
        let observed = match self.applied.take() {
            Some(applied) if !must_read => applied,
            applied => self.observe(host, companion, applied.as_ref(), &mut count)?,
        };

        let mut changes = plan(&observed, &wanted, private);
        for change in &mut changes {
            if let Change::Put(key, peer) = *change
                && desired.quiet.contains(&key)
            {
                *change = Change::PutQuietly(key, peer);
            }
        }
        count += changes.len();
        match &mut self.kernel {
            _ if count == 0 => {}
            Some(kernel) => kernel.change(&changes, &wanted)?,
            None => fallback::change(&mut companion.lock(), self.desired.mtu, changes)?,
        }

        self.applied = Some(wanted);
        Ok(count)
    }

    /// Repairs the link, and returns the device's settings. Adds the number of repairs to `count`.
    fn observe(
        &mut self,
        host: &Host,
        companion: &Mutex<Companion>,
        applied: Option<&Settings>,
        count: &mut usize,
    ) -> Result<Settings> {
        let Self {
            transit,
            kernel,
            desired,
            ..
        } = self;
        *count += usize::from(transit.ensure_bound()?);

        let kind = if kernel.is_some() { "wireguard" } else { "tun" };
        if transit.device()?.is_none_or(|link| link.kind != kind) {
            // The device of the other kind holds the port.
            companion.lock().close_tunnel();
            transit.remove_device()?;
            if kernel.is_some() {
                transit.create_wireguard(&mut host.route.lock(), host.group)?;
            }
            *count += 1;
        }

        let settings = match kernel {
            Some(kernel) => kernel.observe(desired, applied, host.clock.now(), count)?,
            None => fallback::observe(host, &mut companion.lock(), transit, desired.port, count)?,
        };
        *count += transit.configure(desired.address, desired.mtu)?;
        Ok(settings)
    }
}
