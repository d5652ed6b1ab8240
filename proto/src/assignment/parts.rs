//! Sends a manager's message of any size in parts. The agent acts only on the whole message, so it never sees a task
//! without its configs, and never takes a task of a later part for deleted.

pub use prost::DecodeError;
use prost::Message as _;
use prost::bytes::Bytes;

use crate::wire::manager_message::Message;
use crate::wire::{ManagerMessage, MessagePart};

/// Each part is a sign of life for the agent, so it has to pass a slow link within two seconds.
const PART_BYTES: usize = 32 << 10;

/// Returns the parts of a large message, or a small message as it is.
pub fn split(whole: ManagerMessage) -> Vec<ManagerMessage> {
    if whole.encoded_len() <= PART_BYTES {
        return vec![whole];
    }

    let mut rest = Bytes::from(whole.encode_to_vec());
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let bytes = rest.split_to(rest.len().min(PART_BYTES));
        let is_last = rest.is_empty();
        let message = Some(Message::Part(MessagePart { bytes, is_last }));
        parts.push(ManagerMessage { message });
    }
    parts
}

/// The parts of a message that have arrived so far.
#[derive(Debug, Default)]
pub struct Parts(Vec<u8>);

impl Parts {
    /// Takes the next message of a session. Returns `None` while parts are missing, and for unknown messages.
    pub fn join(&mut self, next: ManagerMessage) -> Result<Option<Message>, DecodeError> {
        let Some(Message::Part(part)) = next.message else {
            return Ok(next.message);
        };
        self.0.extend_from_slice(&part.bytes);
        if !part.is_last {
            return Ok(None);
        }

        let whole = Bytes::from(std::mem::take(&mut self.0));
        Ok(ManagerMessage::decode(whole)?.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_every_size_arrive_whole_and_once() {
        let mut parts = Parts::default();
        for size in (PART_BYTES - 6..PART_BYTES).chain([0, 2 * PART_BYTES - 4, 1 << 20]) {
            let content = Message::Compact(crate::wire::PackedAssignments {
                own: (0..=250).cycle().take(size).collect(),
                parts: Vec::new(),
            });
            let message = Some(content.clone());
            let sent = split(ManagerMessage { message });
            assert!(sent.iter().all(|part| part.encoded_len() < PART_BYTES + 16));
            let received = sent
                .into_iter()
                .filter_map(|part| parts.join(part).unwrap());
            assert!(received.eq([content]), "{size}");
        }
    }
}
