//! The format of probes: a UDP broadcast inside a VXLAN packet. A device needs no address to receive it.

use shoal_proto::id::NodeId;

use crate::rules::members::PROBE_VNI;

/// UDP port of the inner packet.
pub(super) const INNER_PORT: u16 = 7;
/// Length of a message without its padding.
pub(super) const MESSAGE_BYTES: usize = 29;

const IP_BYTES: u16 = 20;
/// Size of the inner packet of an answer. It has room for its headers and the message.
const ANSWER_BYTES: u16 = 78;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Message {
    pub is_answer: bool,
    pub from: NodeId,
    pub nonce: u64,
    /// Size in bytes of the probe's outer IP packet.
    pub size: u32,
}

impl Message {
    pub(super) const fn probe(from: NodeId, nonce: u64, size: u32) -> Self {
        Self {
            is_answer: false,
            from,
            nonce,
            size,
        }
    }

    pub(super) const fn answer(self, from: NodeId) -> Self {
        Self {
            is_answer: true,
            from,
            ..self
        }
    }

    /// Returns the payload of the outer UDP datagram. The path adds `overhead` bytes to the inner packet.
    pub(super) fn encode(self, overhead: u32) -> Vec<u8> {
        let inner = match self.is_answer {
            true => ANSWER_BYTES,
            false => u16::try_from(self.size.saturating_sub(overhead))
                .unwrap_or(u16::MAX)
                .max(ANSWER_BYTES),
        };

        // VXLAN (RFC 7348), then Ethernet: destination, source and the type of IPv4.
        let mut packet = vec![8, 0, 0, 0];
        packet.extend((PROBE_VNI << 8).to_be_bytes());
        packet.extend([0xff; 6]);
        packet.extend([2, 0, 0, 0, 0, 1, 8, 0]);
        let end = packet.len() + usize::from(inner);

        // IPv4 from 0.0.0.0 to 255.255.255.255 with a TTL of 1, then UDP without a checksum.
        let mut ip = [0x4500, inner, 0, 0, 0x0111, 0, 0, 0, 0xffff, 0xffff];
        ip[5] = checksum(&ip);
        let udp = [INNER_PORT, INNER_PORT, inner - IP_BYTES, 0];
        packet.extend(ip.into_iter().chain(udp).flat_map(u16::to_be_bytes));

        packet.push(self.is_answer.into());
        packet.extend(self.from.bits().to_be_bytes());
        packet.extend(self.nonce.to_be_bytes());
        packet.extend(self.size.to_be_bytes());
        packet.resize(end, 0);
        packet
    }

    /// Reads the payload of the inner UDP datagram.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (kind, rest) = payload.split_first().filter(|(kind, _)| **kind <= 1)?;
        let (from, rest) = rest.split_first_chunk()?;
        let (nonce, rest) = rest.split_first_chunk()?;
        Some(Self {
            is_answer: *kind == 1,
            from: NodeId::from_bits(u128::from_be_bytes(*from)),
            nonce: u64::from_be_bytes(*nonce),
            size: u32::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

/// Returns the Internet checksum (RFC 1071).
fn checksum(words: &[u16]) -> u16 {
    !words.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(*word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_have_their_size_and_answers_are_small() {
        let probe = Message::probe(NodeId::from_bits(1), 99, 1500);
        for (message, size) in [(probe, 1500), (probe.answer(NodeId::from_bits(2)), 128)] {
            let packet = message.encode(50);
            assert_eq!(packet.len() + 28, size);

            let payload = &packet[50..][..MESSAGE_BYTES];
            assert_eq!(Message::decode(payload), Some(message));
            assert_eq!(Message::decode(&payload[..MESSAGE_BYTES - 1]), None);
        }
    }
}
