//! Conversions of cluster networks. The API shows them in two forms: in tasks, and on the
//! `/networks` routes.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use ipnet::{Ipv4Net, Ipv6Net};
use shoal_engine::model::network::{Ipam, IpamPool, NetworkCreate, NetworkInspect};
use shoal_proto::network::subnets::Subnets;
use shoal_proto::object::Network;
use shoal_proto::spec::{IpamConfig, NetworkSpec};

use super::{replaced, unsupported};
use crate::error::ApiError;
use crate::swarm::model;

/// Driver option that lists a network's VXLAN identifiers.
const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Converts a request to create a cluster network.
pub(crate) fn network_spec(request: NetworkCreate) -> Result<NetworkSpec, ApiError> {
    if request.config_only {
        return Err(unsupported("ConfigOnly of a cluster network"));
    }
    if super::node_local::is_requested(&request) {
        return super::node_local::spec(request);
    }
    if request.enable_ipv4 == Some(false) {
        return Err(replaced(
            "an overlay network without IPv4",
            "leave out --ipv4=false; with --ipv6, it has both families",
        ));
    }
    let ipam = request.ipam.unwrap_or_default();
    if !matches!(ipam.driver.as_str(), "" | "default") {
        return Err(unsupported(&format!("IPAM.Driver {:?}", ipam.driver)));
    }
    if let Some(name) = ipam
        .options
        .as_ref()
        .and_then(|options| options.keys().next())
    {
        return Err(unsupported(&format!(
            "IPAM.Options {name:?} of a cluster network"
        )));
    }
    let ipv6 = request.enable_ipv6.unwrap_or(false);
    let pools = ipam.config.unwrap_or_default().into_iter();
    let (ipv6_pools, pools): (Vec<_>, Vec<_>) = pools.partition(|pool| pool.subnet.contains(':'));
    let mut pools: Vec<_> = pools.into_iter().map(pool).collect::<Result<_, _>>()?;
    // The Docker CLI sends the subnets in random order, and the IPv6 addresses depend on the order.
    pools.sort_by_key(|pool| pool.subnet);
    let ipv6_subnet = match ipv6_pools.as_slice() {
        [only] if ipv6 => Some(ipv6_pool(only, pools.first())?),
        [_, _, ..] if ipv6 => {
            return Err(ApiError::invalid(
                "an overlay network can have only one IPv6 subnet",
            ));
        }
        // As in dockerd, the IPv6 subnets of a network without IPv6 do not count.
        _ => None,
    };

    let driver_options = request.options.unwrap_or_default();
    Ok(NetworkSpec {
        name: request.name,
        labels: request.labels.unwrap_or_default(),
        driver: request.driver,
        node_local: None,
        mtu_is_of_path: driver_options.contains_key("com.docker.network.driver.mtu"),
        driver_options,
        internal: request.internal,
        attachable: request.attachable,
        ingress: request.ingress,
        ipv6,
        ipv6_subnet,
        ipam: pools,
    })
}

/// Returns the subnet of an IPv6 pool. Its other settings follow from those of IPv4, and can only be repeated.
fn ipv6_pool(pool: &IpamPool, ipv4: Option<&IpamConfig>) -> Result<Ipv6Net, ApiError> {
    let subnet: Ipv6Net = pool.subnet.parse().map_err(|_| {
        ApiError::invalid(format!(
            "invalid subnet {}: expected an IPv6 network such as fd00:1::/64",
            pool.subnet
        ))
    })?;
    let refusal = |setting: String| {
        ApiError::invalid(format!(
            "invalid {setting}: the IPv6 addresses of an overlay network follow from its IPv4 \
             addresses, so set this for the IPv4 subnet only"
        ))
    };

    if !pool.ip_range.is_empty() {
        return Err(refusal(format!("ip-range {}", pool.ip_range)));
    }
    if let Some((name, addr)) = pool.auxiliary_addresses.iter().flatten().next() {
        return Err(refusal(format!("auxiliary address {name}={addr}")));
    }

    let position = |ipam: &IpamConfig| {
        ipam.gateway?
            .to_bits()
            .checked_sub(ipam.subnet?.network().to_bits())
    };
    let position = ipv4.and_then(position).unwrap_or(1);
    let gateway = Ipv6Addr::from(subnet.network().to_bits() | u128::from(position));
    if !pool.gateway.is_empty() && pool.gateway.parse() != Ok(gateway) {
        return Err(refusal(format!(
            "gateway {} (it is {gateway})",
            pool.gateway
        )));
    }
    Ok(subnet)
}

