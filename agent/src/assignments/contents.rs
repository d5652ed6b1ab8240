//! Keeps the contents of the networks of this node, which are most of its data in a large cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use shoal_proto::assignment::cluster_network::{ClusterNetwork, Published};
use shoal_proto::assignment::{AssignmentItem, AssignmentKey, NetworkRecord};
use shoal_proto::id::NetworkId;

#[derive(Debug, Clone, Default)]
pub(crate) struct Contents {
    /// The records in these values are empty, because contents may arrive before their network.
    networks: BTreeMap<NetworkId, ClusterNetwork>,
    pub(crate) published: Published,
}

/// Returns whether this changed the map. An equal value is left alone, so that copies of the map keep sharing it.
fn put<K: Ord + Clone, V: PartialEq + Clone>(map: &mut OrdMap<K, V>, key: K, value: V) -> bool {
    let is_new = map.get(&key) != Some(&value);
    if is_new {
        map.insert(key, value);
    }
    is_new
}

impl Contents {
    pub(crate) fn network(&self, record: &NetworkRecord) -> ClusterNetwork {
        ClusterNetwork {
            record: record.clone(),
            ..self.networks.get(&record.id).cloned().unwrap_or_default()
        }
    }

    fn of(&mut self, id: NetworkId) -> &mut ClusterNetwork {
        self.networks.entry(id).or_default()
    }

    /// Adds or replaces an item, and returns whether this changed anything. Returns an item of another kind as the error.
    #[expect(clippy::result_large_err, reason = "the item is only passed on")]
    pub(crate) fn put(&mut self, item: AssignmentItem) -> Result<bool, AssignmentItem> {
        Ok(match item {
            AssignmentItem::Endpoint(one) => put(
                &mut self.of(one.network).endpoints,
                one.owner,
                Arc::new(one),
            ),
            AssignmentItem::Service(one) => put(
                &mut self.of(one.network).services,
                one.service,
                Arc::new(one),
            ),
            AssignmentItem::Peer(one) => put(&mut self.of(one.network).peers, one.node, one),
            AssignmentItem::Published(one) => put(&mut self.published, one.service, Arc::new(one)),
            other => return Err(other),
        })
    }

    /// Returns whether the item was one of these contents.
    pub(crate) fn remove(&mut self, key: AssignmentKey) -> bool {
        let (id, existed) = match key {
            AssignmentKey::Endpoint(id, owner) => {
                (id, self.of(id).endpoints.remove(&owner).is_some())
            }
            AssignmentKey::Service(id, service) => {
                (id, self.of(id).services.remove(&service).is_some())
            }
            AssignmentKey::Peer(id, node) => (id, self.of(id).peers.remove(&node).is_some()),
            AssignmentKey::Published(service) => return self.published.remove(&service).is_some(),
            _ => return false,
        };

        if *self.of(id) == ClusterNetwork::default() {
            self.networks.remove(&id);
        }
        existed
    }

    pub(crate) fn add_to(&self, items: &mut Vec<AssignmentItem>) {
        for network in self.networks.values() {
            let endpoints = network.endpoints.values().map(|one| (**one).clone());
            items.extend(endpoints.map(AssignmentItem::Endpoint));
            let services = network.services.values().map(|one| (**one).clone());
            items.extend(services.map(AssignmentItem::Service));
            items.extend(network.peers.values().copied().map(AssignmentItem::Peer));
        }
        let published = self.published.values().map(|one| (**one).clone());
        items.extend(published.map(AssignmentItem::Published));
    }

    pub(crate) fn clear_endpoints(&mut self) {
        self.networks
            .values_mut()
            .for_each(|network| network.endpoints.clear());
    }
}
