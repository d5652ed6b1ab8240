//! The periodic comparison of the kernel's state with the wanted state. This file also restores the
//! controller after a restart. When a node is decommissioned, it removes everything that the
//! controller created in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_engine_sys::netlink::link::{self, Link};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, address};
use shoal_engine_sys::netns;
use shoal_engine_sys::nft::{Ruleset, Verified};
use shoal_proto::error::Failure;

use super::cluster::Scope;
use super::core::Core;
use super::dns::forward::{chosen_servers, servers_of};
use super::error::{Collected, NetworkError, Result};
use super::files;
use super::mesh::ROUTER_FILE;
use super::overlay::device::Overlay;
use super::sandbox::{OVERLAY_PREFIX, USER_PREFIX};
use super::state::{LiveSandbox, SandboxKernel, SandboxRecord, State, Target};
use super::types::NetworkStatus;

/// Result of one comparison of the kernel's state with the wanted state.
#[derive(Debug, Default)]
struct Findings {
    /// Whether this is the first comparison of this daemon, which finishes what its predecessor left.
    is_first: bool,
    repaired: u64,
    problems: BTreeSet<String>,
}

impl Findings {
    fn note(&mut self, what: &str, result: Result<usize>) {
        match result {
            Ok(0) => {}
            Ok(count) if self.is_first => {
                tracing::info!(what, count, "restored network settings after the start");
            }
            Ok(count) => {
                tracing::info!(
                    what,
                    count,
                    "repaired network settings that were missing or changed"
                );

                self.repaired += count as u64;
            }
            Err(error) => {
                let message = format!("{what}: {}", Failure::from(error).message);
                self.problems.insert(message);
            }
        }
    }
}

impl Core {
    /// Compares the kernel's state with the wanted state, and repairs differences.
    pub(super) fn resync(&self) -> NetworkStatus {
        let _applying = self.applying.lock();
        self.read_host_servers();
        let mut findings = Findings {
            is_first: !self.has_compared.swap(true, Ordering::Relaxed),
            ..Findings::default()
        };
        findings.note("forwarding", self.ensure_forwarding_if_needed());
        findings.note("bridges", self.resync_links());
        findings.note("cluster networks", self.sync_overlays(Scope::Kernel));
        findings.note("routing mesh", self.sync_ingress().map(usize::from));
        findings.note(
            "ports of the routing mesh",
            self.resync_mesh_ports().map(|()| 0),
        );
        findings.note("rules", self.verify_host_rules());
        findings.note("rules of others", self.accept_in_foreign_chains());
        findings.note(
            "rules of Docker",
            self.check_docker_leftovers(findings.is_first),
        );
        findings.note("DOCKER-USER", self.check_mesh_guard().map(|()| 0));
        findings.note("sandboxes", self.verify_sandboxes());
        if self.cluster_dirty.swap(false, Ordering::AcqRel) {
            let cluster = self.state.lock().cluster.clone();
            findings.note(
                "state",
                cluster.map_or(Ok(0), |cluster| {
                    self.disk.save_cluster(&cluster).map(|()| 0)
                }),
            );
        }

        let repaired = self
            .repaired
            .fetch_add(findings.repaired, Ordering::Relaxed)
            + findings.repaired;

        let mut known = self.problems.lock();
        for problem in findings.problems.difference(&known) {
            tracing::warn!(problem, "could not repair the network, will try again");
        }

        *known = findings.problems;
        NetworkStatus {
            repaired,
            problems: known.clone(),
        }
    }

    /// Reads the host's name servers, which answer queries for names outside Shoal.
    pub(super) fn read_host_servers(&self) {
        let text = files::read(&self.options.resolv_conf);
        let mut servers = chosen_servers(self.options.dns.iter().copied());
        if servers.is_empty() {
            servers = servers_of(&text);
        }

        if **self.host_servers.load() != servers {
            self.host_servers.store(Arc::new(servers));
        }
        self.state.lock().relays_names = files::needs_relay(&files::without_stub(text));
    }

    fn ensure_forwarding_if_needed(&self) -> Result<usize> {
        let needed = self.state.lock().bridges().next().is_some();
        if needed {
            self.ensure_forwarding().map(usize::from)
        } else {
            Ok(0)
        }
    }

