//! Definition of a local network, and the checks of a request to create one.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip::IpVersion;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::network::subnets::overlap;
use shoal_proto::syntax::boolean;
use shoal_proto::time::Timestamp;

use super::config_only::Config;
use super::macvlan::Macvlan;
use super::macvlan::parents::Parent;
use crate::addresses::gateway_mode::{GatewayMode, GatewayModes};
use crate::addresses::layout::{self, Layout, RequestedSubnet, read_subnets};
use shoal_model::network::NetworkCreate;
use strum::IntoStaticStr;

/// Name of the network through which containers on overlay networks reach addresses outside the
/// cluster.
pub(crate) const GATEWAY_NETWORK: &str = "docker_gwbridge";
const OPTION_BRIDGE: &str = "com.docker.network.bridge.name";
const OPTION_ICC: &str = "com.docker.network.bridge.enable_icc";
const OPTION_MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const OPTION_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const OPTION_NO_ADDRESS: &str = "com.docker.network.bridge.inhibit_ipv4";
const OPTION_SOURCE_IPV4: &str = "com.docker.network.host_ipv4";
const OPTION_SOURCE_IPV6: &str = "com.docker.network.host_ipv6";
const OPTION_MTU: &str = "com.docker.network.driver.mtu";

/// The driver options that have an effect on a bridge.
pub(crate) const BRIDGE_OPTIONS: &[&str] = &[
    OPTION_BRIDGE,
    OPTION_ICC,
    OPTION_MASQUERADE,
    OPTION_BINDING,
    OPTION_NO_ADDRESS,
    OPTION_SOURCE_IPV4,
    OPTION_SOURCE_IPV6,
    OPTION_MTU,
    "com.docker.network.bridge.gateway_mode_ipv4",
    "com.docker.network.bridge.gateway_mode_ipv6",
];

