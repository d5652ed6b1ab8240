//! Selects subnets for networks and addresses for containers. The functions are pure: the addresses
//! in use are arguments.

pub(crate) mod gateway_mode;
pub(crate) mod layout;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::netlink::link::Mac;
use shoal_engine_sys::netlink::{NetlinkError, NetlinkSocket, address};
use shoal_proto::assignment::NetworkRecord;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::network::subnets::{Subnets, overlap};

use shoal_host::options::AddressPool;

/// Returns Docker's default address pools: 172.17.0.0/16 to 172.31.0.0/16, then the /20 subnets of
/// 192.168.0.0/16.
pub(super) fn default_pools() -> Vec<AddressPool> {
    let net = |a, b, length| Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), length).into();
    let mut pools = vec![AddressPool {
        base: net(172, 17, 16),
        size: 16,
    }];

    pools.push(AddressPool {
        base: net(172, 18, 15),
        size: 16,
    });

    pools.push(AddressPool {
        base: net(172, 20, 14),
        size: 16,
    });

    pools.push(AddressPool {
        base: net(172, 24, 13),
        size: 16,
    });

    pools.push(AddressPool {
        base: net(192, 168, 16),
        size: 20,
    });

    pools
}

/// Returns the pool of unique local IPv6 addresses (RFC 4193) whose prefix has the last 40 bits of `seed`.
pub(super) fn unique_local_pool(seed: u64) -> AddressPool {
    let prefix = 0xfd << 40 | u128::from(seed) & ((1 << 40) - 1);
    AddressPool {
        base: Ipv6Net::new_assert(Ipv6Addr::from(prefix << 80), 48).into(),
        size: 64,
    }
}

/// Fails if the addresses of an IPv6 subnet have a special meaning.
pub(super) fn check_usable(subnet: &IpNet) -> Result<(), Failure> {
    let special = [
        (0, 80, "loopback and IPv4"),
        (0xfe80, 10, "link-local"),
        (0xff00, 8, "multicast"),
    ];
    for (first, length, name) in special {
        let range = Ipv6Net::new_assert(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0), length);
        if overlap(subnet, &range) {
            return Err(Failure::invalid(format!(
                "invalid subnet {subnet}: it overlaps the {name} addresses {range}; choose a subnet of fd00::/8"
            )));
        }
    }
    Ok(())
}

/// Returns the subnet if it is one of IPv4.
pub(super) fn v4_net(net: IpNet) -> Option<Ipv4Net> {
    match net {
        IpNet::V4(net) => Some(net),
        IpNet::V6(_) => None,
    }
}

/// Returns the networks to which the namespace of the socket has routes. Leaves out default routes, and the
/// halves into which VPNs split them.
///
/// # Errors
/// Fails if the kernel does not list the routes.
pub fn routed_networks(socket: &mut NetlinkSocket) -> Result<Vec<Ipv4Net>, NetlinkError> {
    let routes = address::list_routes(socket, IpVersion::V4)?.into_iter();
    let networks = routes.filter_map(|route| v4_net(route.net()));
    Ok(networks
        .filter(|network| network.prefix_len() > 1)
        .collect())
}

/// Returns the prefix length of the subnets that a pool gives out.
pub(super) fn subnet_size(pool: &AddressPool) -> u8 {
    pool.size
        .min(pool.base.max_prefix_len() - 2)
        .max(pool.base.prefix_len())
}

/// Returns the first subnet of a version in the pools that overlaps with no `used` subnet. If all subnets are in
/// use, fails with dockerd's error message.
pub(super) fn pick_subnet(
    version: IpVersion,
    pools: &[AddressPool],
    used: &[IpNet],
) -> Result<IpNet, Failure> {
    let used = used.iter().filter(|net| version.has(net.addr()));
    let mut taken: Vec<_> = used.map(bounds).collect();
    taken.sort_unstable();
    let first_free = |pool: &AddressPool| {
        let size = subnet_size(pool);
        let host_bits = ip::number(version.hostmask(size));
        let (mut first, last) = bounds(&pool.base);
        for (low, high) in &taken {
            if *low > first | host_bits {
                break;
            }
            if *high >= first {
                first = (high | host_bits).checked_add(1)?;
            }
        }
        IpNet::new(version.address(first), size)
            .ok()
            .filter(|_| first <= last)
    };

    let mut pools = pools.iter().filter(|pool| version.has(pool.base.addr()));
    pools.find_map(first_free).ok_or_else(|| {
        let message = format!(
            "could not find an available, non-overlapping {version} address pool \
             among the defaults to assign to the network"
        );
        Failure::new(ErrorKind::Internal, message)
    })
}

