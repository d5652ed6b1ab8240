//! The form in which the log and the snapshots store the values of the raft library.
//!
//! ## Design notes
//! The library may rename a field or change a type in any release, and the files must not follow. So each
//! value has a type of its own here, and the tests fix its bytes. The names of the fields are those that
//! release 485eb5d wrote. A record with an unknown field is refused.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::{EntryPayload, Membership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_proto::codec;

use crate::raft::types::{Batch, Entry, LogId, RaftMember, SnapshotMeta, StoredMembership, Vote};

/// A value of the raft library that can be stored.
pub(crate) trait Stored: Sized {
    type Record: Serialize + DeserializeOwned;

    fn to_record(&self) -> Self::Record;
    fn from_record(record: Self::Record) -> io::Result<Self>;
}

pub(crate) fn encode<T: Stored>(value: &T) -> Vec<u8> {
    codec::encode(&value.to_record())
}

pub(crate) fn decode<T: Stored>(bytes: &[u8]) -> io::Result<T> {
    T::from_record(codec::decode(bytes).map_err(invalid)?)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogIdRecord {
    #[serde(rename = "leader_id")]
    term: u64,
    index: u64,
}

impl Stored for LogId {
    type Record = LogIdRecord;

    fn to_record(&self) -> LogIdRecord {
        LogIdRecord {
            term: self.committed_leader_id().term,
            index: self.index,
        }
    }

    fn from_record(record: LogIdRecord) -> io::Result<Self> {
        Ok(Self {
            leader_id: record.term.into(),
            index: record.index,
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VoteRecord {
    leader_id: CandidateRecord,
    /// Whether a majority has elected the candidate.
    committed: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CandidateRecord {
    term: u64,
    voted_for: u64,
}

impl Stored for Vote {
    type Record = VoteRecord;

    fn to_record(&self) -> VoteRecord {
        VoteRecord {
            leader_id: CandidateRecord {
                term: self.leader_id.term,
                voted_for: self.leader_id.voted_for,
            },
            committed: self.committed,
        }
    }

    fn from_record(record: VoteRecord) -> io::Result<Self> {
        Ok(Self {
            committed: record.committed,
            ..Self::new(record.leader_id.term, record.leader_id.voted_for)
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MembershipRecord {
    /// Raft ids of the voters: one set, or two during a change of members.
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, RaftMember>,
}

impl Stored for Membership<u64, RaftMember> {
    type Record = MembershipRecord;

    fn to_record(&self) -> MembershipRecord {
        let nodes = self.nodes().map(|(id, member)| (*id, member.clone()));
        MembershipRecord {
            configs: self.get_joint_config().clone(),
            nodes: nodes.collect(),
        }
    }

    fn from_record(record: MembershipRecord) -> io::Result<Self> {
        Self::new(record.configs, record.nodes).map_err(invalid)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntryRecord {
    log_id: LogIdRecord,
    payload: PayloadRecord,
}

#[derive(Serialize, Deserialize)]
enum PayloadRecord {
    Blank,
    Normal(Batch),
    Membership(MembershipRecord),
}

impl Stored for Entry {
    type Record = EntryRecord;

    fn to_record(&self) -> EntryRecord {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadRecord::Blank,
            EntryPayload::Normal(batch) => PayloadRecord::Normal(batch.clone()),
            EntryPayload::Membership(members) => PayloadRecord::Membership(members.to_record()),
        };
        EntryRecord {
            log_id: self.log_id.to_record(),
            payload,
        }
    }

    fn from_record(record: EntryRecord) -> io::Result<Self> {
        let payload = match record.payload {
            PayloadRecord::Blank => EntryPayload::Blank,
            PayloadRecord::Normal(batch) => EntryPayload::Normal(batch),
            PayloadRecord::Membership(members) => {
                EntryPayload::Membership(Membership::from_record(members)?)
            }
        };
        Ok(Self {
            log_id: LogId::from_record(record.log_id)?,
            payload,
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SnapshotRecord {
    /// The last entry in the snapshot; `None` if the snapshot is empty.
    last_log_id: Option<LogIdRecord>,
    last_membership: LastMembershipRecord,
    /// Always empty.
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LastMembershipRecord {
    /// The entry that set the members; `None` if there are no members.
    log_id: Option<LogIdRecord>,
    membership: MembershipRecord,
}

impl Stored for SnapshotMeta {
    type Record = SnapshotRecord;

    fn to_record(&self) -> SnapshotRecord {
        let last = &self.last_membership;
        SnapshotRecord {
            last_log_id: self.last_log_id.as_ref().map(LogId::to_record),
            last_membership: LastMembershipRecord {
                log_id: last.log_id().as_ref().map(LogId::to_record),
                membership: last.membership().to_record(),
            },
            snapshot_id: String::new(),
        }
    }

    fn from_record(record: SnapshotRecord) -> io::Result<Self> {
        let last = record.last_membership;
        Ok(Self {
            last_log_id: record.last_log_id.map(LogId::from_record).transpose()?,
            last_membership: StoredMembership::new(
                last.log_id.map(LogId::from_record).transpose()?,
                Membership::from_record(last.membership)?,
            ),
        })
    }
}
