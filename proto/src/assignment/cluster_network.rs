//! A network of the cluster with its contents, as a node keeps it.
//!
//! ## Design notes
//! A network can have 100,000 endpoints, of which a message changes few. A changed copy of these maps shares all other
//! entries with the original. So the agent passes copies to the engine, which finds the [`changes`] without reading
//! the rest.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

use crate::assignment::{
    EndpointOwner, EndpointRecord, NetworkRecord, PublishedRecord, ServiceRecord,
};
use crate::id::{NodeId, ServiceId};
use crate::network::encryption::PeerRecord;

/// The ports that services publish on the routing mesh.
pub type Published = OrdMap<ServiceId, Arc<PublishedRecord>>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNetwork {
    pub record: NetworkRecord,
    /// Endpoints on all nodes of the cluster.
    pub endpoints: OrdMap<EndpointOwner, Arc<EndpointRecord>>,
    pub services: OrdMap<ServiceId, Arc<ServiceRecord>>,
    /// The nodes of an encrypted network that have a key, this one included.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub peers: OrdMap<NodeId, PeerRecord>,
}

impl ClusterNetwork {
    pub fn new(record: NetworkRecord, endpoints: impl IntoIterator<Item = EndpointRecord>) -> Self {
        let endpoints = endpoints.into_iter().map(|one| (one.owner, Arc::new(one)));
        Self {
            record,
            endpoints: endpoints.collect(),
            ..Self::default()
        }
    }
}

/// Returns the keys whose values differ, each with its old and its new value.
pub fn changes<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    old.diff(new).map(|change| match change {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old, new } => (old.0, Some(old.1), Some(new.1)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    })
}
