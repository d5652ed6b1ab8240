//! IPv4 addresses and routes.

use std::net::Ipv4Addr;

use super::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkError, NetlinkSocket, Request, attributes,
    u32_of,
};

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
const AF_INET: u8 = 2;

/// An IPv4 address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Interface index of the link.
    pub link: u32,
    pub addr: Ipv4Addr,
    /// Prefix length of the address's subnet.
    pub prefix_len: u8,
}

/// An IPv4 route of the main routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// First address of the destination. The default route has the destination 0.0.0.0 and the
    /// prefix length 0.
    pub destination: Ipv4Addr,
    pub prefix_len: u8,
    /// Address of the next router; `None` if the destination is directly reachable through the
    /// link.
    pub gateway: Option<Ipv4Addr>,
    /// Interface index of the link; 0 if the route names no link.
    pub link: u32,
}

fn address_request(kind: u16, flags: u16, what: &str, address: Address) -> Request {
    let Address {
        link,
        addr,
        prefix_len,
    } = address;

    let mut head = [AF_INET, prefix_len, 0, 0, 0, 0, 0, 0];
    head[4..].copy_from_slice(&link.to_ne_bytes());
    let host_bits = u32::MAX.checked_shr(u32::from(prefix_len)).unwrap_or(0);
    let request = Request::new(
        kind,
        flags,
        format!("{what} {addr}/{prefix_len} of link {link}"),
    )
    .body(&head)
    .attr(IFA_LOCAL, &addr.octets())
    .attr(IFA_ADDRESS, &addr.octets());
    if kind == RTM_NEWADDR && prefix_len < 31 {
        request.attr(
            IFA_BROADCAST,
            &Ipv4Addr::from(u32::from(addr) | host_bits).octets(),
        )
    } else {
        request
    }
}

/// Returns a request that adds an address to a link.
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

/// Returns all IPv4 addresses in the network namespace of the socket.
pub fn list(socket: &mut NetlinkSocket) -> Result<Vec<Address>, NetlinkError> {
    list_of(socket, 0)
}

/// Returns the IPv4 addresses of a link, or those of all links if `link` is 0.
pub fn list_of(socket: &mut NetlinkSocket, link: u32) -> Result<Vec<Address>, NetlinkError> {
    let mut head = [AF_INET, 0, 0, 0, 0, 0, 0, 0];
    head[4..].copy_from_slice(&link.to_ne_bytes());
    let request = Request::new(RTM_GETADDR, 0, "list addresses").body(&head);
    let parse = |body: &[u8]| {
        let (head, rest) = body.split_at_checked(8)?;
        let local = attributes(rest)
            .find(|(kind, _)| *kind == IFA_LOCAL)?
            .1
            .first_chunk::<4>()?;

        Some(Address {
            link: u32_of(&head[4..]),
            addr: Ipv4Addr::from(*local),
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
        AF_INET,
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
        request.put(RTA_DST, &route.destination.octets());
    }

    if let Some(gateway) = route.gateway {
        request.put(RTA_GATEWAY, &gateway.octets());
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
pub const fn default_route(gateway: Ipv4Addr, link: u32) -> Route {
    Route {
        destination: Ipv4Addr::UNSPECIFIED,
        prefix_len: 0,
        gateway: Some(gateway),
        link,
    }
}

/// Returns all IPv4 routes of the main table in the network namespace of the socket.
pub fn list_routes(socket: &mut NetlinkSocket) -> Result<Vec<Route>, NetlinkError> {
    let request = Request::new(RTM_GETROUTE, 0, "list routes")
        .body(&[AF_INET, 0, 0, 0, RT_TABLE_MAIN, 0, 0, RTN_UNICAST])
        .body(&0u32.to_ne_bytes());
    let listed = match socket.dump(&request) {
        // The kernel creates the table with its first route.
        Err(error) if error.missing() => Vec::new(),
        listed => listed?,
    };

    let routes = listed.iter().map(|message| main_route(&message.body));
    Ok(routes.flatten().collect())
}

/// Returns the route that packets to `addr` take, if it is in the main table. No packet is sent.
///
/// # Errors
/// Fails with `ENETUNREACH` if there is no route.
pub fn route_to(socket: &mut NetlinkSocket, addr: Ipv4Addr) -> Result<Option<Route>, NetlinkError> {
    let request = Request::new(RTM_GETROUTE, 0, format!("find the route to {addr}"))
        .body(&[AF_INET, 32, 0, 0, 0, 0, 0, 0])
        .body(&(RTM_F_FIB_MATCH | RTM_F_LOOKUP_TABLE).to_ne_bytes())
        .attr(RTA_DST, &addr.octets());
    Ok(main_route(&socket.get(&request)?.body))
}

/// Returns the default route of the main table.
///
/// Listing all routes takes time in proportion to their number. So this first asks for the route to an
/// address that is reserved for documentation.
pub fn find_default_route(socket: &mut NetlinkSocket) -> Result<Option<Route>, NetlinkError> {
    let is_default = |route: &Route| route.prefix_len == 0;
    match route_to(socket, Ipv4Addr::new(203, 0, 113, 1)) {
        Ok(Some(route)) if is_default(&route) => Ok(Some(route)),
        Err(error) if error.errno() == libc::ENETUNREACH => Ok(None),
        // A closer route or another table has taken the address, as with a VPN.
        _ => Ok(list_routes(socket)?.into_iter().find(is_default)),
    }
}

/// Reads the kernel's description of a route. Returns only unicast routes of the main table.
fn main_route(body: &[u8]) -> Option<Route> {
    let addr = |value: &[u8]| value.first_chunk::<4>().map(|b| Ipv4Addr::from(*b));
    let (head, rest) = body.split_at_checked(12)?;
    let mut route = Route {
        destination: Ipv4Addr::UNSPECIFIED,
        prefix_len: head[1],
        gateway: None,
        link: 0,
    };

    let mut table = u32::from(head[4]);
    for (kind, value) in attributes(rest) {
        match kind {
            RTA_DST => route.destination = addr(value)?,
            RTA_GATEWAY => route.gateway = addr(value),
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
        let open = || NetlinkSocket::open(Family::Route).unwrap();
        let (_namespace, mut socket) = Namespace::create(open).unwrap();
        let bridge = link::create_bridge("uplink", None, 1400, 1);
        socket.request(bridge).unwrap();
        let link = link::find(&mut socket, "uplink").unwrap().unwrap().index;
        let own = Address {
            link,
            addr: Ipv4Addr::new(10, 0, 0, 2),
            prefix_len: 24,
        };
        socket.request(add(own)).unwrap();
        assert_eq!(find_default_route(&mut socket).unwrap(), None);

        let default = default_route(Ipv4Addr::new(10, 0, 0, 1), link);
        let upper_half = Route {
            destination: Ipv4Addr::new(128, 0, 0, 0),
            prefix_len: 1,
            ..default_route(Ipv4Addr::new(10, 0, 0, 9), link)
        };
        for route in [default, upper_half] {
            socket.request(put_route(route)).unwrap();
            assert_eq!(find_default_route(&mut socket).unwrap(), Some(default));
        }
        socket.request(remove_route(default)).unwrap();
        assert_eq!(find_default_route(&mut socket).unwrap(), None);
    }
}
