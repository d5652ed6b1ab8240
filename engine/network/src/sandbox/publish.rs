//! Keeps the published ports of a container on the endpoint that its default route uses, as dockerd does.
//! Replies to connections from outside then leave through the link on which the connections arrived.

use shoal_engine_sys::netlink::link;
use shoal_proto::error::Failure;

use super::endpoint::bound;
use crate::core::Core;
use crate::definition::Bridge;
use crate::error::Result;
use crate::state::{Endpoint, State, Target, lock};
use crate::types::{PortPublish, PublishedPort};

/// Ports that another endpoint of a container publishes now.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MovedPorts {
    /// Link of the endpoint on its bridge.
    link: String,
    ports: Vec<PublishedPort>,
}

impl Core {
    /// Publishes ports of a container that has all its networks. Requests without an address get the default
    /// address of the network with the default route, or else that of the first network.
    pub(crate) fn publish(&self, id: &str, mut ports: Vec<PortPublish>) -> Result<()> {
        {
            let mut state = lock(&self.state);
            let record = state.records.get(id);
            let chosen = record.map(|record| [state.gateway(record), record.endpoints.first()]);
            for endpoint in chosen.into_iter().flatten().flatten() {
                if let Some(bridge) = state.bridge_of(endpoint) {
                    ports = bound(&ports, bridge);
                }
            }
            state.keep_waiting(id, ports);
        }
        self.finish_attach(id)
    }

    /// Publishes the ports of a container on the endpoint of its default route. Returns `None` if they
    /// are there already.
    pub(super) fn place_ports(&self, id: &str) -> Result<Option<MovedPorts>> {
        if !lock(&self.state).has_misplaced_ports(id) {
            return Ok(None);
        }
        let moved = self.in_host_namespace(|| lock(&self.state).place_ports(id))??;
        Ok(moved)
    }

    /// Directs connections to moved ports to their new endpoint.
    pub(super) fn announce_ports(&self, moved: &MovedPorts) -> Result<()> {
        lock(&self.route).request(link::set_hairpin(&moved.link))?;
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

    fn bridge_of(&self, endpoint: &Endpoint) -> Option<&Bridge> {
        match &endpoint.target {
            Target::Local(network) => self.networks.get(network)?.bridge.as_ref(),
            Target::Cluster { .. } => None,
        }
    }

    fn has_misplaced_ports(&self, id: &str) -> bool {
        let Some(record) = self.records.get(id) else {
            return false;
        };
        let Some(gateway) = self.gateway(record) else {
            return false;
        };
        let is_elsewhere = |endpoint: &Endpoint| {
            endpoint.info.endpoint_id != gateway.info.endpoint_id && !endpoint.info.ports.is_empty()
        };
        !record.waiting_ports.is_empty() || record.endpoints.iter().any(is_elsewhere)
    }

    /// Moves all ports of a container to the endpoint of its default route, and reserves those that
    /// were waiting for one. Changes nothing if it fails.
    fn place_ports(&mut self, id: &str) -> Result<Option<MovedPorts>, Failure> {
        let chosen = self.records.get(id).and_then(|record| self.gateway(record));
        let Some(chosen) = chosen else {
            return Ok(None);
        };
        let endpoint_id = chosen.info.endpoint_id.clone();
        let bridge = self.bridge_of(chosen).cloned();

        let Some(record) = self.records.get_mut(id) else {
            return Ok(None);
        };
        let requests = match &bridge {
            Some(bridge) => bound(&record.waiting_ports, bridge),
            None => record.waiting_ports.clone(),
        };
        let reserved = self.ports.reserve(&requests)?;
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
