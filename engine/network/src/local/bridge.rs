//! Creates and removes local networks, and keeps their bridges in the kernel.

mod default;
mod device;
mod plan;
mod subnets;

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{NetlinkSocket, address, link};
use shoal_model::network::NetworkCreate;
use shoal_proto::error::{ErrorKind, Failure};

pub use self::default::{check_default_bridge, check_existing_bridge};
use super::definition::{
    Bridge, Driver, GATEWAY_NETWORK, LocalNetwork, RequestedBridge, gateway_options, read_request,
};
use crate::addresses::layout::RequestedSubnet;
use crate::error::Result;
use crate::host::settings::has_ipv6;
use crate::state::State;
use crate::state::core::Core;

/// Smallest MTU in bytes with which a link has IPv6.
const SMALLEST_IPV6_MTU: u32 = 1280;
const LARGEST_DEFAULT_MTU: u32 = 1500;
/// Description of the links of bridges. Other daemons on the host recognise the bridges by it.
const BRIDGE_ALIAS: &str = "shoal";

/// The daemon's hold on the bridges of local networks.
#[derive(Debug, Default)]
pub(crate) struct Bridges {
    /// Held while a local network is created or removed. Otherwise two new networks could get the same
    /// subnet, and the periodic comparison could mistake a bridge for a missing or forgotten one.
    pub defining: Mutex<()>,
    /// Socket whose port number shows other daemons that this one runs.
    presence: Mutex<Option<NetlinkSocket>>,
}

impl Core {
    /// Loads the local networks, and creates the predefined networks and all bridges that are
    /// missing.
    ///
    /// Fails if the default bridge cannot be created. Errors of other bridges are only logged, and
    /// the periodic comparison tries to create these bridges again.
    pub(crate) fn ensure_local_networks(&self) -> Result<()> {
        let networks = self.disk.load_networks()?;
        self.state.lock().networks = networks
            .into_iter()
            .map(|network| (network.id.clone(), network))
            .collect();

        for (name, driver) in [("host", Driver::Host), ("none", Driver::Null)] {
            if self.state.lock().network(name).is_err() {
                self.insert_network(self.plain(name, driver))?;
            }
        }

        self.ensure_default_bridge()?;
        self.leave_taken_subnets()?;
        for problem in self.ensure_bridges()? {
            tracing::warn!(
                problem,
                "could not create the bridge of a local network, will try again"
            );
        }

        for (name, bridge) in self.named_bridges() {
            self.warn_of_rival(&name, &bridge);
            // The bridge may be older than the daemon's options. A missing one was reported above.
            drop(self.route_loopback_of(&bridge));
        }
        Ok(())
    }

    /// Returns all bridges with the names of their networks.
    pub(crate) fn named_bridges(&self) -> Vec<(String, Bridge)> {
        self.state
            .lock()
            .bridges()
            .map(|(network, bridge)| (network.name.clone(), bridge.clone()))
            .collect()
    }

    fn plain(&self, name: &str, driver: Driver) -> LocalNetwork {
        LocalNetwork::new(self.fresh_id(), name, driver, self.options.clock.now())
    }

    pub(crate) fn insert_network(&self, network: LocalNetwork) -> Result<()> {
        self.disk.save_network(&network)?;
        self.state
            .lock()
            .networks
            .insert(network.id.clone(), network);
        Ok(())
    }

    fn default_mtu(&self) -> Result<u32> {
        let mut route = self.host.route.lock();
        let mut default = address::find_default_route(&mut route, IpVersion::V4)?;
        if default.is_none() && has_ipv6() {
            default = address::find_default_route(&mut route, IpVersion::V6)?;
        }
        let Some(default) = default else {
            return Ok(LARGEST_DEFAULT_MTU);
        };

        let link = link::find_index(&mut route, default.link)?;
        let mtu = link.map_or(LARGEST_DEFAULT_MTU, |link| link.mtu);
        Ok(mtu.min(LARGEST_DEFAULT_MTU))
    }