/// Driver of a local network.
/// The names are those of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub(crate) enum Driver {
    /// Connects containers through a Linux bridge.
    Bridge,
    /// Uses the host's network namespace.
    Host,
    /// Connects containers to the LAN of a host's link.
    Macvlan,
    /// Provides no network.
    Null,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalNetwork {
    /// Id of the network: 64 hexadecimal digits, or the id of the cluster's network for an instance.
    pub id: String,
    pub name: String,
    pub created: Timestamp,
    pub driver: Driver,
    /// The network's bridge; `None` for other drivers.
    pub bridge: Option<Bridge>,
    /// `None` for other drivers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub macvlan: Option<Macvlan>,
    /// `None` unless this is a config-only network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Config>,
    /// Name of the config-only network from which the settings were copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_from: Option<String>,
    /// Whether this is the node's instance of a network of the cluster; see [`crate::cluster::instances`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_instance: bool,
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
pub(crate) struct Bridge {
    /// Name of the bridge's link.
    pub link: String,
    /// At most one subnet for each IP version. The gateways are the addresses of the bridge.
    #[serde(flatten, with = "layout::stored")]
    pub layout: Layout,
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
    /// Whether the IPv4 gateway is the address of another machine, so that the bridge gets none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_address: bool,
    /// Read them with [`LocalNetwork::gateway_mode`].
    #[serde(default, skip_serializing_if = "GatewayModes::is_default")]
    pub gateway_modes: GatewayModes,
}

impl Bridge {
    /// Returns the host address of published ports that name none. `None` means all addresses.
    pub(crate) fn port_address(&self) -> Option<IpAddr> {
        (!self.binding.is_unspecified()).then(|| self.binding.into())
    }
}

impl LocalNetwork {
    /// Returns a network without settings.
    pub(crate) fn new(id: String, name: &str, driver: Driver, created: Timestamp) -> Self {
        Self {
            id,
            name: name.to_owned(),
            created,
            driver,
            bridge: None,
            macvlan: None,
            config: None,
            config_from: None,
            is_instance: false,
            internal: false,
            attachable: false,
            options: BTreeMap::new(),
            labels: BTreeMap::new(),
        }
    }

    /// Returns `None` if the network gives containers no addresses.
    pub(crate) fn layout(&self) -> Option<&Layout> {
        let of_bridge = self.bridge.as_ref().map(|bridge| &bridge.layout);
        of_bridge.or(self.macvlan.as_ref().map(|macvlan| &macvlan.layout))
    }

    /// Returns whether containers can reach anything but each other through the network.
    pub(crate) fn leads_out(&self) -> bool {
        let parent = self.macvlan.as_ref().map(|macvlan| &macvlan.parent);
        !self.internal && !matches!(parent, Some(Parent::Closed { .. }))
    }

    /// Returns whether the network's file lies in the folder `extended`.
    pub(crate) fn is_extended(&self) -> bool {
        self.macvlan.is_some() || self.config.is_some() || self.is_instance
    }

    /// Returns whether the daemon itself creates the network. Such networks cannot be removed.
    pub(crate) fn is_predefined(&self) -> bool {
        matches!(self.name.as_str(), "bridge" | "host" | "none")
    }

    /// Returns how the host treats the network's packets of one IP version.
    pub(crate) fn gateway_mode(&self, version: IpVersion) -> GatewayMode {
        // Earlier releases stored only the options, and ignored all modes but this one.
        let asked = self
            .options
            .get("com.docker.network.bridge.gateway_mode_ipv4");
        if self.internal && version == IpVersion::V4 && asked.is_some_and(|mode| mode == "isolated")
        {
            return GatewayMode::Isolated;
        }
        self.bridge
            .as_ref()
            .map(|bridge| bridge.gateway_modes.get(version))
            .unwrap_or_default()
    }

    /// Returns the host's address with which packets leave the network, if the user has chosen one.
    pub(crate) fn source_address(&self, version: IpVersion) -> Option<IpAddr> {
        let name = match version {
            IpVersion::V4 => OPTION_SOURCE_IPV4,
            IpVersion::V6 => OPTION_SOURCE_IPV6,
        };
        let addr: IpAddr = self.options.get(name)?.parse().ok()?;
        (version.has(addr) && !addr.is_unspecified()).then_some(addr)
    }

    /// Checks that containers may choose the address `wanted` on this network. Another container may
    /// still have it.
    ///
    /// # Errors
    /// The network assigns all addresses itself, or `wanted` is outside of its subnet. The messages
    /// are dockerd's.
    pub(crate) fn check_choice(&self, wanted: IpAddr) -> Result<(), Failure> {
        let Some(layout) = self.layout() else {
            return Ok(());
        };
        if self.is_predefined() {
            return Err(Failure::invalid(
                "user specified IP address is supported on user defined networks only",
            ));
        }
        layout.check_choice(wanted)
    }

    /// Returns whether this is the network `bridge` of a daemon without a default bridge
    /// (`--bridge=none`).
    pub(crate) fn is_absent(&self) -> bool {
        self.name == "bridge" && self.driver == Driver::Null
    }

    /// Returns whether containers on the network have an embedded DNS server. As in Docker, the
    /// default bridge has none.
    pub(crate) fn has_names(&self) -> bool {
        self.layout().is_some() && !self.is_predefined() && self.name != GATEWAY_NETWORK
    }
}

/// Settings that a request contains. Missing settings are chosen later, when the bridge is created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RequestedBridge {
    /// At most one subnet for each IP version.
    pub subnets: Vec<RequestedSubnet>,
    pub gateway_modes: GatewayModes,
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

fn invalid(message: impl Into<String>) -> Failure {
    Failure::invalid(message)
}

fn parse<T: std::str::FromStr>(what: &str, text: &str) -> Result<T, Failure> {
    text.parse()
        .map_err(|_| invalid(format!("invalid {what}: {text}")))
}

/// Checks a request and returns its settings. Conflicts with other networks are checked later.
/// Errors that dockerd also reports have dockerd's messages.
pub(crate) fn read_request(request: &NetworkCreate) -> Result<RequestedBridge, Failure> {
    check_name(&request.name)?;
    let options = request.options.clone().unwrap_or_default();
    let mut requested = RequestedBridge {
        subnets: read_subnets(request)?,
        gateway_modes: GatewayModes::read(&options)?,
        ..RequestedBridge::default()
    };
    for (name, value) in &options {
        read_option(name, value, &mut requested)?;
    }

    for version in IpVersion::BOTH {
        if requested
            .subnets
            .iter()
            .filter(|one| one.version == version)
            .count()
            > 1
        {
            return Err(invalid(format!(
                "bridge driver supports only one {version} subnet"
            )));
        }
        if !request.internal && requested.gateway_modes.get(version) == GatewayMode::Isolated {
            return Err(invalid(
                "gateway mode 'isolated' can only be used for an internal network",
            ));
        }
    }

    // As in dockerd, the containers get all addresses of a /31 or /32 if they cannot reach the host anyway.
    let is_isolated = requested.gateway_modes.get(IpVersion::V4) == GatewayMode::Isolated;
    let is_tiny = |one: &&mut RequestedSubnet| matches!(one.net, Some(IpNet::V4(net)) if net.prefix_len() >= 31);
    if request.internal
        && (is_isolated || requested.has_no_address)
        && let Some(tiny) = requested.subnets.iter_mut().find(is_tiny)
    {
        requested.has_no_address = true;
        tiny.gateway.get_or_insert(Ipv4Addr::UNSPECIFIED.into());
    }

    Ok(requested)
}

/// Longest allowed network name in bytes. The limit keeps a client from filling the daemon's
/// memory.
const LONGEST_NAME: usize = 255;

pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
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
        OPTION_BINDING if value.is_empty() => {}
        OPTION_BINDING => requested.binding = Some(parse(name, value)?),
        OPTION_SOURCE_IPV4 | OPTION_SOURCE_IPV6 if value.is_empty() => {}
        OPTION_SOURCE_IPV4 => drop(parse::<Ipv4Addr>(name, value)?),
        OPTION_SOURCE_IPV6 => drop(parse::<std::net::Ipv6Addr>(name, value)?),
        OPTION_MTU => {
            let mtu: u32 = parse("MTU", value)?;
            if mtu != 0 && !(68..=65535).contains(&mtu) {
                return Err(invalid(format!(
                    "invalid MTU {mtu}: must be between 68 and 65535"
                )));
            }

            requested.mtu = Some(mtu).filter(|mtu| *mtu != 0);
        }
        // Like dockerd, accept options that the driver does not know. They get a warning.
        _ => {}
    }

    Ok(())
}

