//! Joins datagrams, so that one system call hands many of them to the kernel.
//!
//! In a batch, all datagrams but the last have the same size, and the last is no longer.

use std::net::{IpAddr, SocketAddr};

use crate::checksum::{IPV4_BYTES, UDP, UDP_BYTES, finish_ip_header, get, pseudo_header, put};
use crate::header::{HEADER_BYTES, Header, NEEDS_CHECKSUM, SEGMENTS_UDP};

/// The kernel's limit for the datagrams in a batch.
const MAX_DATAGRAMS: usize = 64;
/// With the headers of IP and UDP, a batch must fit into 64 KiB.
const MAX_BYTES: usize = 65_000;
const HEADERS: usize = IPV4_BYTES + UDP_BYTES;

/// Both ends of the datagrams that are exchanged with a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Path {
    pub remote: SocketAddr,
    /// Address to which the peer has sent; `None` lets the kernel select the source.
    pub local: Option<IpAddr>,
}

/// Receives the packets that leave a [`crate::Device`]. A packet that cannot be written is dropped.
pub trait Output {
    /// Sends a batch of encrypted datagrams with `size` bytes each.
    fn send(&mut self, path: Path, datagrams: &[u8], size: usize);

    /// Writes a decrypted packet with its header to the TUN device.
    fn deliver(&mut self, frame: &[u8]);
}

/// Returns whether a datagram of `next` bytes can follow `length` bytes of datagrams with `size` bytes.
fn fits(length: usize, size: usize, next: usize) -> bool {
    (1..=size).contains(&next)
        && length.is_multiple_of(size)
        && length < size * MAX_DATAGRAMS
        && length + next <= MAX_BYTES
}

/// Encrypted datagrams on their way to one peer.
#[derive(Default)]
pub(crate) struct Outgoing {
    /// `None` while the batch is empty.
    path: Option<Path>,
    size: usize,
    bytes: Vec<u8>,
}

impl Outgoing {
    pub(crate) fn push(&mut self, path: Path, datagram: &[u8], output: &mut dyn Output) {
        if self.path != Some(path) || !fits(self.bytes.len(), self.size, datagram.len()) {
            self.flush(output);
            self.path = Some(path);
            self.size = datagram.len();
        }
        self.bytes.extend_from_slice(datagram);
    }

    pub(crate) fn flush(&mut self, output: &mut dyn Output) {
        if let Some(path) = self.path.take() {
            output.send(path, &self.bytes, self.size);
            self.bytes.clear();
        }
    }
}

/// Decrypted packets on their way to the TUN device. VXLAN gives each connection its own source port.
/// So a batch is part of one connection, whose segments the VXLAN device then joins.
pub(crate) struct Incoming {
    /// Whether the kernel accepts batches.
    joins: bool,
    /// Length of the first packet's UDP payload; 0 if no packet can follow.
    size: usize,
    /// The TUN device's header, the first packet, and the UDP payloads of the others.
    frame: Vec<u8>,
}

