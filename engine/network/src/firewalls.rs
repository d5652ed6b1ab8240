//! Lets the packets of containers pass the firewalls of other programs: nftables, `iptables-legacy` and firewalld. Their
//! [`input`] rules decide about published ports.

pub(crate) mod exemption;
pub(crate) mod input;
mod mesh_guard;
mod refusals;
pub(super) mod wanted;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::link;
use shoal_engine_sys::nft::foreign::{self, Links, user_chain};
use shoal_engine_sys::process;

use self::exemption::Exemption;
use self::input::Input;
use super::error::{Collected, NetworkError, Result};
use super::host::Host;
use super::rules::detour::Detour;
use super::rules::firewalld::Firewalld;
use super::rules::legacy;
use super::state::disk::Disk;

/// Name of firewalld's nftables table.
const FIREWALLD_TABLE: &str = "firewalld";

/// Warning about a saved copy of Docker's rules, as `iptables-persistent` loads it.
const LEFTOVERS: &str = "The firewall has rules of a Docker that does not run. They can expose containers \
    or cut them off: remove them, also from the saved rules (see \"Moving from Docker and Swarm\")";

/// Returns whether the host has Docker's rules for published ports.
fn has_docker_rules(host: &Host) -> Result<bool> {
    let in_nftables = foreign::has_chain(host.rules.lock().table.socket(), "nat", "DOCKER");
    Ok(in_nftables || host.enter(|| legacy::has_chain("nat", "DOCKER"))?)
}

/// The daemon's knowledge of the firewalls of other programs.
#[derive(Debug)]
pub(super) struct Firewalls {
    pub input: Input,
    pub exemption: Exemption,
    /// Whether the host had Docker's rules for published ports when the daemon started.
    pub had_docker_rules: bool,
    /// Whether these rules are still there, and Docker has not been seen since.
    has_docker_leftovers: AtomicBool,
    /// The zone of firewalld that contains the links of networks.
    firewalld: Mutex<Firewalld>,
    /// Whether this daemon has updated the firewalls before.
    were_updated: AtomicBool,
    /// Whether the last update was for a host with IPv6 networks.
    has_ipv6_rules: AtomicBool,
    /// Chains of other programs that the log has named as opened for containers.
    opened_chains: Mutex<BTreeSet<String>>,
    /// Whether the chain `DOCKER-USER` leaves out the routing mesh.
    mesh_guard: Mutex<mesh_guard::MeshGuard>,
}

impl Firewalls {
    pub(super) fn new(host: &Host, disk: Disk) -> Result<Self> {
        let had_docker_rules = host.options.rules && has_docker_rules(host)?;
        Ok(Self {
            input: Input::new(host),
            exemption: Exemption::open(disk),
            had_docker_rules,
            has_docker_leftovers: AtomicBool::new(had_docker_rules),
            firewalld: Mutex::default(),
            were_updated: AtomicBool::new(false),
            has_ipv6_rules: AtomicBool::new(false),
            opened_chains: Mutex::default(),
            mesh_guard: Mutex::default(),
        })
    }

    /// Returns `None` if published ports bypass the host's input rules.
    pub(super) fn detour(&self, host: &Host, version: IpVersion) -> Option<Detour> {
        self.input.detour(host, version, self.exemption.ports())
    }

    /// Returns the warning about exempt ports; `None` if no port bypasses a firewall.
    pub(super) fn exemption_warning(&self) -> Option<String> {
        exemption::warning(&self.exemption.ports(), &self.input.firewalls())
    }

    /// Returns the commands that keep the exempt ports open without their exemption.
    pub(super) fn exemption_rules(&self) -> Vec<String> {
        exemption::rules(self.exemption.ports(), &self.input.firewalls())
    }

