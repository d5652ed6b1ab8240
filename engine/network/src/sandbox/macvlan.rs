//! Connects sandboxes to macvlan networks, and keeps their links.
//!
//! ## Design notes
//! - MAC addresses are random, as in dockerd. Derived ones would repeat on a LAN whose hosts have networks with
//!   the same subnet. A new link therefore announces its addresses.
//! - The lock `defining` is held while a link is created or removed, so that the periodic comparison sees no
//!   half of either.

use std::os::fd::AsFd;

use shoal_engine_sys::netlink::link::stacked::{self, create_macvlan};
use shoal_engine_sys::netlink::link::{self, Link, Mac};
use shoal_engine_sys::netns;
use shoal_proto::error::Failure;

use super::endpoint::add_endpoint;
use crate::addresses::{format_mac, parse_mac};
use crate::error::{Collected, NetworkError, Result};
use crate::local::macvlan::parents::missing;
use crate::local::macvlan::{Macvlan, Mode, with_module};
use crate::state::core::Core;
use crate::state::{Endpoint, LiveSandbox, SandboxRecord, State};
use crate::types::{EndpointInfo, EndpointOptions};

/// Returns the link of an endpoint among the `links` of its sandbox. The container may have changed either its
/// name or its MAC address.
fn find_link<'a>(
    links: &'a [Link],
    record: &SandboxRecord,
    info: &EndpointInfo,
) -> Option<&'a Link> {
    let macvlans = || links.iter().filter(|link| link.kind == "macvlan");
    let is_renamed = |link: &&Link| {
        let mut endpoints = record.endpoints.iter();
        format_mac(link.mac) == info.mac && endpoints.all(|one| one.info.interface != link.name)
    };
    let named = macvlans().find(|link| link.name == info.interface);
    named.or_else(|| macvlans().find(is_renamed))
}

/// Returns a unicast address that no manufacturer assigns.
fn random_mac(random: u64) -> Mac {
    let [first, b, c, d, e, f, ..] = random.to_be_bytes();
    [first & 0xfc | 0x02, b, c, d, e, f]
}

