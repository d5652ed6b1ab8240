//! Creates and destroys sandboxes, and connects them to networks.
//!
//! A sandbox is the network namespace of a container. A connection to a network consists of an
//! endpoint in the [`State`] and a veth pair in the kernel. The endpoint is stored first, which
//! reserves its address and its ports.

mod addressing;
mod bandwidth;
mod cluster;
mod endpoint;
mod mac;
mod macvlan;
mod publish;
mod rules;
pub(crate) mod shaper;
pub(crate) mod spares;
mod subnets;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::link::{self, Mac, Veth};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_proto::error::{ErrorKind, Failure};

use self::endpoint::{add_endpoint, add_plain_endpoint, dns_names};
use self::shaper::SHAPER_PREFIX;
use self::spares::NewNamespace;
use super::addresses::parse_mac;
use super::error::{Collected, NetworkError, Result};
use super::state::{Endpoint, LiveSandbox, SandboxKernel, SandboxRecord, State, Target};
use super::types::{EndpointInfo, EndpointOptions, Sandbox, SandboxOptions, SandboxUser};
use crate::error::vanished;
use crate::local::definition::{Bridge, GATEWAY_NETWORK};
use crate::state::core::Core;

/// Name prefix of the files to which the namespaces of overlay networks are bound.
pub(super) const OVERLAY_PREFIX: &str = "overlay-";
/// Name prefix of the files to which the user namespaces of sandboxes are bound.
pub(super) const USER_PREFIX: &str = "user-";
const MAX_ID: usize = 128;

fn check_id(id: &str) -> Result<()> {
    let good = !id.is_empty()
        && id.len() <= MAX_ID
        && id
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b));

    let reserved = [".", OVERLAY_PREFIX, USER_PREFIX, SHAPER_PREFIX];
    if !good || reserved.iter().any(|prefix| id.starts_with(prefix)) {
        return Err(Failure::invalid(format!(
            "invalid container id {id:?} for a network namespace"
        ))
        .into());
    }

    Ok(())
}

/// Binds a namespace to a path, and replaces a namespace that an earlier daemon left there.
pub(super) fn rebind(path: &Path, bind: impl Fn(&Path) -> std::io::Result<()>) -> Result<()> {
    let again = |_| netns::unbind(path).and_then(|()| bind(path));
    bind(path)
        .or_else(again)
        .map_err(NetworkError::io(format!("bind {}", path.display())))
}

/// Switches IPv6 on or off for a link of a sandbox, or for its future links if `link` is `default`.
fn set_ipv6(namespace: &netns::Namespace, link: &str, is_on: bool) {
    let setting = format!("ipv6/conf/{link}/disable_ipv6");
    // Kernels without IPv6 do not have this setting.
    let _ = namespace.enter(|| netns::write_setting(&setting, if is_on { "0" } else { "1" }));
}

impl Core {
    /// Switches IPv6 on for the links that the processes of a sandbox will create.
    pub(super) fn expect_links(&self, id: &str) -> Result<()> {
        let live = {
            let mut state = self.state.lock();
            match state.records.get_mut(id) {
                Some(record) if !record.options.creates_links => {
                    record.options.creates_links = true
                }
                _ => return Ok(()),
            }
            state.live.get(id).cloned()
        };
        if let Some(Ok(namespace)) = live.as_ref().map(|live| live.namespace()) {
            set_ipv6(&namespace, "default", true);
        }
        self.save_sandbox(id)
    }