impl Incoming {
    pub(crate) fn new(joins: bool) -> Self {
        Self {
            joins,
            size: 0,
            frame: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, packet: &[u8], output: &mut dyn Output) {
        let payload = udp_payload(packet).filter(|_| self.joins);
        if let Some(payload) = payload
            && self.size > 0
            && let first = &self.frame[HEADER_BYTES..]
            // These bytes are the type of service, and the addresses and ports.
            && (first[1], &first[12..24]) == (packet[1], &packet[12..24])
            && fits(first.len() - HEADERS, self.size, payload.len())
        {
            return self.frame.extend_from_slice(payload);
        }

        self.flush(output);
        self.size = payload.map_or(0, <[u8]>::len);
        self.frame.resize(HEADER_BYTES, 0);
        self.frame.extend_from_slice(packet);
    }

    pub(crate) fn flush(&mut self, output: &mut dyn Output) {
        let Some((header, packet)) = self.frame.split_at_mut_checked(HEADER_BYTES) else {
            return;
        };

        if self.size > 0 && packet.len() > HEADERS + self.size {
            let length = packet.len() - IPV4_BYTES;
            finish_ip_header(packet);
            put(packet, IPV4_BYTES + 4, length as u16);
            put(packet, IPV4_BYTES + 6, pseudo_header(packet, UDP, length));
            let batch = Header {
                flags: NEEDS_CHECKSUM,
                segments: SEGMENTS_UDP,
                headers_bytes: HEADERS as u16,
                segment_bytes: self.size as u16,
                checksum_start: IPV4_BYTES as u16,
                checksum_offset: 6,
                ..Header::default()
            };
            batch.write(header);
        }

        output.deliver(&self.frame);
        self.frame.clear();
        self.size = 0;
    }
}

/// Returns the payload of a UDP datagram over IPv4, unless the packet has options or is a fragment.
fn udp_payload(packet: &[u8]) -> Option<&[u8]> {
    let payload = packet.get(HEADERS..)?;
    let is_plain = packet[0] == 0x45
        && packet[9] == UDP
        && get(packet, 6) & 0x3fff == 0
        && usize::from(get(packet, IPV4_BYTES + 4)) == UDP_BYTES + payload.len();
    is_plain.then_some(payload)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Takes the batches apart, as the kernel does.
    #[derive(Default)]
    pub(crate) struct Kernel {
        pub sent: Vec<(Path, Vec<u8>)>,
        /// Source port and payload of each delivered datagram.
        pub delivered: Vec<(u16, Vec<u8>)>,
        pub calls: usize,
    }

    impl Output for Kernel {
        fn send(&mut self, path: Path, datagrams: &[u8], size: usize) {
            assert!(datagrams.len() <= MAX_BYTES.min(size * MAX_DATAGRAMS));
            self.calls += 1;
            let datagrams = datagrams.chunks(size);
            self.sent.extend(datagrams.map(|one| (path, one.to_vec())));
        }

        fn deliver(&mut self, frame: &[u8]) {
            self.calls += 1;
            let (header, packet) = frame.split_first_chunk().unwrap();
            assert_eq!(usize::from(get(packet, 2)), packet.len());
            let size = match Header::parse(header).segment_bytes {
                0 => usize::MAX,
                size => size.into(),
            };
            let payloads = udp_payload(packet).unwrap().chunks(size);
            let port = get(packet, IPV4_BYTES);
            self.delivered
                .extend(payloads.map(|one| (port, one.to_vec())));
        }
    }

    /// Returns a UDP packet between two hosts of 10.0.0.0/24.
    pub(crate) fn datagram(from: u8, to: u8, port: u16, payload: &[u8]) -> Vec<u8> {
        let mut packet = [&[0; HEADERS], payload].concat();
        packet[0] = 0x45;
        packet[9] = UDP;
        packet[12..20].copy_from_slice(&[10, 0, 0, from, 10, 0, 0, to]);
        put(&mut packet, IPV4_BYTES, port);
        put(
            &mut packet,
            IPV4_BYTES + 4,
            (UDP_BYTES + payload.len()) as u16,
        );
        finish_ip_header(&mut packet);
        packet
    }

    /// Passes datagrams through both kinds of batch, and returns the number of system calls.
    fn pass(datagrams: &[(u16, Vec<u8>)], joins: bool) -> usize {
        let mut kernel = Kernel::default();
        let mut incoming = Incoming::new(joins);
        let mut outgoing = Outgoing::default();
        for (port, payload) in datagrams {
            let remote = ([192, 0, 2, 1], *port).into();
            let local = None;
            outgoing.push(Path { remote, local }, payload, &mut kernel);
            incoming.push(&datagram(1, 2, *port, payload), &mut kernel);
        }
        outgoing.flush(&mut kernel);
        incoming.flush(&mut kernel);

        let sent = kernel.sent.into_iter();
        let sent: Vec<_> = sent.map(|(path, one)| (path.remote.port(), one)).collect();
        assert_eq!(sent, datagrams);
        assert_eq!(kernel.delivered, datagrams);
        kernel.calls
    }

    #[test]
    fn a_stream_needs_few_system_calls() {
        let stream = vec![(1, vec![7; 1400]); 90];
        assert_eq!(pass(&stream, true), 2 + 2);
        assert_eq!(pass(&stream, false), 2 + 90);
        assert_eq!(pass(&vec![(1, vec![7; 100]); 65], true), 2 + 2);
    }

    proptest! {
        #[test]
        fn batches_keep_the_order_and_the_borders_of_datagrams(
            datagrams in prop::collection::vec(
                (1..3_u16, prop::collection::vec(any::<u8>(), 1..4)),
                0..40,
            ),
        ) {
            pass(&datagrams, true);
        }
    }
}
