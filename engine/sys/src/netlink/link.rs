//! Network links: bridges, veth pairs and VXLAN devices.

pub mod stacked;

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use super::{
    Message, NLM_F_CREATE, NLM_F_EXCL, NetlinkError, NetlinkSocket, Request, attribute, attributes,
    text_of, u32_of,
};

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_GROUP: u16 = 27;
const IFLA_EXT_MASK: u16 = 29;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const VETH_INFO_PEER: u16 = 1;
const IFLA_BRPORT_MODE: u16 = 4;
const IFLA_BRPORT_ISOLATED: u16 = 33;
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PROXY: u16 = 11;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_LOCAL6: u16 = 17;
const RTEXT_FILTER_SKIP_STATS: u32 = 8;
const IFF_UP: u32 = 1;
const IFF_NOARP: u32 = 0x80;

/// Interface index of `lo` in every network namespace.
pub const LOOPBACK: u32 = 1;

/// A MAC address.
pub type Mac = [u8; 6];

/// A network link.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Link {
    /// Interface index, which is unique within a network namespace.
    pub index: u32,
    pub name: String,
    /// Whether the link is active.
    pub up: bool,
    /// MTU in bytes.
    pub mtu: u32,
    /// MAC address; all zero for links without a MAC address.
    pub mac: Mac,
    /// Interface index of the bridge to which the link is attached; 0 if there is none.
    pub master: u32,
    /// Type of the link, such as `bridge`, `veth` or `vxlan`; empty for physical links.
    pub kind: String,
    /// Device group, a number by which a program can mark its links.
    pub group: u32,
    /// Description of the link; empty if it has none.
    pub alias: String,
    /// VXLAN network identifier; 0 for other types of links.
    pub vni: u32,
    /// UDP port of a VXLAN device; 0 for other types of links.
    pub vxlan_port: u16,
    /// Local underlay address of a VXLAN device.
    pub vxlan_local: Option<IpAddr>,
}

fn header(index: u32, up: bool) -> [u8; 16] {
    header_setting(index, if up { IFF_UP } else { 0 })
}

/// Returns the header of a request that sets these flags, and leaves the others as they are.
fn header_setting(index: u32, flags: u32) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[4..8].copy_from_slice(&index.to_ne_bytes());
    bytes[8..12].copy_from_slice(&flags.to_ne_bytes());
    bytes[12..16].copy_from_slice(&flags.to_ne_bytes());
    bytes
}

fn create(name: &str, group: u32) -> Request {
    Request::new(
        RTM_NEWLINK,
        NLM_F_CREATE | NLM_F_EXCL,
        format!("create link {name}"),
    )
    .body(&header(0, true))
    .attr_str(IFLA_IFNAME, name)
    .attr_u32(IFLA_GROUP, group)
}

/// Returns a request that creates an active bridge.
pub fn create_bridge(name: &str, mac: Option<Mac>, mtu: u32, group: u32) -> Request {
    let mut request = create(name, group).attr_u32(IFLA_MTU, mtu);
    if let Some(mac) = mac {
        request.put(IFLA_ADDRESS, &mac);
    }

    request.nest(IFLA_LINKINFO, |info| info.put_str(IFLA_INFO_KIND, "bridge"))
}

/// Returns a request that creates an active IFB link. Packets that a filter redirects to this link
/// pass its queue, and then continue behind the filter.
pub fn create_ifb(name: &str, group: u32) -> Request {
    create(name, group).nest(IFLA_LINKINFO, |info| info.put_str(IFLA_INFO_KIND, "ifb"))
}

/// Settings of a veth pair. The near end is in the network namespace of the netlink socket, the far
/// end in another namespace.
#[derive(Debug, Clone, Copy)]
pub struct Veth<'a> {
    /// Name of the near end.
    pub name: &'a str,
    /// Interface index of the bridge to which the near end is attached; 0 for none.
    pub master: u32,
    /// Name of the far end.
    pub peer_name: &'a str,
    /// MAC address of the far end. `None` lets the kernel choose one.
    pub peer_mac: Option<Mac>,
    /// Network namespace of the far end.
    pub peer_netns: BorrowedFd<'a>,
    /// MTU of both ends in bytes.
    pub mtu: u32,
    /// Device group of both ends.
    pub group: u32,
}

