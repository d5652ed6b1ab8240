//! Definition of a local network, and the checks of a request to create one.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use shoal_proto::boolean;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::time::Timestamp;

use super::addresses::{first_host, is_host, overlap};
use shoal_model::network::NetworkCreate;

/// Name of the network through which containers on overlay networks reach addresses outside the
/// cluster.
pub(super) const GATEWAY_NETWORK: &str = "docker_gwbridge";
const OPTION_BRIDGE: &str = "com.docker.network.bridge.name";
const OPTION_ICC: &str = "com.docker.network.bridge.enable_icc";
const OPTION_MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const OPTION_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const OPTION_GATEWAY_MODE: &str = "com.docker.network.bridge.gateway_mode_ipv4";
const OPTION_NO_ADDRESS: &str = "com.docker.network.bridge.inhibit_ipv4";
/// Name of the auxiliary address that containers use as their default gateway.
const AUXILIARY_GATEWAY: &str = "DefaultGatewayIPv4";
const OPTION_MTU: &str = "com.docker.network.driver.mtu";

/// Driver of a local network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Driver {
    /// Connects containers through a Linux bridge.
    Bridge,
    /// Uses the host's network namespace.
    Host,
    /// Provides no network.
    Null,
}

impl Driver {
    /// Returns the name of the driver in Docker's API.
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Host => "host",
            Self::Null => "null",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LocalNetwork {
    /// Id of the network: 64 hexadecimal digits.
    pub id: String,
    pub name: String,
    pub created: Timestamp,
    pub driver: Driver,
    /// The network's bridge; `None` for the networks `host` and `none`.
    pub bridge: Option<Bridge>,
    /// Whether containers can reach only this network, and not the outside.
    pub internal: bool,
    /// Whether the user created the network as attachable. Has no effect on local networks.
    pub attachable: bool,
    /// Driver options as the user set them.
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

/// Settings of the Linux bridge of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bridge {
    /// Name of the bridge's link.
    pub link: String,
    pub subnet: Ipv4Net,
    /// Part of the subnet from which addresses are assigned.
    pub range: Ipv4Net,
    /// Whether the user set `range`.
    pub range_given: bool,
    /// Whether the user set `subnet`. Only then may containers request a fixed address.
    pub subnet_given: bool,
    /// Address of the bridge, which is the default gateway of the containers; `0.0.0.0` if there is no room for one.
    pub gateway: Ipv4Addr,
    /// Whether the user set `gateway`.
    pub gateway_given: bool,
    /// Addresses that are never assigned to containers. The keys are names that the user chose.
    pub reserved: BTreeMap<String, Ipv4Addr>,
    /// Options of the IPAM driver. `docker network inspect` shows them, but they have no effect.
    pub ipam_options: Option<BTreeMap<String, String>>,
    /// MTU of the bridge in bytes.
    pub mtu: u32,
    /// Whether containers on the network can reach each other.
    pub icc: bool,
    /// Whether packets that leave the network carry the host's address instead of the container's.
    pub masquerade: bool,
    /// Host address for published ports that do not specify an address.
    pub binding: Ipv4Addr,
    /// Whether the user set `mtu`. Otherwise the bridge keeps the MTU that it was created with.
    #[serde(default)]
    pub mtu_given: bool,
    /// Default gateway of the containers, if it differs from the bridge's address.
    #[serde(default)]
    pub route_via: Option<Ipv4Addr>,
    /// Whether `gateway` is the address of another machine, so that the bridge gets none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_address: bool,
}

impl Bridge {
    /// Returns the host address of published ports that name none. `None` means all addresses.
    pub(super) fn port_address(&self) -> Option<std::net::IpAddr> {
        (!self.binding.is_unspecified()).then(|| self.binding.into())
    }
}

impl LocalNetwork {
    /// Returns whether the daemon itself creates the network. Such networks cannot be removed.
    pub(super) fn is_predefined(&self) -> bool {
        matches!(self.name.as_str(), "bridge" | "host" | "none")
    }

    /// Returns whether the network is also cut off from the host.
    pub(super) fn is_isolated(&self) -> bool {
        self.internal && asks_for_isolation(&self.options)
    }

