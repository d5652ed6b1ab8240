//! The addresses of an endpoint: at most one for each IP version.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip::{self, IpVersion};

/// An address of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointAddress {
    /// The address, with the prefix length of its subnet.
    pub net: IpNet,
    /// Default gateway; `None` on internal networks and on overlay networks.
    pub gateway: Option<IpAddr>,
}

impl EndpointAddress {
    /// Describes an address of `subnet` without a gateway.
    pub fn new(addr: impl Into<IpAddr>, subnet: impl Into<IpNet>) -> Self {
        let addr = addr.into();
        let net = IpNet::new(addr, subnet.into().prefix_len()).unwrap_or_else(|_| addr.into());
        Self { net, gateway: None }
    }

    pub fn version(&self) -> IpVersion {
        IpVersion::of(self.net.addr())
    }
}

/// All addresses of an endpoint. There are none on the networks `host` and `none`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct EndpointAddresses {
    v4: Option<EndpointAddress>,
    v6: Option<EndpointAddress>,
}

impl EndpointAddresses {
    pub fn get(&self, version: IpVersion) -> Option<EndpointAddress> {
        match version {
            IpVersion::V4 => self.v4,
            IpVersion::V6 => self.v6,
        }
    }

    /// Returns the addresses, beginning with that of IPv4.
    pub fn iter(&self) -> impl Iterator<Item = EndpointAddress> + use<> {
        self.v4.into_iter().chain(self.v6)
    }

    /// Returns the addresses without their subnets, beginning with that of IPv4.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.iter().map(|address| address.net.addr())
    }

    pub fn ip(&self, version: IpVersion) -> Option<IpAddr> {
        Some(self.get(version)?.net.addr())
    }

    pub fn ipv4(&self) -> Option<Ipv4Addr> {
        ip::v4(self.ip(IpVersion::V4)?)
    }

    pub fn gateway(&self, version: IpVersion) -> Option<IpAddr> {
        self.get(version)?.gateway
    }

    /// Returns the address to which a published port on `host_ip` leads: the one of the same version, or
    /// else the other one.
    pub fn behind(&self, host_ip: IpAddr) -> Option<IpAddr> {
        self.ip(IpVersion::of(host_ip))
            .or_else(|| self.ips().next())
    }
}

impl FromIterator<EndpointAddress> for EndpointAddresses {
    /// Keeps the last address of each version.
    fn from_iter<T: IntoIterator<Item = EndpointAddress>>(addresses: T) -> Self {
        let mut all = Self::default();
        for address in addresses {
            match address.version() {
                IpVersion::V4 => all.v4 = Some(address),
                IpVersion::V6 => all.v6 = Some(address),
            }
        }
        all
    }
}

/// The form in the records of sandboxes.
#[derive(Serialize, Deserialize)]
struct Stored {
    ip: Option<IpAddr>,
    prefix_len: u8,
    gateway: Option<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ipv6: Option<EndpointAddress>,
}

impl From<Stored> for EndpointAddresses {
    fn from(stored: Stored) -> Self {
        let net = stored
            .ip
            .and_then(|addr| IpNet::new(addr, stored.prefix_len).ok());
        let gateway = stored.gateway;
        let v4 = net.map(|net| EndpointAddress { net, gateway });
        v4.into_iter().chain(stored.ipv6).collect()
    }
}

impl From<EndpointAddresses> for Stored {
    fn from(addresses: EndpointAddresses) -> Self {
        Self {
            ip: addresses.ip(IpVersion::V4),
            prefix_len: addresses.v4.map_or(0, |address| address.net.prefix_len()),
            gateway: addresses.gateway(IpVersion::V4),
            ipv6: addresses.v6,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::types::EndpointInfo;

    #[test]
    fn a_record_of_a_release_without_ipv6_is_read_and_written_unchanged() {
        let old = json!({
            "network_id": "n", "network_name": "lan", "endpoint_id": "e", "interface": "eth0",
            "ip": "172.18.0.2", "prefix_len": 16, "gateway": "172.18.0.1",
            "mac": "02:42:ac:12:00:02", "aliases": [], "dns_names": [], "ports": [],
        });
        let mut info: EndpointInfo = serde_json::from_value(old.clone()).unwrap();
        assert_eq!(info.addresses.ipv4(), Some(Ipv4Addr::new(172, 18, 0, 2)));
        assert_eq!(serde_json::to_value(&info).unwrap(), old);

        let six = EndpointAddress {
            net: "fd00::2/64".parse().unwrap(),
            gateway: None,
        };
        info.addresses = info.addresses.iter().chain([six]).collect();
        let mut new = serde_json::to_value(&info).unwrap();
        assert_eq!(
            serde_json::from_value::<EndpointInfo>(new.clone()).unwrap(),
            info
        );
        new.as_object_mut().unwrap().remove("ipv6");
        assert_eq!(new, old);
    }
}
