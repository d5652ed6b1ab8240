//! Lists the TCP sockets of a network namespace, see sock_diag(7). Unlike `/proc/net/tcp`, this finds listeners without
//! a walk through the connections of the whole host, which takes milliseconds.

use std::net::IpAddr;

use super::{NetlinkError, NetlinkSocket, Request, u32_of};
use crate::ip::from_octets;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

/// A set of TCP states.
#[derive(Debug, Clone, Copy)]
pub struct States(u32);

impl States {
    pub const LISTENING: Self = Self(1 << 10);
    /// Closed by the program, but not confirmed by the peer: `FIN_WAIT1`, `LAST_ACK` and `CLOSING`.
    pub const CLOSING: Self = Self((1 << 4) | (1 << 9) | (1 << 11));
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Socket {
    pub local_addr: IpAddr,
    /// Written bytes of a connection that the peer has not confirmed. The end of the stream counts as one.
    pub unconfirmed_bytes: u32,
    pub inode: u32,
}

/// Returns the sockets of both IP versions in these states. Needs a socket of [`super::Family::Sockets`].
pub fn list(socket: &mut NetlinkSocket, states: States) -> Result<Vec<Socket>, NetlinkError> {
    let mut found = Vec::new();
    for family in [AF_INET, AF_INET6] {
        // struct inet_diag_req_v2
        let request = Request::new(SOCK_DIAG_BY_FAMILY, 0, "list TCP sockets")
            .body(&[family, IPPROTO_TCP, 0, 0])
            .body(&states.0.to_ne_bytes())
            .body(&[0; 48]);
        let messages = socket.dump(&request)?;
        found.extend(messages.iter().filter_map(|message| parse(&message.body)));
    }
    Ok(found)
}

/// Parses a `struct inet_diag_msg`.
fn parse(body: &[u8]) -> Option<Socket> {
    let body: &[u8; 72] = body.first_chunk()?;
    let length = if body[0] == AF_INET { 4 } else { 16 };
    Some(Socket {
        local_addr: from_octets(&body[8..8 + length])?.to_canonical(),
        unconfirmed_bytes: u32_of(&body[60..64]),
        inode: u32_of(&body[68..72]),
    })
}
