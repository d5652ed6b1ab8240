//! The entries that a reader of the audit log asks for.

use std::cmp::Reverse;

use shoal_api_types::{AuditEntry, AuditOutcome};
use shoal_proto::time::Timestamp;

/// An entry must match one value of each list that is not empty.
#[derive(Debug, PartialEq, Eq)]
pub struct Selection {
    pub limit: usize,
    pub since: Timestamp,
    pub until: Timestamp,
    pub users: Vec<String>,
    pub roles: Vec<String>,
    pub actions: Vec<String>,
    pub objects: Vec<String>,
    pub outcomes: Vec<String>,
}

impl Selection {
    pub fn has_outcome(&self, outcome: AuditOutcome) -> bool {
        allows(&self.outcomes, |one| one == outcome.into_str())
    }

    pub fn matches(&self, entry: &AuditEntry) -> bool {
        self.has_outcome(entry.outcome)
            && allows(&self.users, |user| user == entry.user)
            && allows(&self.roles, |role| role == entry.role)
            && allows(&self.actions, |action| entry.action.contains(action))
            && allows(&self.objects, |object| entry.object.contains(object))
            && time_of(entry).is_some_and(|time| (self.since..=self.until).contains(&time))
    }

    /// Sorts entries from several sources, the newest one first, and keeps as many as were asked for.
    pub fn keep_newest(&self, entries: &mut Vec<AuditEntry>) {
        entries.sort_by_cached_key(|entry| Reverse(time_of(entry)));
        entries.truncate(self.limit);
    }
}

fn allows(values: &[String], matches: impl Fn(&str) -> bool) -> bool {
    values.is_empty() || values.iter().any(|value| matches(value))
}

fn time_of(entry: &AuditEntry) -> Option<Timestamp> {
    Timestamp::parse(&entry.time).ok()
}
