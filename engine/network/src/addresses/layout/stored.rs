//! The form of a bridge's layout in the file of its network.
//!
//! The fields of the IPv4 subnet are required. A network that has only IPv6 therefore
//! stores a subnet without a free address in their place.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_engine_sys::ip::IpVersion;

use super::{Layout, RequestedSubnet, Subnet};

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    ipv4: Subnet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ipv6: Option<Subnet>,
}

fn placeholder() -> Subnet {
    let net = IpNet::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    RequestedSubnet::any(IpVersion::V4).place(net)
}

pub(crate) fn serialize<S: Serializer>(layout: &Layout, serializer: S) -> Result<S::Ok, S::Error> {
    let stored = Stored {
        ipv4: layout
            .first(IpVersion::V4)
            .cloned()
            .unwrap_or_else(placeholder),
        ipv6: layout.first(IpVersion::V6).cloned(),
    };
    stored.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Layout, D::Error> {
    let Stored { ipv4, ipv6 } = Stored::deserialize(deserializer)?;
    let ipv4 = Some(ipv4).filter(|subnet| *subnet != placeholder());
    Ok(Layout(ipv4.into_iter().chain(ipv6).collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::layout;
    use crate::local::definition::Bridge;

    #[test]
    fn every_bridge_stores_the_fields_of_ipv4() {
        let old = json!({
            "link": "br-1", "subnet": "10.0.0.0/24", "range": "10.0.0.0/24", "range_given": false,
            "subnet_given": true, "gateway": "10.0.0.1", "gateway_given": false, "reserved": {},
            "ipam_options": null, "mtu": 1500, "icc": true, "masquerade": true, "binding": "0.0.0.0",
            "mtu_given": false, "route_via": null,
        });
        let mut bridge: Bridge = serde_json::from_value(old.clone()).unwrap();
        assert_eq!(bridge.layout, layout(&["10.0.0.0/24"]));
        assert_eq!(serde_json::to_value(&bridge).unwrap(), old);

        for (nets, seen) in [
            (&["10.0.0.0/24", "fd00::/64"][..], "10.0.0.0/24"),
            (&["fd00::/64"], "0.0.0.0/32"),
        ] {
            bridge.layout = layout(nets);
            let new = serde_json::to_value(&bridge).unwrap();
            assert_eq!(new["subnet"], seen);
            assert_eq!(serde_json::from_value::<Bridge>(new).unwrap(), bridge);
        }
    }
}
