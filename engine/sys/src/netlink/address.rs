//! Addresses and routes of both IP versions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkError, NetlinkSocket, Request, attributes,
    u32_of,
};
use crate::ip::{IpVersion, from_octets, octets};

const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;
const RTM_F_LOOKUP_TABLE: u32 = 0x1000;
const RTM_F_FIB_MATCH: u32 = 0x2000;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_BROADCAST: u16 = 4;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_TABLE: u16 = 15;
const RT_TABLE_MAIN: u8 = 254;
const RTPROT_BOOT: u8 = 3;
const RTN_UNICAST: u8 = 1;
const IFA_F_NODAD: u8 = 2;

/// An address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Interface index of the link.
    pub link: u32,
    pub addr: IpAddr,
    /// Prefix length of the address's subnet.
    pub prefix_len: u8,
}

/// A route of the main routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// First address of the destination. The default route has the unspecified address and the
    /// prefix length 0.
    pub destination: IpAddr,
    pub prefix_len: u8,
    /// Address of the next router; `None` if the destination is directly reachable through the
    /// link.
    pub gateway: Option<IpAddr>,
    /// Interface index of the link; 0 if the route names no link.
    pub link: u32,
}

impl Address {
    /// Describes the address of `net` on a link.
    pub fn new(link: u32, net: impl Into<IpNet>) -> Self {
        let net = net.into();
        Self {
            link,
            addr: net.addr(),
            prefix_len: net.prefix_len(),
        }
    }

    /// Returns the address with the prefix length of its subnet.
    pub fn net(&self) -> IpNet {
        IpNet::new(self.addr, self.prefix_len).unwrap_or_else(|_| self.addr.into())
    }
}

impl Route {
    /// Describes the route to a subnet that is directly reachable through a link.
    pub fn direct(link: u32, subnet: impl Into<IpNet>) -> Self {
        let subnet = subnet.into();
        Self {
            destination: subnet.network(),
            prefix_len: subnet.prefix_len(),
            gateway: None,
            link,
        }
    }

    /// Returns the destination as a subnet.
    pub fn net(&self) -> IpNet {
        IpNet::new(self.destination, self.prefix_len).unwrap_or_else(|_| self.destination.into())
    }
}

fn address_request(kind: u16, flags: u16, what: &str, address: Address) -> Request {
    let Address {
        link,
        addr,
        prefix_len,
    } = address;

    let mut head = [IpVersion::of(addr).family(), prefix_len, 0, 0, 0, 0, 0, 0];
    if addr.is_ipv6() {
        head[2] = IFA_F_NODAD;
    }
    head[4..].copy_from_slice(&link.to_ne_bytes());
    let request = Request::new(
        kind,
        flags,
        format!("{what} {addr}/{prefix_len} of link {link}"),
    )
    .body(&head)
    .attr(IFA_LOCAL, &octets(addr))
    .attr(IFA_ADDRESS, &octets(addr));
    if kind == RTM_NEWADDR && addr.is_ipv4() && prefix_len < 31 {
        request.attr(IFA_BROADCAST, &octets(address.net().broadcast()))
    } else {
        request
    }
}

/// Returns a request that adds an address to a link. An IPv6 address is usable at once, because the kernel
/// does not search the link for a duplicate.
pub fn add(address: Address) -> Request {
    address_request(
        RTM_NEWADDR,
        NLM_F_CREATE | NLM_F_EXCL,
        "add address",
        address,
    )
}

/// Returns a request that removes an address from a link.
pub fn remove(address: Address) -> Request {
    address_request(RTM_DELADDR, 0, "remove address", address)
}

/// Returns all addresses of one version in the network namespace of the socket.
pub fn list(socket: &mut NetlinkSocket, version: IpVersion) -> Result<Vec<Address>, NetlinkError> {
    list_of(socket, version, 0)
}

