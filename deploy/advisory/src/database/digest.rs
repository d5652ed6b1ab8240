//! Lets two databases find the records in which they differ.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use shoal_proto::codec;

use crate::advisory::Head;

/// Beside 100,000 records, a changed one travels with about 25 others.
const BUCKETS: u64 = 4096;

/// A checksum of the ids and revisions in each bucket of records.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Digest(BTreeMap<u64, u64>);

impl Digest {
    /// Returns a checksum of the whole database; 0 if it has neither records nor tombstones.
    pub fn checksum(&self) -> u64 {
        self.0.values().fold(0, |all, bucket| all ^ bucket)
    }

    pub(super) fn add(&mut self, head: &Head) {
        let checksum = hash(&codec::encode(&(&head.id, head.revision)));
        *self.0.entry(bucket_of(&head.id)).or_default() ^= checksum;
    }

    pub(super) fn may_differ_in(&self, other: &Self, id: &str) -> bool {
        let bucket = bucket_of(id);
        self.0.get(&bucket) != other.0.get(&bucket)
    }
}

fn bucket_of(id: &str) -> u64 {
    hash(id.as_bytes()) % BUCKETS
}

fn hash(bytes: &[u8]) -> u64 {
    let start = Sha256::digest(bytes).into_iter().take(8);
    start.fold(0, |hash, byte| (hash << 8) | u64::from(byte))
}
