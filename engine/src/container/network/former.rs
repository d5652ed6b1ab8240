//! Lets a container keep its addresses over a restart, and over its replacement by Compose. Programs such as nginx look
//! a name up only once, and would otherwise reach another service.
//!
//! ## Design notes
//! The records of containers are the only memory, so an address is free again when its container is removed. Compose
//! creates a successor before it removes the old container, and the successor copies the addresses at its creation.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_network::EndpointOptions;

use super::endpoint;
use crate::container::record::Record;
use crate::engine::Inner;

/// The labels that together name a replica.
const REPLICA_LABELS: [&str; 3] = [
    "com.docker.compose.project",
    "com.docker.compose.service",
    "com.docker.compose.container-number",
];
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// Returns the addresses that a container has on a network, or else those that it had last.
pub(super) fn addresses(record: &Record, network: &str) -> Vec<IpAddr> {
    let settings = record.networks.get(network).into_iter();
    let texts = settings.flat_map(|one| [&one.ip_address, &one.global_ipv6_address]);
    let present: Vec<IpAddr> = texts.filter_map(|text| text.parse().ok()).collect();
    match record.former_addresses.get(network) {
        Some(former) if present.is_empty() => former.clone(),
        _ => present,
    }
}

fn by_network(record: &Record) -> BTreeMap<String, Vec<IpAddr>> {
    let names = record.networks.keys();
    names
        .map(|name| (name.clone(), addresses(record, name)))
        .filter(|(_, found)| !found.is_empty())
        .collect()
}

/// Notes the addresses of a container that is about to lose them. The container of a task runs only once.
pub(super) fn remember(record: &mut Record) {
    if record.internal.task.is_none() {
        record.former_addresses = by_network(record);
    }
}

/// Adds the container's former addresses on a network to its `options`, and the addresses to which containers have a
/// claim, whether they run or not.
pub(super) fn add_claims(
    inner: &Inner,
    record: &Record,
    network: &str,
    options: &mut EndpointOptions,
) {
    options.former = addresses(record, network);
    for container in inner.containers.all() {
        let other = container.record();
        if let Some(settings) = other.networks.get(network) {
            options.spared.extend(endpoint::fixed_addresses(settings));
            options.former_of_others.extend(addresses(&other, network));
        }
    }
}

/// Returns whether `compose run` has created the container.
pub(crate) fn is_one_off(record: &Record) -> bool {
    let label = record.config.labels.get(ONE_OFF_LABEL);
    label.is_some_and(|value| value == "True")
}

/// Returns the values of [`REPLICA_LABELS`]; `None` if the container is no replica of a Compose service.
fn replica(record: &Record) -> Option<[&String; 3]> {
    let labels = &record.config.labels;
    let [project, service, number] = REPLICA_LABELS.map(|name| labels.get(name));
    (!is_one_off(record)).then_some([project?, service?, number?])
}

/// Returns the addresses of the other containers that stand for the same replica, by network. The caller must not hold
/// the lock of a record.
pub(crate) fn of_same_replica(inner: &Inner, record: &Record) -> BTreeMap<String, Vec<IpAddr>> {
    let mut found = BTreeMap::new();
    let Some(wanted) = replica(record) else {
        return found;
    };
    for container in inner.containers.all() {
        let other = container.record();
        if other.id != record.id && replica(&other) == Some(wanted) {
            found.extend(by_network(&other));
        }
    }
    found
}