/// Returns the addresses of one version of a link, or those of all links if `link` is 0.
pub fn list_of(
    socket: &mut NetlinkSocket,
    version: IpVersion,
    link: u32,
) -> Result<Vec<Address>, NetlinkError> {
    let mut head = [version.family(), 0, 0, 0, 0, 0, 0, 0];
    head[4..].copy_from_slice(&link.to_ne_bytes());
    let request = Request::new(RTM_GETADDR, 0, "list addresses").body(&head);
    let parse = |body: &[u8]| {
        let (head, rest) = body.split_at_checked(8)?;
        let find = |wanted| attributes(rest).find(|(kind, _)| *kind == wanted);
        // IPv6 has the first attribute only for an address with a peer.
        let (_, local) = find(IFA_LOCAL).or_else(|| find(IFA_ADDRESS))?;

        Some(Address {
            link: u32_of(&head[4..]),
            // A kernel without IPv6 answers with the addresses of other families.
            addr: from_octets(local).filter(|addr| version.has(*addr))?,
            prefix_len: head[1],
        })
    };

    Ok(socket
        .dump(&request)?
        .iter()
        .filter_map(|message| parse(&message.body))
        // Old kernels list the addresses of all links.
        .filter(|address| link == 0 || address.link == link)
        .collect())
}

fn route_request(kind: u16, flags: u16, what: &str, route: Route) -> Request {
    let scope = if route.gateway.is_some() { 0 } else { 253 };
    let head = [
        IpVersion::of(route.destination).family(),
        route.prefix_len,
        0,
        0,
        RT_TABLE_MAIN,
        RTPROT_BOOT,
        scope,
        RTN_UNICAST,
        0,
        0,
        0,
        0,
    ];

    let mut request = Request::new(
        kind,
        flags,
        format!("{what} route {}/{}", route.destination, route.prefix_len),
    )
    .body(&head);
    if route.prefix_len > 0 {
        request.put(RTA_DST, &octets(route.destination));
    }

    if let Some(gateway) = route.gateway {
        request.put(RTA_GATEWAY, &octets(gateway));
    }

    if route.link != 0 {
        request.put_u32(RTA_OIF, route.link);
    }

    request
}

/// Returns a request that adds a route, or replaces the route to the same destination.
pub fn put_route(route: Route) -> Request {
    route_request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, "add", route)
}

/// Returns a request that removes a route.
pub fn remove_route(route: Route) -> Request {
    route_request(RTM_DELROUTE, 0, "remove", route)
}

/// Returns the default route through `gateway`.
pub fn default_route(gateway: impl Into<IpAddr>, link: u32) -> Route {
    let gateway = gateway.into();
    Route {
        destination: IpVersion::of(gateway).unspecified(),
        prefix_len: 0,
        gateway: Some(gateway),
        link,
    }
}

/// Returns all routes of one version of the main table in the network namespace of the socket.
pub fn list_routes(
    socket: &mut NetlinkSocket,
    version: IpVersion,
) -> Result<Vec<Route>, NetlinkError> {
    let request = Request::new(RTM_GETROUTE, 0, "list routes")
        .body(&[version.family(), 0, 0, 0, RT_TABLE_MAIN, 0, 0, RTN_UNICAST])
        .body(&0u32.to_ne_bytes());
    let listed = match socket.dump(&request) {
        // The kernel creates the table with its first route.
        Err(error) if error.missing() => Vec::new(),
        listed => listed?,
    };

    let routes = listed.iter().map(|message| main_route(&message.body));
    Ok(routes
        .flatten()
        .filter(|route| version.has(route.destination))
        .collect())
}

/// Returns the route that packets to `addr` take, if it is in the main table. No packet is sent.
///
/// # Errors
/// Fails with `ENETUNREACH` if there is no route.
pub fn route_to(
    socket: &mut NetlinkSocket,
    addr: impl Into<IpAddr>,
) -> Result<Option<Route>, NetlinkError> {
    let addr = addr.into();
    let version = IpVersion::of(addr);
    // IPv6 always names the table, and refuses the flag that asks for it.
    let table = if addr.is_ipv4() {
        RTM_F_LOOKUP_TABLE
    } else {
        0
    };
    let request = Request::new(RTM_GETROUTE, 0, format!("find the route to {addr}"))
        .body(&[version.family(), version.bits(), 0, 0, 0, 0, 0, 0])
        .body(&(RTM_F_FIB_MATCH | table).to_ne_bytes())
        .attr(RTA_DST, &octets(addr));
    Ok(main_route(&socket.get(&request)?.body))
}

