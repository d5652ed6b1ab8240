//! The macvlan networks and bridges of the cluster, in the types of the API.

use shoal_proto::spec::{NetworkSpec, NodeLocalPool};

use super::{ConfigReference, Ipam, IpamPool, NetworkCreate, NetworkInspect};

impl NetworkCreate {
    /// Returns the request that has created a network of which each node has its own instance.
    pub fn of_node_local(spec: &NetworkSpec) -> Self {
        let local = spec.node_local.clone().unwrap_or_default();
        Self {
            name: spec.name.clone(),
            driver: spec.driver.clone(),
            scope: "swarm".to_owned(),
            enable_ipv4: local.lacks_ipv4.then_some(false),
            enable_ipv6: spec.ipv6.then_some(true),
            ipam: Some(Ipam {
                driver: "default".to_owned(),
                options: None,
                config: Some(local.pools.iter().map(IpamPool::from).collect()),
            }),
            internal: spec.internal,
            attachable: spec.attachable,
            config_from: Some(ConfigReference {
                network: local.config_from,
            }),
            options: Some(spec.driver_options.clone()),
            labels: Some(spec.labels.clone()),
            ..Self::default()
        }
    }
}

impl From<&NodeLocalPool> for IpamPool {
    fn from(pool: &NodeLocalPool) -> Self {
        let reserved = pool.reserved.iter();
        let reserved = reserved.map(|(name, addr)| (name.clone(), addr.to_string()));
        Self {
            subnet: pool.subnet.to_string(),
            ip_range: pool.range.map(|net| net.to_string()).unwrap_or_default(),
            gateway: pool.gateway.map(|one| one.to_string()).unwrap_or_default(),
            auxiliary_addresses: (!pool.reserved.is_empty()).then(|| reserved.collect()),
        }
    }
}

impl From<NetworkCreate> for NetworkInspect {
    /// Describes a network by its request alone, without an id and a creation time.
    fn from(request: NetworkCreate) -> Self {
        Self {
            name: request.name,
            scope: request.scope,
            driver: request.driver,
            enable_ipv4: request.enable_ipv4.unwrap_or(true),
            enable_ipv6: request.enable_ipv6.unwrap_or(false),
            ipam: request.ipam.unwrap_or_default(),
            internal: request.internal,
            attachable: request.attachable,
            config_from: request.config_from.unwrap_or_default(),
            config_only: request.config_only,
            options: request.options.unwrap_or_default(),
            labels: request.labels.unwrap_or_default(),
            ..Self::default()
        }
    }
}
