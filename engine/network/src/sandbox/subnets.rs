//! Prepares the link of a sandbox for an overlay network that has more than one IPv4 subnet, or IPv6.

use shoal_engine_sys::netlink::address::{self, Route};
use shoal_engine_sys::netlink::link;
use shoal_proto::assignment::NetworkRecord;
use shoal_proto::error::Failure;
use shoal_proto::subnets::{SMALLEST_IPV6_MTU, Subnets};

use crate::core::Core;
use crate::error::Result;
use crate::overlay::device::{BRIDGE, vanished};
use crate::state::Endpoint;

impl Core {
    /// Fails if the links of a network with IPv6 are too narrow for it on this node.
    pub(super) fn check_ipv6_mtu(&self, network: &NetworkRecord) -> Result<()> {
        if network.ipv6_subnet.is_none() {
            return Ok(());
        }
        let bridge = match self.overlays.lock().get_mut(&network.id) {
            Some(overlay) => link::find(&mut overlay.route, BRIDGE)?,
            None => None,
        };

        match bridge.filter(|bridge| bridge.mtu < SMALLEST_IPV6_MTU) {
            None => Ok(()),
            Some(bridge) => Err(Failure::invalid(format!(
                "network {} has an MTU of {} on this node, but IPv6 needs {SMALLEST_IPV6_MTU}: raise the \
                 MTU of the path between the nodes, or create the network without --ipv6",
                network.name, bridge.mtu
            ))
            .into()),
        }
    }

    /// Adds routes to the other IPv4 subnets of the network. All share one segment, so no router is needed.
    pub(super) fn route_subnets(
        &self,
        id: &str,
        endpoint: &Endpoint,
        network: &NetworkRecord,
    ) -> Result<()> {
        if network.further_subnets.is_empty() {
            return Ok(());
        }

        let live = self.live(id)?;
        let mut kernel = live.kernel.lock();
        let name = &endpoint.info.interface;
        let found = link::find(&mut kernel.route, name)?.ok_or_else(|| vanished(name))?;
        for one in network.subnets().into_iter().flat_map(Subnets::ipv4) {
            if endpoint
                .info
                .ip
                .is_some_and(|own| !one.subnet.contains(&own))
            {
                let route = Route::direct(found.index, one.subnet);
                kernel.route.request(address::put_route(route))?;
            }
        }
        Ok(())
    }
}
