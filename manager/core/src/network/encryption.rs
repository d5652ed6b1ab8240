//! Decides which networks are encrypted, and checks requests for encryption.

#[cfg(test)]
mod tests;

use shoal_proto::error::Failure;
use shoal_proto::extension::ENCRYPTION_PORT;
use shoal_proto::id::NetworkId;
use shoal_proto::network::encryption::{EncryptionSpec, TunnelSpec};
use shoal_proto::object::Network;
use shoal_proto::spec::{NetworkSpec, Protocol};

use crate::store::{Store, host_ports, ingress_ports};

pub(crate) fn settings(store: &Store) -> EncryptionSpec {
    let cluster = store.cluster();
    cluster.map_or_else(EncryptionSpec::default, |one| one.spec.encryption)
}

/// Returns whether a network is encrypted, by its own option or by the cluster's setting.
pub fn is_encrypted(store: &Store, network: &Network) -> bool {
    network.spec.driver == "overlay"
        && (settings(store).covers_all || network.spec.has_encryption_option())
}

/// Returns the settings of the tunnel that carries a network; `None` if the network is not encrypted.
pub(crate) fn tunnel_of(store: &Store, network: NetworkId) -> Option<TunnelSpec> {
    is_encrypted(store, store.network(network)?).then(|| settings(store).tunnel)
}

/// Returns whether the cluster needs the port of the tunnel.
pub(crate) fn is_in_use(store: &Store) -> bool {
    settings(store).covers_all || store.networks().any(|one| one.spec.has_encryption_option())
}

/// Fails if a new network asks for encryption that the cluster cannot give.
pub(crate) fn check_network(spec: &NetworkSpec, store: &Store) -> Result<(), Failure> {
    if !spec.has_encryption_option() {
        return Ok(());
    }

    check_port(store, settings(store).tunnel.port)
}

/// Fails if the cluster cannot change to the `wanted` settings.
pub(crate) fn check_cluster(wanted: EncryptionSpec, store: &Store) -> Result<(), Failure> {
    let present = settings(store);
    let begins = wanted.covers_all && !present.covers_all;
    if begins || wanted.tunnel.port != present.tunnel.port {
        check_port(store, wanted.tunnel.port)?;
    }
    Ok(())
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
