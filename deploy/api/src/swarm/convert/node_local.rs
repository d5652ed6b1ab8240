//! Conversions of the macvlan networks and bridges of the cluster.

use std::str::FromStr;

use shoal_engine::model::network::{IpamPool, NetworkCreate};
use shoal_engine::network::check_network;
use shoal_proto::spec::{NODE_LOCAL_DRIVERS, NetworkSpec, NodeLocalPool, NodeLocalSpec};

use crate::error::ApiError;

/// Returns whether each node is to create its own instance of the requested network.
pub(super) fn is_requested(request: &NetworkCreate) -> bool {
    NODE_LOCAL_DRIVERS.contains(&request.driver.as_str()) || request.config_name().is_some()
}

/// Converts the request, and refuses settings that every node would refuse later.
pub(super) fn spec(request: NetworkCreate) -> Result<NetworkSpec, ApiError> {
    if NODE_LOCAL_DRIVERS.contains(&request.driver.as_str()) {
        check_network(&NetworkCreate {
            scope: String::new(),
            ingress: false,
            ..request.clone()
        })?;
    }

    let config_from = request.config_name().unwrap_or_default().to_owned();
    let pools = request.ipam.iter().flat_map(|ipam| &ipam.config).flatten();
    let pools = pools.filter(|one| !one.subnet.is_empty()).map(pool);
    let local = NodeLocalSpec {
        config_from,
        pools: pools.collect::<Result<_, _>>()?,
        lacks_ipv4: request.enable_ipv4 == Some(false),
    };
    Ok(NetworkSpec {
        name: request.name,
        labels: request.labels.unwrap_or_default(),
        driver: request.driver,
        node_local: Some(Box::new(local)),
        driver_options: request.options.unwrap_or_default(),
        internal: request.internal,
        attachable: request.attachable,
        ingress: request.ingress,
        ipv6: request.enable_ipv6.unwrap_or(false),
        ..NetworkSpec::default()
    })
}

fn pool(pool: &IpamPool) -> Result<NodeLocalPool, ApiError> {
    let reserved = pool.auxiliary_addresses.iter().flatten();
    let reserved = reserved.map(|(name, text)| Ok((name.clone(), parse("aux-address", text)?)));
    Ok(NodeLocalPool {
        subnet: parse("subnet", &pool.subnet)?,
        range: optional("ip-range", &pool.ip_range)?,
        gateway: optional("gateway", &pool.gateway)?,
        reserved: reserved.collect::<Result<_, ApiError>>()?,
    })
}

fn parse<T: FromStr>(what: &str, text: &str) -> Result<T, ApiError> {
    text.parse()
        .map_err(|_| ApiError::invalid(format!("invalid {what}: {text}")))
}

fn optional<T: FromStr>(what: &str, text: &str) -> Result<Option<T>, ApiError> {
    (!text.is_empty()).then(|| parse(what, text)).transpose()
}
