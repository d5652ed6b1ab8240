//! [`Record`], what the disk has of a step's result.

use std::fmt;

use serde::{Deserialize, Serialize};
use shoal_image::Digest;
use shoal_proto::time::Timestamp;

/// Name of a record in the lists that clients show.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecordId(pub String);

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl RecordId {
    /// Length of the names, which is that of BuildKit's.
    const LENGTH: usize = 25;

    /// Returns the name of a result that a step has made at a time.
    pub(crate) fn new(key: &Digest, created: Timestamp, number: u64) -> Self {
        let mut hex = Digest::of(format!("{key} {} {number}", created.0).as_bytes()).hex();
        hex.truncate(Self::LENGTH);
        Self(hex)
    }
}

/// What the list of the cache shows for a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// BuildKit's name of the kind, such as `regular` or `source.git.checkout`.
    pub kind: String,
    pub text: String,
}

/// A stored result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: RecordId,
    /// Keys under which steps find the result, starting with the oldest.
    pub(crate) keys: Vec<Digest>,
    /// Keys of the result in the cache elsewhere from which it comes. They are only passed on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) foreign_keys: Vec<Digest>,
    /// Digest of what the step does; `None` for sources.
    #[serde(default)]
    pub(crate) operation: Option<Digest>,
    /// Definitions of the step's inputs.
    #[serde(default)]
    pub(crate) inputs: Vec<Digest>,
    /// Records on whose layers this one lies.
    #[serde(default)]
    pub(crate) parents: Vec<RecordId>,
    /// Layers of each output, starting with the lowest. `None` if the files were deleted while there are
    /// later results: these can only be found if the definition of this step is still known.
    pub(crate) outputs: Option<Vec<Vec<Digest>>>,
    /// When the steps made these layers, in the same order. Without it, the layers tell.
    #[serde(default)]
    pub(crate) times: Vec<Option<Timestamp>>,
    pub(crate) description: Description,
    /// What the source of the files wants to know the next time; empty for steps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) note: String,
    pub(crate) created: Timestamp,
    pub(crate) last_used: Timestamp,
    /// Time of the last use that the journal has.
    #[serde(skip)]
    pub(crate) noted: Timestamp,
    /// Number of builds that have used the result.
    pub(crate) uses: u64,
    /// Size in bytes of the layers that the step has added.
    pub(crate) bytes: u64,
}

impl Record {
    /// Maximum number of keys. A result gets another one whenever an unrelated file of its inputs changes.
    const MAX_KEYS: usize = 64;

    /// Number of keys that always stay. One of them is that of the files which the step has read.
    const FIRST_KEYS: usize = 3;

    /// Adds a key. Returns the one that the record loses for it.
    pub(crate) fn add_key(&mut self, key: Digest) -> Option<Digest> {
        self.keys.push(key);
        (self.keys.len() > Self::MAX_KEYS).then(|| self.keys.remove(Self::FIRST_KEYS))
    }

    /// Returns keys that never change, because an inline cache is a part of the image's ID.
    pub(crate) fn exported_keys(&self) -> &[Digest] {
        match self.foreign_keys.is_empty() {
            true => &self.keys[..self.keys.len().min(Self::FIRST_KEYS)],
            false => &self.foreign_keys,
        }
    }

    pub(crate) fn layers(&self) -> impl Iterator<Item = &Digest> {
        self.outputs.iter().flatten().flatten()
    }
}
