//! Reads the subnets of a request to create a network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_model::network::{IpamPool, NetworkCreate};
use shoal_proto::error::Failure;
use shoal_proto::syntax::boolean;

use super::Subnet;
use crate::addresses::{check_usable, first_host, is_host};

/// A subnet as a request describes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RequestedSubnet {
    pub version: IpVersion,
    /// `None` selects a subnet from the address pools.
    pub net: Option<IpNet>,
    /// Part of the subnet from which addresses are assigned; `None` selects all of it.
    pub range: Option<IpNet>,
    /// `None` selects the first address.
    pub gateway: Option<IpAddr>,
    /// Addresses that are never assigned to containers.
    pub reserved: BTreeMap<String, IpAddr>,
}

impl RequestedSubnet {
    /// Asks for a subnet from the address pools.
    pub(crate) fn any(version: IpVersion) -> Self {
        Self {
            version,
            ..Self::default()
        }
    }

    /// Completes the request with the subnet that it has asked for or has been given.
    pub(crate) fn place(self, net: IpNet) -> Subnet {
        // As in dockerd, the auxiliary address with this name is the default gateway of the containers.
        let router = format!("DefaultGateway{}", self.version);
        Subnet {
            net,
            range: self.range.unwrap_or(net),
            range_given: self.range.is_some(),
            subnet_given: self.net.is_some(),
            gateway: self.gateway.unwrap_or_else(|| first_host(&net)),
            gateway_given: self.gateway.is_some(),
            route_via: self.reserved.get(&router).copied(),
            reserved: self.reserved,
        }
    }
}

fn parse<T: std::str::FromStr>(what: &str, text: &str) -> Result<T, Failure> {
    text.parse()
        .map_err(|_| Failure::invalid(format!("invalid {what}: {text}")))
}

/// Parses an address with or without a prefix length, such as `10.0.0.1` or `10.0.0.1/24`. Returns
/// `None` for an empty text.
fn parse_addr(what: &str, text: &str) -> Result<Option<IpAddr>, Failure> {
    let addr = text.split('/').next().filter(|addr| !addr.is_empty());
    addr.map(|addr| parse(what, addr)).transpose()
}

/// Returns whether the network gets addresses of a version. The field of the request comes before the driver
/// option, which the daemon's defaults may have set.
fn is_enabled(request: &NetworkCreate, version: IpVersion) -> Result<bool, Failure> {
    let (field, name) = match version {
        IpVersion::V4 => (request.enable_ipv4, "com.docker.network.enable_ipv4"),
        IpVersion::V6 => (request.enable_ipv6, "com.docker.network.enable_ipv6"),
    };
    match (
        field,
        request
            .options
            .as_ref()
            .and_then(|options| options.get(name)),
    ) {
        (Some(is_enabled), _) => Ok(is_enabled),
        (None, Some(value)) => boolean::parse(value)
            .ok_or_else(|| Failure::invalid(format!("driver-opt {name:?} is not a valid bool"))),
        (None, None) => Ok(version == IpVersion::V4),
    }
}

/// Returns at least one subnet for each enabled IP version, those of IPv4 first. As in dockerd, the subnets of
/// another version do not count.
pub(crate) fn read_subnets(request: &NetworkCreate) -> Result<Vec<RequestedSubnet>, Failure> {
    let driver = request.ipam.as_ref().map_or("", |ipam| &ipam.driver);
    if !matches!(driver, "" | "default") {
        return Err(Failure::not_found(format!(
            "ipam driver {driver} not found: the only driver is default; choose addresses with --subnet"
        )));
    }

    let pools = request
        .ipam
        .iter()
        .flat_map(|ipam| ipam.config.iter().flatten());
    let mut subnets = Vec::new();
    for version in IpVersion::BOTH {
        if !is_enabled(request, version)? {
            continue;
        }
        let before = subnets.len();
        let is_meant = |pool: &&IpamPool| pool.subnet.contains(':') == (version == IpVersion::V6);
        for pool in pools.clone().filter(is_meant) {
            subnets.push(read_pool(version, pool)?);
        }
        if subnets.len() == before {
            subnets.push(RequestedSubnet::any(version));
        }
    }

    if subnets.is_empty() {
        return Err(Failure::invalid("IPv4 or IPv6 must be enabled"));
    }
    Ok(subnets)
}

