//! Allocates virtual IP addresses and published ports for services.

use std::collections::BTreeSet;

use shoal_proto::id::{NetworkId, ServiceId};
use shoal_proto::object::{Endpoint, Network, Service, VirtualIp};
use shoal_proto::spec::{EndpointMode, PortConfig, Protocol, PublishMode};

use super::task::{NO_INGRESS, Obstacle};
use super::{allocate_address, former_networks, free_address, grown, is_managed, uses_ingress};
use crate::network::hosts::cluster_ports;
use crate::store::change::ServicePatch;
use crate::store::draft::Draft;
use crate::store::guards::stored_scopes;
use crate::store::{AUTOMATIC_PORTS, Store, ingress_ports};

/// Updates the endpoint of a service to match its spec, as far as addresses and ports are
/// available.
pub(crate) fn allocate_service(draft: &mut Draft<'_>, id: ServiceId) {
    let Some(service) = draft.store.service(id).cloned() else {
        return;
    };
    if service.pending_delete {
        return;
    }

    let mut reasons = Vec::new();
    let ports = wanted_ports(draft, &service, &mut reasons);
    let kept = kept_addresses(&draft.store, &service);
    let mut endpoint = Endpoint {
        ports,
        virtual_ips: kept,
    };
    if endpoint != service.endpoint {
        draft.patch_service(
            id,
            ServicePatch {
                endpoint: Some(endpoint.clone()),
                ..ServicePatch::default()
            },
        );
    }

    let before = endpoint.virtual_ips.len();
    for network in wanted_networks(&draft.store, &service) {
        if endpoint
            .virtual_ips
            .iter()
            .any(|vip| vip.network == network)
        {
            continue;
        }

        match allocate_address(draft, network) {
            Ok(addr) => endpoint.virtual_ips.push(VirtualIp {
                network,
                addr: addr.addr(),
            }),
            Err(reason) => reasons.push(reason),
        }
    }

    if endpoint.virtual_ips.len() != before {
        draft.patch_service(
            id,
            ServicePatch {
                endpoint: Some(endpoint),
                ..ServicePatch::default()
            },
        );
    }

    for reason in reasons {
        draft.wait(Some(id), None, reason);
    }
}

/// Returns why the tasks of the service cannot get their addresses yet; `None` if the endpoint of
/// the service is complete.
pub(super) fn obstacle(store: &Store, service: &Service) -> Option<Obstacle> {
    if service.spec.endpoint.ports.len() != service.endpoint.ports.len() {
        return Some(no_port_left().into());
    }

    if uses_ingress(&service.spec.endpoint.ports) && usable_ingress(store).is_none() {
        return Some(NO_INGRESS.to_owned().into());
    }

    let virtual_ips = &service.endpoint.virtual_ips;
    let is_missing = |id: &NetworkId| virtual_ips.iter().all(|vip| vip.network != *id);
    let network = store.network(
        wanted_networks(store, service)
            .into_iter()
            .find(is_missing)?,
    )?;
    if free_address(store, store, network).is_none()
        && let Err(reason) = grown(store, network)
    {
        let full = Some(network.id);
        return Some(Obstacle { reason, full });
    }

    let (service, network) = (&service.spec.name, &network.spec.name);
    Some(format!("service {service} waits for its virtual IP address on network {network}").into())
}

fn usable_ingress(store: &Store) -> Option<&std::sync::Arc<Network>> {
    store
        .ingress_network()
        .filter(|network| !network.pending_delete)
}

fn no_port_left() -> String {
    format!(
        "no port from {} to {} is free: publish a specific port, or remove a published service",
        AUTOMATIC_PORTS.start(),
        AUTOMATIC_PORTS.end()
    )
}

/// Returns the networks on which the service needs a virtual IP address.
fn wanted_networks(store: &Store, service: &Service) -> Vec<NetworkId> {
    if service.spec.endpoint.mode == EndpointMode::Dnsrr {
        return Vec::new();
    }

    let ingress = usable_ingress(store)
        .filter(|_| uses_ingress(&service.spec.endpoint.ports))
        .map(|network| network.id);
    let mut wanted: Vec<NetworkId> = ingress.into_iter().collect();
    for attachment in &service.spec.task.networks {
        if store
            .network(attachment.target)
            .is_some_and(|network| is_managed(network))
            && !wanted.contains(&attachment.target)
        {
            wanted.push(attachment.target);
        }
    }

    wanted
}

/// Returns whether the service has an address on a network that its spec has left.
pub(crate) fn has_former_address(store: &Store, service: &Service) -> bool {
    let wanted = wanted_networks(store, service);
    let mut addresses = service.endpoint.virtual_ips.iter();
    addresses.any(|vip| !wanted.contains(&vip.network))
}

