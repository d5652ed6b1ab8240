//! Sends ICMP echo requests from a network namespace, and reads their answers.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto};
use shoal_engine_sys::netns::Namespace;

/// An echo request without data: type, code, checksum, identifier and sequence number.
const REQUEST: [u8; 8] = [8, 0, 0xa4, 0x97, 0x53, 0x68, 0, 0];
/// Type of an echo reply.
const REPLY: u8 = 0;
/// Largest number of packets to read at once, so that a flood cannot keep the reader busy.
const MAX_PACKETS: usize = 4096;

/// A raw socket that never blocks.
#[derive(Debug)]
pub(super) struct Echo(OwnedFd);

impl Echo {
    pub(super) fn open(namespace: &Namespace) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let protocol = Some(ipproto::ICMP);
        let open = || net::socket_with(AddressFamily::INET, SocketType::RAW, flags, protocol);
        Ok(Self(namespace.enter(open)??))
    }

    /// Sends a request. One that cannot be sent gets no answer, like one that is lost.
    pub(super) fn ask(&self, addr: Ipv4Addr) {
        let target = SocketAddrV4::new(addr, 0);
        let _ = net::sendto(&self.0, &REQUEST, SendFlags::empty(), &target);
    }

    /// Returns the addresses that have answered so far.
    pub(super) fn answers(&self) -> BTreeSet<Ipv4Addr> {
        let receive = || {
            // The longest IP header has 60 bytes.
            let mut packet = [0; 64];
            let (length, _) = net::recv(&self.0, &mut packet, RecvFlags::empty()).ok()?;
            Some(sender_of_reply(&packet[..length]))
        };
        let packets = std::iter::from_fn(receive).take(MAX_PACKETS);
        packets.flatten().collect()
    }
}

/// Returns the source address of an IP packet that contains an echo reply.
fn sender_of_reply(packet: &[u8]) -> Option<Ipv4Addr> {
    let header = usize::from(packet.first()? & 0x0f) * 4;
    let source: [u8; 4] = packet.get(12..16)?.try_into().ok()?;
    (*packet.get(header)? == REPLY).then(|| source.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replies_count() {
        let packet = |kind: u8| [&[0x45; 12][..], &[10, 0, 1, 7], &[0; 4], &[kind; 8]].concat();
        let sender = sender_of_reply(&packet(REPLY));
        assert_eq!(sender, Some(Ipv4Addr::new(10, 0, 1, 7)));
        assert_eq!(sender_of_reply(&packet(3)), None, "host unreachable");
        assert_eq!(sender_of_reply(&packet(REPLY)[..20]), None);
    }
}
