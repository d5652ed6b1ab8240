//! Neighbour entries and forwarding entries.
//!
//! A neighbour entry maps an IP address to a MAC address. A forwarding entry maps a MAC address to
//! a VXLAN peer or to a port of a bridge.

use std::net::IpAddr;

use super::link::Mac;
use super::{NLM_F_CREATE, NLM_F_REPLACE, NetlinkError, NetlinkSocket, Request, attribute, u32_of};
use crate::ip::{IpVersion, from_octets, octets};

const RTM_NEWNEIGH: u16 = 28;
const RTM_DELNEIGH: u16 = 29;
const RTM_GETNEIGH: u16 = 30;
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;
const NDA_IFINDEX: u16 = 8;
const NUD_PERMANENT: u16 = 0x80;
const NUD_NOARP: u16 = 0x40;
const NTF_SELF: u8 = 2;
const NTF_MASTER: u8 = 4;
const NTF_STICKY: u8 = 0x40;
const AF_BRIDGE: u8 = 7;

fn header(family: u8, link: u32, flags: u8) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[0] = family;
    bytes[4..8].copy_from_slice(&link.to_ne_bytes());
    bytes[8..10].copy_from_slice(&NUD_PERMANENT.to_ne_bytes());
    bytes[10] = flags;
    bytes
}

/// Returns a request that adds or replaces a permanent neighbour entry.
pub fn put(link: u32, addr: impl Into<IpAddr>, mac: Mac) -> Request {
    let addr = addr.into();
    Request::new(
        RTM_NEWNEIGH,
        NLM_F_CREATE | NLM_F_REPLACE,
        format!("set neighbour {addr} of link {link}"),
    )
    .body(&header(IpVersion::of(addr).family(), link, 0))
    .attr(NDA_DST, &octets(addr))
    .attr(NDA_LLADDR, &mac)
}

/// Returns a request that removes a neighbour entry.
pub fn remove(link: u32, addr: impl Into<IpAddr>) -> Request {
    let addr = addr.into();
    Request::new(
        RTM_DELNEIGH,
        0,
        format!("remove neighbour {addr} of link {link}"),
    )
    .body(&header(IpVersion::of(addr).family(), link, 0))
    .attr(NDA_DST, &octets(addr))
}

/// Returns a request that adds a forwarding entry: the kernel then sends frames for the MAC address
/// to the given VXLAN peer. The request replaces an entry for an earlier peer.
pub fn put_forwarding(link: u32, mac: Mac, peer: IpAddr) -> Request {
    Request::new(
        RTM_NEWNEIGH,
        NLM_F_CREATE | NLM_F_REPLACE,
        format!("add a forwarding entry for {peer} to link {link}"),
    )
    .body(&header(AF_BRIDGE, link, NTF_SELF))
    .attr(NDA_LLADDR, &mac)
    .attr(NDA_DST, &octets(peer))
}

/// Returns a request that removes the forwarding entry of a MAC address for this VXLAN peer.
pub fn remove_forwarding(link: u32, mac: Mac, peer: IpAddr) -> Request {
    Request::new(
        RTM_DELNEIGH,
        0,
        format!("remove a forwarding entry for {peer} from link {link}"),
    )
    .body(&header(AF_BRIDGE, link, NTF_SELF))
    .attr(NDA_LLADDR, &mac)
    .attr(NDA_DST, &octets(peer))
}

/// Returns a request that adds a forwarding entry: the bridge then sends frames for the MAC address
/// to the given port. The request replaces an entry that the bridge has learned. The entry stays with
/// the port even if frames from this MAC address arrive at another one.
pub fn put_port(port: u32, mac: Mac) -> Request {
    let mut head = header(AF_BRIDGE, port, NTF_MASTER | NTF_STICKY);
    // The kernel would treat a permanent entry as an address of the bridge itself, so the entry
    // gets the state `NOARP`.
    head[8..10].copy_from_slice(&NUD_NOARP.to_ne_bytes());
    Request::new(
        RTM_NEWNEIGH,
        NLM_F_CREATE | NLM_F_REPLACE,
        format!("forward a MAC address to port {port}"),
    )
    .body(&head)
    .attr(NDA_LLADDR, &mac)
}

/// Returns the permanent neighbour entries of a link, of both IP versions.
pub fn list(socket: &mut NetlinkSocket, link: u32) -> Result<Vec<(IpAddr, Mac)>, NetlinkError> {
    let head = [0; 12];
    let request = Request::new(RTM_GETNEIGH, 0, "list neighbours")
        .body(&head)
        .attr_u32(NDA_IFINDEX, link);
    let parse = |body: &[u8]| {
        let (head, rest) = body.split_at_checked(12)?;
        let permanent = u16::from_ne_bytes([head[8], head[9]]) & NUD_PERMANENT != 0;
        if !permanent || u32_of(&head[4..]) != link {
            return None;
        }

        let addr = attribute(rest, NDA_DST)?;
        let mac: Mac = attribute(rest, NDA_LLADDR)?.try_into().ok()?;
        Some((from_octets(addr)?, mac))
    };

    Ok(socket
        .dump(&request)?
        .iter()
        .filter_map(|message| parse(&message.body))
        .collect())
}

/// Returns the forwarding entries of a VXLAN device. A MAC address can have several peers.
pub fn list_forwarding(
    socket: &mut NetlinkSocket,
    link: u32,
) -> Result<Vec<(Mac, IpAddr)>, NetlinkError> {
    let mut head = [0; 12];
    head[0] = AF_BRIDGE;
    let request = Request::new(RTM_GETNEIGH, 0, "list forwarding entries")
        .body(&head)
        .attr_u32(NDA_IFINDEX, link);
    let parse = |body: &[u8]| {
        let (head, rest) = body.split_at_checked(12)?;
        if u32_of(&head[4..]) != link || head[10] & NTF_SELF == 0 {
            return None;
        }

        let mac: Mac = attribute(rest, NDA_LLADDR)?.try_into().ok()?;
        let peer = attribute(rest, NDA_DST)?;
        Some((mac, from_octets(peer)?))
    };

    Ok(socket
        .dump(&request)?
        .iter()
        .filter_map(|message| parse(&message.body))
        .collect())
}