/// Returns a request that creates a veth pair and activates the near end. The far end can only be
/// activated by a later request.
pub fn create_veth(veth: &Veth<'_>) -> Request {
    let mut request = create(veth.name, veth.group).attr_u32(IFLA_MTU, veth.mtu);
    if veth.master != 0 {
        request.put_u32(IFLA_MASTER, veth.master);
    }

    request.nest(IFLA_LINKINFO, |info| {
        info.put_str(IFLA_INFO_KIND, "veth");
        info.put_nest(IFLA_INFO_DATA, |data| {
            data.put_nest(VETH_INFO_PEER, |peer| {
                peer.put_raw(&header(0, false));
                peer.put_str(IFLA_IFNAME, veth.peer_name);
                peer.put_u32(IFLA_MTU, veth.mtu);
                peer.put_u32(IFLA_GROUP, veth.group);
                peer.put_u32(IFLA_NET_NS_FD, veth.peer_netns.as_raw_fd().cast_unsigned());
                if let Some(mac) = veth.peer_mac {
                    peer.put(IFLA_ADDRESS, &mac);
                }
            });
        });
    })
}

/// Settings of a VXLAN device.
#[derive(Debug, Clone, Copy)]
pub struct Vxlan<'a> {
    pub name: &'a str,
    /// VXLAN network identifier.
    pub vni: u32,
    /// Local underlay address.
    pub local: IpAddr,
    /// UDP port for both sent and received packets.
    pub port: u16,
    /// MTU of the device in bytes.
    pub mtu: u32,
    /// Network namespace to which the device is moved. The device's UDP socket stays in the
    /// namespace of the netlink socket that creates the device.
    pub netns: BorrowedFd<'a>,
    pub group: u32,
}

/// Returns a request that creates a VXLAN device. The device learns no addresses from packets, and
/// answers ARP requests from its neighbour table.
pub fn create_vxlan(vxlan: &Vxlan<'_>) -> Request {
    create(vxlan.name, vxlan.group)
        .attr_u32(IFLA_MTU, vxlan.mtu)
        .attr_u32(IFLA_NET_NS_FD, vxlan.netns.as_raw_fd().cast_unsigned())
        .nest(IFLA_LINKINFO, |info| {
            info.put_str(IFLA_INFO_KIND, "vxlan");
            info.put_nest(IFLA_INFO_DATA, |data| {
                data.put_u32(IFLA_VXLAN_ID, vxlan.vni);
                data.put(IFLA_VXLAN_LEARNING, &[0]);
                data.put(IFLA_VXLAN_PROXY, &[1]);
                data.put(IFLA_VXLAN_PORT, &vxlan.port.to_be_bytes());
                match vxlan.local {
                    IpAddr::V4(addr) => data.put(IFLA_VXLAN_LOCAL, &addr.octets()),
                    IpAddr::V6(addr) => data.put(IFLA_VXLAN_LOCAL6, &addr.octets()),
                }
            });
        })
}

/// Returns a request that creates an active WireGuard device in the namespace `netns`. The device's
/// UDP socket stays in the namespace of the netlink socket.
pub fn create_wireguard(name: &str, netns: BorrowedFd<'_>, group: u32) -> Request {
    create(name, group)
        .attr_u32(IFLA_NET_NS_FD, netns.as_raw_fd().cast_unsigned())
        .nest(IFLA_LINKINFO, |info| {
            info.put_str(IFLA_INFO_KIND, "wireguard")
        })
}

fn change(index: u32, what: String) -> Request {
    Request::new(RTM_NEWLINK, 0, what).body(&header(index, false))
}