impl State {
    /// Fails if the parent cannot get another link with the address `mac`. The kernel's errors name no cause.
    fn check_parent(&self, macvlan: &Macvlan, mac: &str) -> Result<(), Failure> {
        let parent = macvlan.parent.name();
        for record in self.records.values() {
            for endpoint in &record.endpoints {
                let other = self.macvlan_of(endpoint);
                let Some(other) = other.filter(|other| other.parent.name() == parent) else {
                    continue;
                };

                let user = &record.options.name;
                if [macvlan.mode, other.mode].contains(&Mode::Passthru) {
                    return Err(Failure::conflict(format!(
                        "container {user} uses {parent}, and the mode passthru allows only one container"
                    )));
                }
                if endpoint.info.mac == mac {
                    return Err(Failure::conflict(format!(
                        "container {user} already has the MAC address {mac} on {parent}"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the endpoints of a sandbox on macvlan networks.
    fn macvlan_endpoints(&self, record: &SandboxRecord) -> Vec<(Endpoint, Macvlan)> {
        let with_network = |one: &Endpoint| {
            let macvlan = self.macvlan_of(one)?;
            Some((one.clone(), macvlan.clone()))
        };
        record.endpoints.iter().filter_map(with_network).collect()
    }
}

impl Core {
    /// Connects a sandbox to the macvlan network with the id `network`.
    pub(super) fn attach_macvlan(
        &self,
        id: &str,
        network: &str,
        macvlan: &Macvlan,
        options: &EndpointOptions,
    ) -> Result<EndpointInfo> {
        let defining = self.bridges.defining.lock();
        let parent = self.parent_link(macvlan)?;
        let mac = match options.mac.as_deref().filter(|text| !text.is_empty()) {
            _ if macvlan.mode == Mode::Passthru => parent.mac,
            Some(text) => parse_mac(text)?,
            None => random_mac(self.options.entropy.next_u64()),
        };
        let mac = format_mac(mac);
        let endpoint = {
            let mut state = self.state.lock();
            state.check_parent(macvlan, &mac)?;
            let network = state.network(network)?.clone();
            let options = EndpointOptions {
                mac: Some(mac),
                ..options.clone()
            };
            add_endpoint(
                &mut state,
                id,
                &network,
                &options,
                String::new(),
                self.fresh_id(),
            )?
        };

        let work = || {
            // After a crash, a link without a record would keep its address on the LAN.
            self.save_sandbox(id)?;
            self.plug_macvlan(id, &endpoint, macvlan)?;
            self.apply_link_options(id, &endpoint, options)?;
            self.state.lock().rebuild_zone(network);
            Ok(())
        };
        let plugged = work();
        drop(defining);
        self.detach_on_error(plugged, id, endpoint.info)
    }

    fn parent_link(&self, macvlan: &Macvlan) -> Result<Link> {
        let name = macvlan.parent.name();
        let find = || link::find(&mut self.host.route.lock(), name);
        if let Some(found) = find()? {
            return Ok(found);
        }

        // Containers start before the first periodic comparison.
        let created = self.sync_parents();
        match find()? {
            Some(found) => Ok(found),
            None => Err(created.err().unwrap_or_else(|| missing(name).into())),
        }
    }

    /// Creates and configures the link of an endpoint.
    fn plug_macvlan(&self, id: &str, endpoint: &Endpoint, macvlan: &Macvlan) -> Result<()> {
        let live = self.live(id)?;
        let namespace = live
            .namespace()
            .map_err(NetworkError::io(format!("open {}", live.path.display())))?;
        let name = &endpoint.info.interface;
        let mac = parse_mac(&endpoint.info.mac)?;
        let request = create_macvlan(&stacked::Macvlan {
            name,
            parent: self.parent_link(macvlan)?.index,
            mode: macvlan.mode.into(),
            mac: (macvlan.mode != Mode::Passthru).then_some(mac),
            netns: namespace.as_fd(),
        });
        let created = self.host.route.lock().request(request);
        created.map_err(|error| with_module("macvlan", error))?;

        let announce = || netns::write_setting(&format!("ipv4/conf/{name}/arp_notify"), "1");
        let announced = namespace.enter(announce).and_then(|written| written);
        announced.map_err(NetworkError::io(format!("set arp_notify of link {name}")))?;
        self.configure(id, &live, endpoint)
    }

    /// Removes the link of an endpoint that has left the record of its sandbox, if it is a macvlan link.
    pub(super) fn unplug_macvlan(&self, id: &str, endpoint: &Endpoint) -> Result<()> {
        let state = self.state.lock();
        let sandbox = state
            .live
            .get(id)
            .cloned()
            .zip(state.records.get(id).cloned());
        drop(state);
        sandbox.map_or(Ok(()), |(live, record)| {
            self.unplug_macvlans(&live, &record, std::slice::from_ref(endpoint))
        })
    }

    /// Removes the macvlan links of endpoints that the periodic comparison no longer sees. The kernel would remove
    /// them only some time after the last process of the sandbox, and they would answer on the LAN until then.
    pub(super) fn unplug_macvlans(
        &self,
        live: &LiveSandbox,
        record: &SandboxRecord,
        endpoints: &[Endpoint],
    ) -> Result<()> {
        let is_macvlan = |one: &&Endpoint| one.link.is_empty() && !one.info.interface.is_empty();
        let endpoints = Vec::from_iter(endpoints.iter().filter(is_macvlan));
        if endpoints.is_empty() {
            return Ok(());
        }

        // Wait for a comparison that has still seen the endpoints.
        drop(self.bridges.defining.lock());
        let mut kernel = live.kernel.lock();
        let links = link::list(&mut kernel.route)?;
        let mut errors = Collected::default();
        for found in endpoints
            .iter()
            .filter_map(|one| find_link(&links, record, &one.info))
        {
            errors.note(kernel.route.request(link::delete(found.index)));
        }
        errors.finish()
    }

    /// Creates missing parents, and the links that the kernel has removed with them. Returns the number of repairs.
    pub(crate) fn repair_macvlans(&self, is_first: bool) -> Result<usize> {
        // A daemon that was killed may have left the parent of its last network.
        if !is_first && self.state.lock().macvlans().next().is_none() {
            return Ok(0);
        }

        let _defining = self.bridges.defining.lock();
        let mut count = 0;
        let mut errors = Collected::default();
        errors.note(self.sync_parents().map(|changes| count += changes));
        let ids = Vec::from_iter(self.state.lock().live.keys().cloned());
        for id in ids {
            errors.note(self.repair_links(&id).map(|changes| count += changes));
        }
        errors.finish().map(|()| count)
    }

    fn repair_links(&self, id: &str) -> Result<usize> {
        let (record, live, endpoints) = {
            let state = self.state.lock();
            let Some((record, live)) = state.records.get(id).zip(state.live.get(id)) else {
                return Ok(0);
            };
            let endpoints = state.macvlan_endpoints(record);
            if endpoints.is_empty() {
                return Ok(0);
            }
            (record.clone(), live.clone(), endpoints)
        };

        let links = link::list(&mut live.kernel.lock().route)?;
        let mut count = 0;
        for (endpoint, macvlan) in &endpoints {
            match find_link(&links, &record, &endpoint.info) {
                // Such a container may have switched the link off itself.
                Some(found) if found.up || record.options.creates_links => continue,
                Some(found) => live
                    .kernel
                    .lock()
                    .route
                    .request(link::delete(found.index))?,
                None => {}
            }
            self.plug_macvlan(id, endpoint, macvlan)?;
            count += 1;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_addresses_are_local_and_unicast() {
        assert_eq!(format_mac(random_mac(0)), "02:00:00:00:00:00");
        assert_eq!(format_mac(random_mac(u64::MAX)), "fe:ff:ff:ff:ff:ff");
    }
}
