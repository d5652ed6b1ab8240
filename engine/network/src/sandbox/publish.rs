//! Keeps the published ports of a container on the endpoint that its default route uses, as dockerd does.
//! Replies to connections from outside then leave through the link on which the connections arrived. A macvlan link
//! bypasses the host, so the ports wait while it has the default route.

use std::net::IpAddr;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::link;
use shoal_proto::error::Failure;

use crate::addresses::gateway_mode::GatewayMode;
use crate::companion::ports::PortPlace;
use crate::error::Result;
use crate::local::definition::{Bridge, LocalNetwork};
use crate::state::core::Core;
use crate::state::{Endpoint, State, Target};
use crate::types::endpoint_addresses::EndpointAddresses;
use crate::types::{PortPublish, PublishedPort};

/// Ports that another endpoint of a container publishes now.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MovedPorts {
    /// Link of the endpoint on its bridge.
    link: String,
    ports: Vec<PublishedPort>,
}

impl Core {
    /// Publishes ports of a container that has all its networks.
    pub(crate) fn publish(&self, id: &str, ports: Vec<PortPublish>) -> Result<()> {
        self.state.lock().keep_waiting(id, ports);
        self.finish_attach(id)
    }

    /// Closes the ports whose address no longer is the default of the container's networks. They wait to be
    /// published again.
    fn withdraw_outdated_ports(&self, id: &str) -> Result<()> {
        let outdated = self.state.lock().take_outdated_ports(id);
        if outdated.is_empty() {
            return Ok(());
        }
        let closed = self.sync_sandbox(id);
        self.state.lock().ports.release(&outdated);
        self.sync_host_rules()?;
        self.forget_connections(&outdated, &[]);
        closed
    }

    /// Publishes the ports of a container on the endpoint of its default route. Returns `None` if they
    /// are there already.
    pub(super) fn place_ports(&self, id: &str) -> Result<Option<MovedPorts>> {
        if !self.state.lock().has_misplaced_ports(id) {
            return Ok(None);
        }
        self.withdraw_outdated_ports(id)?;
        let moved = self.host.enter(|| self.state.lock().place_ports(id))??;
        Ok(moved)
    }

    /// Directs connections to moved ports to their new endpoint.
    pub(super) fn announce_ports(&self, moved: &MovedPorts) -> Result<()> {
        self.host
            .route
            .lock()
            .request(link::set_hairpin(&moved.link))?;
        self.sync_host_rules()?;
        self.forget_connections(&moved.ports, &[]);
        Ok(())
    }
}

impl State {
    /// Sets the ports that a container publishes as soon as it has a default route.
    pub(super) fn keep_waiting(&mut self, id: &str, ports: Vec<PortPublish>) {
        if let Some(record) = self.records.get_mut(id)
            && !ports.is_empty()
        {
            record.waiting_ports = ports;
        }
    }

    /// Adds ports that were published to those that wait for a default route.
    pub(super) fn ask_again(&mut self, id: &str, ports: &[PublishedPort]) {
        if let Some(record) = self.records.get_mut(id) {
            let mut requests = Vec::from_iter(ports.iter().map(PortPublish::from));
            // One request has opened a port for both IP versions.
            requests.dedup();
            record.waiting_ports.extend(requests);
        }
    }

    /// Returns where the ports of a container belong. Those that name no address get the default address of the
    /// network with the default route, or else that of the first network.
    fn port_place(&self, id: &str) -> PortPlace {
        let Some(record) = self.records.get(id) else {
            return PortPlace::default();
        };
        let gateway = self.gateway(record);
        let mut chosen = gateway.into_iter().chain(record.endpoints.first());
        let address = chosen.find_map(|endpoint| self.bridge_of(endpoint)?.port_address());
        let on_network = gateway.and_then(|endpoint| {
            let network = self.networks.get(&endpoint.info.network_id)?;
            Some(port_place(network, &endpoint.info.addresses, address))
        });
        on_network.unwrap_or_else(|| address.into())
    }

