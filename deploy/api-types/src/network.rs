//! Types of networks. Tasks contain a [`Network`]. The `/networks` routes use the engine's types.

use serde::{Deserialize, Serialize};
pub use shoal_model::network::{
    ConfigReference as NetworkReference, Ipam, IpamPool, NetworkConnect, NetworkCreate,
    NetworkCreateResponse, NetworkDisconnect,
};
pub use shoal_model::{EndpointIpamConfig, EndpointSettings};

use super::{Driver, Labels, ObjectMeta, is_default};

/// Shoal's own: the published ports that bypass the firewall of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortExemption {
    /// Names such as `80/tcp`.
    pub ports: Vec<String>,
    /// The commands that would keep the ports open without the exemption.
    pub rules: Vec<String>,
}

/// The members of a network in `/networks` that clients read, in any version of the API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSummary {
    pub id: String,
    pub name: String,
    pub created: String,
    pub scope: String,
    pub driver: String,
    /// `None` from an older dockerd, whose networks all have IPv4.
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    pub internal: bool,
    /// `None` from dockerd for a network of the cluster without labels.
    pub labels: Option<Labels>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(flatten)]
    pub meta: ObjectMeta,
    pub spec: NetworkSpec,
    pub driver_state: Driver,
    #[serde(rename = "IPAMOptions", skip_serializing_if = "Option::is_none")]
    pub ipam_options: Option<IpamOptions>,
}

#[serde_with::apply(bool => #[serde(skip_serializing_if = "is_default")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSpec {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub labels: Labels,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver_configuration: Option<Driver>,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    #[serde(rename = "IPAMOptions", skip_serializing_if = "Option::is_none")]
    pub ipam_options: Option<IpamOptions>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub scope: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamOptions {
    pub driver: Driver,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub configs: Vec<IpamConfig>,
}

#[serde_with::apply(String => #[serde(skip_serializing_if = "String::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamConfig {
    pub subnet: String,
    pub range: String,
    pub gateway: String,
}
