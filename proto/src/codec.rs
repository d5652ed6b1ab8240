//! The encoding of domain objects in protobuf messages, raft entries and snapshots: MessagePack
//! maps with field names.
//!
//! ## Design notes
//! RPC messages are protobuf, but the domain objects in them are not. These types share specs
//! behind `Arc`, use newtype ids, and distinguish required from optional fields. A second
//! definition of each type in protobuf would be a second place in which a field can be forgotten.
//!
//! Named fields keep protobuf's rules of evolution: an unknown field is skipped, and a missing
//! field gets its default value.
//!
//! Shared specs and integer ids save memory: a million tasks must not carry a million copies of a
//! spec.

mod shared;
pub(crate) mod wire;

use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

/// Room for the status of a task. An empty buffer would grow six times for each.
const FIRST_BYTES: usize = 256;

/// The bytes do not encode the expected type.
#[derive(Debug, thiserror::Error)]
#[error("malformed {type_name} of {length} bytes")]
pub struct DecodeError {
    type_name: &'static str,
    length: usize,
    #[source]
    source: rmp_serde::decode::Error,
}

/// Encodes a domain object. This cannot fail: the derived serialisation of these types has no error
/// case, and the output is in memory.
#[inline(never)]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FIRST_BYTES);
    #[expect(
        clippy::expect_used,
        reason = "derived serialisation into a Vec cannot fail"
    )]
    rmp_serde::encode::write_named(&mut bytes, value).expect("derived serialisation into memory");
    bytes
}

#[inline(never)]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes).map_err(|source| DecodeError {
        type_name: std::any::type_name::<T>(),
        length: bytes.len(),
        source,
    })
}

/// Lets a field that older releases lack stay out of the bytes.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub trait SerializeSparse {
    fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde::Deserialize;

    use super::*;
    use crate::spec::{RestartCondition, RestartPolicy};

    /// The policy as defined in versions without `window_given`.
    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct OlderPolicy {
        condition: RestartCondition,
        delay: Duration,
        max_attempts: u64,
        window: Duration,
    }

    fn older(window: u64) -> OlderPolicy {
        let delay = Duration::from_secs(5);
        OlderPolicy {
            condition: RestartCondition::Any,
            delay,
            max_attempts: 3,
            window: Duration::from_secs(window),
        }
    }

    /// Encodes a policy as versions without `window_given` do.
    fn older_bytes(window_seconds: u8) -> Vec<u8> {
        let duration = |seconds: u8| [b"\x82\xa4secs", &[seconds][..], b"\xa5nanos\x00"].concat();
        let begin = b"\x84\xa9condition\xa3any\xa5delay";
        let attempts = b"\xacmax_attempts\x03\xa6window";
        [
            &begin[..],
            &duration(5),
            attempts,
            &duration(window_seconds),
        ]
        .concat()
    }

    #[test]
    fn restart_policies_of_older_builds_are_read_as_they_were_meant() {
        for (seconds, shown) in [(0, None), (50, Some(Duration::from_secs(50)))] {
            assert_eq!(encode(&older(seconds.into())), older_bytes(seconds));
            let policy: RestartPolicy = decode(&older_bytes(seconds)).expect("an older build's");
            assert_eq!(
                (policy.max_attempts, policy.window),
                (3, Duration::from_secs(seconds.into()))
            );
            assert_eq!((policy.window_given, policy.shown_window()), (false, shown));
        }
    }
}
