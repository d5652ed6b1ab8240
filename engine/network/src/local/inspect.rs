//! Converts local networks to the types of Docker's API, and applies the filters of network lists.

use std::collections::BTreeMap;

use shoal_engine_sys::ip::IpVersion;
use shoal_proto::assignment::NetworkRecord;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::definition::{GATEWAY_NETWORK, LocalNetwork};
use crate::addresses::layout::Layout;
use crate::addresses::{format_mac, mac_of};
use crate::state;
use crate::state::{State, Target, rotation};
use shoal_model::Filters;
use shoal_model::network::{Ipam, NetworkContainer, NetworkInspect};

impl LocalNetwork {
    /// Returns the API's description of the network, without its containers.
    pub(crate) fn inspect(&self) -> NetworkInspect {
        let layout = self.layout();
        let ipam_options = match &self.bridge {
            Some(bridge) if !self.is_predefined() => bridge.ipam_options.clone(),
            _ => None,
        };

        let mut shown = NetworkInspect {
            name: self.name.clone(),
            id: self.id.clone(),
            created: self.created.to_string(),
            scope: "local".to_owned(),
            driver: self.driver.into_str().to_owned(),
            enable_ipv4: layout.is_none_or(|layout| layout.has(IpVersion::V4)),
            enable_ipv6: layout.is_some_and(|layout| layout.has(IpVersion::V6)),
            ipam: Ipam {
                driver: "default".to_owned(),
                options: ipam_options,
                config: layout.map(Layout::inspect),
            },
            internal: self.internal,
            attachable: self.attachable,
            options: self.options.clone(),
            labels: self.labels.clone(),
            ..NetworkInspect::default()
        };
        shown.config_from.network = self.config_from.clone().unwrap_or_default();
        if let Some(config) = &self.config {
            shown.config_only = true;
            shown.ipam = config.ipam.clone();
            shown.enable_ipv4 = config.enable_ipv4.unwrap_or(true);
            shown.enable_ipv6 = config.enable_ipv6.unwrap_or(false);
        }
        shown
    }
}

/// Returns the containers on a network, by container id.
pub(crate) fn containers(state: &State, network_id: &str) -> BTreeMap<String, NetworkContainer> {
    let show = |id: &str, name: &str, endpoint: &state::Endpoint| {
        let info = &endpoint.info;
        let text = |version| info.addresses.get(version).map(|own| own.net.to_string());
        let container = NetworkContainer {
            name: name.to_owned(),
            endpoint_id: info.endpoint_id.clone(),
            mac_address: info.mac.clone(),
            ipv4_address: text(IpVersion::V4).unwrap_or_default(),
            ipv6_address: text(IpVersion::V6).unwrap_or_default(),
        };

        (id.to_owned(), container)
    };

    let on = state.on_network(network_id);
    on.map(|(record, endpoint)| show(&record.id, &record.options.name, endpoint))
        .collect()
}

/// Returns whether a network matches the filters of a list request.
pub(crate) fn passes(
    network: &LocalNetwork,
    state: &State,
    filters: &Filters,
) -> Result<bool, Failure> {
    filters.check(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let kind = filters.get("type").collect::<Vec<_>>();
    if let Some(other) = kind
        .iter()
        .find(|kind| !matches!(**kind, "custom" | "builtin"))
    {
        return Err(Failure::invalid(format!(
            "invalid filter: 'type'='{other}'"
        )));
    }

    let builtin = if network.is_predefined() {
        "builtin"
    } else {
        "custom"
    };

    if let Some(dangling) = filters.boolean("dangling")? {
        let unused = !network.is_predefined() && !state.is_used(&network.id);
        if dangling != unused {
            return Ok(false);
        }
    }

    Ok(filters.matches_exactly("driver", network.driver.into_str())
        && filters.matches_exactly("scope", "local")
        && filters.matches("id", &network.id)
        && filters.matches("name", &network.name)
        && filters.matches_labels("label", &network.labels)
        && (kind.is_empty() || kind.contains(&builtin)))
}

/// Returns whether a prune request with these filters removes the network.
pub(crate) fn prunable(
    network: &LocalNetwork,
    state: &State,
    filters: &Filters,
    now: Timestamp,
) -> Result<bool, Failure> {
    filters.check(&["label", "label!", "until"])?;
    let until = filters.instant("until", now)?;
    let old_enough = until.is_none_or(|until| network.created <= until);

    Ok(!network.is_predefined()
        && network.name != GATEWAY_NETWORK
        && network.config.is_none()
        && !network.is_instance
        && !state.is_used(&network.id)
        && old_enough
        && filters.prunes_labels(&network.labels))
}

/// Returns the containers of this node on an overlay network, by container id.
pub(crate) fn cluster_containers(
    state: &State,
    network_id: &str,
) -> BTreeMap<String, NetworkContainer> {
    let mut all = containers(state, network_id);
    if state.networks.contains_key(network_id) {
        return all;
    }

    all.retain(|id, _| {
        let on = |endpoint: &state::Endpoint| matches!(endpoint.target, Target::Cluster { .. });
        state
            .records
            .get(id)
            .is_some_and(|record| record.endpoints.iter().any(on))
    });

    let network = network_id
        .parse()
        .ok()
        .and_then(|id| state.cluster_network(id));
    all.extend(network.and_then(|network| mesh_endpoint(&network.record)));
    all
}

/// Returns this node's own endpoint on the network of the routing mesh, under the names that Docker
/// shows.
fn mesh_endpoint(record: &NetworkRecord) -> Option<(String, NetworkContainer)> {
    let addr = record.node_address.filter(|_| record.ingress)?;
    let seed = rotation(&format!("{}{addr}", record.id));
    let endpoint = NetworkContainer {
        name: format!("{}-endpoint", record.name),
        endpoint_id: (0..4)
            .map(|n| format!("{:016x}", seed.rotate_left(n * 13)))
            .collect(),
        mac_address: format_mac(mac_of(addr)),
        ipv4_address: format!("{addr}/{}", record.subnet?.prefix_len()),
        ipv6_address: record
            .subnets()?
            .ipv6_of(addr)
            .map(|own| own.to_string())
            .unwrap_or_default(),
    };

    Some((format!("{}-sbox", record.name), endpoint))
}
