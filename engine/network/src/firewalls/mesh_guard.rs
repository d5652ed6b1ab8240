//! Warns of rules in `DOCKER-USER` that guard the ports of services with dockerd, but not with Shoal.
//!
//! Scripts such as ufw-docker refuse packets for the private ranges. Packets of the routing mesh are addressed to
//! [`ALIASES`] instead, and pass these rules.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::foreign::{self, user_chain};
use shoal_proto::network::subnets::overlap;

use super::Firewalls;
use super::refusals::{self, Refusal};
use crate::error::{NetworkError, Result};
use crate::host::Host;
use crate::mesh;
use crate::rules::legacy;
use crate::rules::router::ALIASES;

pub(super) const WARNING: &str = "The firewall chain DOCKER-USER guards private address ranges but not 247.0.0.0/8, \
    so the published ports of services are open: repeat its rules with '-d 247.0.0.0/8' (see \"The host's firewall\")";

const PRIVATE: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];

/// Result of the last check.
#[derive(Debug, Default)]
pub(super) struct MeshGuard {
    pub(super) is_missing: bool,
    /// Number of other programs' transactions when `in_nftables` was read; `None` before the first time.
    transactions: Option<u32>,
    in_nftables: Vec<Refusal>,
}

impl Firewalls {
    /// Checks whether `DOCKER-USER` leaves out the routing mesh, and logs the warning when this begins.
    /// `bridges` is `None` on a node without a mesh.
    pub(crate) fn check_mesh_guard(
        &self,
        host: &Host,
        bridges: Option<Vec<(String, Ipv4Net)>>,
    ) -> Result<()> {
        let Some(bridges) = bridges.filter(|_| host.options.rules) else {
            *self.mesh_guard.lock() = MeshGuard::default();
            return Ok(());
        };

        self.read_refusals_of_nftables(host)?;
        let saved = host
            .enter(|| legacy::read(IpVersion::V4, false))?
            .map_err(NetworkError::io("read the rules of iptables-legacy"))?;
        let in_legacy = saved.as_deref().map_or_else(Vec::new, refusals::parse);

        let mut guard = self.mesh_guard.lock();
        let all = guard.in_nftables.iter().chain(&in_legacy);
        let is_missing = leaves_out_mesh(all, &bridges, &mesh::ingress_link(host));
        if is_missing && !guard.is_missing {
            tracing::warn!("{WARNING}");
        }
        guard.is_missing = is_missing;
        Ok(())
    }

    /// Reads the chain again if another program has changed nftables.
    fn read_refusals_of_nftables(&self, host: &Host) -> Result<()> {
        let transactions = Some(host.rules.lock().table.other_transactions()?);
        if self.mesh_guard.lock().transactions == transactions {
            return Ok(());
        }

        let mut found = Vec::new();
        if foreign::has_chain(host.rules.lock().table.socket(), "filter", user_chain::NAME) {
            let read = || legacy::run("iptables-nft-save", &["--table", "filter"]);
            match host.enter(read)? {
                Ok(saved) => found = refusals::parse(&saved),
                Err(error) => {
                    tracing::warn!(%error, "cannot check whether DOCKER-USER guards {ALIASES}")
                }
            }
        }

        let mut guard = self.mesh_guard.lock();
        guard.transactions = transactions;
        guard.in_nftables = found;
        Ok(())
    }
}

/// Returns whether packets from outside are refused for a whole private range, but not for the mesh. `bridges` has
/// the links and subnets of containers: rules against their packets protect other machines, not published ports.
fn leaves_out_mesh<'a>(
    refusals: impl IntoIterator<Item = &'a Refusal>,
    bridges: &[(String, Ipv4Net)],
    mesh_link: &str,
) -> bool {
    let mut guards_private = false;
    for refusal in refusals {
        let is_private = refusal.destination.is_some_and(covers_private_range);
        let is_mesh = refusal
            .destination
            .is_some_and(|net| overlap(&net, &ALIASES))
            || names(refusal.output.as_deref(), mesh_link);
        if !(is_private || is_mesh) || is_from_containers(refusal, bridges) {
            continue;
        }
        if is_mesh {
            return false;
        }
        guards_private = true;
    }
    guards_private
}

fn covers_private_range(subnet: Ipv4Net) -> bool {
    PRIVATE.iter().any(|range| subnet.contains(range))
}

fn is_from_containers(refusal: &Refusal, bridges: &[(String, Ipv4Net)]) -> bool {
    bridges.iter().any(|(link, subnet)| {
        names(refusal.input.as_deref(), link)
            || refusal
                .source
                .is_some_and(|source| subnet.contains(&source))
    })
}

/// Returns whether a pattern of iptables, which may end with the wildcard `+`, matches a link.
fn names(pattern: Option<&str>, link: &str) -> bool {
    let prefix = pattern.and_then(|pattern| pattern.strip_suffix('+'));
    pattern == Some(link) || prefix.is_some_and(|prefix| link.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_guards_of_private_ranges_without_the_mesh_get_a_warning() {
        let guard = "-d 172.16.0.0/12 -p tcp -j deny";
        for (rules, expected) in [
            (vec![], false),
            (vec![guard], true),
            (vec!["-d 10.0.0.0/8 -i eth0 -j REJECT"], true),
            (vec!["-d 10.0.0.0/8 ! -i shoal0 -g deny"], true),
            (vec!["-j nested"], true),
            (vec![guard, "-d 247.0.0.0/8 -j deny"], false),
            (vec![guard, "-d 240.0.0.0/4 -j DROP"], false),
            (vec![guard, "-o shoal_ingress -j DROP"], false),
            (vec![guard, "-d 247.0.0.0/8 -j RETURN"], true),
            (vec![guard, "-s 247.0.0.0/8 -j DROP"], true),
            (
                vec![guard, "-m comment --comment \"a -d 247.0.0.0/8 b\" -j DROP"],
                true,
            ),
            (vec!["-d 10.0.0.0/8 -j LOG"], false),
            (vec!["! -d 10.0.0.0/8 -j DROP"], false),
            (vec!["-d 172.17.0.2/32 -j DROP"], false),
            (vec!["-d 10.0.0.0/8 -i shoal+ -j DROP"], false),
            (vec!["-s 172.17.0.0/16 -j nested"], false),
        ] {
            let mut saved =
                "-A deny -j LOG\n-A deny -j DROP\n-A nested -d 192.168.0.0/16 -j deny\n".to_owned();
            saved.extend(rules.iter().map(|rule| format!("-A DOCKER-USER {rule}\n")));
            let bridges = [("shoal0".to_owned(), "172.17.0.0/16".parse().unwrap())];
            let found = leaves_out_mesh(&refusals::parse(&saved), &bridges, "shoal_ingress");
            assert_eq!(found, expected, "{rules:?}");
        }
    }
}