    /// Returns the warnings that the last checks of the firewalls have left.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let leftovers = self
            .has_docker_leftovers
            .load(Ordering::Relaxed)
            .then_some(LEFTOVERS);
        let open_mesh = self
            .mesh_guard
            .lock()
            .is_missing
            .then_some(mesh_guard::WARNING);
        leftovers.into_iter().chain(open_mesh).collect()
    }

    /// Checks whether Docker's rules are still there without its bridge. Logs this if the check `is_first`.
    pub(super) fn check_docker_leftovers(&self, host: &Host, is_first: bool) -> Result<usize> {
        if !self.has_docker_leftovers.load(Ordering::Relaxed) {
            return Ok(0);
        }

        let has_bridge = link::find(&mut host.route.lock(), "docker0")?.is_some();
        let are_left = !has_bridge && has_docker_rules(host)?;
        self.has_docker_leftovers.store(are_left, Ordering::Relaxed);
        if are_left && is_first {
            tracing::warn!("{LEFTOVERS}");
        }
        Ok(0)
    }

    /// Lets the packets of the `wanted` links pass. Returns the number of changes.
    pub(super) fn sync(&self, host: &Host, wanted: impl FnOnce() -> Links) -> Result<usize> {
        // With this lock, no call removes the rules of a network that a later call knows.
        let mut firewalld = self.firewalld.lock();
        let links = wanted();

        // With its zone, firewalld needs no rules of Shoal. If the zone cannot be changed, the rules may
        // still help.
        let zone = sync_firewalld(host, &mut firewalld, &links.both);
        let skipped = match &zone {
            Ok(Some(_)) => FIREWALLD_TABLE,
            _ => "",
        };

        let changed = foreign::accept_forwarding(&mut host.rules.lock().table, &links, skipped);
        self.name_opened_chains(host);
        let is_first = !self.were_updated.swap(true, Ordering::Relaxed);
        let mut in_iptables = update_iptables(host, IpVersion::V4, &links.ipv4, is_first);
        // A host without IPv6 networks needs one more call, which removes the rules of the last one.
        let had_ipv6 = self
            .has_ipv6_rules
            .swap(!links.ipv6.is_empty(), Ordering::Relaxed);
        if !links.ipv6.is_empty() {
            let more = update_iptables(host, IpVersion::V6, &links.ipv6, !had_ipv6);
            in_iptables = in_iptables.and_then(|count| Ok(count + more?));
        } else if had_ipv6 {
            in_iptables = clear_iptables(host, IpVersion::V6).and(in_iptables);
        }
        Ok(zone?.unwrap_or(0) + changed? + in_iptables?)
    }

    /// Warns once of each chain that may have been written to guard the published ports of dockerd.
    fn name_opened_chains(&self, host: &Host) {
        let chains = foreign::opened_chains(&host.rules.lock().table).clone();
        let mut named = self.opened_chains.lock();
        for chain in chains {
            if named.insert(chain.clone()) {
                tracing::warn!(
                    chain,
                    "added rules that let containers and all published ports pass this firewall chain: \
                     if it accepts all that they need, end it with the rule 'ct state new drop'"
                );
            }
        }
    }

    /// Removes what this daemon has added to the firewalls.
    pub(super) fn clear(&self, host: &Host, errors: &mut Collected) {
        errors.note(input::sync_filters(host, &BTreeSet::new()));
        errors.note(foreign::accept_forwarding(
            &mut host.rules.lock().table,
            &Links::default(),
            "",
        ));
        errors.note(sync_firewalld(
            host,
            &mut self.firewalld.lock(),
            &BTreeSet::new(),
        ));
        for version in IpVersion::BOTH {
            errors.note(clear_iptables(host, version));
        }
    }
}

/// Updates the legacy rules of an IP version, and the jumps to its chain `DOCKER-USER`.
fn update_iptables(
    host: &Host,
    version: IpVersion,
    links: &BTreeSet<String>,
    is_first: bool,
) -> Result<usize> {
    let in_legacy = change_legacy_rules(host, version, |owner| {
        legacy::accept_forwarding(version, owner, links, is_first)
    });
    let connected = connect_user_chain(host, version, is_first);
    Ok(in_legacy? + connected?)
}

/// Undoes [`update_iptables`].
fn clear_iptables(host: &Host, version: IpVersion) -> Result<()> {
    let in_legacy = change_legacy_rules(host, version, |owner| {
        legacy::clear(version, owner).map(|()| 0)
    });
    user_chain::remove_if_unused(&mut host.rules.lock().table, version)?;
    in_legacy.map(drop)
}

/// Makes forwarded packets pass the chain `DOCKER-USER` of nftables. Only hosts whose `iptables` writes to
/// nftables need an empty one.
fn connect_user_chain(host: &Host, version: IpVersion, is_first: bool) -> Result<usize> {
    if !host.writes_rules(version) {
        return Ok(0);
    }

    let creates = process::find_program("iptables").is_some() && !legacy::is_selected();
    Ok(user_chain::connect(
        &mut host.rules.lock().table,
        version,
        creates,
        is_first,
    )?)
}

/// Runs `change` on the host with the name of this daemon's rules.
fn change_legacy_rules(
    host: &Host,
    version: IpVersion,
    change: impl FnOnce(&str) -> io::Result<usize> + Send,
) -> Result<usize> {
    if !host.writes_rules(version) {
        return Ok(0);
    }

    host.enter(|| change(&host.owner))?
        .map_err(NetworkError::io("change the rules of iptables-legacy"))
}

/// Puts the links of networks into firewalld's zone. Returns `None` if firewalld does not run.
fn sync_firewalld(
    host: &Host,
    firewalld: &mut Firewalld,
    links: &BTreeSet<String>,
) -> Result<Option<usize>> {
    let read_table = || {
        let rules = &mut host.rules.lock().table;
        Ok(foreign::table_handle(rules.socket(), FIREWALLD_TABLE)?)
    };

    firewalld.sync(links, read_table)
}
