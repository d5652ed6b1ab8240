//! Lists the nodes that serve metrics, in the format of Prometheus' HTTP service discovery.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context;
use serde_json::json;
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;

use super::cluster::node_labels;

/// Needs no leader, because monitoring matters most while the cluster has none. After an error, Prometheus keeps
/// its targets.
pub(super) fn render(own: &shoal_node::Node) -> anyhow::Result<String> {
    let manager = own
        .running_manager()
        .context("only managers offer service discovery")?;
    let store = manager.local();
    store.cluster().context("the manager is starting")?;

    let mut groups = Vec::new();
    for node in store.nodes() {
        if let Some(addr) = target(node, manager.node_id()) {
            let mut labels = BTreeMap::from_iter(node_labels(&store, node.id));
            labels.insert("__meta_shoal_role", node.spec.role.into_str().to_owned());
            groups.push(json!({ "targets": [addr], "labels": labels }));
        }
    }
    Ok(serde_json::to_string(&groups)?)
}

/// Nodes that are down stay targets, so that Prometheus reports them.
fn target(node: &Node, own: NodeId) -> Option<SocketAddr> {
    let mut addr = node.description.as_ref()?.metrics_addr?;
    if addr.ip().is_unspecified() {
        addr.set_ip(node.status.addr?);
    }
    // The loopback address of another node would lead Prometheus to the wrong machine.
    (node.id == own || !addr.ip().is_loopback()).then_some(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_addresses_that_lead_to_their_nodes() {
        let listed = |option: &str, own| {
            let mut node = Node::default();
            node.status.addr = Some([192, 0, 2, 7].into());
            node.description.get_or_insert_default().metrics_addr = option.parse().ok();
            target(&node, own).map(|addr| addr.to_string())
        };
        let other = NodeId::from_bits(1);

        assert_eq!(listed("0.0.0.0:9323", other).unwrap(), "192.0.2.7:9323");
        assert_eq!(listed("[fd00::1]:80", other).unwrap(), "[fd00::1]:80");
        assert_eq!(listed("127.0.0.1:9323", other), None);
        assert!(listed("127.0.0.1:9323", NodeId::default()).is_some());
        assert_eq!(listed("", other), None);
    }
}