    /// Gives a new network the bridge that a request describes. Returns a warning for the user.
    pub(crate) fn create_bridge_network(
        &self,
        network: LocalNetwork,
        request: NetworkCreate,
    ) -> Result<Option<String>> {
        let requested = read_request(&request)?;
        let ipam_options = request.ipam.and_then(|ipam| ipam.options);
        let id = self.define(network, requested, ipam_options, None)?;
        let bridge = self.state.lock().network(&id)?.bridge.clone();
        Ok(bridge.and_then(|bridge| self.warn_of_rival(&request.name, &bridge)))
    }

    /// Selects a subnet if the request names none, stores the network, and creates its bridge.
    fn define(
        &self,
        mut network: LocalNetwork,
        requested: RequestedBridge,
        ipam_options: Option<std::collections::BTreeMap<String, String>>,
        link: Option<String>,
    ) -> Result<String> {
        let _defining = self.bridges.defining.lock();
        self.state.lock().check_free(&network)?;

        let link = link.unwrap_or_else(|| format!("br-{}", &network.id[..12]));
        self.check_link(requested.link.as_deref())?;
        let layout = self.place_subnets(&requested.subnets)?;
        let mut bridge = requested.bridge(layout, link, self.default_mtu()?);
        check_ipv6(&bridge)?;
        bridge.ipam_options = ipam_options;
        if network.name == GATEWAY_NETWORK {
            network.options = gateway_options(&bridge);
        }

        let id = network.id.clone();
        network.bridge = Some(bridge.clone());
        let is_forwarded = |version: &IpVersion| {
            bridge.layout.has(*version) && (*version == IpVersion::V4 || !network.internal)
        };
        let forwarded = Vec::from_iter(IpVersion::BOTH.into_iter().filter(is_forwarded));
        self.insert_network(network)?;
        if let Err(error) = forwarded
            .into_iter()
            .try_for_each(|version| self.host.ensure_forwarding(version).map(drop))
            .and_then(|_| self.ensure_bridge(&bridge))
            .and_then(|_| self.sync_host_rules())
            // A bridge of the administrator may have needed no other change.
            .and_then(|()| self.route_loopback_of(&bridge))
        {
            let _ = self.forget_network(&id);
            return Err(error);
        }

        self.update_firewalls();
        Ok(id)
    }

    /// Checks that a requested link name is free, or belongs to a bridge that no other network
    /// uses.
    fn check_link(&self, name: Option<&str>) -> Result<()> {
        let Some(name) = name else { return Ok(()) };
        let taken = self
            .state
            .lock()
            .bridges()
            .find(|(_, bridge)| bridge.link == name)
            .map(|(network, _)| network.name.clone());

        if let Some(other) = taken {
            let message = format!("link {name} already belongs to network {other}");
            return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
        }

        match link::find(&mut self.host.route.lock(), name)? {
            Some(found) if found.kind != "bridge" => Err(Failure::new(
                ErrorKind::PermissionDenied,
                format!("link {name} exists and is not a bridge"),
            )
            .into()),
            _ => Ok(()),
        }
    }

    /// Returns the id of the gateway network, and creates the network if it is missing. Containers
    /// on overlay networks reach addresses outside the cluster through this network.
    pub(crate) fn ensure_gateway_network(&self) -> Result<String> {
        if let Ok(network) = self.state.lock().network(GATEWAY_NETWORK) {
            return Ok(network.id.clone());
        }

        // Without IPv6, the tasks of a node that has only IPv6 addresses would reach nothing.
        let cluster = self.state.lock().cluster.clone();
        let mut subnets = vec![RequestedSubnet::any(IpVersion::V4)];
        if cluster.is_some_and(|cluster| cluster.data_path_addr.is_ipv6()) {
            subnets.push(RequestedSubnet::any(IpVersion::V6));
        }
        let requested = RequestedBridge {
            subnets,
            icc: Some(false),
            ..RequestedBridge::default()
        };

        let link = self.host.link_name("shoal_gwbridge", "gw");
        match self.define(
            self.plain(GATEWAY_NETWORK, Driver::Bridge),
            requested,
            None,
            Some(link),
        ) {
            Ok(id) => Ok(id),
            // This error is expected if a concurrent call has already created the network. Return
            // the id of that network.
            Err(error) => self
                .state
                .lock()
                .network(GATEWAY_NETWORK)
                .map(|network| network.id.clone())
                .map_err(|_| error),
        }
    }

