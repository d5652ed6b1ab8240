//! Copies the addresses and ports that networks have assigned into the record of a container.

use std::sync::Arc;

use shoal_engine_sys::ip::IpVersion;
use shoal_model::EndpointSettings;
use shoal_network::EndpointInfo;

use super::super::instance::Container;
use super::super::record::{ClusterEndpoint, Record};
use super::names::{SHORT_ID, note_overlay, replace_prefixes};
use super::{Mode, host, mode, ports};
use crate::engine::Inner;

/// Completes the record of a running container whose start the previous daemon has not recorded.
pub(crate) fn recall(inner: &Arc<Inner>, container: &Arc<Container>) {
    replace_prefixes(inner, &mut container.record());
    if !matches!(mode(&container.record()), Mode::Own(_)) {
        return host::connect(inner, container);
    }
    for endpoint in inner.networks.endpoints(&container.id) {
        if !inner.networks.has_network(&endpoint.network_id) {
            recall_place(&mut container.record(), &endpoint);
        }
        if let Some(settings) = container.record().networks.get_mut(&endpoint.network_name) {
            fill(settings, &endpoint);
        }
    }
    store_ports(inner, container);
}

/// Settles a connection that a crash of the daemon has interrupted. It counts if the container has got its endpoint.
pub(crate) fn settle_connection(inner: &Arc<Inner>, container: &Arc<Container>) {
    if container.record().networks_before.is_some() {
        recall(inner, container);
        let endpoints = inner.networks.endpoints(&container.id);
        undo_connection(&mut container.record(), &endpoints);
    }
}

/// Removes what an unfinished connection has added to a record, unless it is among `endpoints`.
pub(super) fn undo_connection(record: &mut Record, endpoints: &[EndpointInfo]) {
    let Some(before) = record.networks_before.take() else {
        return;
    };
    let stays = |name: &String| {
        before.contains(name) || endpoints.iter().any(|one| one.network_name == *name)
    };
    record.networks.retain(|name, _| stays(name));
    record.places.retain(|name, _| stays(name));
}

/// Records a standalone container's address on a cluster network. The node would otherwise give it back.
fn recall_place(record: &mut Record, endpoint: &EndpointInfo) {
    let (Ok(network), Some(addr), None) = (
        endpoint.network_id.parse(),
        endpoint.addresses.ipv4(),
        &record.internal.task,
    ) else {
        return;
    };
    let name = &endpoint.network_name;
    // Until its first start, a container may know the network by its id.
    let asked = record
        .networks
        .keys()
        .find(|asked| asked.len() >= SHORT_ID && endpoint.network_id.starts_with(*asked))
        .cloned();
    let asked = asked.as_ref().unwrap_or(name);
    if record.networks.contains_key(asked) {
        note_overlay(record, asked, name, ClusterEndpoint { network, addr });
    }
}

/// Stores the ports that the container's networks publish now in its record. A change of networks can
/// move, publish or withdraw them.
pub(super) fn store_ports(inner: &Inner, container: &Container) {
    let endpoints = inner.networks.endpoints(&container.id);
    let mut record = container.record();
    record.ports = ports::published_map(
        &record.config,
        endpoints.iter().flat_map(|endpoint| &endpoint.ports),
    );
}

/// Stores the assigned addresses in the container's record. As in Docker, the gateway bridge of tasks
/// is not shown.
pub(super) fn store(container: &Arc<Container>, got: &[EndpointInfo]) {
    let mut record = container.record();
    for endpoint in got {
        // A container on cluster networks is also connected to the gateway bridge. Do not show this
        // bridge unless the container has requested it.
        let plain = record.internal.attachments.is_empty() && record.places.is_empty();
        let shown = plain || record.networks.contains_key(&endpoint.network_name);
        if shown {
            fill(
                record
                    .networks
                    .entry(endpoint.network_name.clone())
                    .or_default(),
                endpoint,
            );
        }
    }
}

pub(crate) fn fill(settings: &mut EndpointSettings, endpoint: &EndpointInfo) {
    let shown = |version| {
        let Some(own) = endpoint.addresses.get(version) else {
            return Default::default();
        };
        let gateway = own.gateway.map(|gateway| gateway.to_string());
        (
            own.net.addr().to_string(),
            own.net.prefix_len(),
            gateway.unwrap_or_default(),
        )
    };

    settings.network_id.clone_from(&endpoint.network_id);
    settings.endpoint_id.clone_from(&endpoint.endpoint_id);
    (
        settings.ip_address,
        settings.ip_prefix_len,
        settings.gateway,
    ) = shown(IpVersion::V4);
    (
        settings.global_ipv6_address,
        settings.global_ipv6_prefix_len,
        settings.ipv6_gateway,
    ) = shown(IpVersion::V6);
    settings.mac_address.clone_from(&endpoint.mac);
    settings.dns_names = (!endpoint.dns_names.is_empty()).then(|| endpoint.dns_names.clone());
}
