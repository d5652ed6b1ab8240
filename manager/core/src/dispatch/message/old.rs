//! The forms of a message for older agents.
//!
//! Agents of the releases 0.2 and 0.3 need [`Message::pack`]. Those of 0.1 need [`Message::encode`], which joins the
//! parts to the encoding of one `AssignmentSet`, in the format of `shoal_proto::codec` (MessagePack).

use std::sync::OnceLock;

use serde::Serialize;
#[cfg(test)]
use shoal_proto::assignment::{AssignmentItem, AssignmentSet};
use shoal_proto::codec;
use shoal_proto::compact::Part;
use shoal_proto::old::packed;
use shoal_proto::wire::PackedAssignments;

use super::{Message, Shared};

/// The older forms of a shared part, each as soon as a message needs it.
#[derive(Debug, Default)]
pub(super) struct Forms {
    packed: OnceLock<Part>,
    /// The encoded items and the encoded keys.
    encoded: OnceLock<(Vec<u8>, Vec<u8>)>,
}

impl Shared {
    fn packed(&self) -> Part {
        let pack = || {
            let put = self.put.iter().map(|item| &**item);
            packed::pack(put, self.remove.iter().copied())
        };
        self.old.packed.get_or_init(pack).clone()
    }

    fn encoded(&self) -> &(Vec<u8>, Vec<u8>) {
        self.old.encoded.get_or_init(|| {
            let mut put = Vec::new();
            for item in &self.put {
                put.extend(codec::encode(&**item));
            }

            let mut remove = Vec::new();
            for key in &self.remove {
                remove.extend(codec::encode(key));
            }

            (put, remove)
        })
    }
}

/// The fields of `AssignmentSet` before its lists, in the same order.
#[derive(Serialize)]
struct Head {
    complete: bool,
    sequence: u64,
    version: u64,
}

/// Number of the fields of an `AssignmentSet`.
const FIELDS: u8 = 5;

/// Writes the beginning of a MessagePack array.
fn begin_array(out: &mut Vec<u8>, length: usize) {
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(length @ 0..16), _) => out.push(0x90 | length),
        (_, Ok(length)) => {
            out.push(0xdc);
            out.extend(length.to_be_bytes());
        }
        _ => {
            // A message is far shorter than 4 GiB, so the number of its items fits.
            let length = u32::try_from(length).unwrap_or(u32::MAX);
            out.push(0xdd);
            out.extend(length.to_be_bytes());
        }
    }
}

impl Message {
    pub fn pack(&self) -> PackedAssignments {
        self.with_parts(Shared::packed)
    }

    /// Returns the encoded `AssignmentSet`.
    pub fn encode(&self) -> Vec<u8> {
        let parts: Vec<_> = self.shared.iter().map(|part| part.encoded()).collect();
        let shared_bytes: usize = parts
            .iter()
            .map(|(put, remove)| put.len() + remove.len())
            .sum();
        let mut out = codec::encode(&Head {
            complete: self.own.complete,
            sequence: self.own.sequence,
            version: self.own.version,
        });

        // The map has two more fields than its head.
        out[0] = 0x80 | FIELDS;
        out.reserve(shared_bytes + 64);
        out.extend(codec::encode(&"put"));
        begin_array(&mut out, self.put_count());
        for (put, _) in &parts {
            out.extend_from_slice(put);
        }
        for item in &self.with_tasks().put {
            out.extend(codec::encode(item));
        }

        let removed = self.shared.iter().map(|part| part.remove.len());
        out.extend(codec::encode(&"remove"));
        begin_array(&mut out, removed.sum::<usize>() + self.own.remove.len());
        for (_, remove) in &parts {
            out.extend_from_slice(remove);
        }
        for key in &self.own.remove {
            out.extend(codec::encode(key));
        }

        out
    }

    /// Returns the message as agents decode it. Checks that both forms have the same meaning.
    #[cfg(test)]
    pub(crate) fn decoded(&self) -> AssignmentSet {
        let set: AssignmentSet = codec::decode(&self.encode()).expect("an assignment set");
        let mut unpacked = packed::unpack(&self.pack()).expect("an assignment set");
        let mut expected = set.clone();
        for set in [&mut unpacked, &mut expected] {
            set.put.sort_by_key(AssignmentItem::key);
            set.remove.sort_unstable();
        }
        assert_eq!(unpacked, expected);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::assignment::{AssignmentKey, PublishedRecord};
    use shoal_proto::id::ServiceId;

    use super::*;

    #[test]
    fn the_parts_make_the_encoding_of_the_whole_set() {
        for count in [0, 3, 20, 300, 70_000] {
            let items: Vec<AssignmentItem> = (0..count)
                .map(|number| {
                    AssignmentItem::Published(PublishedRecord {
                        scoped_ports: Vec::new(),
                        service: ServiceId::from_bits(number),
                        ports: Vec::new(),
                    })
                })
                .collect();
            let keys: Vec<AssignmentKey> = items.iter().map(AssignmentItem::key).collect();
            let set = AssignmentSet {
                complete: count == 3,
                sequence: 7,
                version: 1 << 47,
                put: items.clone(),
                remove: keys.clone(),
            };

            let half = items.len() / 2;
            let put = items[..half].iter().cloned().map(Arc::new).collect();
            let shared = Shared::new(put, keys[..half].to_vec(), Part::new());
            let message = Message {
                tasks: Vec::new(),
                own: AssignmentSet {
                    put: items[half..].to_vec(),
                    remove: keys[half..].to_vec(),
                    ..set.clone()
                },
                shared: vec![Arc::new(shared)],
            };
            assert!(message.encode() == codec::encode(&set), "{count} items");
            assert_eq!(message.put_count(), items.len());
        }
    }
}