    /// Removes the ports with an outdated address from the endpoints of a container, and asks for them again.
    fn take_outdated_ports(&mut self, id: &str) -> Vec<PublishedPort> {
        let place = self.port_place(id);
        let bypasses_host = self.bypasses_host(id);
        let endpoints = self
            .records
            .get_mut(id)
            .into_iter()
            .flat_map(|record| &mut record.endpoints);
        let mut outdated = Vec::new();
        for endpoint in endpoints {
            // One request has opened a port for both IP versions, and will do so again.
            let ports = &mut endpoint.info.ports;
            let requests = ports
                .iter()
                .filter(|port| bypasses_host || is_outdated(port, place));
            let requests = Vec::from_iter(requests.map(PortPublish::from));
            outdated
                .extend(ports.extract_if(.., |port| requests.contains(&PortPublish::from(&*port))));
        }
        self.ask_again(id, &outdated);
        outdated
    }

    /// Returns whether the default route of a container uses a macvlan link.
    fn bypasses_host(&self, id: &str) -> bool {
        let gateway = self.records.get(id).and_then(|record| self.gateway(record));
        gateway.is_some_and(|endpoint| self.macvlan_of(endpoint).is_some())
    }

    fn bridge_of(&self, endpoint: &Endpoint) -> Option<&Bridge> {
        match &endpoint.target {
            Target::Local(network) => self.networks.get(network)?.bridge.as_ref(),
            Target::Cluster { .. } => None,
        }
    }

    /// Returns whether ports of a container wait, or have the wrong endpoint or address.
    pub(super) fn has_misplaced_ports(&self, id: &str) -> bool {
        let Some(record) = self.records.get(id) else {
            return false;
        };
        let Some(gateway) = self.gateway(record) else {
            return false;
        };
        if self.bypasses_host(id) {
            return record
                .endpoints
                .iter()
                .any(|one| !one.info.ports.is_empty());
        }
        let place = self.port_place(id);
        let is_misplaced = |endpoint: &Endpoint| {
            let is_elsewhere = endpoint.info.endpoint_id != gateway.info.endpoint_id;
            let mut ports = endpoint.info.ports.iter();
            ports.any(|port| is_elsewhere || is_outdated(port, place))
        };
        !record.waiting_ports.is_empty() || record.endpoints.iter().any(is_misplaced)
    }

    /// Moves all ports of a container to the endpoint of its default route, and reserves those that
    /// were waiting for one. Changes nothing if it fails.
    fn place_ports(&mut self, id: &str) -> Result<Option<MovedPorts>, Failure> {
        let chosen = self.records.get(id).and_then(|record| self.gateway(record));
        let Some(chosen) = chosen.filter(|_| !self.bypasses_host(id)) else {
            return Ok(None);
        };
        let endpoint_id = chosen.info.endpoint_id.clone();
        let place = self.port_place(id);

        let Some(record) = self.records.get_mut(id) else {
            return Ok(None);
        };
        let reserved = self.ports.reserve(&record.waiting_ports, place)?;
        record.waiting_ports.clear();

        let published = record.endpoints.iter_mut();
        let mut ports: Vec<_> = published
            .flat_map(|endpoint| std::mem::take(&mut endpoint.info.ports))
            .collect();
        ports.extend(reserved);
        let mut endpoints = record.endpoints.iter_mut();
        let target = endpoints.find(|endpoint| endpoint.info.endpoint_id == endpoint_id);
        Ok(target.map(|endpoint| {
            endpoint.info.ports.clone_from(&ports);
            let link = endpoint.link.clone();
            MovedPorts { link, ports }
        }))
    }
}

/// Returns the place for the ports of an endpoint with these `addresses`.
pub(super) fn port_place(
    network: &LocalNetwork,
    addresses: &EndpointAddresses,
    address: Option<IpAddr>,
) -> PortPlace {
    let is_routed = |version: IpVersion| {
        let target = addresses.behind(version.unspecified());
        target.is_some_and(|addr| network.gateway_mode(IpVersion::of(addr)) == GatewayMode::Routed)
    };
    PortPlace {
        address,
        routes_ipv4: is_routed(IpVersion::V4),
        routes_ipv6: is_routed(IpVersion::V6),
    }
}

/// Returns whether a port would be published in another way now.
fn is_outdated(port: &PublishedPort, place: PortPlace) -> bool {
    let address = Some(port.host_ip).filter(|address| !address.is_unspecified());
    port.follows_network && address != place.address || port.is_routed != place.routes(port.host_ip)
}
