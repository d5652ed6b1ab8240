//! Keeps the endpoints of the networks of this node.
//!
//! ## Design notes
//! Endpoints are most of a node's data in a large cluster. The engine gets the same maps that are kept here,
//! so a map is copied only if its network changes while the engine still holds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::assignment::{EndpointOwner, EndpointRecord};
use shoal_proto::id::NetworkId;

/// All endpoints of one network, including those on other nodes.
pub type Endpoints = Arc<BTreeMap<EndpointOwner, EndpointRecord>>;

#[derive(Debug, Default)]
pub(crate) struct EndpointsByNetwork(BTreeMap<NetworkId, Endpoints>);

impl EndpointsByNetwork {
    pub(crate) fn of(&self, network: NetworkId) -> Endpoints {
        self.0.get(&network).cloned().unwrap_or_default()
    }

    /// Adds or replaces an endpoint. Returns whether this changed anything.
    pub(crate) fn put(&mut self, record: EndpointRecord) -> bool {
        let endpoints = self.0.entry(record.network).or_default();
        let is_new = endpoints.get(&record.owner) != Some(&record);
        if is_new {
            Arc::make_mut(endpoints).insert(record.owner, record);
        }

        is_new
    }

    /// Returns whether the endpoint existed.
    pub(crate) fn remove(&mut self, network: NetworkId, owner: EndpointOwner) -> bool {
        let Some(endpoints) = self.0.get_mut(&network) else {
            return false;
        };
        let existed = Arc::make_mut(endpoints).remove(&owner).is_some();
        if endpoints.is_empty() {
            self.0.remove(&network);
        }

        existed
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_proto::id::{NodeId, TaskId};

    use super::*;

    const ONE: NetworkId = NetworkId::from_bits(1);
    const TWO: NetworkId = NetworkId::from_bits(2);
    const OWNER: EndpointOwner = EndpointOwner::Task(TaskId::from_bits(1));

    fn record(network: NetworkId, serving: bool) -> EndpointRecord {
        EndpointRecord {
            network,
            owner: OWNER,
            addr: Ipv4Addr::new(10, 0, 0, 2),
            node: NodeId::from_bits(1),
            node_addr: None,
            service: None,
            name: "web".to_owned(),
            aliases: Vec::new(),
            serving,
            lost: false,
            answers_probes: false,
            former_ports: Vec::new(),
        }
    }

    #[test]
    fn a_change_copies_only_its_own_network() {
        let mut all = EndpointsByNetwork::default();
        assert!(all.put(record(ONE, false)) && all.put(record(TWO, false)));
        let (one, two) = (all.of(ONE), all.of(TWO));
        assert!(all.put(record(ONE, true)));
        assert!(!all.put(record(TWO, false)));
        assert!(all.of(ONE)[&OWNER].serving && !one[&OWNER].serving);
        assert!(Arc::ptr_eq(&two, &all.of(TWO)));
    }

    #[test]
    fn a_network_without_endpoints_is_forgotten() {
        let mut all = EndpointsByNetwork::default();
        all.put(record(ONE, true));
        assert!(all.remove(ONE, OWNER));
        assert!(!all.remove(ONE, OWNER));
        assert!(all.0.is_empty());
    }
}
