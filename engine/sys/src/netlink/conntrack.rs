//! Tracked connections, for which the kernel remembers how their addresses are translated.

use std::net::IpAddr;

use super::{NetlinkError, NetlinkSocket, Request, attribute, attributes};
use crate::ip::from_octets;

const IPCTNL_MSG_CT_GET: u16 = 0x101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
const IPCTNL_MSG_CT_GET_STATS: u16 = 0x105;
const CTA_STATS_GLOBAL_ENTRIES: u16 = 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;

/// A tracked connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    /// Protocol number of the IP header.
    pub protocol: u8,
    /// Address of the client.
    pub source: IpAddr,
    /// Address to which the client connected, before address translation.
    pub destination: IpAddr,
    /// Port to which the client connected, before address translation; 0 for protocols without
    /// ports.
    pub destination_port: u16,
    /// Address of the server, after address translation.
    pub answers_from: IpAddr,
}

/// Removes tracked connections for which `choose` returns true. The kernel then applies the current
/// rules to the next packet of each removed connection. Returns the number of removed connections.
pub fn forget(
    socket: &mut NetlinkSocket,
    choose: impl Fn(&Connection) -> bool,
) -> Result<usize, NetlinkError> {
    let mut requests = Vec::new();
    for message in dump(socket)? {
        let attrs = message.body.get(4..).unwrap_or(&[]);
        if !parse(attrs).is_some_and(|connection| choose(&connection)) {
            continue;
        }

        // A client may have used its port again since the list. The new connection then has the same original tuple,
        // and mostly the same id, which is a hash of that tuple and a place in memory. Only its server differs.
        let mut request = Request::new(IPCTNL_MSG_CT_DELETE, 0, "remove a tracked connection")
            .body(&[message.body[0], 0, 0, 0]);
        for (kind, value) in attributes(attrs) {
            match kind {
                CTA_TUPLE_REPLY => request.put_nest(kind, |tuple| tuple.put_raw(value)),
                CTA_ID => request.put(kind, value),
                _ => {}
            }
        }

        requests.push(request);
    }

    let results = socket.batch(&requests);
    let failed = results
        .into_iter()
        .filter_map(Result::err)
        .find(|error| !error.missing());

    failed.map_or(Ok(requests.len()), Err)
}

/// Returns all tracked connections of the socket's namespace.
pub fn list(socket: &mut NetlinkSocket) -> Result<Vec<Connection>, NetlinkError> {
    let messages = dump(socket)?.into_iter();
    Ok(messages
        .filter_map(|message| parse(message.body.get(4..)?))
        .collect())
}

fn dump(socket: &mut NetlinkSocket) -> Result<Vec<super::Message>, NetlinkError> {
    // A list takes milliseconds, because the kernel walks through one table for all namespaces.
    if is_empty(socket)? {
        return Ok(Vec::new());
    }

    socket.dump(&Request::new(IPCTNL_MSG_CT_GET, 0, "list tracked connections").body(&[0; 4]))
}

/// Returns whether the namespace of the socket has no tracked connection.
fn is_empty(socket: &mut NetlinkSocket) -> Result<bool, NetlinkError> {
    let request =
        Request::new(IPCTNL_MSG_CT_GET_STATS, 0, "count tracked connections").body(&[0; 4]);
    let answer = socket.get(&request)?;
    let mut found = attributes(answer.body.get(4..).unwrap_or(&[]));
    Ok(found.any(|(kind, value)| kind == CTA_STATS_GLOBAL_ENTRIES && value == [0; 4]))
}

fn parse(attrs: &[u8]) -> Option<Connection> {
    let original = attribute(attrs, CTA_TUPLE_ORIG)?;
    let reply = attribute(attrs, CTA_TUPLE_REPLY)?;
    let addr = |tuple, kinds: [u16; 2]| {
        let addresses = attribute(tuple, CTA_TUPLE_IP)?;
        from_octets(
            kinds
                .into_iter()
                .find_map(|kind| attribute(addresses, kind))?,
        )
    };
    let source = [CTA_IP_V4_SRC, CTA_IP_V6_SRC];

    let protocol = attribute(original, CTA_TUPLE_PROTO)?;
    Some(Connection {
        protocol: *attribute(protocol, 1)?.first()?,
        source: addr(original, source)?,
        destination: addr(original, [CTA_IP_V4_DST, CTA_IP_V6_DST])?,
        destination_port: attribute(protocol, 3)
            .and_then(|b| b.first_chunk::<2>())
            .map_or(0, |b| u16::from_be_bytes(*b)),
        answers_from: addr(reply, source)?,
    })
}
