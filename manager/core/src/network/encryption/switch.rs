//! Switches a running cluster to the encryption of all networks, once that cannot cut a path.
//!
//! ## Design notes
//! Upgrades and users take the same way: all nodes open their tunnels beside the plain networks, and probe them. The
//! trial thus covers the firewalls, the port, the kernel and the keys.

use shoal_proto::level::Feature;
use shoal_proto::network::encryption::Coverage;
use shoal_proto::network::subnets::SMALLEST_IPV6_MTU;
use shoal_proto::object::host_network::{ETHERNET_MTU, overlay_overhead};
use shoal_proto::object::{Cluster, Network, Node};

use super::ring::{neighbours, takes_part};
use super::{check_port, coverage, is_encrypted, settings};
use crate::network::hosts::{answers_probes, data_address, report};
use crate::store::Store;
use crate::store::change::Change;
use crate::store::draft::Draft;

/// Begins the trial, or ends it with the switch.
pub(crate) fn advance(draft: &mut Draft<'_>) {
    let store = &draft.store;
    let present = coverage(store);
    let Some(cluster) = store.cluster().filter(|_| present.is_pending()) else {
        return;
    };

    // An open tunnel would take the port from the service that publishes it.
    let next = if taken_port(store).is_some() {
        Coverage::Wanted
    } else if present == Coverage::Trial && unfit_member(store).is_none() && has_passed(store) {
        Coverage::All
    } else {
        Coverage::Trial
    };
    if next != present {
        let changed = Cluster {
            encryption_coverage: next,
            ..Cluster::clone(cluster)
        };
        draft.push(Change::update(changed));
    }
}

/// Returns the reason why the switch waits, with its cure; `None` if the trial is merely under way.
pub(crate) fn obstacle(store: &Store) -> Option<String> {
    if !coverage(store).is_pending() {
        return None;
    }

    taken_port(store)
        .or_else(|| unfit_member(store))
        .or_else(|| failed_trial(store))
}

fn taken_port(store: &Store) -> Option<String> {
    let checked = check_port(store, settings(store).tunnel.port);
    checked.err().map(|failure| failure.message)
}

fn has_passed(store: &Store) -> bool {
    let port = settings(store).tunnel.port;
    store.nodes().all(|node| {
        let passed = report(node).and_then(|host| host.passed_trial.as_ref());
        passed.is_some_and(|passed| {
            let mut needed = neighbours(store, node.id).into_keys();
            passed.port == port
                && takes_part(node)
                && node.tunnel.is_some()
                && needed.all(|id| passed.neighbours.contains(&id))
        })
    })
}

/// Describes a node that cannot take part in a trial, or a network that has no room for the tunnel's headers.
pub(super) fn unfit_member(store: &Store) -> Option<String> {
    let of_node = store.nodes().find_map(|node| unfit_node(store, node));
    of_node.or_else(|| store.networks().find_map(|one| unfit_network(store, one)))
}

fn unfit_node(store: &Store, node: &Node) -> Option<String> {
    let fault = if !node.status.is_responsive() {
        "is absent: bring it back, or remove it with `shoal node rm`"
    } else if !node.supports(Feature::Encryption) {
        "runs an older release: run `shoal swarm upgrade`"
    } else {
        return None;
    };
    Some(format!("node {} {fault}", store.node_name(node.id)))
}

fn unfit_network(store: &Store, network: &Network) -> Option<String> {
    let allocation = network.allocation.as_ref()?;
    let options = &network.spec.driver_options;
    let chosen = options.get("com.docker.network.driver.mtu");
    let chosen = chosen.and_then(|mtu| mtu.parse::<u32>().ok());
    let keeps_mtu =
        is_encrypted(store, network) || chosen.is_some() && !network.spec.mtu_is_of_path;
    if allocation.ipv6_subnet.is_none() || network.spec.driver != "overlay" || keeps_mtu {
        return None;
    }

    let lacking = |node: &Node| {
        let link = report(node).and_then(|host| host.mtu);
        let measured = link.into_iter().chain(allocation.path_mtu).min();
        let needed = SMALLEST_IPV6_MTU + overlay_overhead(data_address(node)?, true);
        (chosen.or(measured).unwrap_or(ETHERNET_MTU) < needed).then_some(needed)
    };
    let needed = store.nodes().find_map(|node| lacking(node))?;
    Some(format!(
        "network {} would keep less than the {SMALLEST_IPV6_MTU} bytes that IPv6 needs: create it again \
         without IPv6, or on paths with an MTU of {needed}",
        network.spec.name
    ))
}

/// Describes a fault that a node has found in the trial.
pub(super) fn failed_trial(store: &Store) -> Option<String> {
    if coverage(store) != Coverage::Trial {
        return None;
    }

    store.nodes().find_map(|node| {
        let fault = fault_of(store, node)?;
        Some(format!("node {}: {fault}", store.node_name(node.id)))
    })
}

fn fault_of(store: &Store, node: &Node) -> Option<String> {
    let host = report(node)?;
    if !host.tunnel_error.is_empty() {
        return Some(host.tunnel_error.clone());
    }

    let mut faults = host.faulty_tunnels.iter();
    let (peer, fault) =
        faults.find(|(id, _)| store.node(**id).is_some_and(|peer| answers_probes(peer)))?;
    Some(fault.explain(&store.node_name(*peer), settings(store).tunnel.port))
}