/// Returns the default route of the main table.
///
/// Listing all routes takes time in proportion to their number. So this first asks for the route to an
/// address that is reserved for documentation.
pub fn find_default_route(
    socket: &mut NetlinkSocket,
    version: IpVersion,
) -> Result<Option<Route>, NetlinkError> {
    let is_default = |route: &Route| route.prefix_len == 0;
    let reserved: IpAddr = match version {
        IpVersion::V4 => Ipv4Addr::new(203, 0, 113, 1).into(),
        IpVersion::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1).into(),
    };
    match route_to(socket, reserved) {
        Ok(Some(route)) if is_default(&route) => Ok(Some(route)),
        Err(error) if error.errno() == libc::ENETUNREACH => Ok(None),
        // A closer route or another table has taken the address, as with a VPN.
        _ => Ok(list_routes(socket, version)?.into_iter().find(is_default)),
    }
}

/// Reads the kernel's description of a route. Returns only unicast routes of the main table.
fn main_route(body: &[u8]) -> Option<Route> {
    let (head, rest) = body.split_at_checked(12)?;
    let version = IpVersion::BOTH
        .into_iter()
        .find(|one| one.family() == head[0])?;
    let mut route = Route {
        destination: version.unspecified(),
        prefix_len: head[1],
        gateway: None,
        link: 0,
    };

    let mut table = u32::from(head[4]);
    for (kind, value) in attributes(rest) {
        match kind {
            RTA_DST => route.destination = from_octets(value)?,
            RTA_GATEWAY => route.gateway = from_octets(value),
            RTA_OIF => route.link = u32_of(value),
            RTA_TABLE => table = u32_of(value),
            _ => {}
        }
    }

    (table == u32::from(RT_TABLE_MAIN) && head[7] == RTN_UNICAST).then_some(route)
}

#[cfg(test)]
mod tests {
    use super::super::{Family, link};
    use super::*;
    use crate::netns::Namespace;

    #[test]
    fn as_root_the_default_route_is_found_also_behind_the_routes_of_a_vpn() {
        for (own, router, half, tunnel) in [
            ("10.0.0.2/24", "10.0.0.1", "128.0.0.0/1", "10.0.0.9"),
            ("fd00::2/64", "fd00::1", "::/1", "fd00::9"),
        ] {
            let ip = |text: &str| text.parse::<IpAddr>().unwrap();
            let net = |text: &str| text.parse::<IpNet>().unwrap();
            let version = IpVersion::of(ip(router));
            let open = || NetlinkSocket::open(Family::Route).unwrap();
            let (_namespace, mut socket) = Namespace::create(open).unwrap();
            let bridge = link::create_bridge("uplink", None, 1400, 1);
            socket.request(bridge).unwrap();
            let link = link::find(&mut socket, "uplink").unwrap().unwrap().index;
            let own = Address::new(link, net(own));
            socket.request(add(own)).unwrap();
            assert!(list_of(&mut socket, version, link).unwrap().contains(&own));
            assert_eq!(find_default_route(&mut socket, version).unwrap(), None);

            let default = default_route(ip(router), link);
            let half = Route {
                gateway: Some(ip(tunnel)),
                ..Route::direct(link, net(half))
            };
            for route in [default, half] {
                socket.request(put_route(route)).unwrap();
                assert_eq!(
                    find_default_route(&mut socket, version).unwrap(),
                    Some(default)
                );
            }
            socket.request(remove_route(default)).unwrap();
            assert_eq!(find_default_route(&mut socket, version).unwrap(), None);
        }
    }
}