    /// Checks that containers may choose the address `wanted` on this network. Another container may
    /// still have it.
    ///
    /// # Errors
    /// The network assigns all addresses itself, or `wanted` is outside of its subnet. The messages
    /// are dockerd's.
    pub(super) fn check_choice(&self, wanted: Ipv4Addr) -> Result<(), Failure> {
        let Some(bridge) = &self.bridge else {
            return Ok(());
        };
        if self.is_predefined() {
            return Err(Failure::invalid(
                "user specified IP address is supported on user defined networks only",
            ));
        }
        if !bridge.subnet_given {
            return Err(Failure::invalid(
                "user specified IP address is supported only when connecting to networks with user \
                 configured subnets",
            ));
        }
        if !is_host(&bridge.subnet, wanted) {
            return Err(Failure::invalid(format!(
                "no configured subnet or ip-range contain the IP address {wanted}"
            )));
        }
        Ok(())
    }

    /// Returns whether this is the network `bridge` of a daemon without a default bridge
    /// (`--bridge=none`).
    pub(super) fn is_absent(&self) -> bool {
        self.name == "bridge" && self.driver == Driver::Null
    }

    /// Returns whether containers on the network have an embedded DNS server. As in Docker, the
    /// default bridge has none.
    pub(super) fn has_names(&self) -> bool {
        self.driver == Driver::Bridge && !self.is_predefined() && self.name != GATEWAY_NETWORK
    }
}

/// Settings that a request contains. Missing settings are chosen later, when the bridge is created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct RequestedBridge {
    /// Subnet of the network; `None` selects a subnet from the address pools.
    pub subnet: Option<Ipv4Net>,
    /// Part of the subnet from which addresses are assigned.
    pub range: Option<Ipv4Net>,
    /// Address of the bridge.
    pub gateway: Option<Ipv4Addr>,
    /// Addresses that are never assigned to containers.
    pub reserved: BTreeMap<String, Ipv4Addr>,
    /// Name of the bridge's link.
    pub link: Option<String>,
    /// MTU of the bridge in bytes.
    pub mtu: Option<u32>,
    /// Whether containers on the network can reach each other.
    pub icc: Option<bool>,
    /// Whether packets that leave the network carry the host's address instead of the container's.
    pub masquerade: Option<bool>,
    /// Host address for published ports that do not specify an address.
    pub binding: Option<Ipv4Addr>,
    /// Whether the bridge gets no address.
    pub has_no_address: bool,
}

fn asks_for_isolation(options: &BTreeMap<String, String>) -> bool {
    options
        .get(OPTION_GATEWAY_MODE)
        .is_some_and(|mode| mode == "isolated")
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::invalid(message)
}

fn parse<T: std::str::FromStr>(what: &str, text: &str) -> Result<T, Failure> {
    text.parse()
        .map_err(|_| invalid(format!("invalid {what}: {text}")))
}

/// Parses an address with or without a prefix length, such as `10.0.0.1` or `10.0.0.1/24`. Returns
/// `None` for an empty text.
fn parse_addr(what: &str, text: &str) -> Result<Option<Ipv4Addr>, Failure> {
    let addr = text.split('/').next().unwrap_or(text);
    if addr.is_empty() {
        Ok(None)
    } else {
        parse(what, addr).map(Some)
    }
}

/// Checks a request and returns its settings. Conflicts with other networks are checked later.
/// Errors that dockerd also reports have dockerd's messages.
pub(super) fn read_request(request: &NetworkCreate) -> Result<RequestedBridge, Failure> {
    check_name(&request.name)?;
    if request.ingress || request.scope == "swarm" {
        return Err(invalid(
            "a local network cannot be an ingress network or have the scope swarm",
        ));
    }

    if request.config_only
        || request
            .config_from
            .as_ref()
            .is_some_and(|from| !from.network.is_empty())
    {
        return Err(Failure::new(
            ErrorKind::NotImplemented,
            "config-only networks are not supported: give the options to the network itself",
        ));
    }

    if request.enable_ipv6 == Some(true) || request.enable_ipv4 == Some(false) {
        return Err(Failure::new(
            ErrorKind::NotImplemented,
            "networks with IPv6 or without IPv4 are not supported yet: use IPv4; published ports accept IPv6 clients",
        ));
    }

    if !request.internal && request.options.as_ref().is_some_and(asks_for_isolation) {
        return Err(invalid(
            "gateway mode 'isolated' can only be used for an internal network",
        ));
    }

    let mut requested = RequestedBridge::default();
    read_ipam(request, &mut requested)?;
    for (name, value) in request.options.iter().flatten() {
        read_option(name, value, &mut requested)?;
    }

    // As in dockerd, the containers get all addresses of a /31 or /32 if they cannot reach the host anyway.
    let is_isolated = request.options.as_ref().is_some_and(asks_for_isolation);
    let is_tiny = requested
        .subnet
        .is_some_and(|subnet| subnet.prefix_len() >= 31);
    if is_tiny && request.internal && (is_isolated || requested.has_no_address) {
        requested.has_no_address = true;
        requested.gateway.get_or_insert(Ipv4Addr::UNSPECIFIED);
    }

    Ok(requested)
}