/// Returns the first and the last address of a subnet as numbers.
fn bounds(net: &IpNet) -> (u128, u128) {
    (ip::number(net.network()), ip::number(net.broadcast()))
}

/// Returns the first host address of the subnet, which is the default address of the gateway.
pub(super) fn first_host(subnet: &IpNet) -> IpAddr {
    IpVersion::of(subnet.addr()).address(hosts(subnet).0)
}

/// Returns the lowest free address of `range` that a host of `subnet` can have.
pub(super) fn pick_address(
    subnet: &IpNet,
    range: &IpNet,
    used: &BTreeSet<IpAddr>,
) -> Option<IpAddr> {
    let version = IpVersion::of(subnet.addr());
    let (low, high) = hosts(subnet);
    let (first, last) = bounds(range);
    let mut candidate = first.max(low);
    for taken in used.range(version.address(candidate)..) {
        if *taken != version.address(candidate) {
            break;
        }
        candidate = candidate.checked_add(1)?;
    }

    (candidate <= last.min(high)).then(|| version.address(candidate))
}

/// Returns the lowest and the highest address of hosts. Only IPv4 has a broadcast address.
fn hosts(subnet: &IpNet) -> (u128, u128) {
    let (low, high) = bounds(subnet);
    if high - low <= 1 {
        (low, high)
    } else {
        (low + 1, high - u128::from(subnet.addr().is_ipv4()))
    }
}

/// Returns whether `addr` can be assigned to a host of the subnet. The network address and the
/// broadcast address of the subnet cannot be assigned.
pub(super) fn is_host(subnet: &(impl Into<IpNet> + Copy), addr: impl Into<IpAddr>) -> bool {
    let subnet: IpNet = (*subnet).into();
    let addr: IpAddr = addr.into();
    let (low, high) = hosts(&subnet);
    subnet.contains(&addr) && (low..=high).contains(&ip::number(addr))
}

/// Returns the last four bytes of an address, from which a MAC address can be derived.
pub(super) fn last_bytes(addr: IpAddr) -> Ipv4Addr {
    let [.., a, b, c, d] = ip::number(addr).to_be_bytes();
    Ipv4Addr::new(a, b, c, d)
}

/// Returns all subnets of an overlay network, of both IP versions.
pub(crate) fn overlay_subnets(record: &NetworkRecord) -> impl Iterator<Item = IpNet> {
    let ipv4 = record.subnets().into_iter().flat_map(Subnets::ipv4);
    ipv4.map(|one| IpNet::V4(one.subnet))
        .chain(record.ipv6_subnet.map(IpNet::V6))
}

/// Derives the MAC address from the IPv4 address: 02:42 and the four bytes of the address, as
/// Docker does.
///
/// A container that later gets the same IPv4 address therefore also gets the same MAC address, and
/// the neighbour tables of other containers remain valid.
pub(super) const fn mac_of(addr: Ipv4Addr) -> Mac {
    let [a, b, c, d] = addr.octets();
    [0x02, 0x42, a, b, c, d]
}