    /// Creates missing bridges and their addresses, attaches links to them again, and removes links that belong to no
    /// endpoint.
    fn resync_links(&self) -> Result<usize> {
        let _defining = self.defining.lock();
        // List the links before reading the state. Endpoints and networks are stored before their
        // links are created, so the state then contains the owner of every new link in the list. In
        // the opposite order, a new link could be removed by mistake.
        let links = link::list(&mut self.route.lock())?;
        let addresses = address::list(&mut self.route.lock())?;
        let addresses = BTreeSet::from_iter(addresses.iter().map(|one| (one.link, one.addr)));
        let mut count = 0;
        let missing: Vec<_> = {
            let state = self.state.lock();
            let up = links.iter().filter(|link| link.up);
            let present = BTreeMap::from_iter(up.map(|link| (link.name.as_str(), link)));
            let missing = state.bridges().map(|(_, bridge)| bridge).filter(|bridge| {
                // The address of an administrator's bridge may have changed on purpose.
                let is_whole = |link: &&Link| {
                    link.group != self.group
                        || bridge.has_no_address
                        || addresses.contains(&(link.index, bridge.gateway))
                };
                !present.get(bridge.link.as_str()).is_some_and(is_whole)
            });

            missing.cloned().collect()
        };

        for bridge in &missing {
            count += usize::from(self.ensure_bridge(bridge)?);
        }

        let links = if missing.is_empty() {
            links
        } else {
            link::list(&mut self.route.lock())?
        };

        let requests = {
            let state = self.state.lock();
            let mut requests = misplaced_ports(&state, &links);
            count += requests.len();
            // These links do not count as repairs: the kernel removes the links of a container some time
            // after its end.
            requests.extend(self.garbage(&state, &links));
            requests
        };

        let refusals = self
            .route
            .lock()
            .batch(&requests)
            .into_iter()
            .filter_map(std::result::Result::err);

        match refusals
            .filter(|error| !error.missing())
            .map(NetworkError::from)
            .next()
        {
            Some(error) => Err(error),
            None => Ok(count),
        }
    }

    fn garbage(&self, state: &State, links: &[Link]) -> Vec<shoal_engine_sys::netlink::Request> {
        let mut known: BTreeSet<&str> = state
            .bridges()
            .map(|(_, bridge)| bridge.link.as_str())
            .collect();

        known.extend(
            state
                .records
                .values()
                .flat_map(|record| record.endpoints.iter().map(|e| e.link.as_str())),
        );

        let ingress = self.ingress_link();
        known.insert(&ingress);
        let ours = |link: &&Link| {
            link.group == self.group && matches!(link.kind.as_str(), "veth" | "bridge")
        };

        let unknown = links
            .iter()
            .filter(ours)
            .filter(|link| !known.contains(link.name.as_str()));

        unknown.map(|link| link::delete(link.index)).collect()
    }

    fn verify_host_rules(&self) -> Result<usize> {
        let verified = self.rules.lock().verify()?;
        self.sync_host_rules()?;
        Ok(usize::from(verified == Verified::Repaired))
    }

    fn verify_sandboxes(&self) -> Result<usize> {
        let live: Vec<_> = self
            .state
            .lock()
            .live
            .iter()
            .map(|(id, live)| (id.clone(), Arc::clone(live)))
            .collect();

        let mut count = 0;
        let mut errors = Collected::default();
        for (id, sandbox) in live {
            if let Some(rules) = &mut sandbox.kernel.lock().rules {
                match rules.verify() {
                    Ok(verified) => count += usize::from(verified == Verified::Repaired),
                    Err(error) => errors.note::<(), _>(Err(error)),
                }
            }

            // `verify` restored the rules that were last applied. This call also applies newer
            // rules, in case an earlier attempt to apply them failed.
            errors.note(self.sync_sandbox(&id));
        }

        errors.finish().map(|()| count)
    }