    /// Creates a network namespace with an active loopback link.
    pub(super) fn create_sandbox(
        &self,
        id: &str,
        options: SandboxOptions,
        user: &SandboxUser,
    ) -> Result<Sandbox> {
        check_id(id)?;
        if self.state.lock().records.contains_key(id) {
            return Err(Failure::conflict(format!(
                "container {id} already has a network namespace"
            ))
            .into());
        }

        // The container keeps its `resolv.conf`, and DHCP may have changed the host's file a moment ago.
        self.read_host_servers();
        self.host.prepare_netns_folder()?;
        let path = self.host.netns_folder().join(id);
        let NewNamespace {
            namespace,
            user,
            route,
            netfilter,
            names,
        } = self.fresh_namespace(user)?;
        if options.creates_links {
            set_ipv6(&namespace, "default", true);
        }

        rebind(&path, |path| namespace.bind(path))?;
        let user = user.map(|user| {
            let path = self.user_path(id);
            rebind(&path, |path| user.bind(path)).map(|()| path)
        });

        let user = user
            .transpose()
            .inspect_err(|_| drop(netns::unbind(&path)))?;
        let kernel = Mutex::new(SandboxKernel {
            route,
            rules: None,
            applied: Default::default(),
            balancers: Default::default(),
            routed: Default::default(),
            unused: Some((names, netfilter)),
        });

        let live = LiveSandbox {
            path: path.clone(),
            kernel,
        };

        let record = SandboxRecord {
            id: id.to_owned(),
            own_namespace: true,
            options,
            endpoints: Vec::new(),
            name_ports: None,
            waiting_ports: Vec::new(),
            keeps_off_mesh: true,
            sees_clients: false,
        };

        self.disk.save_sandbox(&record)?;
        let mut state = self.state.lock();
        state.records.insert(id.to_owned(), record);
        state.live.insert(id.to_owned(), Arc::new(live));
        Ok(Sandbox {
            id: id.to_owned(),
            path,
            user,
        })
    }

    /// Returns the path at which the user namespace of a sandbox is bound, if the sandbox has one.
    pub(super) fn user_path(&self, id: &str) -> PathBuf {
        self.host.netns_folder().join(format!("{USER_PREFIX}{id}"))
    }

    /// Connects a sandbox to a local network.
    pub(super) fn attach(
        &self,
        id: &str,
        network: &str,
        options: &EndpointOptions,
    ) -> Result<EndpointInfo> {
        let info = self.attach_local(id, network, options)?;
        match self.finish_attach(id) {
            Ok(()) => Ok(info),
            Err(error) => {
                // The caller asks for its own ports again. Ports that were published before return to
                // the previous endpoint.
                let _ = if info.ports.is_empty() {
                    self.detach(id, &info.network_id).map(drop)
                } else {
                    self.detach_endpoint(id, &info.endpoint_id)
                };
                Err(error)
            }
        }
    }

    /// Updates published ports, DNS, rules and the record of a sandbox after its networks changed.
    fn finish_attach(&self, id: &str) -> Result<()> {
        let moved = self.place_ports(id);
        let mut applied = self.sync_sandbox(id);
        if let (Ok(()), Ok(Some(moved))) = (&applied, &moved) {
            applied = self.announce_ports(moved);
        }
        // Ports may have been closed even if a step has failed.
        let saved = self.save_sandbox(id);
        moved.and(applied).and(saved)
    }

    /// Connects a sandbox to a local network. The caller must call [`Self::finish_attach`]
    /// afterwards.
    fn attach_local(
        &self,
        id: &str,
        network: &str,
        options: &EndpointOptions,
    ) -> Result<EndpointInfo> {
        let macvlan = {
            let state = self.state.lock();
            let found = state.network(network)?;
            found.macvlan.clone().map(|one| (found.id.clone(), one))
        };
        if let Some((network, macvlan)) = macvlan {
            return self.attach_macvlan(id, &network, &macvlan, options);
        }

        let (endpoint, bridge) = self.reserve(id, network, options)?;
        let Some(bridge) = bridge else {
            return Ok(endpoint.info);
        };

        let network_id = endpoint.info.network_id.clone();
        let work = || {
            self.create_link(id, &endpoint, &bridge)?;
            self.apply_link_options(id, &endpoint, options)?;
            self.forget_neighbour(&endpoint);
            self.state.lock().rebuild_zone(&network_id);
            if !endpoint.info.ports.is_empty() {
                self.sync_host_rules()?;
                self.forget_connections(&endpoint.info.ports, &[]);
            }

            Ok(())
        };

        self.detach_on_error(work(), id, endpoint.info)
    }

    /// Returns the endpoint if `result` is `Ok`. Otherwise removes the endpoint and returns the
    /// error.
    fn detach_on_error(
        &self,
        result: Result<()>,
        id: &str,
        endpoint: EndpointInfo,
    ) -> Result<EndpointInfo> {
        match result {
            Ok(()) => Ok(endpoint),
            Err(error) => {
                let _ = self.detach_endpoint(id, &endpoint.endpoint_id);
                Err(error)
            }
        }
    }