pub(crate) const POOL_OVERLAPS: &str =
    "invalid pool request: Pool overlaps with other one on this address space";

/// Checks that a requested subnet overlaps with no other network. Fails with dockerd's error
/// message.
pub(crate) fn check_overlap<'a>(
    subnet: &IpNet,
    networks: impl IntoIterator<Item = &'a LocalNetwork>,
) -> Result<(), Failure> {
    let clash = networks.into_iter().any(|other| {
        let mut nets = other.layout().into_iter().flat_map(Layout::nets);
        nets.any(|net| overlap(&net, subnet))
    });

    if clash {
        return Err(Failure::new(ErrorKind::PermissionDenied, POOL_OVERLAPS));
    }

    Ok(())
}

impl RequestedBridge {
    /// Returns the settings of the bridge. The arguments `link` and `mtu` are used if the request
    /// does not contain these settings.
    pub(crate) fn bridge(self, layout: Layout, link: String, mtu: u32) -> Bridge {
        Bridge {
            link: self.link.unwrap_or(link),
            layout,
            gateway_modes: self.gateway_modes,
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
pub(crate) fn default_bridge_options(bridge: &Bridge) -> BTreeMap<String, String> {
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
pub(crate) fn gateway_options(bridge: &Bridge) -> BTreeMap<String, String> {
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
        let subnet = requested.subnets[0]
            .clone()
            .place("10.9.0.0/16".parse().unwrap());
        let bridge = requested.bridge(Layout(vec![subnet.clone()]), "br-x".to_owned(), 1500);
        assert_eq!(
            (
                bridge.link.as_str(),
                bridge.icc,
                bridge.mtu,
                bridge.masquerade
            ),
            ("lan0", false, 1400, true)
        );

        assert_eq!(subnet.gateway, Ipv4Addr::new(10, 9, 0, 254));
        assert_eq!(subnet.range, "10.9.8.0/24".parse().unwrap());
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
                request(
                    pool("", "", ""),
                    &[("com.docker.network.bridge.gateway_mode_ipv6", "isolate")],
                ),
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
