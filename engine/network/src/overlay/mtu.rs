//! Gives running containers the MTU of their overlay network after it has changed.

use std::collections::BTreeMap;

use shoal_engine_sys::netlink::link;
use shoal_proto::id::NetworkId;

use super::device::Overlay;
use crate::error::Result;
use crate::state::Target;
use crate::state::core::Core;

impl Core {
    /// Sets the MTU on both ends of the containers' links. The kernel adapts open TCP connections.
    pub(crate) fn spread_mtu(&self, id: NetworkId, overlay: &mut Overlay, mtu: u32) -> Result<()> {
        let mut ports = link::list(&mut overlay.route)?;
        ports.retain(|port| port.kind == "veth" && port.mtu != mtu);
        let interfaces = self.interfaces_on(id);

        for port in ports {
            // The routing mesh changes its own port.
            let Some((sandbox, interface)) = interfaces.get(&port.name) else {
                self.mesh.invalidate();
                continue;
            };
            // The container may have ended, or renamed its interface.
            if let Ok(live) = self.live(sandbox) {
                let route = &mut live.kernel.lock().route;
                if let Some(found) = link::find(route, interface)? {
                    route.request(link::set_mtu(found.index, mtu))?;
                }
            }
            // This end comes last, so an interrupted change is repeated.
            overlay
                .route
                .request_if_present(link::set_mtu(port.index, mtu))?;
        }

        overlay.may_have_other_mtus = false;
        Ok(())
    }

    /// Returns the sandbox and its interface for each port of a network's bridge.
    pub(crate) fn interfaces_on(&self, id: NetworkId) -> BTreeMap<String, (String, String)> {
        let mut interfaces = BTreeMap::new();
        for record in self.state.lock().records.values() {
            for endpoint in &record.endpoints {
                if matches!(endpoint.target, Target::Cluster { network, .. } if network == id) {
                    let inside = (record.id.clone(), endpoint.info.interface.clone());
                    interfaces.insert(endpoint.link.clone(), inside);
                }
            }
        }
        interfaces
    }
}
