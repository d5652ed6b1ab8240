//! Validates what a network has beyond one IPv4 subnet: further subnets, and IPv6.

use ipnet::Ipv4Net;
use shoal_proto::error::Failure;
use shoal_proto::network::subnets::longest_ipv6_prefix;
use shoal_proto::spec::NetworkSpec;

use crate::network::allocator::{self, MAX_SUBNETS};
use crate::store::Store;

/// Checks the IPv4 subnets against each other. The caller checks each one alone.
pub(super) fn several(spec: &NetworkSpec) -> Result<(), Failure> {
    if spec.ipam.len() < 2 {
        return Ok(());
    }
    if spec.ingress {
        return Err(Failure::invalid(
            "a new ingress network can have only one IPv4 subnet: choose a larger one, or add \
             others with `network update --subnet-add`",
        ));
    }
    if spec.ipam.len() > MAX_SUBNETS {
        return Err(Failure::invalid(format!(
            "a network can have at most {MAX_SUBNETS} subnets"
        )));
    }

    let mut earlier: Vec<Ipv4Net> = Vec::new();
    for ipam in &spec.ipam {
        let subnet = ipam.subnet.ok_or_else(|| {
            Failure::invalid("each of several IPAM configurations needs a subnet")
        })?;
        let overlaps = |other: &&Ipv4Net| shoal_proto::network::subnets::overlap(*other, &subnet);
        if let Some(other) = earlier.iter().find(overlaps) {
            return Err(Failure::invalid(format!(
                "the subnets {other} and {subnet} overlap"
            )));
        }
        earlier.push(subnet);
    }

    Ok(())
}

/// Checks the IPv6 subnet of a network that gets these IPv4 subnets.
pub(super) fn ipv6(spec: &NetworkSpec, ipv4: &[Ipv4Net], store: &Store) -> Result<(), Failure> {
    let Some(subnet) = spec.ipv6_subnet else {
        return Ok(());
    };
    if !spec.ipv6 {
        return Err(Failure::invalid(format!("subnet {subnet} needs --ipv6")));
    }

    let is_global = subnet.network().segments()[0] >> 13 == 1;
    if subnet.prefix_len() < 16 || !(is_global || subnet.network().is_unique_local()) {
        return Err(Failure::invalid(format!(
            "invalid subnet {subnet}: a part of fc00::/7 or 2000::/3 with a prefix length of at \
             least 16 is needed"
        )));
    }

    let longest = longest_ipv6_prefix(ipv4.iter().copied());
    if subnet.prefix_len() > longest {
        return Err(Failure::invalid(format!(
            "subnet {subnet} is too small: each IPv4 address of the network needs an IPv6 address, \
             so the prefix length can be at most {longest}"
        )));
    }

    match allocator::overlapping_ipv6(store, subnet).next() {
        Some(other) => Err(super::network::overlap(subnet.into(), other)),
        None => Ok(()),
    }
}
