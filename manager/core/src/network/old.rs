//! Keeps nodes of older releases away from the networks that they would misread.
//!
//! ## Design notes
//! An older node would send the packets of an encrypted network in clear. Requests that would bring it there are
//! refused, and the scheduler avoids it. The dispatcher withholds such a network in any case.

use shoal_proto::error::Failure;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::level::Feature;
use shoal_proto::object::{Network, Node};

use super::allocator::members;
use super::encryption::tunnel_of;
use crate::store::Store;

/// Returns a feature without which a node would connect its containers to a network wrongly.
pub(crate) fn needed_feature(network: &Network) -> Option<Feature> {
    if network.spec.node_local.is_some() {
        return Some(Feature::NodeLocalNetworks);
    }

    let has_several = network.subnets().is_some_and(|all| !all.further.is_empty());
    if has_several && network.spec.ingress {
        return Some(Feature::Growth);
    }

    (network.spec.ipv6 || network.spec.ipam.len() > 1 || has_several).then_some(Feature::Subnets)
}

/// Returns whether the release of a node allows it to have a network.
pub(crate) fn admits(store: &Store, network: NetworkId, node: NodeId) -> bool {
    let node = store.node(node);
    node.is_some_and(|node| node.supports(Feature::Encryption))
        || tunnel_of(store, network).is_none()
}

/// Returns whether the release of a node would reach only the first subnet of the routing mesh.
pub(crate) fn is_too_old_for(mesh: &Network, node: &Node) -> bool {
    needed_feature(mesh) == Some(Feature::Growth)
        && node.description.is_some()
        && !node.supports(Feature::Growth)
}

/// Fails if the release of a node cannot connect a container to a network.
pub(crate) fn check_attachment(
    store: &Store,
    network: &Network,
    node: &Node,
) -> Result<(), Failure> {
    if needed_feature(network).is_none_or(|feature| node.supports(feature))
        && admits(store, network.id, node.id)
    {
        return Ok(());
    }
    Err(Failure::conflict(format!(
        "network {} needs a newer release of Shoal on node {}: upgrade the node",
        network.spec.name,
        store.node_name(node.id)
    )))
}

/// Fails if a node is too old. A node without a description has no networks yet.
pub(super) fn check_encryption(store: &Store, networks: &str) -> Result<(), Failure> {
    let mut described = store.nodes().filter(|node| node.description.is_some());
    match described.find(|node| !node.supports(Feature::Encryption)) {
        Some(node) => Err(Failure::conflict(format!(
            "cannot encrypt {networks}: the release on node {} is too old; upgrade or remove the node",
            store.node_name(node.id)
        ))),
        None => Ok(()),
    }
}

/// Fails unless all managers and the nodes on the network follow changes of its addresses.
pub(crate) fn check_support(store: &Store, network: &Network) -> Result<(), String> {
    let is_old = |node: &&Node| node.description.is_some() && !node.supports(Feature::Growth);
    if !store.allows(Feature::Growth) {
        Err(format!(
            "the cluster has not reached level {}",
            Feature::Growth.level()
        ))
    } else if let Some(node) = members(store, network).find(is_old) {
        Err(format!(
            "node {} needs an upgrade first",
            store.node_name(node.id)
        ))
    } else {
        Ok(())
    }
}
