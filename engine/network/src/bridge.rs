//! Creates and removes local networks, and keeps their bridges in the kernel.

mod subnets;

use std::sync::Arc;

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::link;
use shoal_proto::error::{ErrorKind, Failure};

use super::addresses::{is_host, mac_of, overlap, v4_net};
use super::core::Core;
use super::definition::{
    Bridge, Driver, GATEWAY_NETWORK, LocalNetwork, RequestedBridge, check_overlap,
    default_bridge_options, gateway_options, read_request,
};
use super::error::Result;
use super::state::State;
use shoal_model::network::{NetworkCreate, NetworkCreateResponse};
use shoal_model::options::{DefaultBridge, LocalNetworkOptions};

const LARGEST_DEFAULT_MTU: u32 = 1500;
/// Description of the links of bridges. Other daemons on the host recognise the bridges by it.
const BRIDGE_ALIAS: &str = "shoal";

impl Core {
    /// Loads the local networks, and creates the predefined networks and all bridges that are
    /// missing.
    ///
    /// Fails if the default bridge cannot be created. Errors of other bridges are only logged, and
    /// the periodic comparison tries to create these bridges again.
    pub(super) fn ensure_local_networks(&self) -> Result<()> {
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
            drop(self.route_loopback(&bridge.link, true));
        }
        Ok(())
    }

    /// Returns all bridges with the names of their networks.
    pub(super) fn named_bridges(&self) -> Vec<(String, Bridge)> {
        self.state
            .lock()
            .bridges()
            .map(|(network, bridge)| (network.name.clone(), bridge.clone()))
            .collect()
    }

    fn plain(&self, name: &str, driver: Driver) -> LocalNetwork {
        LocalNetwork {
            id: self.fresh_id(),
            name: name.to_owned(),
            created: self.options.clock.now(),
            driver,
            bridge: None,
            internal: false,
            attachable: false,
            options: Default::default(),
            labels: Default::default(),
        }
    }

    fn insert_network(&self, network: LocalNetwork) -> Result<()> {
        self.disk.save_network(&network)?;
        self.state
            .lock()
            .networks
            .insert(network.id.clone(), network);
        Ok(())
    }

    /// Creates or updates the default network `bridge` from the daemon's options. If an option is
    /// not given, its setting keeps the previous value.
    fn ensure_default_bridge(&self) -> Result<()> {
        let local = &self.options.local;
        let known = self.state.lock().network("bridge").ok().cloned();
        let mut network = known
            .clone()
            .unwrap_or_else(|| self.plain("bridge", Driver::Bridge));
        if local.bridge == DefaultBridge::Absent {
            // With `--bridge=none`, the network `bridge` stays in the list of networks, but
            // containers on it have no connection.
            (network.driver, network.options) = (Driver::Null, Default::default());
            let before = network.bridge.take();
            if self.has_to_stay(before.as_ref())? {
                return Ok(());
            }
            if known.as_ref() != Some(&network) {
                self.insert_network(network)?;
            }

            return before.map_or(Ok(()), |bridge| self.delete_link(&bridge.link));
        }

        let (link, given) = match &local.bridge {
            DefaultBridge::Existing(name) => (name.clone(), Some(self.subnet_of_link(name)?)),
            _ => (self.link_name("shoal0", "sh"), self.options.bip),
        };

        let before = network.bridge.as_ref().filter(|bridge| bridge.link == link);
        let subnet = self.default_subnet(&link, given.or(local.fixed_cidr), before)?;
        let requested = RequestedBridge {
            gateway: given
                .map(|given| given.addr())
                .filter(|addr| *addr != subnet.network()),
            // As in dockerd, a range that is wider than the subnet limits nothing.
            range: local
                .fixed_cidr
                .map(|range| range.trunc())
                .filter(|range| subnet.contains(range)),
            icc: Some(local.icc),
            masquerade: Some(local.masquerade),
            binding: Some(local.binding),
            ..RequestedBridge::default()
        };

        check_default_bridge(&subnet, local)?;
        let mtu = match (local.mtu, before) {
            (Some(mtu), _) => mtu,
            (None, Some(before)) if !before.mtu_given => before.mtu,
            (None, _) => self.default_mtu()?,
        };

        let mut bridge = Bridge {
            route_via: local.default_gateway,
            mtu_given: local.mtu.is_some(),
            ..requested.bridge(subnet, link, mtu)
        };

        let place = |bridge: &Bridge| (bridge.link.clone(), bridge.subnet, bridge.gateway);
        let former = network
            .bridge
            .as_ref()
            .filter(|old| place(old) != place(&bridge));
        if self.has_to_stay(former)?
            && let Some(former) = former
        {
            (bridge.link, bridge.subnet, bridge.gateway) = place(former);
            (bridge.range, bridge.route_via) = (former.range, former.route_via);
        }

        if let Some(former) = former.filter(|former| former.subnet != bridge.subnet) {
            tracing::info!(former = %former.subnet, subnet = %bridge.subnet, "the default bridge has got a new subnet");
        }

        network.driver = Driver::Bridge;
        network.options = default_bridge_options(&bridge);
        network.bridge = Some(bridge);
        if known.as_ref() == Some(&network) {
            Ok(())
        } else {
            self.insert_network(network)
        }
    }

    /// Returns the subnet for the default bridge `link`. `asked` is the one of the options.
    fn default_subnet(
        &self,
        link: &str,
        asked: Option<Ipv4Net>,
        before: Option<&Bridge>,
    ) -> Result<Ipv4Net> {
        match (asked.map(|asked| asked.trunc()), before) {
            (Some(asked), Some(before)) if asked == before.subnet => Ok(asked),
            (Some(asked), _) => check_room(&self.state.lock(), &asked).map(|()| asked),
            (None, Some(before)) if self.keeps_subnet(before)? => Ok(before.subnet),
            // Without a free subnet, for example while a VPN routes all private ranges, the bridge keeps its own.
            (None, Some(before)) => Ok(self.unrouted_subnet(Some(link)).unwrap_or(before.subnet)),
            (None, None) => self.free_subnet(Some(link)),
        }
    }

    /// Returns whether running containers use the former default bridge, and warns of this. They would lose
    /// their gateway.
    fn has_to_stay(&self, former: Option<&Bridge>) -> Result<bool> {
        let Some(former) = former else {
            return Ok(false);
        };

        let links = link::list(&mut self.route.lock())?;
        let bridge = links.iter().find(|link| link.name == former.link);
        let ports = links.iter().filter(|link| {
            link.group == self.group && bridge.is_some_and(|bridge| link.master == bridge.index)
        });
        let containers = ports.count();
        if containers > 0 {
            tracing::warn!(
                containers,
                subnet = %former.subnet,
                "the default bridge keeps its addresses while containers use it: stop them, and restart the daemon"
            );
        }

        Ok(containers > 0)
    }

    /// Returns the address and subnet of an existing bridge that the user created (`--bridge`).
    fn subnet_of_link(&self, name: &str) -> Result<Ipv4Net> {
        let mut route = self.route.lock();
        let Some(found) = link::find(&mut route, name)?.filter(|found| found.kind == "bridge")
        else {
            let message =
                format!("bridge device with non default name {name} must be created manually");
            return Err(Failure::invalid(message).into());
        };

        let addresses = address::list_of(&mut route, IpVersion::V4, found.index)?;
        let nets = addresses.iter().filter_map(|own| v4_net(own.net()));
        // Among several addresses, the range for containers selects one.
        let fixed = self.options.local.fixed_cidr;
        let net = nets.min_by_key(|net| {
            !fixed.is_some_and(|fixed| net.contains(&fixed) || fixed.contains(net))
        });
        Ok(net.ok_or_else(|| {
            Failure::invalid(format!(
                "bridge device {name} has no IPv4 address: assign one to it"
            ))
        })?)
    }

    fn default_mtu(&self) -> Result<u32> {
        let mut route = self.route.lock();
        let Some(default) = address::find_default_route(&mut route, IpVersion::V4)? else {
            return Ok(LARGEST_DEFAULT_MTU);
        };

        let link = link::find_index(&mut route, default.link)?;
        let mtu = link.map_or(LARGEST_DEFAULT_MTU, |link| link.mtu);
        Ok(mtu.min(LARGEST_DEFAULT_MTU))
    }

    /// Creates the network that an API request describes.
    pub(super) fn create_network(&self, request: NetworkCreate) -> Result<NetworkCreateResponse> {
        let mut request = request;
        let defaults = self
            .options
            .local
            .driver_options
            .get("bridge")
            .into_iter()
            .flatten();

        let options = request.options.get_or_insert_default();
        for (name, value) in defaults {
            options.entry(name.clone()).or_insert_with(|| value.clone());
        }

        let requested = read_request(&request)?;
        if !matches!(request.driver.as_str(), "" | "bridge" | "default") {
            return Err(unknown_driver(&request.driver).into());
        }

        let mut network = self.plain(&request.name, Driver::Bridge);
        network.internal = request.internal;
        network.attachable = request.attachable;
        network.options = request.options.unwrap_or_default();
        network.labels = request.labels.unwrap_or_default();
        let ipam_options = request.ipam.and_then(|ipam| ipam.options);
        let id = self.define(network, requested, ipam_options, None)?;
        let bridge = self.state.lock().network(&id)?.bridge.clone();
        let warning = bridge.and_then(|bridge| self.warn_of_rival(&request.name, &bridge));
        Ok(NetworkCreateResponse {
            id,
            warning: warning.unwrap_or_default(),
        })
    }

    /// Selects a subnet if the request names none, stores the network, and creates its bridge.
    fn define(
        &self,
        mut network: LocalNetwork,
        requested: RequestedBridge,
        ipam_options: Option<std::collections::BTreeMap<String, String>>,
        link: Option<String>,
    ) -> Result<String> {
        let _defining = self.defining.lock();
        if self
            .state
            .lock()
            .networks
            .values()
            .any(|other| other.name == network.name)
        {
            let message = format!("network with name {} already exists", network.name);
            return Err(Failure::conflict(message).into());
        }

        let link = link.unwrap_or_else(|| format!("br-{}", &network.id[..12]));
        self.check_link(requested.link.as_deref())?;
        let subnet = match requested.subnet {
            Some(subnet) => {
                check_overlap(&subnet, self.state.lock().networks.values())?;
                self.check_overlays(&subnet)?;
                subnet
            }
            None => self.free_subnet(None)?,
        };

        let mut bridge = requested.bridge(subnet, link, self.default_mtu()?);
        bridge.ipam_options = ipam_options;
        if network.name == GATEWAY_NETWORK {
            network.options = gateway_options(&bridge);
        }

        let id = network.id.clone();
        network.bridge = Some(bridge.clone());
        self.insert_network(network)?;
        if let Err(error) = self
            .ensure_bridge(&bridge)
            .and_then(|_| self.sync_host_rules())
            // A bridge of the administrator may have needed no other change.
            .and_then(|()| self.route_loopback(&bridge.link, true))
        {
            let _ = self.forget_network(&id, &bridge);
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

        match link::find(&mut self.route.lock(), name)? {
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
    pub(super) fn ensure_gateway_network(&self) -> Result<String> {
        if let Ok(network) = self.state.lock().network(GATEWAY_NETWORK) {
            return Ok(network.id.clone());
        }

        let requested = RequestedBridge {
            icc: Some(false),
            ..RequestedBridge::default()
        };

        let link = self.link_name("shoal_gwbridge", "gw");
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

    /// Creates a bridge, or repairs its settings. Returns whether anything was changed.
    pub(super) fn ensure_bridge(&self, bridge: &Bridge) -> Result<bool> {
        let mut changed = self.ensure_forwarding()?;
        let mut route = self.route.lock();
        let found = match link::find(&mut route, &bridge.link)? {
            Some(found) => found,
            None => {
                let mac = mac_of(bridge.gateway);
                route.request(link::create_bridge(
                    &bridge.link,
                    Some(mac),
                    bridge.mtu,
                    self.group,
                ))?;

                changed = true;
                let created = link::find(&mut route, &bridge.link)?
                    .ok_or_else(|| super::overlay::device::vanished(&bridge.link))?;
                route.request(link::set_alias(created.index, BRIDGE_ALIAS))?;
                created
            }
        };

        if found.kind != "bridge" {
            let message = format!("link {} exists and is not a bridge", bridge.link);
            return Err(Failure::conflict(message).into());
        }

        let mut requests = Vec::new();
        if !found.up {
            requests.push(link::set_up(found.index));
        }

        // A bridge of the administrator keeps its settings.
        let is_own = found.group == self.group;
        if found.mtu != bridge.mtu && (is_own || bridge.mtu_given) {
            requests.push(link::set_mtu(found.index, bridge.mtu));
        }

        let own = Address {
            link: found.index,
            addr: bridge.gateway.into(),
            prefix_len: bridge.subnet.prefix_len(),
        };

        let addresses = address::list_of(&mut route, IpVersion::V4, found.index)?;
        if !bridge.has_no_address && !addresses.contains(&own) {
            // The link can still have the address of an earlier default bridge with another subnet.
            // Remove such addresses, but only if the daemon created the link.
            let stale = addresses.iter().filter(|_| is_own);
            requests.extend(stale.map(|address| address::remove(*address)));
            requests.push(address::add(own));
        }

        changed |= !requests.is_empty();
        route
            .batch(&requests)
            .into_iter()
            .collect::<Result<(), _>>()?;

        drop(route);
        if changed {
            self.link_settings(&bridge.link, is_own)?;
        }

        Ok(changed)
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
    pub(super) fn ensure_bridges(&self) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let mut is_changed = false;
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
    pub(super) fn remove_network(&self, wanted: &str) -> Result<(String, String)> {
        let _defining = self.defining.lock();
        let (name, id, bridge) = {
            let state = self.state.lock();
            let network = state.network(wanted)?;
            if network.is_predefined() {
                let message = format!(
                    "{} is a pre-defined network and cannot be removed",
                    network.name
                );

                return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
            }

            if state.is_used(&network.id) {
                return Err(in_use(&state, network).into());
            }

            (
                network.name.clone(),
                network.id.clone(),
                network.bridge.clone(),
            )
        };

        if let Some(bridge) = &bridge {
            self.forget_network(&id, bridge)?;
        }

        Ok((name, id))
    }

    fn forget_network(&self, id: &str, bridge: &Bridge) -> Result<()> {
        {
            let mut state = self.state.lock();
            if state.is_used(id) {
                let network = state.network(id)?;
                return Err(in_use(&state, network).into());
            }

            let Some(network) = state.networks.remove(id) else {
                return Ok(());
            };

            drop(state);
            if let Err(error) = self.disk.remove_network(id) {
                self.state.lock().networks.insert(id.to_owned(), network);
                return Err(error);
            }

            Arc::make_mut(&mut self.state.lock().zones).remove(id);
        }

        self.sync_host_rules()?;
        self.delete_link(&bridge.link)?;
        self.update_firewalls();
        Ok(())
    }

    /// Removes the bridge `name` if this daemon created it. Otherwise only ends its routing of loopback addresses.
    fn delete_link(&self, name: &str) -> Result<()> {
        let mut route = self.route.lock();
        match link::find(&mut route, name)? {
            Some(found) if found.group == self.group => {
                match route.request(link::delete(found.index)) {
                    Err(error) if !error.missing() => Err(error.into()),
                    _ => Ok(()),
                }
            }
            Some(found) if found.kind == "bridge" => self.route_loopback(name, false),
            _ => Ok(()),
        }
    }
}

/// Fails if a new subnet of the default bridge overlaps that of another network.
fn check_room(state: &State, subnet: &Ipv4Net) -> Result<()> {
    let mut others = state
        .bridges()
        .filter(|(network, _)| !network.is_predefined());
    match others.find(|(_, bridge)| overlap(&bridge.subnet, subnet)) {
        Some((network, bridge)) => Err(Failure::invalid(format!(
            "the subnet {subnet} of the default bridge overlaps {} of network {}: choose another one, or start \
             with the former options and remove that network",
            bridge.subnet, network.name
        ))
        .into()),
        None => Ok(()),
    }
}

/// Checks that `fixed-cidr` and `default-gateway` suit the subnet of the default bridge.
///
/// # Errors
/// One of them lies outside of the subnet.
pub fn check_default_bridge(subnet: &Ipv4Net, local: &LocalNetworkOptions) -> Result<(), Failure> {
    if let Some(fixed) = local
        .fixed_cidr
        .filter(|fixed| !subnet.contains(&fixed.trunc()) && !fixed.contains(subnet))
    {
        let text = format!(
            "no matching subnet for range {fixed}: fixed-cidr must lie in {subnet}, which bip sets"
        );
        return Err(Failure::invalid(text));
    }

    match local
        .default_gateway
        .filter(|gateway| !is_host(subnet, *gateway))
    {
        Some(gateway) => Err(Failure::invalid(format!(
            "no matching subnet for gateway {gateway}"
        ))),
        None => Ok(()),
    }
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

fn unknown_driver(driver: &str) -> Failure {
    match driver {
        "host" | "null" => Failure::new(
            ErrorKind::PermissionDenied,
            format!("only one instance of \"{driver}\" network is allowed"),
        ),
        "overlay" => Failure::unavailable(
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" \
             to connect this node to swarm and try again.",
        ),
        other => Failure::not_found(format!(
            "could not find plugin {other} in v1 plugin registry: plugin not found; Shoal supports \
             the network drivers bridge and overlay, and --network host"
        )),
    }
}
