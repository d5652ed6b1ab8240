//! Applies the [way back](crate::rules::way_back) to the sandboxes of tasks that see their clients.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::policy::{self, Entry};
use shoal_engine_sys::netlink::{NetlinkSocket, link};
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::id::NodeId;

use crate::error::{Result, vanished};
use crate::rules::way_back::WayBack;
use crate::state::{Endpoint, SandboxRecord, State};
use crate::types::{ClusterNetwork, OverlayAttachment};

impl State {
    /// Notes that a sandbox needs a way back if this attachment asks for one. Returns the kernel setting that its link
    /// then needs: a strict check of the source would drop clients to which the default route leads.
    pub(crate) fn expect_clients(
        &mut self,
        id: &str,
        attachment: &OverlayAttachment,
    ) -> Option<(String, String)> {
        if !attachment.sees_clients || !self.cluster_network(attachment.network)?.record.ingress {
            return None;
        }
        self.records.get_mut(id)?.sees_clients = true;
        Some(("net/ipv4/conf/IFNAME/rp_filter".to_owned(), "2".to_owned()))
    }

    /// Returns the address on the link of a sandbox's default route, in the IP version of `like`.
    fn default_source(&self, record: &SandboxRecord, like: IpAddr) -> Option<IpAddr> {
        let version = IpVersion::of(like);
        self.gateway_of(record, version)?.info.addresses.ip(version)
    }

    /// Returns the ways back of a task with this endpoint on the routing mesh, one for each IP version.
    pub(crate) fn ways_back(
        &self,
        record: &SandboxRecord,
        endpoint: &Endpoint,
        mesh: &ClusterNetwork,
    ) -> Vec<WayBack> {
        let (true, Some(addr), Some(subnets)) = (
            record.sees_clients,
            endpoint.info.addresses.ipv4(),
            mesh.record.subnets(),
        ) else {
            return Vec::new();
        };

        let nodes = EndpointOwner::Node(NodeId::from_bits(0))
            ..=EndpointOwner::Node(NodeId::from_bits(u128::MAX));
        let mut routers = Vec::from_iter(mesh.endpoints.range(nodes).map(|(_, node)| node.addr));
        routers.sort_by_key(|router| Some(*router) != mesh.record.node_address);

        let ipv4 = |addr| Some(subnets.with_prefix(addr)?.into());
        let ipv6 = |addr| Some(subnets.ipv6_of(addr)?.into());
        let way = |in_version: &dyn Fn(Ipv4Addr) -> Option<IpNet>| {
            let own = in_version(addr)?;
            let router = |router: &Ipv4Addr| Some((*router, in_version(*router)?.addr()));
            let all = crate::addresses::overlay_subnets(&mesh.record);
            Some(WayBack {
                link: endpoint.info.interface.clone(),
                addr: own,
                other_subnets: Vec::from_iter(all.filter(|one| {
                    one.addr().is_ipv4() && own.addr().is_ipv4() && !one.contains(&own)
                })),
                default_source: self.default_source(record, own.addr()),
                routers: routers.iter().filter_map(router).collect(),
            })
        };
        [way(&ipv4), way(&ipv6)].into_iter().flatten().collect()
    }
}

/// Makes the routing rules and tables of a sandbox match its ways back. Returns the number of changes.
pub(crate) fn sync_routes(route: &mut NetlinkSocket, ways: &[WayBack]) -> Result<usize> {
    let mut requests = Vec::new();
    for way in ways {
        let index = link::find(route, &way.link)?
            .ok_or_else(|| vanished(&way.link))?
            .index;
        let desired = way.entries(index);
        let observed: BTreeSet<Entry> = policy::list(route, way.version())?.into_iter().collect();
        requests.extend(observed.difference(&desired).copied().map(policy::remove));
        requests.extend(desired.difference(&observed).copied().map(policy::add));
    }

    route
        .batch(&requests)
        .into_iter()
        .collect::<Result<(), _>>()?;
    Ok(requests.len())
}