fn pool(pool: IpamPool) -> Result<IpamConfig, ApiError> {
    let net = |what: &str, text: &str| -> Result<Option<Ipv4Net>, ApiError> {
        if text.is_empty() {
            return Ok(None);
        }
        let wrong = |_| {
            ApiError::invalid(format!(
                "invalid {what} {text}: expected an IPv4 network such as 10.1.0.0/24"
            ))
        };
        text.parse().map(Some).map_err(wrong)
    };
    let addr = |what: &str, text: &str| {
        text.parse().map_err(|_| {
            ApiError::invalid(format!("invalid {what} {text}: expected an IPv4 address"))
        })
    };
    let reserved = pool.auxiliary_addresses.unwrap_or_default();
    Ok(IpamConfig {
        subnet: net("subnet", &pool.subnet)?,
        range: net("ip-range", &pool.ip_range)?,
        gateway: (!pool.gateway.is_empty())
            .then(|| addr("gateway address", &pool.gateway))
            .transpose()?,
        reserved: reserved
            .into_iter()
            .map(|(name, text)| Ok((name, addr("auxiliary address", &text)?)))
            .collect::<Result<BTreeMap<_, _>, ApiError>>()?,
    })
}

/// Returns the driver option that shows a network's VXLAN identifier.
pub(crate) fn vni_option(vni: u32) -> BTreeMap<String, String> {
    BTreeMap::from([(VNI_OPTION.to_owned(), vni.to_string())])
}

fn driver_options(network: &Network) -> BTreeMap<String, String> {
    let mut options = network.spec.driver_options.clone();
    if let Some(allocation) = &network.allocation {
        options.extend(vni_option(allocation.vni));
    }
    options
}

/// Describes the subnets of a network: those of IPv4 in their order, then that of IPv6.
pub(crate) fn ipam_pools(subnets: Option<Subnets<'_>>) -> Vec<IpamPool> {
    let Some(subnets) = subnets else {
        return Vec::new();
    };
    let ipv4 = subnets
        .ipv4()
        .map(|one| (one.subnet.to_string(), one.gateway.to_string()));
    let ipv6 = subnets.ipv6_of(subnets.first.gateway);
    let ipv6 = ipv6.map(|gateway| (gateway.trunc().to_string(), gateway.addr().to_string()));
    let pools = ipv4.chain(ipv6).map(|(subnet, gateway)| IpamPool {
        subnet,
        gateway,
        ..IpamPool::default()
    });
    pools.collect()
}

/// Returns the addresses that belong to an IPv4 address of a network, each with its prefix length.
pub(super) fn addresses(network: Option<&Network>, addr: Ipv4Net) -> Vec<String> {
    let subnets = network.and_then(Network::subnets);
    let ipv4 = subnets.and_then(|all| all.with_prefix(addr.addr()));
    let ipv6 = subnets.and_then(|all| all.ipv6_of(addr.addr()));
    let mut texts = vec![ipv4.unwrap_or(addr).to_string()];
    texts.extend(ipv6.map(|ipv6| ipv6.to_string()));
    texts
}

/// Converts a cluster network to the form of the `/networks` routes.
pub(crate) fn network_inspect(network: &Network) -> NetworkInspect {
    if network.spec.node_local.is_some() {
        return NetworkInspect {
            id: network.id.to_string(),
            created: network.meta.created_at.to_string(),
            ..NetworkCreate::of_node_local(&network.spec).into()
        };
    }

    let mut pools = ipam_pools(network.subnets());
    for (pool, asked) in pools.iter_mut().zip(&network.spec.ipam) {
        let reserved = asked.reserved.iter();
        let reserved = reserved.map(|(name, addr)| (name.clone(), addr.to_string()));
        pool.auxiliary_addresses = (!asked.reserved.is_empty()).then(|| reserved.collect());
        pool.ip_range = asked
            .range
            .map(|range| range.to_string())
            .unwrap_or_default();
    }

    NetworkInspect {
        name: network.spec.name.clone(),
        id: network.id.to_string(),
        created: network.meta.created_at.to_string(),
        scope: "swarm".to_owned(),
        driver: network.spec.driver.clone(),
        enable_ipv4: true,
        enable_ipv6: network.spec.ipv6,
        ipam: Ipam {
            driver: "default".to_owned(),
            options: None,
            config: Some(pools),
        },
        internal: network.spec.internal,
        attachable: network.spec.attachable,
        ingress: network.spec.ingress,
        options: driver_options(network),
        labels: network.spec.labels.clone(),
        ..NetworkInspect::default()
    }
}