/// Longest allowed network name in bytes. The limit keeps a client from filling the daemon's
/// memory.
const LONGEST_NAME: usize = 255;

fn check_name(name: &str) -> Result<(), Failure> {
    // Like dockerd, accept any name that is not blank.
    if name.trim().is_empty() {
        return Err(invalid("invalid network name: name is empty"));
    }

    if name.len() > LONGEST_NAME {
        return Err(invalid(format!(
            "invalid network name: more than {LONGEST_NAME} bytes"
        )));
    }

    if matches!(name, "bridge" | "host" | "none" | "default" | "container") {
        let message = format!("operation is not permitted on predefined {name} network ");
        return Err(Failure::new(ErrorKind::PermissionDenied, message));
    }

    Ok(())
}

fn read_ipam(request: &NetworkCreate, requested: &mut RequestedBridge) -> Result<(), Failure> {
    let Some(ipam) = &request.ipam else {
        return Ok(());
    };

    if !matches!(ipam.driver.as_str(), "" | "default") {
        return Err(Failure::not_found(format!(
            "ipam driver {} not found: the only driver is default; choose addresses with --subnet",
            ipam.driver
        )));
    }

    // As in dockerd, the IPv6 subnets of a network without IPv6 do not count.
    let pools = ipam.config.iter().flatten();
    let pools: Vec<_> = pools
        .filter(|pool| pool.subnet.parse::<ipnet::Ipv6Net>().is_err())
        .collect();
    let [pool] = pools[..] else {
        return if pools.is_empty() {
            Ok(())
        } else {
            Err(invalid("bridge driver supports only one IPv4 subnet"))
        };
    };

    if !pool.subnet.is_empty() {
        let subnet: Ipv4Net = parse("subnet", &pool.subnet)?;
        if subnet.addr() != subnet.network() {
            let message = format!("invalid subnet {subnet}: it should be {}", subnet.trunc());
            return Err(invalid(message));
        }

        requested.subnet = Some(subnet);
    }

    if !pool.ip_range.is_empty() {
        requested.range = Some(parse::<Ipv4Net>("ip-range", &pool.ip_range)?.trunc());
    }

    requested.gateway = parse_addr("gateway", &pool.gateway)?;
    for (name, addr) in pool.auxiliary_addresses.iter().flatten() {
        requested
            .reserved
            .extend(parse_addr("auxiliary address", addr)?.map(|addr| (name.clone(), addr)));
    }

    let Some(subnet) = requested.subnet else {
        let alone = requested.range.is_some()
            || requested.gateway.is_some()
            || !requested.reserved.is_empty();
        return if alone {
            Err(invalid(
                "ip-range, gateway and auxiliary addresses need a subnet: add one",
            ))
        } else {
            Ok(())
        };
    };

    if requested
        .range
        .is_some_and(|range| !subnet.contains(&range))
    {
        return Err(invalid(format!(
            "no matching subnet for range {}",
            pool.ip_range
        )));
    }

    if let Some(gateway) = requested
        .gateway
        .filter(|gateway| !is_host(&subnet, *gateway))
    {
        return Err(invalid(format!("no matching subnet for gateway {gateway}")));
    }

    if let Some(addr) = requested
        .reserved
        .values()
        .find(|addr| !subnet.contains(*addr))
    {
        return Err(invalid(format!(
            "no matching subnet for aux-address {addr}"
        )));
    }

    Ok(())
}

