//! Selects the MAC addresses of endpoints on local networks.
//!
//! ## Design notes
//! An endpoint's MAC address usually follows from its IP address, so the neighbour tables of the other containers
//! stay valid when the IP address changes hands. Users may choose another one. Tools that recreate a container
//! do so, too: they copy the MAC address that followed from its former IP address.
//!
//! An IPv6 address is assigned independently, so it may come back with another MAC address.

use std::net::{IpAddr, Ipv4Addr};

use shoal_engine_sys::netlink::link::{self, Mac};
use shoal_engine_sys::netlink::{NetlinkSocket, neighbour};

use crate::addresses::{format_mac, last_bytes, mac_of, parse_mac};
use crate::error::Result;
use crate::state::core::Core;
use crate::state::{Endpoint, State};
use crate::types::EndpointInfo;
use crate::types::endpoint_addresses::EndpointAddresses;

/// Returns whether the endpoint has the MAC address that follows from its IPv4 address.
fn is_derived(info: &EndpointInfo) -> bool {
    info.addresses
        .ipv4()
        .is_some_and(|addr| format_mac(mac_of(addr)) == info.mac)
}

/// Returns the addresses of an endpoint whose next owner may have another MAC address.
fn unsteady_addresses(info: &EndpointInfo) -> Vec<IpAddr> {
    info.addresses
        .ips()
        .filter(|addr| addr.is_ipv6() || !is_derived(info))
        .collect()
}

/// Returns the MAC address of a new endpoint with these `addresses`, beside the `others` on its network.
/// Two endpoints get the same one only if both have asked for it, and it does not look like a copied one.
pub(super) fn choose<'a>(
    others: impl Iterator<Item = &'a EndpointInfo>,
    addresses: &EndpointAddresses,
    wanted: Option<&str>,
) -> Result<Mac> {
    let addr = addresses
        .ips()
        .next()
        .map_or(Ipv4Addr::UNSPECIFIED, last_bytes);
    let others: Vec<_> = others.collect();
    // `derived` selects whether the owner has the address because of its IP address, or has asked for it.
    let is_taken = |mac: Mac, derived: bool| {
        let text = format_mac(mac);
        let mut owners = others.iter().filter(|info| info.mac == text);
        owners.any(|info| is_derived(info) == derived)
    };
    if let Some(wanted) = wanted.filter(|text| !text.is_empty()) {
        let mac = parse_mac(wanted)?;
        // Two containers that had the same IP address at different times bring the same copy.
        let is_copy = mac[0] == mac_of(addr)[0] && mac[2] == addr.octets()[0];
        let is_used = is_taken(mac, true) || is_copy && is_taken(mac, false);
        if !is_used {
            return Ok(mac);
        }
        tracing::warn!(mac = wanted, %addr, "another container has the requested MAC address; using a free one");
    }

    let mut mac = mac_of(addr);
    for _ in 0..u8::MAX {
        if !is_taken(mac, false) {
            break;
        }
        mac[1] = mac[1].wrapping_add(1);
    }

    Ok(mac)
}

impl Core {
    /// Ends the use of an unusual MAC address whose link stays until the kernel has removed its namespace.
    pub(super) fn retire_mac(&self, endpoint: &Endpoint) {
        if !unsteady_addresses(&endpoint.info).is_empty() {
            // The link may be gone already.
            let _ = self
                .host
                .route
                .lock()
                .request(link::take_off(&endpoint.link));
            self.forget_neighbour(endpoint);
        }
    }

    /// Ends the use of all MAC addresses of a sandbox on local networks. Other exits leave this to the kernel.
    pub(crate) fn unplug(&self, id: &str) {
        let record = self.state.lock().records.get(id).cloned();
        for endpoint in record.iter().flat_map(|record| &record.endpoints) {
            // The link may be gone already, or belong to an overlay network.
            let _ = self
                .host
                .route
                .lock()
                .request(link::take_off(&endpoint.link));
        }
    }

    /// Lets the host and the containers on the endpoint's network ask for its MAC address again, unless that is
    /// the usual one. Has to be called when the endpoint comes and when it goes.
    pub(super) fn forget_neighbour(&self, endpoint: &Endpoint) {
        let info = &endpoint.info;
        let addresses = unsteady_addresses(info);
        if addresses.is_empty() {
            return;
        }
        // Most tables have no such entry. One that cannot be removed expires within a minute.
        let forget = |route: &mut NetlinkSocket, name: &str| {
            if let Ok(Some(found)) = link::find(route, name) {
                for addr in &addresses {
                    let _ = route.request(neighbour::remove(found.index, *addr));
                }
            }
        };

        let state = self.state.lock();
        let bridge = bridge_link(&state, &info.network_id);
        let sandboxes: Vec<_> = state
            .on_network(&info.network_id)
            .filter_map(|(record, other)| {
                Some((
                    state.live.get(&record.id)?.clone(),
                    other.info.interface.clone(),
                ))
            })
            .collect();
        drop(state);
        if let Some(bridge) = bridge {
            forget(&mut self.host.route.lock(), &bridge);
        }
        for (live, interface) in sandboxes {
            forget(&mut live.kernel.lock().route, &interface);
        }
    }
}

fn bridge_link(state: &State, network: &str) -> Option<String> {
    Some(state.networks.get(network)?.bridge.as_ref()?.link.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_copies_of_an_address_do_not_meet() {
        let addresses = |last| {
            let addr = IpAddr::from([172, 30, 1, last]);
            EndpointAddresses::from_iter([crate::EndpointAddress::new(addr, addr)])
        };
        let beside_holder = |mac: &str| {
            let holder = EndpointInfo {
                addresses: addresses(4),
                mac: mac.to_owned(),
                ..EndpointInfo::default()
            };
            format_mac(choose([&holder].into_iter(), &addresses(5), Some(mac)).unwrap())
        };
        assert_eq!(beside_holder("02:42:ac:1e:01:03"), "02:42:ac:1e:01:05");
        assert_eq!(beside_holder("00:00:5e:00:01:01"), "00:00:5e:00:01:01");
    }
}