/// Converts a cluster network to the form in which tasks contain it.
pub(super) fn network(network: &Network) -> model::Network {
    let asked = network.spec.ipam.iter().map(|ipam| model::IpamConfig {
        subnet: ipam.subnet.map(|net| net.to_string()).unwrap_or_default(),
        range: ipam.range.map(|net| net.to_string()).unwrap_or_default(),
        gateway: ipam
            .gateway
            .map(|addr| addr.to_string())
            .unwrap_or_default(),
    });
    let driver = |name: &str| model::Driver {
        name: name.to_owned(),
        options: BTreeMap::new(),
    };
    let config = |subnet: String, gateway: String| model::IpamConfig {
        subnet,
        range: String::new(),
        gateway,
    };
    let asked_ipv6 = network.spec.ipv6_subnet;
    let asked = asked.chain(asked_ipv6.map(|subnet| config(subnet.to_string(), String::new())));
    let pools = ipam_pools(network.subnets()).into_iter();
    let allocated = network.allocation.as_ref().map(|_| model::IpamOptions {
        driver: driver("default"),
        configs: pools
            .map(|pool| config(pool.subnet, pool.gateway))
            .collect(),
    });
    model::Network {
        id: network.id.to_string(),
        meta: (&network.meta).into(),
        spec: model::NetworkSpec {
            name: network.spec.name.clone(),
            labels: network.spec.labels.clone(),
            driver_configuration: Some(model::Driver {
                name: network.spec.driver.clone(),
                options: network.spec.driver_options.clone(),
            }),
            internal: network.spec.internal,
            attachable: network.spec.attachable,
            ingress: network.spec.ingress,
            ipam_options: Some(model::IpamOptions {
                driver: driver("default"),
                configs: asked.collect(),
            }),
            scope: "swarm".to_owned(),
        },
        driver_state: model::Driver {
            name: network.spec.driver.clone(),
            options: driver_options(network),
        },
        ipam_options: allocated,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(pools: &Value) -> Result<NetworkSpec, ApiError> {
        let request = json!({"Name": "app", "EnableIPv6": true, "IPAM": {"Config": pools}});
        network_spec(serde_json::from_value(request).unwrap())
    }

    #[test]
    fn subnets_are_sorted_by_family_and_address() {
        let ipv6 = json!({"Subnet": "fd00::/64", "Gateway": "fd00::fe"});
        let lower = json!({"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.254"});
        let spec = spec(&json!([ipv6, {"Subnet": "10.2.0.0/24"}, lower])).unwrap();
        assert_eq!(spec.ipv6_subnet, "fd00::/64".parse().ok());
        assert_eq!(spec.ipam[0].subnet, "10.1.0.0/24".parse().ok());
        assert_eq!(spec.ipam.len(), 2);
    }

    #[test]
    fn ipv6_settings_that_do_not_follow_from_ipv4_are_refused() {
        for (pools, expected) in [
            (
                json!([{"Subnet": "fd00::/64", "Gateway": "fd00::9"}]),
                "(it is fd00::1)",
            ),
            (
                json!([{"Subnet": "fd00::/64", "IPRange": "fd00::/80"}]),
                "ip-range",
            ),
            (
                json!([{"Subnet": "fd00::/64"}, {"Subnet": "fd01::/64"}]),
                "only one",
            ),
            (json!([{"Subnet": "fd00::"}]), "expected an IPv6 network"),
        ] {
            let error = format!("{:?}", spec(&pools).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
