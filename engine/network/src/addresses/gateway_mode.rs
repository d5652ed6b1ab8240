//! The gateway modes of a bridge, which say how the host passes packets between the network and the outside.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip::IpVersion;
use shoal_proto::error::Failure;
use strum::EnumString;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum GatewayMode {
    /// The outside knows only the host's addresses, and reaches only published ports.
    #[default]
    Nat,
    /// As `Nat`, but a machine with a route to the network reaches all ports.
    NatUnprotected,
    /// The outside knows the containers' addresses, and reaches the published ports there.
    Routed,
    /// An internal network is also cut off from the host.
    Isolated,
}

/// The modes of IPv4 and of IPv6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GatewayModes {
    ipv4: GatewayMode,
    ipv6: GatewayMode,
}

impl GatewayModes {
    /// Reads the driver options of a network. Errors have dockerd's message.
    pub(crate) fn read(options: &BTreeMap<String, String>) -> Result<Self, Failure> {
        let read = |name: &str| {
            let value = options.get(name).map_or("nat", String::as_str);
            value.parse().map_err(|_| {
                Failure::invalid(format!(
                    "failed to parse {name} value: {value} (unknown gateway mode {value})"
                ))
            })
        };
        Ok(Self {
            ipv4: read("com.docker.network.bridge.gateway_mode_ipv4")?,
            ipv6: read("com.docker.network.bridge.gateway_mode_ipv6")?,
        })
    }

    pub(crate) fn get(self, version: IpVersion) -> GatewayMode {
        match version {
            IpVersion::V4 => self.ipv4,
            IpVersion::V6 => self.ipv6,
        }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
