//! Does the work that the kernel leaves to a network card: computes checksums, and cuts large TCP
//! packets into segments, also inside VXLAN.

use bytes::BytesMut;

use crate::checksum::{IPV4_BYTES, TCP, UDP_BYTES, finish_ip_header, get, pseudo_header, put, sum};
use crate::header::{Header, IN_TUNNEL, NEEDS_CHECKSUM, SEGMENTS_TCP4, SEGMENTS_TCP6};

const TCP_BYTES: usize = 20;
const FIN_AND_PUSH: u8 = 0x09;
const WINDOW_REDUCED: u8 = 0x80;

/// Calls `each` with the complete IP packets that `packet` stands for. Returns `None` without a call
/// if the header does not fit the packet.
pub(crate) fn split(header: &Header, packet: &[u8], mut each: impl FnMut(BytesMut)) -> Option<()> {
    if header.segments == 0 {
        each(complete(header, packet)?);
        return Some(());
    }

    let layout = Layout::of(header, packet)?;
    let (headers, payload) = packet.split_at_checked(layout.payload)?;
    let size = usize::from(header.segment_bytes);
    for (number, part) in payload.chunks(size).enumerate() {
        let mut segment = joined(headers, part);
        let is_last = (number + 1) * size >= payload.len();
        layout.finish(&mut segment, number, size, is_last);
        each(segment);
    }
    Some(())
}

/// Returns a copy with room for WireGuard's padding.
fn joined(first: &[u8], second: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::with_capacity((first.len() + second.len()).next_multiple_of(16));
    bytes.extend_from_slice(first);
    bytes.extend_from_slice(second);
    bytes
}

fn complete(header: &Header, packet: &[u8]) -> Option<BytesMut> {
    let mut packet = joined(packet, &[]);
    if header.flags & NEEDS_CHECKSUM != 0 {
        let covered = packet.get_mut(usize::from(header.checksum_start)..)?;
        let at = usize::from(header.checksum_offset);
        covered.get(at + 1)?;
        // In UDP, 0 means that there is no checksum.
        let checksum = match !sum(0, covered) {
            0 => 0xffff,
            other => other,
        };
        put(covered, at, checksum);
    }
    Some(packet)
}

/// Offsets of the headers in a large TCP packet.
struct Layout {
    /// UDP header of the tunnel; `None` without a tunnel.
    udp: Option<usize>,
    ip: usize,
    tcp: usize,
    payload: usize,
}

impl Layout {
    fn of(header: &Header, packet: &[u8]) -> Option<Self> {
        let udp = (header.segments & IN_TUNNEL != 0).then_some(usize::from(header.outer_udp));
        let ip = udp.map_or(0, |_| usize::from(header.inner_ip));
        let tcp = usize::from(header.checksum_start);
        let payload = tcp + usize::from(packet.get(tcp + 12)? >> 4) * 4;

        // Returns the length of an IP header, if the header is valid and has this version.
        let ip_bytes = |at: usize, version: u8| {
            let first = packet.get(at).filter(|first| *first >> 4 == version)?;
            let length = if version == 4 { (first & 15) * 4 } else { 40 };
            Some(usize::from(length)).filter(|length| *length >= IPV4_BYTES)
        };
        let version = match header.segments & !IN_TUNNEL {
            SEGMENTS_TCP4 => 4,
            SEGMENTS_TCP6 => 6,
            _ => return None,
        };

        let is_valid = header.segment_bytes > 0
            && payload + usize::from(header.segment_bytes) <= usize::from(u16::MAX)
            && udp.is_none_or(|udp| ip_bytes(0, 4) == Some(udp) && udp + UDP_BYTES <= ip)
            && ip + ip_bytes(ip, version)? <= tcp
            && tcp + TCP_BYTES <= payload;
        is_valid.then_some(Self {
            udp,
            ip,
            tcp,
            payload,
        })
    }