/// Returns a request that activates a link.
pub fn set_up(index: u32) -> Request {
    Request::new(RTM_NEWLINK, 0, format!("activate link {index}")).body(&header(index, true))
}

/// Returns a request that deactivates a link, which drops the packets in its queue.
pub fn set_down(index: u32) -> Request {
    let mut header = header(index, true);
    header[8..12].fill(0);
    Request::new(RTM_NEWLINK, 0, format!("deactivate link {index}")).body(&header)
}

/// Returns a request that activates a link without ARP. The link then sends all packets to its own MAC
/// address.
pub fn set_up_without_arp(index: u32) -> Request {
    let header = header_setting(index, IFF_UP | IFF_NOARP);
    Request::new(RTM_NEWLINK, 0, format!("activate link {index}")).body(&header)
}

/// Returns a request that attaches a link to a bridge. A `master` of 0 detaches the link.
pub fn set_master(index: u32, master: u32) -> Request {
    change(index, format!("attach link {index} to bridge {master}")).attr_u32(IFLA_MASTER, master)
}

/// Returns a request that detaches a link from its bridge, by the name of the link.
pub fn take_off(name: &str) -> Request {
    Request::new(
        RTM_NEWLINK,
        0,
        format!("detach link {name} from its bridge"),
    )
    .body(&header(0, false))
    .attr_str(IFLA_IFNAME, name)
    .attr_u32(IFLA_MASTER, 0)
}

/// Returns a request that sets the MTU of a link in bytes.
pub fn set_mtu(index: u32, mtu: u32) -> Request {
    change(index, format!("set MTU {mtu} of link {index}")).attr_u32(IFLA_MTU, mtu)
}

/// Returns a request that sets the description of a link, which `ip link` shows.
pub fn set_alias(index: u32, alias: &str) -> Request {
    change(index, format!("describe link {index}")).attr(IFLA_IFALIAS, alias.as_bytes())
}

/// Returns a request that sets the MAC address of a link.
pub fn set_mac(index: u32, mac: Mac) -> Request {
    change(index, format!("set MAC address of link {index}")).attr(IFLA_ADDRESS, &mac)
}

/// Returns a request that moves a link to another network namespace.
pub fn set_netns(index: u32, netns: BorrowedFd<'_>) -> Request {
    change(index, format!("move link {index} to another namespace"))
        .attr_u32(IFLA_NET_NS_FD, netns.as_raw_fd().cast_unsigned())
}

/// Returns a request that isolates a bridge port. Isolated ports cannot exchange
/// packets with each other.
pub fn set_isolated(name: &str) -> Request {
    let what = format!("isolate bridge port {name}");
    bridge_port(name, what, IFLA_BRPORT_ISOLATED, true)
}

/// Returns a request that lets a bridge send packets back through the port on which they have arrived.
/// A container needs this to reach itself through its published port.
pub fn set_hairpin(name: &str) -> Request {
    let what = format!("let bridge port {name} reach itself");
    bridge_port(name, what, IFLA_BRPORT_MODE, true)
}

fn bridge_port(name: &str, what: String, attribute: u16, on: bool) -> Request {
    Request::new(RTM_NEWLINK, 0, what)
        .body(&header(0, false))
        .attr_str(IFLA_IFNAME, name)
        .nest(IFLA_LINKINFO, |info| {
            info.put_str(IFLA_INFO_SLAVE_KIND, "bridge");
            info.put_nest(IFLA_INFO_SLAVE_DATA, |data| {
                data.put(attribute, &[u8::from(on)])
            });
        })
}

/// Returns a request that removes a link. The kernel also removes the other end of a veth pair.
pub fn delete(index: u32) -> Request {
    Request::new(RTM_DELLINK, 0, format!("remove link {index}")).body(&header(index, false))
}