fn read_pool(version: IpVersion, pool: &IpamPool) -> Result<RequestedSubnet, Failure> {
    let mut requested = RequestedSubnet::any(version);
    if !pool.ip_range.is_empty() {
        requested.range = Some(parse::<IpNet>("ip-range", &pool.ip_range)?.trunc());
    }
    requested.gateway = parse_addr("gateway", &pool.gateway)?;
    for (name, addr) in pool.auxiliary_addresses.iter().flatten() {
        let addr = parse_addr("auxiliary address", addr)?;
        requested
            .reserved
            .extend(addr.map(|addr| (name.clone(), addr)));
    }

    if pool.subnet.is_empty() {
        if requested == RequestedSubnet::any(version) {
            return Ok(requested);
        }
        return Err(Failure::invalid(
            "ip-range, gateway and auxiliary addresses need a subnet: add one",
        ));
    }

    let net: IpNet = parse("subnet", &pool.subnet)?;
    if net != net.trunc() {
        return Err(Failure::invalid(format!(
            "invalid subnet {net}: it should be {}",
            net.trunc()
        )));
    }
    check_usable(&net)?;

    let range = requested.range.filter(|range| !net.contains(range));
    let gateway = requested.gateway.filter(|addr| !is_host(&net, *addr));
    let reserved = requested
        .reserved
        .values()
        .find(|addr| !net.contains(*addr));
    let outside = (range.map(|_| format!("range {}", pool.ip_range)))
        .or_else(|| gateway.map(|addr| format!("gateway {addr}")))
        .or_else(|| reserved.map(|addr| format!("aux-address {addr}")));
    match outside {
        Some(what) => Err(Failure::invalid(format!("no matching subnet for {what}"))),
        None => Ok(RequestedSubnet {
            net: Some(net),
            ..requested
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(request: Value) -> Result<Vec<String>, String> {
        let subnets = read_subnets(&serde_json::from_value(request).unwrap());
        let text = |one: &RequestedSubnet| {
            one.net
                .map_or(one.version.to_string(), |net| net.to_string())
        };
        subnets
            .map(|all| all.iter().map(text).collect())
            .map_err(|failure| failure.message)
    }

    #[test]
    fn each_enabled_version_gets_a_subnet() {
        let six = json!({"Config": [{"Subnet": "fd00::/64"}]});
        let option = json!({"com.docker.network.enable_ipv6": "true"});
        for (request, expected) in [
            (json!({"IPAM": six}), &["IPv4"][..]),
            (json!({"EnableIPv6": true}), &["IPv4", "IPv6"]),
            (
                json!({"Options": option, "IPAM": six}),
                &["IPv4", "fd00::/64"],
            ),
            (json!({"Options": option, "EnableIPv6": false}), &["IPv4"]),
            (json!({"EnableIPv4": false, "EnableIPv6": true}), &["IPv6"]),
        ] {
            assert_eq!(read(request).unwrap(), expected);
        }
        assert!(
            read(json!({"EnableIPv4": false}))
                .unwrap_err()
                .contains("must be enabled")
        );
    }

    #[test]
    fn wrong_ipv6_subnets_are_refused() {
        for (pool, expected) in [
            (json!({"Subnet": "fd00::1/64"}), "it should be fd00::/64"),
            (json!({"Subnet": "fd00::/129"}), "invalid subnet"),
            (json!({"Subnet": "ff02::/64"}), "multicast"),
            (json!({"Subnet": "fe80::/64"}), "link-local"),
            (
                json!({"Subnet": "fd00::/64", "Gateway": "10.0.0.1"}),
                "for gateway",
            ),
            (
                json!({"Subnet": "fd00::/64", "IPRange": "fd01::/80"}),
                "for range",
            ),
        ] {
            let refusal =
                read(json!({"EnableIPv6": true, "IPAM": {"Config": [pool]}})).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