    /// Tells the firewalls of other programs which bridges exist. An error is only logged, because the
    /// periodic comparison tries again, and reports an error that lasts.
    fn update_firewalls(&self) {
        if let Err(error) = self.accept_in_foreign_chains() {
            tracing::warn!(
                error = %Failure::from(error),
                "the host's firewall may refuse the packets of new networks"
            );
        }
    }

    /// Creates or repairs all bridges. Returns a message for each bridge that failed.
    pub(crate) fn ensure_bridges(&self) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let mut is_changed = self.ensure_needed_forwarding().unwrap_or_else(|error| {
            problems.push(Failure::from(error).message);
            false
        });
        for (name, bridge) in self.named_bridges() {
            match self.ensure_bridge(&bridge) {
                Ok(changed) => is_changed |= changed,
                Err(error) => {
                    problems.push(format!("network {name}: {}", Failure::from(error).message));
                }
            }
        }

        if is_changed {
            self.update_firewalls();
        }

        Ok(problems)
    }

    /// Removes a network, and returns its name and id. Predefined networks and networks in use
    /// cannot be removed.
    pub(crate) fn remove_network(&self, wanted: &str) -> Result<(String, String)> {
        // An instance that has just lost its last container would keep its config-only network in use. The
        // periodic comparison reports an error.
        drop(self.remove_idle_instances());
        let _defining = self.bridges.defining.lock();
        let (name, id) = {
            let state = self.state.lock();
            let network = state.own_network(wanted)?;
            if network.is_predefined() {
                let message = format!(
                    "{} is a pre-defined network and cannot be removed",
                    network.name
                );

                return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
            }

            state.check_no_dependent(network)?;
            (network.name.clone(), network.id.clone())
        };

        self.forget_network(&id)?;
        Ok((name, id))
    }

    /// Removes a network without endpoints from the state, the disk and the kernel. The caller holds the lock
    /// `defining`.
    pub(crate) fn forget_network(&self, id: &str) -> Result<()> {
        let mut state = self.state.lock();
        if state.is_used(id) {
            return Err(in_use(&state, state.network(id)?).into());
        }

        let Some(network) = state.networks.remove(id) else {
            return Ok(());
        };

        drop(state);
        if let Err(error) = self.disk.remove_network(&network) {
            self.state.lock().networks.insert(id.to_owned(), network);
            return Err(error);
        }

        Arc::make_mut(&mut self.state.lock().zones).remove(id);
        if let Some(macvlan) = &network.macvlan {
            self.release_parent(&macvlan.parent)?;
        }
        if let Some(bridge) = &network.bridge {
            self.sync_host_rules()?;
            self.delete_link(&bridge.link)?;
            self.update_firewalls();
        }
        Ok(())
    }
}

/// Fails if a new bridge with an IPv6 subnet cannot work.
fn check_ipv6(bridge: &Bridge) -> Result<(), Failure> {
    if !bridge.layout.has(IpVersion::V6) {
        return Ok(());
    }
    check_ipv6_link(bridge.mtu)
}

fn check_ipv6_link(mtu: u32) -> Result<(), Failure> {
    if !has_ipv6() {
        return Err(Failure::invalid(
            "the kernel has no IPv6: leave out the option ipv6, or boot without ipv6.disable=1",
        ));
    }
    if mtu < SMALLEST_IPV6_MTU {
        return Err(Failure::invalid(format!(
            "invalid MTU {mtu}: IPv6 needs at least {SMALLEST_IPV6_MTU}"
        )));
    }
    Ok(())
}

fn in_use(state: &State, network: &LocalNetwork) -> Failure {
    let users: Vec<_> = state
        .on_network(&network.id)
        .map(|(record, endpoint)| {
            let name = if record.options.name.is_empty() {
                &record.id
            } else {
                &record.options.name
            };

            format!(
                "name:\"{name}\" id:\"{}\"",
                endpoint.info.endpoint_id.get(..12).unwrap_or_default()
            )
        })
        .collect();

    let message = format!(
        "error while removing network: network {} has active endpoints ({})",
        network.name,
        users.join(", ")
    );

    Failure::new(ErrorKind::PermissionDenied, message)
}