    /// Creates an endpoint in the state. This reserves the endpoint's address and ports.
    fn reserve(
        &self,
        id: &str,
        network: &str,
        options: &EndpointOptions,
    ) -> Result<(Endpoint, Option<Bridge>)> {
        let link = self.veth_name();
        let endpoint_id = self.fresh_id();
        self.host.enter(|| {
            let mut state = self.state.lock();
            let network = state.network(network)?.clone();
            if network.config.is_some() {
                let message = "cannot create endpoint on configuration-only network";
                return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
            }
            if network.bridge.is_none() {
                let endpoint = add_plain_endpoint(&mut state, id, &network, endpoint_id)?;
                state.keep_waiting(id, options.ports.clone());
                return Ok((endpoint, None));
            }

            let endpoint = add_endpoint(&mut state, id, &network, options, link, endpoint_id)?;
            Ok((endpoint, network.bridge))
        })?
    }

    /// Creates the veth pair of an endpoint.
    fn create_link(&self, id: &str, endpoint: &Endpoint, bridge: &Bridge) -> Result<()> {
        let live = self.live(id)?;
        let namespace = live
            .namespace()
            .map_err(NetworkError::io(format!("open {}", live.path.display())))?;
        self.plug_into_bridge(endpoint, bridge, &namespace)?;
        self.configure(id, &live, endpoint)
    }

    /// Creates a veth pair from a bridge of the host to the namespace `peer`.
    fn plug_into_bridge(
        &self,
        endpoint: &Endpoint,
        bridge: &Bridge,
        peer: &Namespace,
    ) -> Result<()> {
        let mut route = self.host.route.lock();
        let master = link::find(&mut route, &bridge.link)?
            .ok_or_else(|| vanished(&bridge.link))?
            .index;
        let mac = parse_mac(&endpoint.info.mac)?;
        let veth = veth(endpoint, master, mac, peer, bridge.mtu, self.host.group);
        route.request(link::create_veth(&veth))?;
        if !bridge.icc {
            route.request(link::set_isolated(&endpoint.link))?;
        }
        if !endpoint.info.ports.is_empty() {
            route.request(link::set_hairpin(&endpoint.link))?;
        }
        Ok(())
    }

    /// Applies the link-local addresses and kernel settings that the user requested for the link.
    fn apply_link_options(
        &self,
        id: &str,
        endpoint: &Endpoint,
        options: &EndpointOptions,
    ) -> Result<()> {
        if options.link_local.is_empty() && options.sysctls.is_empty() {
            return Ok(());
        }

        let live = self.live(id)?;
        let name = &endpoint.info.interface;
        if options.link_local.iter().any(|addr| addr.is_ipv6()) {
            addressing::enable_ipv6(&live, name)?;
        }
        {
            let mut kernel = live.kernel.lock();
            let index = link::find(&mut kernel.route, name)?
                .ok_or_else(|| vanished(name))?
                .index;
            for addr in &options.link_local {
                kernel.route.request(address::add(Address {
                    link: index,
                    addr: *addr,
                    prefix_len: if addr.is_ipv4() { 16 } else { 64 },
                }))?;
            }
        }

        let namespace = live
            .namespace()
            .map_err(NetworkError::io(format!("open {}", live.path.display())))?;
        for (path, value) in &options.sysctls {
            let path = format!("/proc/sys/{}", path.replace("IFNAME", name));
            // Files below `/proc/sys/net` contain the settings of the network namespace of the
            // thread that opens them. The file is therefore written by a thread in the container's
            // namespace.
            namespace
                .enter(|| std::fs::write(&path, value))
                .and_then(|written| written)
                .map_err(|error| {
                    Failure::invalid(format!("cannot set {path} to {value:?}: {error}"))
                })?;
        }

        Ok(())
    }

    /// Returns the sandbox of a container.
    pub(super) fn live(&self, id: &str) -> Result<Arc<LiveSandbox>> {
        let state = self.state.lock();
        state
            .live
            .get(id)
            .cloned()
            .ok_or_else(|| super::state::no_sandbox(id).into())
    }

