//! Finds the host's input rules, and keeps the filters that end the [`detour`] of published ports.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address;
use shoal_engine_sys::netlink::link::{LOOPBACK, Link};
use shoal_engine_sys::netlink::traffic::{self, MarkFilters};
use shoal_engine_sys::nft::foreign;
use shoal_proto::error::Failure;
use shoal_proto::spec::Protocol;

use crate::error::{NetworkError, Result};
use crate::host::Host;
use crate::rules::detour::{self, Detour};
use crate::rules::legacy;

/// A program whose rules may refuse input.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Firewall {
    Ufw,
    Firewalld,
    /// The name of the command.
    Iptables(&'static str),
    /// Family, table and name of a chain.
    Nftables(String),
}

impl Firewall {
    fn of_chain(chain: String) -> Self {
        match chain.as_str() {
            "ip filter INPUT" => Self::Iptables("iptables"),
            "ip6 filter INPUT" => Self::Iptables("ip6tables"),
            name if name.starts_with("inet firewalld ") => Self::Firewalld,
            _ => Self::Nftables(chain),
        }
    }

    /// Returns the command that opens a port for everybody.
    pub(super) fn allow(&self, protocol: Protocol, port: u16) -> String {
        let protocol = protocol.into_str();
        match self {
            Self::Ufw => format!("ufw allow {port}/{protocol}"),
            Self::Firewalld => {
                let add = format!("firewall-cmd --add-port={port}/{protocol}");
                format!("{add} && {add} --permanent")
            }
            Self::Iptables(command) => {
                format!("{command} -I INPUT -p {protocol} --dport {port} -j ACCEPT")
            }
            Self::Nftables(chain) => {
                format!("nft insert rule {chain} {protocol} dport {port} accept")
            }
        }
    }
}

/// The way of published ports through the host's input rules.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// Whether the input rules decide about published ports.
    is_on: bool,
    /// Whether the kernel has the modules for the detour.
    has_modules: bool,
    /// For IPv4 and for IPv6, the links to which a copy can return, with their marks.
    links: Mutex<[BTreeMap<String, u32>; 2]>,
    firewalls: Mutex<BTreeSet<Firewall>>,
    /// The firewalls in nftables, with the number of other programs' transactions when they were read.
    in_nftables: Mutex<Option<(u32, BTreeSet<Firewall>)>>,
}

impl Input {
    pub(super) fn new(host: &Host) -> Self {
        let has_rules = host.writes_rules(IpVersion::V4) || host.writes_rules(IpVersion::V6);
        if host.options.bypasses_firewall || !has_rules {
            return Self::default();
        }

        let checked = check_modules(host).map_err(Failure::from);
        if let Err(error) = &checked {
            tracing::warn!(
                %error,
                "behind a firewall, the companion will relay published ports and hide their clients: \
                 install the modules nft_dup_ipv4, nft_dup_ipv6, sch_ingress, cls_bpf and act_mirred"
            );
        }
        Self {
            is_on: true,
            has_modules: checked.is_ok(),
            ..Self::default()
        }
    }

    /// Returns whether the companion has to serve the clients that a firewall admits.
    pub(crate) fn needs_relay(&self) -> bool {
        self.is_on && !self.has_modules
    }

    pub(super) fn firewalls(&self) -> BTreeSet<Firewall> {
        self.firewalls.lock().clone()
    }

    pub(super) fn detour(
        &self,
        host: &Host,
        version: IpVersion,
        exempt: BTreeSet<(Protocol, u16)>,
    ) -> Option<Detour> {
        let links = self.links.lock()[usize::from(version == IpVersion::V6)].clone();
        let has_firewall = !self.firewalls.lock().is_empty();
        self.is_on.then_some(Detour {
            group: host.group,
            links,
            has_firewall,
            exempt,
        })
    }

    /// Gives the host's `links` their filters, and looks for firewalls. The caller then updates the host's rules.
    pub(crate) fn sync(&self, host: &Host, links: &[Link]) -> Result<()> {
        let filtered = self.sync_links(host, links);
        if self.is_on {
            let found = self.find_firewalls(host)?;
            *self.firewalls.lock() = found;
        }
        filtered
    }