    /// Adapts the copied headers to a segment. Each of the `number` earlier segments has `size` bytes.
    fn finish(&self, segment: &mut [u8], number: usize, size: usize, is_last: bool) {
        let length = segment.len();
        if let Some(udp) = self.udp {
            finish_ip(segment, number);
            put(segment, udp + 4, (length - udp) as u16);
            // UDP over IPv4 needs no checksum, and WireGuard protects the packet.
            put(segment, udp + 6, 0);
        }
        finish_ip(&mut segment[self.ip..], number);

        let start = pseudo_header(&segment[self.ip..], TCP, length - self.tcp);
        let tcp = &mut segment[self.tcp..];
        let first = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]);
        let sequence = first.wrapping_add((number * size) as u32);
        tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
        if !is_last {
            tcp[13] &= !FIN_AND_PUSH;
        }
        if number > 0 {
            tcp[13] &= !WINDOW_REDUCED;
        }

        put(tcp, 16, 0);
        put(tcp, 16, !sum(start, tcp));
    }
}

fn finish_ip(packet: &mut [u8], number: usize) {
    if packet[0] >> 4 == 4 {
        put(packet, 4, get(packet, 4).wrapping_add(number as u16));
    }
    finish_ip_header(packet);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a large TCP packet inside VXLAN, with the flags FIN, PSH and ACK.
    fn large(version: u8, payload: &[u8]) -> (Header, Vec<u8>) {
        let (segments, tcp) = match version {
            4 => (SEGMENTS_TCP4, 70),
            _ => (SEGMENTS_TCP6, 90),
        };
        let mut packet = vec![7; tcp + TCP_BYTES];
        packet[0] = 0x45;
        packet[50] = version << 4 | 5;
        packet[tcp + 4..tcp + 8].copy_from_slice(&u32::MAX.to_be_bytes());
        packet[tcp + 12..tcp + 14].copy_from_slice(&[0x50, 0x19]);
        packet.extend(payload);

        let header = Header {
            segments: segments | IN_TUNNEL,
            segment_bytes: 1000,
            checksum_start: tcp as u16,
            outer_udp: 20,
            inner_ip: 50,
            ..Header::default()
        };
        (header, packet)
    }

    #[test]
    fn segments_carry_the_stream_with_valid_headers() {
        let payload: Vec<_> = (0..2501_u32).map(|n| (n % 251) as u8).collect();
        for version in [4, 6] {
            let (header, packet) = large(version, &payload);
            let tcp = usize::from(header.checksum_start);
            let mut segments = Vec::new();
            split(&header, &packet, |segment| segments.push(segment)).unwrap();

            let mut stream = Vec::<u8>::new();
            for segment in &segments {
                let length = segment.len() as u16;
                assert_eq!((get(segment, 2), get(segment, 24)), (length, length - 20));
                assert_eq!(sum(0, &segment[..20]), 0xffff);
                match version {
                    4 => assert_eq!(sum(0, &segment[50..70]), 0xffff),
                    _ => assert_eq!(get(segment, 54), length - 90),
                }
                let start = pseudo_header(&segment[50..], TCP, segment.len() - tcp);
                assert_eq!(sum(start, &segment[tcp..]), 0xffff);
                let sequence = u32::MAX.wrapping_add(stream.len() as u32);
                assert_eq!(segment[tcp + 4..tcp + 8], sequence.to_be_bytes());
                stream.extend(&segment[tcp + TCP_BYTES..]);
            }

            let flags: Vec<_> = segments.iter().map(|segment| segment[tcp + 13]).collect();
            assert_eq!(flags, [0x10, 0x10, 0x19]);
            assert_eq!(stream, payload);
        }
    }

    proptest! {
        // A container with raw sockets can choose the offsets of its packets.
        #[test]
        fn wrong_offsets_cause_no_panic(
            segments in prop::sample::select(vec![0, 1, 4, 5, 0x21, 0x24]),
            numbers in prop::array::uniform5(0..130_u16),
            length in 0..200_usize,
        ) {
            let (_, mut packet) = large(4, &[0x66; 110]);
            packet.truncate(length);
            let [segment_bytes, checksum_start, checksum_offset, outer_udp, inner_ip] = numbers;
            let header = Header {
                flags: NEEDS_CHECKSUM,
                segments,
                headers_bytes: 0,
                segment_bytes,
                checksum_start,
                checksum_offset,
                outer_udp,
                inner_ip,
            };
            let mut longest = 0;
            split(&header, &packet, |segment| longest = longest.max(segment.len()));
            prop_assert!(longest <= length);
        }
    }
}