fn read_option(name: &str, value: &str, requested: &mut RequestedBridge) -> Result<(), Failure> {
    let boolean = || {
        boolean::parse(value)
            .ok_or_else(|| invalid(format!("invalid value {value:?} of option {name}")))
    };

    match name {
        OPTION_BRIDGE if value.is_empty() => {}
        OPTION_BRIDGE => {
            let length_ok = (1..=15).contains(&value.len());
            if !length_ok
                || value
                    .contains(|c: char| c == '/' || c.is_whitespace() || c.is_control() || c == '"')
            {
                return Err(invalid(format!(
                    "invalid link name {value:?}: at most 15 characters, no slash or space"
                )));
            }

            requested.link = Some(value.to_owned());
        }
        OPTION_ICC => requested.icc = Some(boolean()?),
        OPTION_MASQUERADE => requested.masquerade = Some(boolean()?),
        OPTION_NO_ADDRESS => requested.has_no_address = boolean()?,
        OPTION_BINDING if value.parse::<std::net::Ipv6Addr>().is_ok() => {
            return Err(invalid(format!(
                "{name} takes only IPv4 addresses: name the address with each port, as in -p [{value}]:8080:80"
            )));
        }
        OPTION_GATEWAY_MODE
            if !["nat", "nat-unprotected", "routed", "isolated"].contains(&value) =>
        {
            return Err(invalid(format!(
                "failed to parse {name} value: {value} (unknown gateway mode {value})"
            )));
        }
        OPTION_BINDING => requested.binding = parse_addr(name, value)?,
        OPTION_MTU => {
            let mtu: u32 = parse("MTU", value)?;
            if mtu != 0 && !(68..=65535).contains(&mtu) {
                return Err(invalid(format!(
                    "invalid MTU {mtu}: must be between 68 and 65535"
                )));
            }

            requested.mtu = Some(mtu).filter(|mtu| *mtu != 0);
        }
        // Like dockerd, ignore options that the driver does not know.
        _ => {}
    }

    Ok(())
}

pub(super) const POOL_OVERLAPS: &str =
    "invalid pool request: Pool overlaps with other one on this address space";

/// Checks that a requested subnet overlaps with no other network. Fails with dockerd's error
/// message.
pub(super) fn check_overlap<'a>(
    subnet: &Ipv4Net,
    networks: impl IntoIterator<Item = &'a LocalNetwork>,
) -> Result<(), Failure> {
    let clash = networks.into_iter().any(|other| {
        other
            .bridge
            .as_ref()
            .is_some_and(|b| overlap(&b.subnet, subnet))
    });

    if clash {
        return Err(Failure::new(ErrorKind::PermissionDenied, POOL_OVERLAPS));
    }

    Ok(())
}

impl RequestedBridge {
    /// Returns the settings of the bridge. The arguments `link` and `mtu` are used if the request
    /// does not contain these settings.
    pub(super) fn bridge(self, subnet: Ipv4Net, link: String, mtu: u32) -> Bridge {
        Bridge {
            link: self.link.unwrap_or(link),
            subnet,
            range: self.range.unwrap_or(subnet),
            range_given: self.range.is_some(),
            subnet_given: self.subnet.is_some(),
            gateway: self.gateway.unwrap_or_else(|| first_host(&subnet)),
            gateway_given: self.gateway.is_some(),
            route_via: self.reserved.get(AUXILIARY_GATEWAY).copied(),
            reserved: self.reserved,
            ipam_options: None,
            mtu: self.mtu.unwrap_or(mtu),
            icc: self.icc.unwrap_or(true),
            masquerade: self.masquerade.unwrap_or(true),
            binding: self.binding.unwrap_or(Ipv4Addr::UNSPECIFIED),
            mtu_given: self.mtu.is_some(),
            has_no_address: self.has_no_address,
        }
    }
}