    fn sync_links(&self, host: &Host, links: &[Link]) -> Result<()> {
        // The port of a bridge or bond passes its packets to its master.
        let is_entrance = |link: &&Link| {
            self.has_modules
                && link.index != LOOPBACK
                && link.group != host.group
                && link.master == 0
        };
        let entrances = links.iter().filter(is_entrance);
        let marked = entrances.filter_map(|link| Some((link, detour::mark_of(link.index)?)));
        let marked = Vec::from_iter(marked);
        let wanted = marked.iter().map(|(link, mark)| (*mark, link.index));
        let synced = sync_filters(host, &wanted.collect());

        let is_up = links.iter().any(|link| link.index == LOOPBACK && link.up);
        let usable = IpVersion::BOTH.map(|version| {
            let works = synced.is_ok() && is_up && has_loopback_address(host, version);
            let all = marked.iter().filter(|_| works);
            BTreeMap::from_iter(all.map(|(link, mark)| (link.name.clone(), *mark)))
        });
        *self.links.lock() = usable;
        synced
    }

    fn find_firewalls(&self, host: &Host) -> Result<BTreeSet<Firewall>> {
        let transactions = host.rules.lock().table.other_transactions()?;
        let known = self.in_nftables.lock().clone();
        let mut found = match known {
            Some((then, found)) if then == transactions => found,
            _ => read_nftables(host)?,
        };
        *self.in_nftables.lock() = Some((transactions, found.clone()));

        for (version, command) in [
            (IpVersion::V4, "iptables-legacy"),
            (IpVersion::V6, "ip6tables-legacy"),
        ] {
            let is_filtered = host
                .enter(|| legacy::filters_input(version))?
                .map_err(NetworkError::io("read the rules of iptables-legacy"))?;
            found.extend(is_filtered.then_some(Firewall::Iptables(command)));
        }
        Ok(found)
    }
}

fn read_nftables(host: &Host) -> Result<BTreeSet<Firewall>> {
    let rules = &mut host.rules.lock().table;
    let has_ufw = foreign::has_chain(rules.socket(), "filter", "ufw-user-input");
    let chains = foreign::input_filters(rules.socket())?;
    let name = |chain| match Firewall::of_chain(chain) {
        Firewall::Iptables(_) if has_ufw => Firewall::Ufw,
        other => other,
    };
    Ok(chains.into_iter().map(name).collect())
}

/// A copy needs a route to this address. An administrator can switch off IPv6 on `lo` alone.
fn has_loopback_address(host: &Host, version: IpVersion) -> bool {
    let addresses = address::list_of(&mut host.route.lock(), version, LOOPBACK);
    addresses.is_ok_and(|all| all.iter().any(|own| own.addr == version.loopback()))
}

/// The daemons of one host need different priorities.
fn filters(host: &Host) -> MarkFilters {
    let [.., high, low] = host.group.to_be_bytes();
    MarkFilters {
        link: LOOPBACK,
        priority: u16::from_be_bytes([high & 0x7f, low]),
    }
}

fn check_modules(host: &Host) -> Result<()> {
    for version in IpVersion::BOTH {
        if host.writes_rules(version) {
            host.rules.lock().table.check(&detour::needs(version))?;
        }
    }

    // No copy has the mark of `lo`, and the next comparison removes this filter.
    let mark = detour::mark_of(LOOPBACK).unwrap_or(LOOPBACK);
    add_filter(host, mark, LOOPBACK)
}

fn add_filter(host: &Host, mark: u32, target: u32) -> Result<()> {
    let mut route = host.route.lock();
    // This fails if another program has given the link the queue `ingress`, which takes the filters as well.
    drop(route.request(traffic::put_hooks(LOOPBACK)));
    match route.request(filters(host).add(mark, target)) {
        // The target may just have been removed.
        Err(error)
            if error.exists() || error.errno() == rustix::io::Errno::NODEV.raw_os_error() =>
        {
            Ok(())
        }
        added => Ok(added?),
    }
}

/// Changes the daemon's filters on `lo` to the `wanted` marks, each with the index of its link.
pub(super) fn sync_filters(host: &Host, wanted: &BTreeSet<(u32, u32)>) -> Result<()> {
    let found = BTreeSet::from_iter(filters(host).list(&mut host.route.lock())?);
    for (mark, _) in found.difference(wanted) {
        host.route
            .lock()
            .request_if_present(filters(host).remove(*mark))?;
    }
    for (mark, target) in wanted.difference(&found) {
        add_filter(host, *mark, *target)?;
    }
    Ok(())
}