/// Formats a MAC address such as `02:42:ac:11:00:02`.
pub(super) fn format_mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Parses a unicast MAC address such as `02:42:ac:11:00:02` or `0242.ac11.0002`.
pub fn parse_mac(text: &str) -> Result<Mac, Failure> {
    let invalid = || Failure::invalid(format!("invalid MAC address: {text}"));
    let groups = Vec::from_iter(text.split([':', '-', '.']));
    let width = if text.contains('.') { 4 } else { 2 };
    let is_group =
        |group: &&str| group.len() == width && group.bytes().all(|byte| byte.is_ascii_hexdigit());
    if groups.len() * width != 12 || !groups.iter().all(is_group) {
        return Err(invalid());
    }

    let number = u64::from_str_radix(&groups.concat(), 16).map_err(|_| invalid())?;
    let [_, _, mac @ ..] = number.to_be_bytes();
    if mac[0] & 1 == 1 || mac == [0; 6] {
        Err(invalid())
    } else {
        Ok(mac)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn subnets_are_taken_in_dockers_order() {
        let pools = default_pools();
        let mut used = Vec::new();
        for _ in 0..31 {
            used.push(pick_subnet(IpVersion::V4, &pools, &used).unwrap());
        }

        assert_eq!(used[0], net("172.17.0.0/16"));
        assert_eq!(used[1], net("172.18.0.0/16"));
        assert_eq!(used[14], net("172.31.0.0/16"));
        assert_eq!(used[15], net("192.168.0.0/20"));
        assert_eq!(used[30], net("192.168.240.0/20"));
        assert!(
            pick_subnet(IpVersion::V4, &pools, &used)
                .unwrap_err()
                .message
                .contains("non-overlapping")
        );
    }

    #[test]
    fn used_routes_are_avoided_whatever_their_size() {
        let used = [net("172.16.0.0/12"), net("192.168.3.0/24")];
        assert_eq!(
            pick_subnet(IpVersion::V4, &default_pools(), &used).unwrap(),
            net("192.168.16.0/20")
        );
    }

    #[test]
    fn unique_local_subnets_follow_each_other_until_the_pool_is_full() {
        let pools = [default_pools(), vec![unique_local_pool(0x7712_3456_789a)]].concat();
        let pick = |used: &[IpNet]| pick_subnet(IpVersion::V6, &pools, used).ok();
        assert_eq!(pick(&[net("0.0.0.0/0")]), Some(net("fd12:3456:789a::/64")));
        assert_eq!(
            pick(&[net("fd12:3456:789a::/63")]),
            Some(net("fd12:3456:789a:2::/64"))
        );
        assert_eq!(pick(&[net("fd00::/8")]), None);
        assert_eq!(pick(&[net("::/0")]), None);
    }

    #[test]
    fn the_lowest_gap_is_filled() {
        let subnet = net("10.0.0.0/29");
        let mut used = BTreeSet::from([ip("10.0.0.1"), ip("10.0.0.3")]);
        assert_eq!(
            pick_address(&subnet, &subnet, &used).unwrap(),
            ip("10.0.0.2")
        );

        used.insert(ip("10.0.0.2"));
        assert_eq!(
            pick_address(&subnet, &subnet, &used).unwrap(),
            ip("10.0.0.4")
        );

        let range = net("10.0.0.4/31");
        used.insert(ip("10.0.0.4"));
        used.insert(ip("10.0.0.5"));
        assert!(pick_address(&subnet, &range, &used).is_none());
    }

    #[test]
    fn hardware_addresses_are_read_and_written() {
        assert_eq!(
            format_mac(mac_of(last_bytes(ip("172.17.0.2")))),
            "02:42:ac:11:00:02"
        );
        for text in ["02:42:AC:11:00:02", "0242.ac11.0002"] {
            assert_eq!(
                parse_mac(text).unwrap(),
                mac_of(last_bytes(ip("172.17.0.2")))
            );
        }

        for text in [
            "",
            "02:42",
            "02:42:ac:11:00:0g",
            "01:00:00:00:00:00",
            "00:00:00:00:00:00",
            "2:42:ac:11:00:02",
        ] {
            assert!(parse_mac(text).is_err(), "{text:?} was accepted");
        }
    }

    proptest! {
        #[test]
        fn the_first_free_subnet_is_found(
            taken in prop::collection::vec((any::<u16>(), 16u8..=32), 0..60),
            size in 20u8..28,
        ) {
            let base = net("10.7.0.0/18");
            let nth = |(low, length): &(u16, u8)| {
                let addr = Ipv4Addr::from(0x0a07_0000 | u32::from(*low));
                IpNet::new(addr.into(), *length).unwrap()
            };

            let used: Vec<_> = taken.iter().map(nth).collect();
            let free = |candidate: &IpNet| !used.iter().any(|other| overlap(candidate, other));
            let expected = base.subnets(size).unwrap().find(free);
            let found = pick_subnet(IpVersion::V4, &[AddressPool { base, size }], &used).ok();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn addresses_are_hosts_in_range_and_free(
            base in any::<u32>(),
            length in 16u8..31,
            taken in prop::collection::btree_set(0u32..600, 0..300),
        ) {
            let subnet = Ipv4Net::new(Ipv4Addr::from(base), length).unwrap().trunc();
            let nth = |n: &u32| IpAddr::V4(u32::from(subnet.network()).saturating_add(*n).into());
            let used: BTreeSet<_> = taken.iter().map(nth).collect();

            if let Some(addr) = pick_address(&subnet.into(), &subnet.into(), &used) {
                prop_assert!(is_host(&subnet, addr) && !used.contains(&addr));
            } else {
                let size = u32::from(subnet.broadcast()) - u32::from(subnet.network()) - 1;
                let used_hosts = used.iter().filter(|addr| is_host(&subnet, **addr));
                prop_assert_eq!(used_hosts.count() as u32, size);
            }
        }
    }
}
