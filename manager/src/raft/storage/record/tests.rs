//! The bytes of release 485eb5d. If a test fails after an update of the raft library, change the
//! conversion, never the bytes.

use std::fmt::Debug;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};

use super::*;
use crate::raft::types::{BatchBody, TypeConfig};

const LOG_ID: &[u8] = b"\x82\xa9leader_id\x03\xa5index\x09";
const VOTE: &[u8] = b"\x82\xa9leader_id\x82\xa4term\x03\xa9voted_for\x07\xa9committed\xc3";
const MEMBERS: &[u8] = b"\x82\xa7configs\x91\x91\x07\xa5nodes\x81\x07\
    \x82\xa7node_id\xdc\x00\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x05\
    \xa4addr\x81\xa2V4\x92\x94\x0a\x00\x00\x01\xcd\x09\x49";

fn log_id() -> LogId {
    openraft::testing::log_id::<TypeConfig>(3, 7, 9)
}

fn vote() -> Vote {
    Vote::new_committed(3, 7)
}

fn members() -> Membership<u64, RaftMember> {
    let member = RaftMember {
        node_id: shoal_proto::id::NodeId::from_bits(5),
        addr: ([10, 0, 0, 1], 2377).into(),
    };
    Membership::new(vec![BTreeSet::from([7])], BTreeMap::from([(7, member)])).unwrap()
}

#[track_caller]
fn assert_bytes(found: &[u8], parts: &[&[u8]]) {
    let expected = parts.concat().escape_ascii().to_string();
    assert_eq!(found.escape_ascii().to_string(), expected);
}

/// Checks the bytes of a value in files, and in messages between managers.
#[track_caller]
fn assert_stored<T: Stored + Serialize + PartialEq + Debug>(value: &T, parts: &[&[u8]]) {
    assert_bytes(&encode(value), parts);
    assert_eq!(decode::<T>(&parts.concat()).unwrap(), *value);
    assert_bytes(&codec::encode(value), parts);
}

#[test]
fn positions_and_votes_keep_their_bytes() {
    assert_stored(&log_id(), &[LOG_ID]);
    assert_stored(&vote(), &[VOTE]);
    assert_stored(&Vote::new(3, 7), &[&VOTE[..VOTE.len() - 1], b"\xc2"]);
}

#[test]
fn entries_keep_their_bytes() {
    let entry = |payload| Entry {
        log_id: log_id(),
        payload,
    };
    let head = [b"\x82\xa6log_id", LOG_ID, b"\xa7payload"].concat();
    assert_stored(&entry(EntryPayload::Blank), &[&head, b"\xa5Blank"]);
    assert_stored(
        &entry(EntryPayload::Membership(members())),
        &[&head, b"\x81\xaaMembership", MEMBERS],
    );

    let batch = b"\x83\xa4time\x00\xa5fence\x00\xa7changes\x90";
    assert_stored(
        &entry(EntryPayload::Normal(Batch::new(BatchBody::default()))),
        &[&head, b"\x81\xa6Normal\xc4\x17", batch],
    );
}

#[test]
fn the_metadata_of_snapshots_keeps_its_bytes() {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id()),
        last_membership: StoredMembership::new(Some(log_id()), members()),
    };
    let parts = [
        b"\x83\xablast_log_id",
        LOG_ID,
        b"\xaflast_membership\x82\xa6log_id",
        LOG_ID,
        b"\xaamembership",
        MEMBERS,
        b"\xabsnapshot_id\xa0",
    ];
    assert_stored(&meta, &parts);
}

#[test]
fn an_unknown_field_is_refused() {
    let longer = [b"\x83", &LOG_ID[1..], b"\xa5epoch\x01"].concat();
    assert!(decode::<LogId>(&longer).is_err());
}

/// Managers of several releases exchange these types of the library.
#[test]
fn messages_keep_their_bytes() {
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: vote(),
        prev_log_id: Some(log_id()),
        entries: Vec::new(),
        leader_commit: None,
    };
    let end = b"\xa7entries\x90\xadleader_commit\xc0";
    assert_bytes(
        &codec::encode(&append),
        &[b"\x84\xa4vote", VOTE, b"\xabprev_log_id", LOG_ID, end],
    );

    let answer = |answer: AppendEntriesResponse<TypeConfig>| codec::encode(&answer);
    assert_bytes(&answer(AppendEntriesResponse::Success), &[b"\xa7Success"]);
    assert_bytes(&answer(AppendEntriesResponse::Conflict), &[b"\xa8Conflict"]);
    assert_bytes(
        &answer(AppendEntriesResponse::HigherVote(vote())),
        &[b"\x81\xaaHigherVote", VOTE],
    );

    let request = VoteRequest::<TypeConfig>::new(vote(), None);
    let end = b"\xablast_log_id\xc0\xb3leadership_transfer\xc2";
    assert_bytes(&codec::encode(&request), &[b"\x83\xa4vote", VOTE, end]);

    let response = VoteResponse::<TypeConfig>::new(vote(), None, true);
    let end = b"\xacvote_granted\xc3\xablast_log_id\xc0";
    assert_bytes(&codec::encode(&response), &[b"\x83\xa4vote", VOTE, end]);
}
