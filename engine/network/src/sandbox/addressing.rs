//! Gives the links in a sandbox their addresses, and the sandbox a default route for each IP version.

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::link;
use shoal_engine_sys::netns;

use super::set_ipv6;
use crate::error::{NetworkError, Result, vanished};
use crate::state::core::Core;
use crate::state::{Endpoint, LiveSandbox, State};

/// Settings of a link with IPv6, in the order in which they are written. The link-local address is usable at once,
/// and the link announces its addresses when it comes up, because they may have had another MAC address before.
const IPV6_SETTINGS: [(&str, &str); 3] = [
    ("accept_dad", "0"),
    ("ndisc_notify", "1"),
    ("disable_ipv6", "0"),
];

/// Switches IPv6 on for a link of a sandbox.
pub(super) fn enable_ipv6(live: &LiveSandbox, link: &str) -> Result<()> {
    let write = |(name, value): &(&str, &str)| {
        netns::write_setting(&format!("ipv6/conf/{link}/{name}"), value)
    };
    live.namespace()
        .and_then(|namespace| namespace.enter(|| IPV6_SETTINGS.iter().try_for_each(write))?)
        .map_err(NetworkError::io(format!(
            "enable IPv6 on link {link} of the container"
        )))
}

impl State {
    /// Returns the IP versions whose default route in the sandbox `id` uses this endpoint.
    pub(super) fn versions_through(&self, id: &str, endpoint_id: &str) -> Vec<IpVersion> {
        let is_chosen = |version: &IpVersion| {
            let chosen = self
                .records
                .get(id)
                .and_then(|record| self.gateway_of(record, *version));
            chosen.is_some_and(|chosen| chosen.info.endpoint_id == endpoint_id)
        };
        IpVersion::BOTH.into_iter().filter(is_chosen).collect()
    }
}

impl Core {
    /// Configures the link in the sandbox. Sets the addresses, and the default routes that use this endpoint.
    pub(super) fn configure(
        &self,
        id: &str,
        live: &LiveSandbox,
        endpoint: &Endpoint,
    ) -> Result<()> {
        // The link is still down, so no packet escapes the limit.
        self.sync_shaper(id)?;

        let (versions, creates_links) = {
            let state = self.state.lock();
            let creates_links = state
                .record(id)
                .is_ok_and(|record| record.options.creates_links);
            (
                state.versions_through(id, &endpoint.info.endpoint_id),
                creates_links,
            )
        };

        let name = &endpoint.info.interface;
        let addresses = endpoint.info.addresses;
        if addresses.get(IpVersion::V6).is_some() {
            enable_ipv6(live, name)?;
        } else if creates_links && let Ok(namespace) = live.namespace() {
            set_ipv6(&namespace, name, false);
        }

        let mut kernel = live.kernel.lock();
        let index = link::find(&mut kernel.route, name)?
            .ok_or_else(|| vanished(name))?
            .index;
        let add = |net: IpNet| address::add(Address::new(index, net));
        let gateways = versions
            .into_iter()
            .filter_map(|version| addresses.gateway(version));
        let mut requests = Vec::from_iter(addresses.iter().map(|own| add(own.net)));
        requests.push(link::set_up(index));
        requests.extend(
            gateways.map(|gateway| address::put_route(address::default_route(gateway, index))),
        );
        Ok(kernel
            .route
            .batch(&requests)
            .into_iter()
            .collect::<Result<(), _>>()?)
    }

    /// Sets a new default route after the endpoint of the previous one was removed.
    pub(super) fn restore_default_route(&self, id: &str, version: IpVersion) -> Result<()> {
        let chosen = {
            let state = self.state.lock();
            let record = state.records.get(id).filter(|record| record.own_namespace);
            let endpoint = record.and_then(|record| state.gateway_of(record, version));
            endpoint.map(|one| {
                (
                    one.info.addresses.gateway(version),
                    one.info.interface.clone(),
                )
            })
        };
        let (Some((Some(gateway), name)), Ok(live)) = (chosen, self.live(id)) else {
            return Ok(());
        };

        let mut kernel = live.kernel.lock();
        let index = link::find(&mut kernel.route, &name)?
            .ok_or_else(|| vanished(&name))?
            .index;
        Ok(kernel
            .route
            .request(address::put_route(address::default_route(gateway, index)))?)
    }
}