/// Returns a request that removes all links of a device group. The kernel waits once for all of them, which
/// takes some ten milliseconds, instead of once for each.
pub fn delete_group(group: u32) -> Request {
    Request::new(RTM_DELLINK, 0, format!("remove the links of group {group}"))
        .body(&header(0, false))
        .attr_u32(IFLA_GROUP, group)
}

/// Returns a request that removes a link by its name.
pub fn delete_by_name(name: &str) -> Request {
    Request::new(RTM_DELLINK, 0, format!("remove link {name}"))
        .body(&header(0, false))
        .attr_str(IFLA_IFNAME, name)
}

/// Returns all links in the network namespace of the socket.
pub fn list(socket: &mut NetlinkSocket) -> Result<Vec<Link>, NetlinkError> {
    let request = Request::new(RTM_GETLINK, 0, "list links")
        .body(&header(0, false))
        .attr_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
    Ok(socket.dump(&request)?.iter().filter_map(parse).collect())
}

/// Returns the link with this name, or `None` if it does not exist.
pub fn find(socket: &mut NetlinkSocket, name: &str) -> Result<Option<Link>, NetlinkError> {
    let request = Request::new(RTM_GETLINK, 0, format!("find link {name}"))
        .body(&header(0, false))
        .attr_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS)
        .attr_str(IFLA_IFNAME, name);

    get(socket, &request)
}

/// Returns the link with this interface index, or `None` if it does not exist.
pub fn find_index(socket: &mut NetlinkSocket, index: u32) -> Result<Option<Link>, NetlinkError> {
    let request = Request::new(RTM_GETLINK, 0, format!("find link {index}"))
        .body(&header(index, false))
        .attr_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);

    get(socket, &request)
}

fn get(socket: &mut NetlinkSocket, request: &Request) -> Result<Option<Link>, NetlinkError> {
    match socket.get(request) {
        Ok(message) => Ok(parse(&message)),
        Err(error) if error.missing() => Ok(None),
        Err(error) => Err(error),
    }
}

fn parse(message: &Message) -> Option<Link> {
    if message.kind != RTM_NEWLINK {
        return None;
    }

    let (head, rest) = message.body.split_at_checked(16)?;
    let mut link = Link {
        index: u32_of(&head[4..]),
        up: u32_of(&head[8..]) & IFF_UP != 0,
        ..Link::default()
    };

    for (kind, value) in attributes(rest) {
        match kind {
            IFLA_IFNAME => link.name = text_of(value),
            IFLA_MTU => link.mtu = u32_of(value),
            IFLA_MASTER => link.master = u32_of(value),
            IFLA_GROUP => link.group = u32_of(value),
            IFLA_IFALIAS => link.alias = text_of(value),
            IFLA_ADDRESS => link.mac = value.try_into().unwrap_or_default(),
            IFLA_LINKINFO => parse_info(&mut link, value),
            _ => {}
        }
    }

    Some(link)
}

fn parse_info(link: &mut Link, bytes: &[u8]) {
    link.kind = attribute(bytes, IFLA_INFO_KIND).map_or_else(String::new, text_of);

    if link.kind != "vxlan" {
        return;
    }

    let data = attributes(bytes)
        .filter(|(kind, _)| *kind == IFLA_INFO_DATA)
        .flat_map(|(_, data)| attributes(data));
    for (kind, value) in data {
        match kind {
            IFLA_VXLAN_ID => link.vni = u32_of(value),
            IFLA_VXLAN_PORT => {
                link.vxlan_port = value
                    .first_chunk::<2>()
                    .map_or(0, |b| u16::from_be_bytes(*b))
            }
            IFLA_VXLAN_LOCAL => {
                link.vxlan_local = value
                    .first_chunk::<4>()
                    .map(|b| IpAddr::V4(Ipv4Addr::from(*b)));
            }
            IFLA_VXLAN_LOCAL6 => {
                link.vxlan_local = value.first_chunk::<16>().map(|b| IpAddr::from(*b))
            }
            _ => {}
        }
    }
}