    /// Takes over the networks of an earlier daemon: sandboxes, DNS servers, host ports and overlay
    /// networks.
    ///
    /// The containers continue to run. Errors that concern a single container are only logged.
    pub(super) fn take_over(&self) -> Result<()> {
        self.read_host_servers();
        if let Err(error) = self.show_presence() {
            tracing::warn!(
                error = %Failure::from(error),
                "other daemons on this host may remove unused bridges of this daemon"
            );
        }

        self.ensure_local_networks()?;
        for record in self.disk.load_sandboxes() {
            let id = record.id.clone();
            if let Err(error) = self.take_over_sandbox(record) {
                tracing::warn!(
                    container = id,
                    error = %Failure::from(error),
                    "could not take over the container's network namespace"
                );
            }
        }

        self.adopt_overlays();
        self.take_over_ingress()?;
        self.take_over_names();
        // The companion goes on with the tables of the earlier daemon until all new ones are complete.
        self.adopt_companion();
        let ids: Vec<_> = self.state.lock().live.keys().cloned().collect();
        for id in ids {
            if let Err(error) = self.sync_sandbox(&id).and_then(|()| self.save_sandbox(&id)) {
                tracing::warn!(
                    container = id,
                    error = %Failure::from(error),
                    "could not restore DNS and network rules of the container"
                );
            }
        }

        self.tidy_companion();
        self.sync_host_rules()
    }

    fn take_over_sandbox(&self, record: SandboxRecord) -> Result<()> {
        let path = self.netns_folder().join(&record.id);
        if record.own_namespace {
            if !netns::is_bound(&path) {
                // The namespace is missing because the machine was restarted. So remove the record
                // of the sandbox.
                return self.disk.remove_sandbox(&record.id);
            }

            let what = || format!("open a socket in {}", path.display());
            let namespace = netns::Namespace::open(&path).map_err(NetworkError::io(what()))?;
            let route = namespace
                .enter(|| NetlinkSocket::open(Family::Route))
                .and_then(|opened| opened);
            let route = route.map_err(NetworkError::io(what()))?;
            let kernel = Mutex::new(SandboxKernel {
                route,
                rules: None,
                applied: Default::default(),
                unused: None,
            });

            let live = LiveSandbox { path, kernel };

            self.state
                .lock()
                .live
                .insert(record.id.clone(), Arc::new(live));
        }

        let ports: Vec<_> = record
            .endpoints
            .iter()
            .flat_map(|endpoint| endpoint.info.ports.clone())
            .collect();

        let mut state = self.state.lock();
        state.ports.record(&ports);
        state.records.insert(record.id.clone(), record);
        Ok(())
    }

    fn take_over_names(&self) {
        self.recall_taken_ports();
        let cluster = self.disk.load_cluster();
        let mut state = self.state.lock();
        let ids: Vec<_> = state.networks.keys().cloned().collect();
        ids.iter().for_each(|id| state.rebuild_zone(id));
        let Some(cluster) = cluster else { return };
        let published = cluster.published.values().flat_map(|record| &record.ports);
        for port in published.filter(|port| port.published != 0) {
            if !state
                .taken_before
                .contains_key(&(port.protocol, port.published))
                && state.ports.record_mesh(port.protocol, port.published)
            {
                state.mesh.insert((port.protocol, port.published));
            }
        }

        let ids: Vec<_> = cluster.networks.keys().copied().collect();
        state.cluster = Some(Arc::new(cluster));
        for id in ids {
            state.update_backends(id);
            state.rebuild_zone(&id.to_string());
        }
    }

    /// Destroys all sandboxes except those of the containers in `live`, and removes network
    /// namespaces that belong to no recorded sandbox.
    ///
    /// What cannot be removed is only logged, so that the daemon starts. Other errors are returned together.
    pub(super) fn restore(&self, live: &BTreeSet<String>) -> Result<()> {
        let mut errors = Collected::default();
        let dead: Vec<_> = self
            .state
            .lock()
            .records
            .keys()
            .filter(|id| !live.contains(*id))
            .cloned()
            .collect();

        for id in dead {
            if let Err(error) = self.destroy_sandbox(&id) {
                tracing::warn!(
                    container = id,
                    ?error,
                    "cannot remove the network of a container that has ended"
                );
            }
        }

        for entry in std::fs::read_dir(self.netns_folder())
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            let id = name.strip_prefix(USER_PREFIX).unwrap_or(&name);
            let is_network = name.starts_with(OVERLAY_PREFIX) || name == ROUTER_FILE;
            if !is_network && !self.state.lock().records.contains_key(id) {
                let path = entry.path();
                if let Err(error) = netns::unbind(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot remove an old network namespace");
                }
            }
        }

