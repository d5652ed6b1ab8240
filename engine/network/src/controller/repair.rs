//! The periodic comparison of the kernel's state with the wanted state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::link::{self, Link};
use shoal_engine_sys::nft::Verified;
use shoal_proto::error::Failure;

use crate::cluster::Scope;
use crate::dns::files;
use crate::dns::forward::{chosen_servers, servers_of};
use crate::error::{Collected, NetworkError, Result};
use crate::firewalls::wanted;
use crate::host::settings::has_ipv6;
use crate::mesh::{self, way_back};
use crate::state::core::Core;
use crate::state::{SandboxKernel, State, Target};
use crate::types::NetworkStatus;

/// Results of all comparisons since the daemon started.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    has_compared: bool,
    pub status: NetworkStatus,
}

impl Repairs {
    /// Stores the result of a comparison, and logs the problems that are new.
    fn add(&mut self, findings: Findings) -> NetworkStatus {
        for problem in findings.problems.difference(&self.status.problems) {
            tracing::warn!(problem, "could not repair the network, will try again");
        }

        self.has_compared = true;
        self.status.repaired += findings.repaired;
        self.status.problems = findings.problems;
        self.status.clone()
    }
}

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
    pub(crate) fn resync(&self) -> NetworkStatus {
        let _applying = self.applying.lock();
        self.read_host_servers();
        let mut findings = Findings {
            is_first: !self.repairs.lock().has_compared,
            ..Findings::default()
        };
        findings.note(
            "forwarding",
            self.ensure_needed_forwarding().map(usize::from),
        );
        let mut links = Vec::new();
        findings.note("bridges", self.resync_links(&mut links));
        // Every host has `lo`, so the list is empty only if the kernel has refused it.
        if !links.is_empty() {
            let synced = self.firewalls.input.sync(&self.host, &links);
            findings.note("input rules", synced.map(|()| 0));
        }
        findings.note("unused networks", self.remove_idle_instances().map(|()| 0));
        findings.note("macvlan networks", self.repair_macvlans(findings.is_first));
        findings.note("cluster networks", self.sync_overlays(Scope::Kernel));
        findings.note("routing mesh", self.sync_ingress().map(usize::from));
        findings.note(
            "ports of the routing mesh",
            self.sync_mesh_ports().map(|()| 0),
        );
        findings.note("rules", self.verify_host_rules());
        findings.note("rules of others", self.accept_in_foreign_chains());
        findings.note(
            "rules of Docker",
            self.firewalls
                .check_docker_leftovers(&self.host, findings.is_first),
        );
        let bridges = wanted::bridges_beside_mesh(&self.state.lock());
        let checked = self.firewalls.check_mesh_guard(&self.host, bridges);
        findings.note("DOCKER-USER", checked.map(|()| 0));
        findings.note("bandwidth limits", self.repair_shapers());
        findings.note("sandboxes", self.verify_sandboxes());
        findings.note("state", self.save_cluster().map(|()| 0));

        self.repairs.lock().add(findings)
    }

    /// Enables the forwarding that the bridges and the routing mesh need. Returns whether that changed a setting.
    pub(crate) fn ensure_needed_forwarding(&self) -> Result<bool> {
        let mut is_changed = false;
        for version in IpVersion::BOTH {
            let is_needed = self.state.lock().bridges().any(|(network, bridge)| {
                bridge.layout.has(version)
                    && (version == IpVersion::V4 || !network.internal && has_ipv6())
            });
            let is_needed =
                is_needed || !mesh::subnets(&self.host, &self.state.lock(), version).is_empty();
            is_changed |= is_needed && self.host.ensure_forwarding(version)?;
        }
        Ok(is_changed)
    }

    /// Reads the host's name servers, which answer queries for names outside Shoal.
    pub(crate) fn read_host_servers(&self) {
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

    /// Creates missing bridges and their addresses, attaches links to them again, and removes links that belong to no
    /// endpoint. Leaves the host's links in `links`, because a second listing would be slow beside many containers.
    fn resync_links(&self, links: &mut Vec<Link>) -> Result<usize> {
        let _defining = self.bridges.defining.lock();
        // List the links before reading the state. Endpoints and networks are stored before their
        // links are created, so the state then contains the owner of every new link in the list. In
        // the opposite order, a new link could be removed by mistake.
        *links = link::list(&mut self.host.route.lock())?;
        let missing = self.broken_bridges(links)?;
        let mut count = 0;
        for bridge in &missing {
            count += usize::from(self.ensure_bridge(bridge)?);
        }

        if !missing.is_empty() {
            *links = link::list(&mut self.host.route.lock())?;
        }

        let requests = {
            let state = self.state.lock();
            let mut requests = misplaced_ports(&state, links);
            count += requests.len();
            // These links do not count as repairs: the kernel removes the links of a container some time
            // after its end.
            requests.extend(self.garbage(&state, links));
            requests
        };

        let refusals = self
            .host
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

        known.extend(state.macvlans().map(|macvlan| macvlan.parent.name()));
        let ingress = mesh::ingress_link(&self.host);
        known.insert(&ingress);
        let ours = |link: &&Link| {
            link.group == self.host.group && matches!(link.kind.as_str(), "veth" | "bridge")
        };

        let unknown = links
            .iter()
            .filter(ours)
            .filter(|link| !known.contains(link.name.as_str()));

        unknown.map(|link| link::delete(link.index)).collect()
    }

    pub(crate) fn accept_in_foreign_chains(&self) -> Result<usize> {
        let links = || wanted::passing_links(&self.host, &self.state.lock());
        self.firewalls.sync(&self.host, links)
    }

    fn verify_host_rules(&self) -> Result<usize> {
        let verified = self.host.rules.lock().table.verify()?;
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

            {
                let SandboxKernel { route, applied, .. } = &mut *sandbox.kernel.lock();
                errors.note(
                    way_back::sync_routes(route, &applied.ways_back)
                        .map(|changes| count += changes),
                );
            }

            // `verify` restored the rules that were last applied. This call also applies newer
            // rules, in case an earlier attempt to apply them failed.
            errors.note(self.sync_sandbox(&id));
        }

        errors.finish().map(|()| count)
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
            requests.push(link::set_isolated(&endpoint.link));
        }
        if !endpoint.info.ports.is_empty() {
            requests.push(link::set_hairpin(&endpoint.link));
        }
    }

    requests
}

/// A comparison reads all endpoints, so beside many it is followed by a pause of this many times its processor time, up
/// to the limit.
const PAUSE_FACTOR: u32 = 100;
const MANY_ENDPOINTS: usize = 1_000;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Compares the kernel's state with the wanted state at the interval `every`, until the controller is dropped.
pub(crate) async fn run(core: Weak<Core>, every: Duration) {
    loop {
        let began = tokio::time::Instant::now();
        let Some(core) = core.upgrade() else { return };
        let compare = move || {
            let before = processor_time();
            core.resync();
            let took = processor_time().saturating_sub(before);
            let state = core.state.lock();
            match state.derived.values().map(|one| one.by_address.len()).sum() {
                0..MANY_ENDPOINTS => every,
                _ => (took * PAUSE_FACTOR).min(LONGEST_PAUSE),
            }
        };

        let pause = tokio::task::spawn_blocking(compare).await.unwrap_or_else(|error| {
            tracing::error!(%error, "the periodic check of the kernel's network settings failed");
            every
        });
        tokio::time::sleep_until(began + every.max(pause)).await;
    }
}