/// Returns the virtual IP addresses that the service keeps. Old tasks stay reachable on a network that an
/// update leaves.
fn kept_addresses(store: &Store, service: &Service) -> Vec<VirtualIp> {
    let wanted = wanted_networks(store, service);
    let is_in_use = |vip: &VirtualIp| {
        service.spec.endpoint.mode == EndpointMode::Vip
            && former_networks(store, service).any(|one| one.target == vip.network)
    };
    service
        .endpoint
        .virtual_ips
        .iter()
        .filter(|vip| wanted.contains(&vip.network) || is_in_use(vip))
        .cloned()
        .collect()
}

/// Returns whether an existing port of the endpoint satisfies a port of the spec.
fn serves(have: &PortConfig, wanted: &PortConfig) -> bool {
    let automatic = wanted.published == 0 && wanted.mode == PublishMode::Ingress;
    (&have.name, have.protocol, have.target, have.mode)
        == (&wanted.name, wanted.protocol, wanted.target, wanted.mode)
        && if automatic {
            AUTOMATIC_PORTS.contains(&have.published)
        } else {
            have.published == wanted.published
        }
}

/// Returns the ports of the spec. Those without scopes get the stored ones. A deployment stores its guards before its
/// steps, so an open port waits for its new spec, and its tasks are replaced only once.
fn guarded_ports(store: &Store, service: &Service) -> Vec<PortConfig> {
    let mut ports = service.spec.endpoint.ports.clone();
    let Some(cluster) = store.cluster() else {
        return ports;
    };

    for port in ports.iter_mut().filter(|port| port.scopes.is_empty()) {
        let scopes = stored_scopes(cluster, &service.spec.name, port);
        let is_open = |have: &PortConfig| have.scopes.is_empty() && serves(have, port);
        if !scopes.is_empty() && !service.endpoint.ports.iter().any(is_open) {
            port.scopes = scopes.to_vec();
        }
    }
    ports
}

/// Returns the ports of the spec with their published port numbers. A port is left out if no number
/// is free for it.
fn wanted_ports(
    draft: &Draft<'_>,
    service: &Service,
    reasons: &mut Vec<String>,
) -> Vec<PortConfig> {
    let have = &service.endpoint.ports;
    let wanted = &guarded_ports(&draft.store, service);
    let pairs = || have.iter().zip(wanted);
    if have.len() == wanted.len() && pairs().all(|(have, wanted)| serves(have, wanted)) {
        let numbered = |(have, wanted): (&PortConfig, &PortConfig)| PortConfig {
            published: have.published,
            ..wanted.clone()
        };
        return pairs().map(numbered).collect();
    }

    let mut own: BTreeSet<(Protocol, u16)> = ingress_ports(wanted).collect();
    own.extend(cluster_ports(&draft.store).into_keys());
    let mut chosen: Vec<PortConfig> = Vec::with_capacity(wanted.len());
    for wanted in wanted {
        if wanted.published != 0 || wanted.mode == PublishMode::Host {
            chosen.push(wanted.clone());
            continue;
        }

        let known = have
            .iter()
            .find(|port| serves(port, wanted) && !own.contains(&(port.protocol, port.published)));
        let published = match known {
            Some(port) => Some(port.published),
            None => find_port(draft, wanted.protocol, &own, &chosen),
        };
        match published {
            Some(published) => {
                own.insert((wanted.protocol, published));
                chosen.push(PortConfig {
                    published,
                    ..wanted.clone()
                });
            }
            None => reasons.push(no_port_left()),
        }
    }

    chosen
}

/// Returns a free port, searched round-robin. Skips the ports in `own`, which the service requests
/// or has just been given, or which the cluster needs.
fn find_port(
    draft: &Draft<'_>,
    protocol: Protocol,
    own: &BTreeSet<(Protocol, u16)>,
    chosen: &[PortConfig],
) -> Option<u16> {
    let first = *AUTOMATIC_PORTS.start();
    let last = *AUTOMATIC_PORTS.end();
    let last_chosen = chosen
        .iter()
        .rev()
        .map(|port| port.published)
        .find(|port| AUTOMATIC_PORTS.contains(port));
    let start = match last_chosen.unwrap_or(draft.store.port_cursor()) {
        cursor if cursor >= first && cursor < last => cursor + 1,
        _ => first,
    };
    let free = |port: &u16| {
        draft.store.port_owner(protocol, *port).is_none()
            && draft.base().port_owner(protocol, *port).is_none()
            && !own.contains(&(protocol, *port))
    };
    (start..=last).chain(first..start).find(free)
}