        let _applying = self.applying.lock();
        errors.note(self.sync_overlays(Scope::Kernel));
        errors.note(self.sync_ingress());
        errors.finish()
    }

    /// Ends the routing of loopback addresses on all bridges. Those of the administrator stay, without the
    /// protection of the rules. A bridge may be missing.
    fn close_loopback(&self) {
        for (_, bridge) in self.named_bridges() {
            drop(self.route_loopback(&bridge.link, false));
        }
    }

    /// Removes the links and the packet filter rules of this daemon from the host.
    fn clear_host(&self, errors: &mut Collected) {
        self.close_loopback();
        errors.note(self.rules.lock().apply(&Ruleset::default()));
        self.clear_foreign_chains(errors);

        match self.route.lock().request(link::delete_group(self.group)) {
            Err(error) if !error.missing() => errors.note::<(), _>(Err(error)),
            _ => {}
        }
    }

    /// Removes links and rules from the host when the daemon stops, unless a container or the cluster still
    /// needs them. The next daemon creates them again.
    pub(super) fn leave_unused_host(&self) -> Result<()> {
        let is_used = {
            let state = self.state.lock();
            // A node that has left its cluster keeps an empty state of it.
            let mut cluster = state.cluster.iter();
            !state.records.is_empty() || cluster.any(|one| !one.networks.is_empty())
        };
        let mut errors = Collected::default();
        if !is_used {
            self.clear_host(&mut errors);
        }
        errors.finish()
    }

    /// Removes everything that this daemon created in the kernel.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub(super) fn purge(&self) -> Result<()> {
        let mut errors = Collected::default();
        errors.note(self.restore(&BTreeSet::new()));
        self.close_mesh_ports();
        self.companion.lock().leave();
        let _applying = self.applying.lock();
        for (_, overlay) in std::mem::take(&mut *self.overlays.lock()) {
            errors.note(Overlay::remove(overlay));
        }

        self.close_loopback();
        {
            let mut state = self.state.lock();
            state.networks.clear();
            state.cluster = None;
            state.mesh.clear();
            state.ports = Default::default();
        }

        errors.note(self.remove_router());
        self.clear_host(&mut errors);
        let folder = self.netns_folder();
        errors.note(
            netns::remove_folder(&folder)
                .map_err(NetworkError::io(format!("remove {}", folder.display()))),
        );

        errors.note(self.disk.remove_transient());
        errors.finish()
    }
}

/// Returns netlink requests for links whose bridge was replaced. The requests attach each link to
/// the new bridge of its network.
fn misplaced_ports(state: &State, links: &[Link]) -> Vec<shoal_engine_sys::netlink::Request> {
    let by_name: BTreeMap<&str, &Link> = links
        .iter()
        .map(|link| (link.name.as_str(), link))
        .collect();
    let find = |name: &str| by_name.get(name).copied();
    let mut requests = Vec::new();
    for endpoint in state.records.values().flat_map(|record| &record.endpoints) {
        let Target::Local(network) = &endpoint.target else {
            continue;
        };

        let bridge = state
            .networks
            .get(network)
            .and_then(|network| network.bridge.as_ref());

        let (Some(bridge), Some(port)) = (bridge, find(&endpoint.link)) else {
            continue;
        };

        let Some(master) = find(&bridge.link).filter(|master| master.index != port.master) else {
            continue;
        };

        requests.push(link::set_master(port.index, master.index));
        if !bridge.icc {
            requests.push(link::set_isolated(&endpoint.link, true));
        }
        if !endpoint.info.ports.is_empty() {
            requests.push(link::set_hairpin(&endpoint.link));
        }
    }

    requests
}

/// Compares the kernel's state with the wanted state at the interval `every`, until the controller
/// is dropped.
pub(super) async fn run(core: Weak<Core>, every: Duration) {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(core) = core.upgrade() else { return };
        if let Err(error) = tokio::task::spawn_blocking(move || core.resync()).await {
            tracing::error!(%error, "the periodic check of the kernel's network settings failed");
        }
    }
}
