//! Passes the cluster's state to the routing mesh, and the mesh's results to the rules, the
//! companion and the disk.

use std::collections::BTreeSet;

use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::netlink::address;

use crate::error::Result;
use crate::mesh::{Ingress, WantedPorts};
use crate::state::State;
use crate::state::core::Core;

impl Core {
    /// Compares the host's connection to the routing mesh with the kernel. Returns whether anything was
    /// changed. The caller holds `applying`.
    pub(crate) fn sync_ingress(&self) -> Result<bool> {
        let wanted = Ingress::wanted(&self.state.lock());
        self.mesh.sync(&self.host, &self.overlays, wanted, || {
            self.sync_host_rules()?;
            self.sync_mesh().map(drop)
        })
    }

    /// Reserves the ports of the routing mesh, releases those that are no longer published, and passes the result to
    /// the companion.
    pub(crate) fn sync_mesh_ports(&self) -> Result<()> {
        let cluster = self.state.lock().cluster.clone();
        let wanted = WantedPorts::read(&self.host, cluster.as_deref())?;
        let before = self.state.lock().mesh.refused();

        let has_released = {
            let State { mesh, ports, .. } = &mut *self.state.lock();
            mesh.release_unwanted(ports, &wanted)
        };
        // A port that gets other addresses is free only after the companion has closed its former sockets.
        if has_released {
            self.sync_mesh()?;
        }
        self.reserve_mesh_ports(&wanted)?;
        if self.sync_mesh()? {
            self.reserve_mesh_ports(&wanted)?;
        }

        let after = self.state.lock().mesh.refused();
        if after != before
            && let Err(error) = self.disk.save_taken_ports(&after)
        {
            tracing::warn!(%error, "cannot record the published ports that other programs have");
        }
        Ok(())
    }

    fn reserve_mesh_ports(&self, wanted: &WantedPorts) -> Result<()> {
        if self.state.lock().mesh.is_complete(wanted) {
            return Ok(());
        }

        let addresses = address::list(&mut self.host.route.lock(), IpVersion::V4)?;
        let addresses = Vec::from_iter(addresses.iter().filter_map(|own| ip::v4(own.addr)));
        self.host.enter(|| {
            let State { mesh, ports, .. } = &mut *self.state.lock();
            mesh.reserve_missing(ports, wanted, &addresses);
        })
    }

    pub(crate) fn take_over_mesh_ports(&self) -> Result<()> {
        let taken = self.disk.load_taken_ports().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read which published ports other programs have");
            BTreeSet::new()
        });
        let cluster = self.state.lock().cluster.clone();
        let wanted = WantedPorts::read(&self.host, cluster.as_deref())?;

        let State { mesh, ports, .. } = &mut *self.state.lock();
        mesh.take_over(ports, &wanted, taken);
        Ok(())
    }
}
