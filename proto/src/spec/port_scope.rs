//! A choice among the addresses of a node, for a published port.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The kernel refuses longer names of interfaces.
const LONGEST_INTERFACE: usize = 15;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortScope {
    /// The node's addresses in this subnet.
    Subnet(IpNet),
    /// The addresses of the node's interface with this name.
    Interface(String),
}

impl PortScope {
    /// Parses a subnet, an address or the name of an interface. A name begins with a letter, so that a
    /// mistyped address is not taken for one.
    pub fn parse(text: &str) -> Option<Self> {
        let text = if text == "localhost" {
            "127.0.0.1"
        } else {
            text
        };
        if let Ok(subnet) = text.parse::<IpNet>() {
            return Some(Self::Subnet(subnet.trunc()));
        }
        if let Ok(addr) = text.parse::<IpAddr>() {
            return (!addr.is_unspecified()).then(|| Self::Subnet(addr.into()));
        }

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_name = text.len() <= LONGEST_INTERFACE
            && text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.bytes().all(is_allowed);
        is_name.then(|| Self::Interface(text.to_owned()))
    }
}

impl fmt::Display for PortScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subnet(one) if one.prefix_len() == one.max_prefix_len() => one.addr().fmt(f),
            Self::Subnet(subnet) => subnet.fmt(f),
            Self::Interface(name) => f.write_str(name),
        }
    }
}
