//! The catalogue of the faults that need a person. Each area has one finder, and each [`Kind`] has one row.
//!
//! ## Design notes
//! Views only filter and format, so they cannot disagree: the row says how urgent a kind is, and which name it has in
//! each view. A new kind needs its row, and the lines of a finder that raise it.
//!
//! Troubles are found anew for each reader, so they are never out of date. The finders read the store's counters and
//! indexes, and no task that is healthy or merely starts.

pub mod backups;
mod certificates;
mod cluster;
pub mod data;
pub mod hosts;
pub mod jobs;
mod kind;
pub(super) mod nodes;
pub(super) mod services;
pub(super) mod sites;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::Service;
use shoal_proto::object::problem::{self, Problem};
use shoal_proto::time::Timestamp;

pub use self::kind::{Kind, Row};
use super::health::{ManagerFault, Urgency};
use crate::network::certificates::{Statuses, of_spec};
use crate::store::Store;

/// The facts that the store does not have.
#[derive(Debug, Default)]
pub struct Outside {
    /// The members of the raft group that have a vote; `None` without a leader.
    pub voters: Option<Vec<(NodeId, Option<ManagerFault>)>>,
    /// The states of the hosts with HTTPS, with the dates of own certificates.
    pub certificates: Statuses,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub kind: Kind,
    /// The name of the object, whose type follows from the kind; empty for the cluster.
    pub subject: String,
    /// Has only names, numbers and Shoal's own words, so it may leave the cluster.
    pub summary: String,
    /// May quote a program or a spec, and may be empty.
    pub detail: String,
    /// The first command to run. Like the summary, it may leave the cluster.
    pub next: String,
    /// The command that ends the trouble, or else `next`. It never gives data up.
    pub cure: String,
    /// All ways out, as a sentence; may be empty.
    pub advice: String,
    /// The service that a node's trouble affects; `None` unless that is a single one.
    pub service: Option<ServiceId>,
}

/// Returns the troubles of the whole cluster. Those of one problem are neighbours, and a bad one leads them.
pub fn find(store: &Store, outside: &Outside, now: Timestamp) -> Vec<Trouble> {
    let voters = outside.voters.as_deref();
    let mut all = cluster::all(store, voters);
    all.extend(nodes::all(store, voters.unwrap_or_default()));
    all.extend(services::all(store, now));
    all.extend(store.services().filter_map(|one| sites::of(store, one)));
    all.extend(data::all(store));
    all.extend(backups::all(store));
    let hosts = outside.certificates.iter();
    all.extend(hosts.filter_map(|(host, status)| certificates::of(store, host, status, now)));

    all.sort_by(|one, other| one.rank().cmp(&other.rank()));
    all
}

/// Returns the troubles of a service's data, memory, certificates and backups, in this order, except that a valid certificate
/// hides no other trouble.
pub(super) fn around(
    store: &Store,
    service: &Service,
    statuses: &Statuses,
    now: Timestamp,
) -> Vec<Trouble> {
    let mut all = data::of_service(store, service);
    all.extend(services::of_memory(store, service));
    let hosts = of_spec(statuses, &service.spec);
    all.extend(hosts.filter_map(|(host, status)| certificates::of(store, host, status, now)));
    all.extend(backups::of_service(store, service));
    all.sort_by_key(|one| one.kind == Kind::OwnCertificateEnding);
    all
}

impl Trouble {
    fn new(kind: Kind, subject: &str, summary: impl Into<String>, next: impl Into<String>) -> Self {
        let next = next.into();
        Self {
            kind,
            subject: subject.to_owned(),
            summary: summary.into(),
            detail: String::new(),
            cure: next.clone(),
            next,
            advice: String::new(),
            service: None,
        }
    }

    fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }

    fn with_cure(mut self, cure: impl Into<String>) -> Self {
        self.cure = cure.into();
        self
    }

    fn with_advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }

    pub fn problem(&self) -> Problem {
        Problem {
            kind: self.kind.row().problem,
            name: self.subject.clone(),
            is_bad: self.kind.row().urgency == Urgency::Bad,
            summary: self.summary.clone(),
            detail: self.detail.clone(),
            next: self.next.clone(),
        }
    }

    /// Several slots, or several volumes of one name, can have the same problem.
    pub(super) fn is_same_problem(&self, other: &Self) -> bool {
        self.kind.row().problem == other.kind.row().problem && self.subject == other.subject
    }

    fn rank(&self) -> (problem::Kind, &str, Reverse<bool>) {
        let row = self.kind.row();
        let is_bad = row.urgency == Urgency::Bad;
        (row.problem, &self.subject, Reverse(is_bad))
    }
}

pub(super) const LONGEST_NAME: usize = 64;

/// Returns whether a word means the same to a shell, a terminal and a chat.
fn is_plain(word: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    word.bytes().all(is_allowed)
}

pub(super) fn is_name(word: &str) -> bool {
    let begins_well = word.starts_with(|first: char| first.is_ascii_alphanumeric());
    begins_well && word.len() <= LONGEST_NAME && is_plain(word)
}