/// Returns the driver options that Docker shows for the default bridge.
pub(super) fn default_bridge_options(bridge: &Bridge) -> BTreeMap<String, String> {
    [
        (
            "com.docker.network.bridge.default_bridge",
            "true".to_owned(),
        ),
        (OPTION_ICC, bridge.icc.to_string()),
        (OPTION_MASQUERADE, bridge.masquerade.to_string()),
        (OPTION_BINDING, bridge.binding.to_string()),
        (OPTION_BRIDGE, bridge.link.clone()),
        (OPTION_MTU, bridge.mtu.to_string()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}

/// Returns the driver options that Docker shows for the gateway network.
pub(super) fn gateway_options(bridge: &Bridge) -> BTreeMap<String, String> {
    [
        (OPTION_ICC, bridge.icc.to_string()),
        (OPTION_MASQUERADE, bridge.masquerade.to_string()),
        (OPTION_BRIDGE, bridge.link.clone()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::network::{Ipam, IpamPool};

    fn request(pool: IpamPool, options: &[(&str, &str)]) -> NetworkCreate {
        NetworkCreate {
            name: "lan".to_owned(),
            ipam: Some(Ipam {
                config: Some(vec![pool]),
                ..Ipam::default()
            }),
            options: Some(
                options
                    .iter()
                    .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                    .collect(),
            ),
            ..NetworkCreate::default()
        }
    }

    fn pool(subnet: &str, range: &str, gateway: &str) -> IpamPool {
        IpamPool {
            subnet: subnet.to_owned(),
            ip_range: range.to_owned(),
            gateway: gateway.to_owned(),
            auxiliary_addresses: None,
        }
    }

    #[test]
    fn a_full_request_is_read() {
        let options = [
            (OPTION_BRIDGE, "lan0"),
            (OPTION_ICC, "false"),
            (OPTION_MTU, "1400"),
            ("other", "x"),
        ];

        let requested = read_request(&request(
            pool("10.9.0.0/16", "10.9.8.0/24", "10.9.0.254"),
            &options,
        ))
        .unwrap();
        let bridge = requested.bridge("10.9.0.0/16".parse().unwrap(), "br-x".to_owned(), 1500);
        assert_eq!(
            (
                bridge.link.as_str(),
                bridge.icc,
                bridge.mtu,
                bridge.masquerade
            ),
            ("lan0", false, 1400, true)
        );

        assert_eq!(bridge.gateway, Ipv4Addr::new(10, 9, 0, 254));
        assert_eq!(bridge.range, "10.9.8.0/24".parse().unwrap());
    }

    #[test]
    fn wrong_requests_say_what_is_wrong() {
        let cases = [
            (
                request(pool("10.9.0.1/16", "", ""), &[]),
                "it should be 10.9.0.0/16",
            ),
            (
                request(pool("10.9.0.0/16", "10.8.0.0/24", ""), &[]),
                "no matching subnet for range",
            ),
            (
                request(pool("10.9.0.0/16", "", "10.8.0.1"), &[]),
                "no matching subnet for gateway",
            ),
            (
                request(pool("10.9.0.0/16", "", "10.9.0.0"), &[]),
                "no matching subnet for gateway",
            ),
            (request(pool("", "", "10.8.0.1"), &[]), "need a subnet"),
            (
                request(pool("nonsense", "", ""), &[]),
                "invalid subnet: nonsense",
            ),
            (
                request(pool("10.9.0.0/16", "", ""), &[(OPTION_ICC, "maybe")]),
                "maybe",
            ),
            (
                request(
                    pool("10.9.0.0/16", "", ""),
                    &[(OPTION_BRIDGE, "a-name-that-is-too-long")],
                ),
                "at most 15",
            ),
            (
                request(pool("10.9.0.0/16", "", ""), &[(OPTION_MTU, "12")]),
                "between 68",
            ),
            (
                request(pool("", "", ""), &[(OPTION_BINDING, "::1")]),
                "-p [::1]:8080:80",
            ),
            (
                request(pool("", "", ""), &[(OPTION_GATEWAY_MODE, "isolate")]),
                "unknown gateway mode",
            ),
            (NetworkCreate::default(), "name is empty"),
            (
                NetworkCreate {
                    name: " \t".to_owned(),
                    ..NetworkCreate::default()
                },
                "invalid network name: name is empty",
            ),
            (
                NetworkCreate {
                    name: "x".repeat(256),
                    ..NetworkCreate::default()
                },
                "more than 255 bytes",
            ),
            (
                NetworkCreate {
                    name: "host".to_owned(),
                    ..NetworkCreate::default()
                },
                "predefined host network",
            ),
        ];

        for (request, expected) in cases {
            let failure = read_request(&request).unwrap_err();
            assert!(
                failure.message.contains(expected),
                "{} has no {expected:?}",
                failure.message
            );
        }
    }
}
