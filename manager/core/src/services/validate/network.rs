//! Validates networks.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::network::subnets::SMALLEST_IPV6_MTU;
use shoal_proto::object::Network;
use shoal_proto::object::host_network::VXLAN_BYTES;
use shoal_proto::spec::{IpamConfig, NetworkSpec};

use super::{dns_name, size, subnets};
use crate::network::allocator;
use crate::store::Store;

/// Name of the driver option that sets the MTU.
const MTU: &str = "com.docker.network.driver.mtu";

/// Validates the spec of a new network. The caller checks whether the name is free.
pub fn network(spec: &NetworkSpec, store: &Store) -> Result<(), Failure> {
    dns_name(&spec.name)?;
    if let Some(local) = &spec.node_local {
        super::node_local::check(spec, local)?;
        return size("network", spec);
    }
    if spec.driver != "overlay" {
        let driver = &spec.driver;
        return Err(Failure::invalid(format!(
            "invalid driver {driver:?}: the cluster supports overlay, macvlan and bridge"
        )));
    }

    ingress(spec, store)?;
    options(spec)?;
    crate::network::encryption::check_network(spec, store)?;
    subnets::several(spec)?;
    spec.ipam.iter().try_for_each(|one| ipam(one, store))?;

    let mut ipv4: Vec<_> = spec.ipam.iter().filter_map(|ipam| ipam.subnet).collect();
    if ipv4.is_empty() {
        ipv4.push(allocator::find_subnet(store).map_err(Failure::conflict)?);
    }
    subnets::ipv6(spec, &ipv4, store)?;

    size("network", spec)
}

/// Validates a further subnet for an existing network.
pub fn added_subnet(
    network: &Network,
    subnet: ipnet::Ipv4Net,
    store: &Store,
) -> Result<(), Failure> {
    let config = IpamConfig {
        subnet: Some(subnet),
        ..IpamConfig::default()
    };
    ipam(&config, store)?;

    if allocator::allocated_subnets(network)
        .any(|own| shoal_proto::network::subnets::overlap(&own, &subnet))
    {
        return Err(overlap(subnet.into(), network));
    }

    allocator::check_addition(network, subnet).map_err(|reason| {
        let name = &network.spec.name;
        Failure::conflict(format!(
            "cannot add subnet {subnet} to network {name}: {reason}"
        ))
    })
}

fn ingress(spec: &NetworkSpec, store: &Store) -> Result<(), Failure> {
    if !spec.ingress {
        return Ok(());
    }
    if spec.attachable {
        return Err(Failure::invalid("the ingress network cannot be attachable"));
    }
    if spec.internal {
        return Err(Failure::invalid("the ingress network cannot be internal"));
    }

    match store.ingress_network() {
        Some(old) if old.pending_delete => Err(Failure::unavailable(
            "the removed ingress network is still in use by nodes: try again in a few seconds",
        )),
        Some(old) => Err(Failure::conflict(format!(
            "ingress network ({}) is already present",
            old.id
        ))),
        None => Ok(()),
    }
}

fn options(spec: &NetworkSpec) -> Result<(), Failure> {
    for (name, value) in &spec.driver_options {
        match name.as_str() {
            MTU => {
                let mtu = value
                    .parse::<u32>()
                    .ok()
                    .filter(|mtu| *mtu == 0 || (576..=65_535).contains(mtu));
                if mtu.is_none() {
                    return Err(Failure::invalid(format!(
                        "invalid value {value:?} of {MTU}: 576 to 65535 are allowed"
                    )));
                }

                let smallest = SMALLEST_IPV6_MTU + VXLAN_BYTES;
                if spec.ipv6 && mtu.is_some_and(|mtu| (1..smallest).contains(&mtu)) {
                    return Err(Failure::invalid(format!(
                        "invalid value {value:?} of {MTU}: a network with IPv6 needs at least {smallest}"
                    )));
                }
            }
            shoal_proto::network::encryption::OPTION => {}
            _ => {
                return Err(Failure::new(
                    ErrorKind::NotImplemented,
                    format!(
                        "overlay networks do not support the driver option {name}: the options are encrypted and \
                         com.docker.network.driver.mtu"
                    ),
                ));
            }
        }
    }

    Ok(())
}

