//! The contents of the replicated log.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_manager_core::store::change::{ApplyError, Change, ObjectKey};
use shoal_proto::codec;
use shoal_proto::codec::SerializeSparse;
use shoal_proto::id::NodeId;
use shoal_proto::time::Timestamp;

/// Decoded contents of an entry.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchBody {
    /// Time of the change from the proposer's clock, so that all managers store the same time.
    pub time: Timestamp,
    /// Term in which the entry must have been proposed; otherwise its changes are not applied. 0
    /// disables the check.
    pub fence: u64,
    /// The request that caused the changes. A repeated request is recognised and not applied twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestMark>,
    /// The changes, applied completely or not at all.
    #[serde(serialize_with = "SerializeSparse::serialize_sparse")]
    pub changes: Vec<Change>,
}

/// The id of an executed request and the contents of its response. A repeated request gets the same
/// response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RequestMark {
    /// Random id, chosen by the manager that received the request.
    pub id: u128,
    /// The object in the response; `None` if the response contains none.
    pub object: Option<ObjectKey>,
    /// Warnings in the response.
    pub warnings: Vec<String>,
    /// The revision in the response; `None` unless the request concerns a stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

/// The payload of an entry. The proposer encodes it once, and then only the bytes are copied.
#[derive(Clone)]
pub struct Batch {
    body: Arc<BatchBody>,
    encoded: Arc<[u8]>,
}

impl Batch {
    pub fn new(body: BatchBody) -> Self {
        let encoded = codec::encode(&body).into();
        Self {
            body: Arc::new(body),
            encoded,
        }
    }

    pub fn body(&self) -> &BatchBody {
        &self.body
    }

    /// Size of the encoded changes in the log, in bytes.
    pub fn encoded_len(&self) -> usize {
        self.encoded.len()
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Batch({} changes, {} bytes)",
            self.body.changes.len(),
            self.encoded.len()
        )
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Serialize for Batch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encoded)
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl<'de> serde::de::Visitor<'de> for Bytes {
            type Value = Batch;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an encoded batch")
            }
            fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Batch, E> {
                let body = codec::decode(bytes).map_err(E::custom)?;
                Ok(Batch {
                    body: Arc::new(body),
                    encoded: bytes.into(),
                })
            }
            fn visit_seq<A: serde::de::SeqAccess<'de>>(
                self,
                mut seq: A,
            ) -> Result<Batch, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = seq.next_element()? {
                    bytes.push(byte);
                }

                self.visit_bytes(&bytes)
            }
        }
        deserializer.deserialize_bytes(Bytes)
    }
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Applied {
        /// New version of the store.
        version: u64,
    },
    /// A change was invalid. Nothing was changed.
    Refused(ApplyError),
    /// The entry was proposed in another term than `fence` demands. Nothing was changed.
    Fenced,
    /// The same request was applied before. Nothing was changed.
    Repeated(RequestMark),
    /// The entry was blank or changed only the raft group.
    Nothing,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A member of the raft group: its node and its address. Connections check the node id against the
/// certificate of the manager at this address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    pub node_id: NodeId,
    /// Address of the cluster port.
    pub addr: SocketAddr,
}

impl Default for RaftMember {
    fn default() -> Self {
        Self {
            node_id: NodeId::default(),
            addr: SocketAddr::from(([0, 0, 0, 0], 0)),
        }
    }
}

impl fmt::Display for RaftMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.node_id, self.addr)
    }
}

openraft::declare_raft_types!(
    /// The types of the raft group. Each term has at most one leader.
    pub TypeConfig:
        D = Batch,
        R = Outcome,
        NodeId = u64,
        Node = RaftMember,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::raft::runtime::CoreRuntime,
);

pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
