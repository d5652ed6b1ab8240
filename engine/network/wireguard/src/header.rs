//! The header in front of each packet of the TUN device: `virtio_net_hdr_v1_hash_tunnel` of
//! `linux/virtio_net.h`. Kernels before 6.17 use only its first ten bytes.

/// Length of the header.
pub const HEADER_BYTES: usize = 24;

/// Flag: the checksum field holds only the sum of the pseudo header.
pub(crate) const NEEDS_CHECKSUM: u8 = 1;
pub(crate) const SEGMENTS_TCP4: u8 = 1;
pub(crate) const SEGMENTS_TCP6: u8 = 4;
pub(crate) const SEGMENTS_UDP: u8 = 5;
/// Added to the kind of segments if they are inside a UDP tunnel over IPv4.
pub(crate) const IN_TUNNEL: u8 = 0x20;

/// All offsets count from the start of the IP packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub flags: u8,
    /// Kind of the segments; 0 for a single packet.
    pub segments: u8,
    /// Length of all headers. In packets from the kernel, this is only a hint.
    pub headers_bytes: u16,
    /// Length of each segment's payload.
    pub segment_bytes: u16,
    /// Offset of the innermost TCP or UDP header.
    pub checksum_start: u16,
    /// Offset of the checksum in that header.
    pub checksum_offset: u16,
    /// Offset of the tunnel's UDP header.
    pub outer_udp: u16,
    /// Offset of the IP header inside the tunnel.
    pub inner_ip: u16,
}

impl Header {
    pub(crate) fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        let number = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        Self {
            flags: bytes[0],
            segments: bytes[1],
            headers_bytes: number(2),
            segment_bytes: number(4),
            checksum_start: number(6),
            checksum_offset: number(8),
            outer_udp: number(20),
            inner_ip: number(22),
        }
    }

    pub(crate) fn write(&self, bytes: &mut [u8]) {
        bytes[..2].copy_from_slice(&[self.flags, self.segments]);
        for (at, number) in [
            (2, self.headers_bytes),
            (4, self.segment_bytes),
            (6, self.checksum_start),
            (8, self.checksum_offset),
            (20, self.outer_udp),
            (22, self.inner_ip),
        ] {
            bytes[at..at + 2].copy_from_slice(&number.to_ne_bytes());
        }
    }
}
