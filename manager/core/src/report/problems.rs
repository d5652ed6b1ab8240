//! The one list of the faults that need a person. `shoal problems`, the doctor, the metrics, the dashboard and the
//! messages to receivers all show this list.
//!
//! ## Design notes
//! The list is computed from the [health](crate::report::health) for each reader, so it is never out of date, and reads no
//! healthy task. Only the course of a problem is stored, in the [`ledger`]: its start, its message and its mute.

mod cluster;
mod data;
pub mod ledger;
pub mod receivers;
mod services;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use shoal_proto::id::NodeId;
use shoal_proto::problem::{Kind, Problem};
use shoal_proto::time::Timestamp;

use crate::network::certificates::Status;
use crate::report::health::ManagerFault;
use crate::store::Store;

const LONGEST_NAME: usize = 64;

/// The facts that the store does not have.
#[derive(Debug, Default)]
pub struct Outside {
    /// The members of the raft group that have a vote; `None` without a leader.
    pub voters: Option<Vec<(NodeId, Option<ManagerFault>)>>,
    /// The states of the hosts with HTTPS. This crate cannot read the certificates of users.
    pub certificates: Vec<(String, Status)>,
}

/// Returns the present problems, each once. The bad ones come first.
pub fn find(store: &Store, outside: &Outside, now: Timestamp) -> Vec<Problem> {
    let mut all = cluster::problems(store, outside, now);
    all.extend(services::problems(store, now));
    all.extend(data::problems(store));

    // Several slots, or several volumes of one name, can have the same problem.
    all.sort_by(|one, other| identity(one).cmp(&identity(other)));
    all.dedup_by(|one, other| (one.kind, &one.name) == (other.kind, &other.name));
    all.sort_by_key(|one| Reverse(one.is_bad));
    all
}

fn identity(problem: &Problem) -> (Kind, &str, Reverse<bool>) {
    (problem.kind, &problem.name, Reverse(problem.is_bad))
}

/// Returns whether a word means the same to a shell, a terminal and a chat.
fn is_plain(word: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    word.bytes().all(is_allowed)
}

fn is_name(word: &str) -> bool {
    let begins_well = word.starts_with(|first: char| first.is_ascii_alphanumeric());
    begins_well && word.len() <= LONGEST_NAME && is_plain(word)
}

fn risk(kind: Kind, name: &str, summary: String, next: impl Into<String>) -> Problem {
    Problem {
        kind,
        name: name.to_owned(),
        is_bad: false,
        summary,
        detail: String::new(),
        next: next.into(),
    }
}
