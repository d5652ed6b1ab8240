//! The DNS names that endpoints and services have on an overlay network.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use shoal_proto::assignment::{EndpointRecord, NetworkRecord, ServiceRecord};
use shoal_proto::spec::EndpointMode;

use crate::dns::zone::{Fact, Meaning, TASKS_PREFIX};

/// Returns an IPv4 address, and the IPv6 address that belongs to it.
pub(super) fn both(
    network: &NetworkRecord,
    addr: Ipv4Addr,
) -> impl Iterator<Item = IpAddr> + use<> {
    std::iter::once(addr.into()).chain(network.ipv6_of(addr).map(IpAddr::V6))
}

/// Returns the name and the aliases of a task or of a container that was started by hand.
pub(super) fn of_endpoint(network: &NetworkRecord, endpoint: &EndpointRecord) -> Vec<Fact> {
    let mut facts = Vec::new();
    for addr in both(network, endpoint.addr).filter(|_| !network.ingress) {
        let meaning = match endpoint.service {
            Some(_) => Meaning::HostName(addr),
            None => Meaning::Address(addr),
        };
        let aliases = endpoint.aliases.iter().filter(|alias| !alias.is_empty());
        facts.extend(aliases.map(|alias| Fact::name(alias, meaning)));

        if !endpoint.name.is_empty() {
            facts.push(Fact::name(&endpoint.name, meaning));
            facts.push(Fact::Owner(addr, endpoint.name.clone()));
        }

        if let Some(service) = endpoint.service.filter(|_| !endpoint.serving) {
            facts.push(Fact::Unready(service, addr));
            // A task has aliases from the start of its container until it is told to stop.
            let is_started = !endpoint.aliases.is_empty();
            facts.extend(is_started.then_some(Fact::Started(service, addr)));
        }
    }
    facts
}

/// Returns the names of a service, which lead to its virtual address or to its backends, and `tasks.<name>` for each.
pub(super) fn of_service(
    network: &NetworkRecord,
    service: &ServiceRecord,
    backends: &[Arc<EndpointRecord>],
    tasks: &[&Arc<EndpointRecord>],
) -> Vec<Fact> {
    let serving = || backends.iter().map(|task| task.addr);
    let early = tasks
        .iter()
        .filter(|task| task.listed_early)
        .map(|task| task.addr);
    let listed = Vec::from_iter(serving().chain(early));
    let targets = match (service.mode, service.virtual_ip) {
        (EndpointMode::Vip, Some(addr)) => vec![addr],
        _ => serving().collect(),
    };

    let mut facts = Vec::new();
    let mut add = |name: &str, addresses: &[Ipv4Addr]| {
        let addresses = addresses.iter().flat_map(|addr| both(network, *addr));
        let meanings = addresses
            .map(Meaning::Address)
            .chain([Meaning::Service(service.service)]);
        facts.extend(meanings.map(|meaning| Fact::name(name, meaning)));
    };
    for name in std::iter::once(&service.name)
        .chain(&service.aliases)
        .filter(|name| !name.is_empty())
    {
        add(name, &targets);
        add(&format!("{TASKS_PREFIX}{name}"), &listed);
    }

    for addr in service
        .virtual_ip
        .into_iter()
        .flat_map(|addr| both(network, addr))
    {
        facts.push(Fact::Owner(addr, service.name.clone()));
        facts.extend(backends.is_empty().then_some(Fact::Idle(addr)));
    }
    facts
}
