//! Routes between the IPv4 subnets of an overlay network.

use shoal_engine_sys::netlink::address::{self, Route};
use shoal_engine_sys::netlink::link;
use shoal_proto::id::NetworkId;
use shoal_proto::subnets::Subnets;

use crate::core::Core;
use crate::error::Result;
use crate::overlay::device::vanished;
use crate::state::Endpoint;

impl Core {
    /// Adds routes to the other IPv4 subnets of the network. All share one segment, so no router is needed.
    pub(super) fn route_subnets(
        &self,
        id: &str,
        endpoint: &Endpoint,
        network: NetworkId,
    ) -> Result<()> {
        let others = {
            let state = self.state.lock();
            let own = endpoint.info.addresses.ipv4();
            let subnets = state
                .cluster_network(network)
                .and_then(|one| one.record.subnets());
            let all = subnets.into_iter().flat_map(Subnets::ipv4);
            Vec::from_iter(all.filter(|one| own.is_some_and(|own| !one.subnet.contains(&own))))
        };
        if others.is_empty() {
            return Ok(());
        }

        let live = self.live(id)?;
        let mut kernel = live.kernel.lock();
        let name = &endpoint.info.interface;
        let found = link::find(&mut kernel.route, name)?.ok_or_else(|| vanished(name))?;
        for other in others {
            let route = Route::direct(found.index, other.subnet);
            kernel.route.request(address::put_route(route))?;
        }
        Ok(())
    }
}
