//! Decides which networks are encrypted, and checks requests for encryption.

pub(crate) mod ring;
pub(crate) mod switch;
#[cfg(test)]
mod tests;

use shoal_proto::error::Failure;
use shoal_proto::extension::ENCRYPTION_PORT;
use shoal_proto::id::NetworkId;
use shoal_proto::level::Feature;
use shoal_proto::network::encryption::{Coverage, EncryptionSpec, TunnelSpec};
use shoal_proto::object::Network;
use shoal_proto::spec::{ClusterSpec, NetworkSpec, Protocol};

use crate::store::{Store, host_ports, ingress_ports};

pub(crate) fn settings(store: &Store) -> EncryptionSpec {
    let cluster = store.cluster();
    cluster.map_or_else(EncryptionSpec::default, |one| one.spec.encryption)
}

pub(crate) fn coverage(store: &Store) -> Coverage {
    let cluster = store.cluster();
    cluster.map_or(Coverage::Chosen, |one| one.encryption_coverage)
}

pub(crate) fn covers_all(store: &Store) -> bool {
    store.cluster().is_some_and(|one| one.encrypts_all())
}

/// Returns whether a network is encrypted, by its own option or by the cluster's setting.
pub fn is_encrypted(store: &Store, network: &Network) -> bool {
    network.spec.driver == "overlay" && (covers_all(store) || network.spec.has_encryption_option())
}

/// Returns the settings of the tunnel that carries a network; `None` if the network is not encrypted.
pub(crate) fn tunnel_of(store: &Store, network: NetworkId) -> Option<TunnelSpec> {
    is_encrypted(store, store.network(network)?).then(|| settings(store).tunnel)
}

/// Returns whether the traffic of containers may pass the tunnel.
fn carries_traffic(store: &Store) -> bool {
    covers_all(store) || store.networks().any(|one| one.spec.has_encryption_option())
}

/// Returns whether the cluster needs the port of the tunnel.
pub(crate) fn is_in_use(store: &Store) -> bool {
    coverage(store).needs_tunnels() || carries_traffic(store)
}

/// Returns whether only the probes of a trial pass the tunnel, so that its faults harm no task.
pub(crate) fn is_only_tried(store: &Store) -> bool {
    coverage(store) == Coverage::Trial && !carries_traffic(store)
}

/// Fails if a new network asks for encryption that the cluster cannot give.
pub(crate) fn check_network(spec: &NetworkSpec, store: &Store) -> Result<(), Failure> {
    if !spec.has_encryption_option() {
        return Ok(());
    }

    check_port(store, settings(store).tunnel.port)
}

/// Returns the coverage after a change to the `wanted` settings. Fails if the cluster cannot make that change.
pub(crate) fn next_coverage(wanted: &ClusterSpec, store: &Store) -> Result<Coverage, Failure> {
    let present = settings(store);
    let port = wanted.encryption.tunnel.port;
    let begins = wanted.encryption.covers_all && !present.covers_all && !covers_all(store);
    let keeps_port = port == present.tunnel.port;
    if begins || !keeps_port {
        check_port(store, port)?;
    }
    if !store.allows(Feature::Encryption) {
        return Ok(Coverage::Chosen);
    }

    if begins {
        let of_trial = || keeps_port.then(|| switch::failed_trial(store)).flatten();
        if let Some(obstacle) = switch::unfit_member(store).or_else(of_trial) {
            let message = format!("cannot encrypt all networks: {obstacle}");
            return Err(Failure::conflict(message));
        }
    }

    Ok(match (wanted.encryption_wish(), coverage(store)) {
        (Some(false), _) => Coverage::Chosen,
        (Some(true), Coverage::Chosen) => Coverage::Wanted,
        (_, unchanged) => unchanged,
    })
}

/// Fails if the tunnel would share its port with the plain overlay networks.
pub fn check_ports_differ(port: u16, data_path_port: u16) -> Result<(), Failure> {
    if port == data_path_port {
        return Err(port_taken(port, "is the data path port"));
    }
    Ok(())
}

fn check_port(store: &Store, port: u16) -> Result<(), Failure> {
    check_ports_differ(port, store.data_path_port())?;
    for service in store.services().filter(|one| !one.pending_delete) {
        for ports in [&service.spec.endpoint.ports, &service.endpoint.ports] {
            let mut published = ingress_ports(ports).chain(host_ports(ports));
            if published.any(|taken| taken == (Protocol::Udp, port)) {
                let user = format!("is published by service {}", service.spec.name);
                return Err(port_taken(port, &user));
            }
        }
    }
    Ok(())
}

fn port_taken(port: u16, reason: &str) -> Failure {
    Failure::conflict(format!(
        "encrypted networks need UDP port {port}, which {reason}: choose another one with \
         --encryption-port ({ENCRYPTION_PORT})"
    ))
}
