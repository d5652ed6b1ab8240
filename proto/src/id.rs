//! Ids of cluster objects: 128 bits, written as 25 base-36 digits as in Swarm. They are random, except those of a
//! [`TaskSeries`].
//!
//! Ids are `Copy` and compare as integers, so a store with a million tasks needs no strings for
//! them. New ids need randomness, which is injected through [`IdSource`].

use std::fmt;
use std::str::FromStr;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::SerializeSparse;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const WIDTH: usize = 25;

/// A source of new ids. Simulations use a source with a seed, to get the same ids again.
pub trait IdSource {
    /// Returns the next 128 random bits.
    fn next_bits(&mut self) -> u128;

    /// Returns the id of a new task. Unlike other bits, it may be predictable.
    fn next_task(&mut self) -> TaskId {
        TaskId(self.next_bits())
    }
}

/// Distance between two ids of a [`TaskSeries`]: 2^128 divided by the golden ratio, made odd. Its multiples spread
/// evenly, and repeat only after 2^128 steps.
const STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
/// The number whose product with `STEP` is 1, modulo 2^128.
const INVERSE_STEP: u128 = {
    // Each round of Newton's method doubles the number of correct bits.
    let mut inverse = STEP;
    while STEP.wrapping_mul(inverse) != 1 {
        inverse = inverse.wrapping_mul(2u128.wrapping_sub(STEP.wrapping_mul(inverse)));
    }
    inverse
};

/// Gives tasks ids that follow each other from a random start. They look like random ids, but a list of them needs only
/// their distances. Every node on a network gets such a list.
#[derive(Debug)]
pub struct TaskSeries<S> {
    source: S,
    position: u128,
}

impl<S: IdSource> TaskSeries<S> {
    pub fn new(mut source: S) -> Self {
        let position = source.next_bits();
        Self { source, position }
    }
}

impl<S: IdSource> IdSource for TaskSeries<S> {
    fn next_bits(&mut self) -> u128 {
        self.source.next_bits()
    }

    fn next_task(&mut self) -> TaskId {
        self.position = self.position.wrapping_add(1);
        TaskId::at(self.position)
    }
}

impl TaskId {
    /// Returns the id at this position of the series. Every id has exactly one position.
    pub(crate) const fn at(position: u128) -> Self {
        Self(position.wrapping_mul(STEP))
    }

    pub(crate) const fn position(self) -> u128 {
        self.0.wrapping_mul(INVERSE_STEP)
    }

    /// Returns the first twelve digits of the id of the task's container. They are its default host name, which other
    /// nodes can thus compute. As with dockerd, they contain a letter, so that nobody takes them for a number.
    pub fn short_container_id(self) -> String {
        let digits = format!("{:012x}", self.0.wrapping_mul(STEP) >> 80);
        match digits.bytes().all(|digit| digit.is_ascii_digit()) {
            true => format!("{}f", &digits[..11]),
            false => digits,
        }
    }
}

/// Source of ascending ids, for tests.
#[derive(Debug, Default)]
pub struct SequentialIds(u128);

impl IdSource for SequentialIds {
    fn next_bits(&mut self) -> u128 {
        self.0 += 1;
        self.0
    }
}

/// The text does not consist of 25 base-36 digits that encode a number below 2^128.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid id {text:?}: expected 25 characters of 0-9 and a-z")]
pub struct InvalidId {
    pub text: String,
}

/// Number of digits that fit into 64 bits, whose division is many times faster than that of 128 bits.
const GROUP: u32 = 12;

fn encode(mut bits: u128) -> [u8; WIDTH] {
    const BASE: u128 = 36_u128.pow(GROUP);
    let mut out = [b'0'; WIDTH];
    for digits in out.rchunks_mut(GROUP as usize) {
        let higher = bits / BASE;
        let mut group = (bits - higher * BASE) as u64;
        bits = higher;
        for digit in digits.iter_mut().rev() {
            *digit = DIGITS[(group % 36) as usize];
            group /= 36;
        }
    }

    out
}

fn decode(text: &str) -> Result<u128, InvalidId> {
    let invalid = || InvalidId {
        text: text.chars().take(80).collect(),
    };
    if text.len() != WIDTH {
        return Err(invalid());
    }

    text.bytes().try_fold(0u128, |bits, byte| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'z' => byte - b'a' + 10,
            _ => return Err(invalid()),
        };
        bits.checked_mul(36)
            .and_then(|b| b.checked_add(u128::from(digit)))
            .ok_or_else(invalid)
    })
}

/// Reads an id from an array of numbers, or from the bytes of its sparse form.
struct Bits;

