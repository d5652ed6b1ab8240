//! The checksum of IP, TCP and UDP (RFC 1071), and other numbers in their headers.

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
/// Length of an IPv4 header without options.
pub(crate) const IPV4_BYTES: usize = 20;
pub(crate) const UDP_BYTES: usize = 8;

pub(crate) fn get(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

pub(crate) fn put(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

/// Returns the sum of `start` and the 16-bit words of `bytes` in ones' complement.
pub(crate) fn sum(start: u16, bytes: &[u8]) -> u16 {
    let (words, rest) = bytes.as_chunks::<4>();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);

    // The sum does not depend on the byte order, and no packet is long enough for an overflow.
    let add = |total: u64, word: &[u8; 4]| total.wrapping_add(u32::from_ne_bytes(*word).into());
    let mut total = words.iter().fold(add(start.to_be().into(), &last), add);
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    u16::from_be(total as u16)
}

/// Returns the sum of the pseudo header for the IP header at the start of `packet`.
pub(crate) fn pseudo_header(packet: &[u8], protocol: u8, length: usize) -> u16 {
    let addresses = match packet[0] >> 4 {
        4 => &packet[12..20],
        _ => &packet[8..40],
    };
    sum(sum(length as u16, &[0, protocol]), addresses)
}

/// Writes the length of `packet` into its IP header, and for IPv4 the header's checksum.
pub(crate) fn finish_ip_header(packet: &mut [u8]) {
    let length = packet.len() as u16;
    if packet[0] >> 4 != 4 {
        return put(packet, 4, length - 40);
    }

    put(packet, 2, length);
    put(packet, 10, 0);
    let checksum = !sum(0, &packet[..usize::from(packet[0] & 15) * 4]);
    put(packet, 10, checksum);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_the_standard() {
        let example = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(sum(0, &example), 0xddf2);
        assert_eq!(sum(0x0001, &example[2..]), 0xddf2);
        assert_eq!(sum(0, &example[..7]), 0xddf2 - 0xf7);
    }
}