fn ipam(ipam: &IpamConfig, store: &Store) -> Result<(), Failure> {
    let Some(subnet) = ipam.subnet else {
        if ipam.range.is_some() || ipam.gateway.is_some() || !ipam.reserved.is_empty() {
            return Err(Failure::invalid(
                "a range, gateway or auxiliary address needs a subnet",
            ));
        }

        return Ok(());
    };
    if !(8..=29).contains(&subnet.prefix_len()) {
        return Err(Failure::invalid(format!(
            "invalid subnet {subnet}: a prefix length of 8 to 29 is needed"
        )));
    }

    let first = subnet.network().octets()[0];
    if first == 0 || first == 127 || first >= 224 {
        return Err(Failure::invalid(format!(
            "invalid subnet {subnet}: not a range of unicast addresses"
        )));
    }
    if let Some(range) = ipam.range.filter(|range| !subnet.contains(range)) {
        return Err(Failure::invalid(format!(
            "range {range} is not part of the subnet {subnet}"
        )));
    }

    let usable = |addr: Ipv4Addr| {
        subnet.contains(&addr) && addr != subnet.network() && addr != subnet.broadcast()
    };
    if let Some(gateway) = ipam.gateway.filter(|gateway| !usable(*gateway)) {
        return Err(Failure::invalid(format!(
            "gateway {gateway} is not an address of the subnet {subnet}"
        )));
    }
    if let Some((name, addr)) = ipam
        .reserved
        .iter()
        .find(|(_, addr)| !subnet.contains(*addr))
    {
        return Err(Failure::invalid(format!(
            "auxiliary address {name}={addr} is not in the subnet {subnet}"
        )));
    }

    match allocator::overlapping(store, subnet.trunc()).next() {
        Some(other) => Err(overlap(subnet.into(), other)),
        None => Ok(()),
    }
}

/// Returns the failure for a subnet that overlaps with a subnet of `other`.
pub(super) fn overlap(subnet: IpNet, other: &Network) -> Failure {
    let remark = match other.pending_delete {
        true => ", which was removed but has tasks that are still stopping",
        false => "",
    };
    Failure::conflict(format!(
        "invalid pool request: Pool overlaps with other one on this address space: {subnet} \
         overlaps with network {}{remark}",
        other.spec.name,
    ))
}

/// Returns whether a new network has to wait until the tasks of removed networks have stopped, because
/// it takes their subnet or their role as ingress network.
pub fn awaits_removal(spec: &NetworkSpec, store: &Store) -> bool {
    let subnets = spec.ipam.iter().filter_map(|ipam| ipam.subnet);
    let ingress = store.ingress_network().filter(|_| spec.ingress);
    let ipv6 = spec.ipv6_subnet.into_iter();
    let mut others = subnets
        .flat_map(|subnet| allocator::overlapping(store, subnet.trunc()))
        .chain(ipv6.flat_map(|subnet| allocator::overlapping_ipv6(store, subnet)))
        .chain(ingress.map(AsRef::as_ref))
        .peekable();
    others.peek().is_some() && others.all(|other| other.pending_delete)
}

/// Fails if the network cannot be removed. Services whose own removal was requested do not count as
/// users of the network.
pub fn network_removal(network: &Network, store: &Store) -> Result<(), Failure> {
    let name = &network.spec.name;
    if network.predefined {
        return Err(Failure::invalid(format!(
            "{name} is a pre-defined network and cannot be removed"
        )));
    }
    if network.spec.ingress {
        let user = store
            .services()
            .find(|service| !service.pending_delete && allocator::needs_mesh(&service.spec));
        return match user {
            Some(user) => Err(Failure::invalid(format!(
                "ingress network cannot be removed because service {} depends on it",
                user.spec.name
            ))),
            None => check_formerly_routed(network, store),
        };
    }
    if let Some(attached) = store.attachments_on_network(network.id).next() {
        let hostname = store
            .node(attached.node_id)
            .and_then(|node| node.description.as_ref())
            .map(|d| d.hostname.as_str());
        return Err(Failure::invalid(format!(
            "network {name} is in use by container {} on node {}",
            attached.name,
            hostname.unwrap_or_default()
        )));
    }

    // A rollback would need the network that an unfinished update has left.
    let tasks = store
        .tasks_on_network(network.id)
        .filter(|task| task.is_runnable());
    let of_tasks = tasks.filter_map(|task| store.service(task.service_id));
    let mut users = store.services_on_network(network.id).chain(of_tasks);
    match users.find(|service| !service.pending_delete) {
        Some(user) => Err(Failure::invalid(format!(
            "network {name} is in use by service {}",
            user.spec.name
        ))),
        None => Ok(()),
    }
}

/// The removal of a service's last route replaces no tasks, so the mesh would wait for their end.
fn check_formerly_routed(mesh: &Network, store: &Store) -> Result<(), Failure> {
    let tasks = store.tasks_on_network(mesh.id);
    let staying = tasks.filter(|task| task.is_runnable() && !allocator::uses_ingress(&task.ports));
    let mut users = staying.filter_map(|task| store.service(task.service_id));
    match users.find(|service| !service.pending_delete) {
        Some(user) => Err(Failure::invalid(format!(
            "ingress network cannot be removed because tasks of service {0} are still on it for \
             former routes: replace them with 'service update --force {0}'",
            user.spec.name
        ))),
        None => Ok(()),
    }
}