impl<'de> Visitor<'de> for Bits {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an id of 16 bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<u128, E> {
        let bits = bytes.try_into().map(u128::from_be_bytes);
        bits.map_err(|_| E::invalid_length(bytes.len(), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<u128, A::Error> {
        Deserialize::deserialize(SeqAccessDeserializer::new(numbers)).map(u128::from_be_bytes)
    }
}

/// An id of any kind.
pub trait Id: Copy {
    fn from_bits(bits: u128) -> Self;
    fn bits(self) -> u128;
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        // The alignment of a `u128` would pad tasks and the entries of indexes.
        #[repr(Rust, packed(8))]
        pub struct $name(u128);

        impl $name {
            pub fn generate(ids: &mut dyn IdSource) -> Self {
                Self(ids.next_bits())
            }

            pub const fn from_bits(bits: u128) -> Self {
                Self(bits)
            }

            pub const fn bits(self) -> u128 {
                self.0
            }

            /// Returns whether this is the zero id, which no object has.
            pub const fn is_zero(self) -> bool {
                self.0 == 0
            }
        }

        impl Id for $name {
            #[inline]
            fn from_bits(bits: u128) -> Self {
                Self(bits)
            }

            #[inline]
            fn bits(self) -> u128 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let digits = encode(self.0);
                f.pad(std::str::from_utf8(&digits).unwrap_or("?"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                decode(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    self.0.to_be_bytes().serialize(serializer)
                }
            }
        }

        impl SerializeSparse for $name {
            fn serialize_sparse<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0.to_be_bytes())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    let text = String::deserialize(deserializer)?;
                    text.parse().map_err(serde::de::Error::custom)
                } else {
                    deserializer.deserialize_bytes(Bits).map(Self)
                }
            }
        }
    )*};
}

ids! {
    /// Id of a cluster.
    ClusterId,
    /// Id of a node, which is also the common name in its certificate.
    NodeId,
    /// Id of a service.
    ServiceId,
    /// Id of a task.
    TaskId,
    /// Id of a tag or of a kept image. It follows from the name.
    ImageNameId,
    /// Id of a cluster network.
    NetworkId,
    /// Id of the connection between a plain container and a cluster network.
    AttachmentId,
    /// Id of a secret.
    SecretId,
    /// Id of a config.
    ConfigId,
    /// Id of a stack. It follows from the name.
    StackId,
    /// Id of a named local volume. All its copies share it; namesakes on other nodes have other ids.
    VolumeId,
    /// Id of the record of a service's backups. It follows from the name of the service.
    ProtectionId,
    /// Id of the certificate of a routed host. It follows from the host.
    CertificateId,
    /// Id of the record of a problem. It follows from the kind and the object.
    ProblemId,
    /// Id of a receiver of problems. It follows from the name.
    ReceiverId,
}

/// Returns the FNV-1a hash of a name, so that two requests for one name write the same object.
fn hash(name: &str) -> u128 {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 1 << 88 | 0x13b;
    let add = |hash: u128, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME);
    name.bytes().fold(BASIS, add)
}

impl ImageNameId {
    pub fn of(name: &str) -> Self {
        Self(hash(name))
    }
}

impl VolumeId {
    /// Returns an id that all managers compute alike. `seed` must never repeat.
    pub fn of(seed: &str) -> Self {
        Self(hash(seed))
    }
}

impl ProtectionId {
    pub fn of(service: &str) -> Self {
        Self(hash(service))
    }
}

impl CertificateId {
    pub fn of(host: &str) -> Self {
        Self(hash(host))
    }
}

impl ProblemId {
    pub fn of(key: &str) -> Self {
        Self(hash(key))
    }
}

impl ReceiverId {
    pub fn of(name: &str) -> Self {
        Self(hash(name))
    }
}

impl StackId {
    pub fn of(name: &str) -> Self {
        Self(hash(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips_at_the_edges() {
        let groups = [12, 24].map(|digits| 36_u128.pow(digits));
        let groups = groups.into_iter().flat_map(|bits| [bits - 1, bits]);
        for bits in [0, 1, 35, 36, u128::MAX / 2, u128::MAX]
            .into_iter()
            .chain(groups)
        {
            let id = TaskId::from_bits(bits);
            assert_eq!(id.to_string().len(), WIDTH);
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn nonsense_is_refused() {
        for text in [
            "",
            "abc",
            "ABCDEFGHIJKLMNOPQRSTUVWXY",
            "zzzzzzzzzzzzzzzzzzzzzzzzz",
            "000000000000000000000000ä",
        ] {
            assert!(text.parse::<NodeId>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn both_codecs_round_trip() {
        let id = ServiceId::from_bits(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
        let json = serde_json::to_string(&id).expect("json");
        assert_eq!(serde_json::from_str::<ServiceId>(&json).expect("json"), id);
        let packed = rmp_serde::to_vec_named(&id).expect("msgpack");
        assert_eq!(
            rmp_serde::from_slice::<ServiceId>(&packed).expect("msgpack"),
            id
        );
    }
}