    /// Disconnects a sandbox from a network. `network` is the name or the id of the network. Errors
    /// have dockerd's messages.
    pub(super) fn detach(&self, id: &str, network: &str) -> Result<EndpointInfo> {
        let info = {
            let state = self.state.lock();
            let endpoints = &state.record(id)?.endpoints;
            let all = || endpoints.iter().map(|endpoint| &endpoint.info);
            let wanted = state.network(network).map_or(network, |found| &found.id);
            // The name of an overlay network may begin the id of a local one.
            let named = all().find(|info| info.network_name == network);
            let found = named
                .or_else(|| all().find(|info| info.network_id == wanted))
                .cloned();

            found.ok_or_else(|| {
                let message = format!("container {id} is not connected to network {network}");
                Failure::new(ErrorKind::PermissionDenied, message)
            })?
        };

        self.detach_endpoint(id, &info.endpoint_id)?;
        let idle = self.state.lock().idle_gateway(id, &info.network_id);
        if let Some(idle) = &idle {
            self.detach_endpoint(id, &idle.endpoint_id)?;
        }

        let removed = [&info].into_iter().chain(&idle);
        let ports: Vec<_> = removed.flat_map(|info| info.ports.clone()).collect();
        self.state.lock().ask_again(id, &ports);

        // The container has left the network in any case. Ports that are refused wait for the next change.
        if let Err(error) = self.finish_detach(id, !ports.is_empty()) {
            let error = Failure::from(error).message;
            tracing::warn!(
                container = id,
                error,
                "cannot update a container that has left a network"
            );
        }

        Ok(info)
    }

    /// Gives a sandbox that has left a network another way out, and publishes its ports there.
    fn finish_detach(&self, id: &str, had_ports: bool) -> Result<()> {
        let (lacks_way, has_misplaced_ports) = {
            let state = self.state.lock();
            (state.lacks_way_out(id), state.has_misplaced_ports(id))
        };
        let mut errors = Collected::default();
        if lacks_way {
            let attach = |_id| self.attach_local(id, GATEWAY_NETWORK, &EndpointOptions::default());
            errors.note(self.ensure_gateway_network().and_then(attach).map(drop));
        }
        if lacks_way || had_ports || has_misplaced_ports {
            errors.note(self.finish_attach(id));
        }
        errors.finish()
    }

    /// Removes an endpoint. If a step fails, the remaining steps are still carried out. All errors
    /// are returned together.
    pub(super) fn detach_endpoint(&self, id: &str, endpoint_id: &str) -> Result<()> {
        let mut errors = Collected::default();
        let find = |state: &State| {
            let record = state.records.get(id)?;
            record
                .endpoints
                .iter()
                .find(|endpoint| endpoint.info.endpoint_id == endpoint_id)
                .cloned()
        };

        let Some(endpoint) = find(&self.state.lock()) else {
            return Ok(());
        };

        if !endpoint.link.is_empty() {
            errors.note(self.remove_link(&endpoint));
            self.forget_neighbour(&endpoint);
        }

        let lost_routes = {
            let mut state = self.state.lock();
            let lost_routes = state.versions_through(id, endpoint_id);
            if let Some(record) = state.records.get_mut(id) {
                record
                    .endpoints
                    .retain(|other| other.info.endpoint_id != endpoint_id);
            }

            state.rebuild_zone(&endpoint.info.network_id);
            lost_routes
        };
        errors.note(self.unplug_macvlan(id, &endpoint));

        errors.note(self.sync_shaper(id));
        // Any other route stays, which the container may have set itself, for example into a VPN.
        for version in lost_routes {
            errors.note(self.restore_default_route(id, version));
        }
        errors.note(self.sync_sandbox(id));
        // The companion has closed the ports by now, so that another container can open them.
        self.state.lock().ports.release(&endpoint.info.ports);
        if !endpoint.info.ports.is_empty() {
            errors.note(self.sync_host_rules());
            self.forget_connections(&endpoint.info.ports, &[]);
        }

        errors.note(self.save_sandbox(id));
        errors.finish()
    }

