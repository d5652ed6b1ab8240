//! Selects subnets for networks and addresses for containers. The functions are pure: the addresses
//! in use are arguments.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::link::Mac;
use shoal_engine_sys::netlink::{NetlinkError, NetlinkSocket, address};
use shoal_proto::error::{ErrorKind, Failure};

use shoal_model::options::AddressPool;

/// Returns Docker's default address pools: 172.17.0.0/16 to 172.31.0.0/16, then the /20 subnets of
/// 192.168.0.0/16.
pub(super) fn default_pools() -> Vec<AddressPool> {
    let net = |a, b, length| Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), length);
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

/// Returns the subnet if it is one of IPv4.
pub(super) fn v4_net(net: IpNet) -> Option<Ipv4Net> {
    match net {
        IpNet::V4(net) => Some(net),
        IpNet::V6(_) => None,
    }
}

/// Returns whether two subnets have an address in common.
pub(super) fn overlap(one: &Ipv4Net, other: &Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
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
    pool.size.min(30).max(pool.base.prefix_len())
}

/// Returns the first subnet of the pools that overlaps with no `used` subnet. If all subnets are in
/// use, fails with dockerd's error message.
pub(super) fn pick_subnet(pools: &[AddressPool], used: &[Ipv4Net]) -> Result<Ipv4Net, Failure> {
    let mut taken: Vec<_> = used.iter().map(bounds).collect();
    taken.sort_unstable();
    for pool in pools {
        let size = subnet_size(pool);
        let length = 1u64 << (32 - size);
        let (mut first, last) = bounds(&pool.base);
        for (low, high) in &taken {
            if *low >= first + length {
                break;
            }

            if *high >= first {
                first = (high / length + 1) * length;
            }
        }

        let addr = u32::try_from(first).ok().filter(|_| first <= last);
        if let Some(found) = addr.and_then(|addr| Ipv4Net::new(addr.into(), size).ok()) {
            return Ok(found);
        }
    }

    Err(Failure::new(
        ErrorKind::Internal,
        "could not find an available, non-overlapping IPv4 address pool \
         among the defaults to assign to the network",
    ))
}

/// Returns the first and the last address of a subnet as numbers. They have 64 bits, so that the next
/// number exists.
fn bounds(net: &Ipv4Net) -> (u64, u64) {
    (
        u32::from(net.network()).into(),
        u32::from(net.broadcast()).into(),
    )
}

/// Returns the first host address of the subnet, which is the default address of the gateway.
pub(super) fn first_host(subnet: &Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(hosts(subnet).0)
}

/// Returns the lowest free address of `range`. The network address and the broadcast address of
/// `subnet` are never selected.
pub(super) fn pick_address(
    subnet: &Ipv4Net,
    range: &Ipv4Net,
    used: &BTreeSet<Ipv4Addr>,
) -> Result<Ipv4Addr, Failure> {
    let (low, high) = hosts(subnet);
    let from = u32::from(range.network()).max(low);
    let to = u32::from(range.broadcast()).min(high);
    let mut candidate = from;
    for taken in used
        .range(Ipv4Addr::from(from)..)
        .map(|addr| u32::from(*addr))
    {
        if taken > candidate {
            break;
        }

        candidate = candidate.saturating_add(1);
    }

    if candidate <= to {
        Ok(Ipv4Addr::from(candidate))
    } else {
        Err(Failure::new(
            ErrorKind::Internal,
            format!("no available IPv4 addresses on this network's address pool {range}"),
        ))
    }
}

fn hosts(subnet: &Ipv4Net) -> (u32, u32) {
    let low = u32::from(subnet.network());
    let high = u32::from(subnet.broadcast());
    if subnet.prefix_len() >= 31 {
        (low, high)
    } else {
        (low + 1, high - 1)
    }
}

/// Returns whether `addr` can be assigned to a host of the subnet. The network address and the
/// broadcast address of the subnet cannot be assigned.
pub(super) fn is_host(subnet: &Ipv4Net, addr: Ipv4Addr) -> bool {
    let (low, high) = hosts(subnet);
    (low..=high).contains(&u32::from(addr))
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

    fn net(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    fn ip(text: &str) -> Ipv4Addr {
        text.parse().unwrap()
    }

    #[test]
    fn subnets_are_taken_in_dockers_order() {
        let pools = default_pools();
        let mut used = Vec::new();
        for _ in 0..31 {
            used.push(pick_subnet(&pools, &used).unwrap());
        }

        assert_eq!(used[0], net("172.17.0.0/16"));
        assert_eq!(used[1], net("172.18.0.0/16"));
        assert_eq!(used[14], net("172.31.0.0/16"));
        assert_eq!(used[15], net("192.168.0.0/20"));
        assert_eq!(used[30], net("192.168.240.0/20"));
        assert!(
            pick_subnet(&pools, &used)
                .unwrap_err()
                .message
                .contains("non-overlapping")
        );
    }

    #[test]
    fn used_routes_are_avoided_whatever_their_size() {
        let used = [net("172.16.0.0/12"), net("192.168.3.0/24")];
        assert_eq!(
            pick_subnet(&default_pools(), &used).unwrap(),
            net("192.168.16.0/20")
        );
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
        assert!(pick_address(&subnet, &range, &used).is_err());
    }

    #[test]
    fn hardware_addresses_are_read_and_written() {
        assert_eq!(format_mac(mac_of(ip("172.17.0.2"))), "02:42:ac:11:00:02");
        for text in ["02:42:AC:11:00:02", "0242.ac11.0002"] {
            assert_eq!(parse_mac(text).unwrap(), mac_of(ip("172.17.0.2")));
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
                let addr = Ipv4Addr::from(u32::from(base.network()) | u32::from(*low));
                Ipv4Net::new(addr, *length).unwrap()
            };

            let used: Vec<_> = taken.iter().map(nth).collect();
            let free = |candidate: &Ipv4Net| !used.iter().any(|other| overlap(candidate, other));
            let expected = base.subnets(size).unwrap().find(free);
            let found = pick_subnet(&[AddressPool { base, size }], &used).ok();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn addresses_are_hosts_in_range_and_free(
            base in any::<u32>(),
            length in 16u8..31,
            taken in prop::collection::btree_set(0u32..600, 0..300),
        ) {
            let subnet = Ipv4Net::new(Ipv4Addr::from(base), length).unwrap().trunc();
            let nth = |n: &u32| Ipv4Addr::from(u32::from(subnet.network()).saturating_add(*n));
            let used: BTreeSet<_> = taken.iter().map(nth).collect();

            if let Ok(addr) = pick_address(&subnet, &subnet, &used) {
                prop_assert!(is_host(&subnet, addr) && !used.contains(&addr));
            } else {
                let size = u32::from(subnet.broadcast()) - u32::from(subnet.network()) - 1;
                let used_hosts = used.iter().filter(|addr| is_host(&subnet, **addr));
                prop_assert_eq!(used_hosts.count() as u32, size);
            }
        }
    }
}
