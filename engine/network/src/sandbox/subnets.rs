//! Routes between the IPv4 subnets of an overlay network.

use ipnet::Ipv4Net;
use shoal_engine_sys::netlink::address::{self, Route};
use shoal_engine_sys::netlink::link;
use shoal_proto::network::subnets::Subnets;

use crate::error::Result;
use crate::state::core::Core;
use crate::state::{Endpoint, SandboxKernel, State, Target};

impl Core {
    /// Adds the missing routes to the other subnets of the sandbox's overlay networks. All subnets of a network share
    /// one segment, so no router is needed.
    pub(super) fn route_subnets(&self, id: &str, kernel: &mut SandboxKernel) -> Result<()> {
        let mut missing = Vec::new();
        {
            let state = self.state.lock();
            for endpoint in state
                .records
                .get(id)
                .iter()
                .flat_map(|record| &record.endpoints)
            {
                let info = &endpoint.info;
                let keys = other_subnets(&state, endpoint)
                    .map(|subnet| (info.endpoint_id.clone(), subnet));
                let keys = keys.filter(|key| !kernel.routed.contains(key));
                missing.extend(keys.map(|key| (info.interface.clone(), key)));
            }
        }

        for (interface, key) in missing {
            // A link that is still being attached gets its routes at the end of that.
            if let Some(found) = link::find(&mut kernel.route, &interface)?.filter(|link| link.up) {
                kernel
                    .route
                    .request(address::put_route(Route::direct(found.index, key.1)))?;
                kernel.routed.insert(key);
            }
        }
        Ok(())
    }
}

fn other_subnets<'a>(
    state: &'a State,
    endpoint: &Endpoint,
) -> impl Iterator<Item = Ipv4Net> + use<'a> {
    let network = match endpoint.target {
        Target::Cluster { network, .. } => state.cluster_network(network),
        Target::Local(_) => None,
    };
    let subnets = network.and_then(|network| network.record.subnets());
    let own = endpoint.info.addresses.ipv4();
    let all = subnets
        .into_iter()
        .flat_map(Subnets::ipv4)
        .map(|one| one.subnet);
    all.filter(move |subnet| own.is_some_and(|own| !subnet.contains(&own)))
}