    fn remove_link(&self, endpoint: &Endpoint) -> Result<()> {
        let request = link::delete_by_name(&endpoint.link);
        let result = match &endpoint.target {
            Target::Local(_) => self.host.route.lock().request(request),
            Target::Cluster { network, .. } => match self.overlays.lock().get_mut(network) {
                Some(overlay) => overlay.route.request(request),
                None => Ok(()),
            },
        };

        match result {
            Err(error) if !error.missing() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Disconnects a sandbox from all networks and removes its namespace.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub(super) fn destroy_sandbox(&self, id: &str) -> Result<()> {
        let (live, record) = {
            let mut state = self.state.lock();
            (state.live.remove(id), state.records.get(id).cloned())
        };

        let Some(record) = record else { return Ok(()) };
        let mut errors = Collected::default();
        errors.note(self.shapers.remove(&self.host, &record));
        if let Some(live) = live {
            errors.note(self.unplug_macvlans(&live, &record, &record.endpoints));
        }
        // Links on local networks are not removed here, because the kernel removes them together
        // with the namespace, many at once. Removing one link by request would take 30 ms, and
        // would block all other changes of links for that time. If a process still uses the
        // namespace, the periodic comparison removes the links later.
        for endpoint in record
            .endpoints
            .iter()
            .filter(|endpoint| !endpoint.link.is_empty())
        {
            match &endpoint.target {
                Target::Local(_) if record.own_namespace => self.retire_mac(endpoint),
                // On an overlay network, another container may get the same address immediately.
                // Detach the link from the bridge now, so that it no longer receives packets for
                // that address.
                Target::Cluster { network, .. } if record.own_namespace => {
                    errors.note(self.detach_from_overlay_bridge(*network, &endpoint.link));
                }
                _ => errors.note(self.remove_link(endpoint)),
            }
        }

        let ports = record.ports();

        {
            let mut state = self.state.lock();
            state.records.remove(id);
            for endpoint in &record.endpoints {
                state.rebuild_zone(&endpoint.info.network_id);
            }
        }

        self.leave_companion(id);
        self.state.lock().ports.release(&ports);
        if !ports.is_empty() {
            errors.note(self.sync_host_rules());
            let publishing = record.endpoints.iter().map(|endpoint| &endpoint.info);
            let publishing = publishing.filter(|info| !info.ports.is_empty());
            let former: Vec<_> = publishing.flat_map(|info| info.addresses.ips()).collect();
            self.forget_connections(&ports, &former);
        }

        if record.own_namespace {
            let path = self.host.netns_folder().join(id);
            for path in [path, self.user_path(id)] {
                errors.note(
                    netns::unbind(&path)
                        .map_err(NetworkError::io(format!("unbind {}", path.display()))),
                );
            }
        }

        errors.note(self.disk.remove_sandbox(id));
        errors.finish()
    }

    /// Replaces the aliases that only this container resolves (`--link`). The new aliases take
    /// effect the next time the container is connected to a network.
    pub(super) fn set_links(&self, id: &str, links: BTreeMap<String, String>) {
        if let Some(record) = self.state.lock().records.get_mut(id) {
            record.options.links = links;
        }
    }

    /// Changes the container's name in DNS and in `network inspect`.
    pub(super) fn rename(&self, id: &str, name: &str, hostname: &str) {
        let mut state = self.state.lock();
        let Some(record) = state.records.get_mut(id) else {
            return;
        };

        name.clone_into(&mut record.options.name);
        let renamed = record.clone();
        let mut networks = Vec::new();
        for endpoint in &mut record.endpoints {
            let is_of_task = matches!(endpoint.target, Target::Cluster { task: Some(_), .. });
            if is_of_task || endpoint.info.dns_names.is_empty() {
                continue;
            }

            // The former name stays if it is an alias or the host name, too.
            let options = EndpointOptions {
                aliases: endpoint.info.aliases.clone(),
                hostname: hostname.to_owned(),
                ..EndpointOptions::default()
            };
            endpoint.info.dns_names = dns_names(&renamed, &options);
            networks.push(endpoint.info.network_id.clone());
        }

        networks
            .iter()
            .for_each(|network| state.rebuild_zone(network));
        drop(state);
        self.sync_names();
        if let Err(error) = self.save_sandbox(id) {
            tracing::warn!(
                container = id,
                error = %Failure::from(error),
                "could not store the container's new name, which DNS will lose when the daemon \
                 restarts"
            );
        }
    }
}

fn veth<'a>(
    endpoint: &'a Endpoint,
    master: u32,
    mac: Mac,
    peer: &'a Namespace,
    mtu: u32,
    group: u32,
) -> Veth<'a> {
    Veth {
        name: &endpoint.link,
        master,
        peer_name: &endpoint.info.interface,
        peer_mac: Some(mac),
        peer_netns: peer.as_fd(),
        mtu,
        group,
    }
}
