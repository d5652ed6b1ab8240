//! The troubles that have metrics of their own, besides `shoal_problem`.

use std::collections::BTreeMap;

use shoal_proto::object::Service;

use super::trouble::{backups, jobs};
use crate::store::Store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    JobFailed,
    /// Has the label `kind`.
    BackupProblems(&'static str),
}

pub fn has_job_failed(store: &Store, job: &Service) -> bool {
    jobs::of(store, job).is_some_and(|one| one.kind.row().metric == Some(Metric::JobFailed))
}

/// Counts the troubles by the labels `service` and `kind`.
pub fn backup_problems(store: &Store) -> BTreeMap<(String, &'static str), u64> {
    // One sample is always there, so that a healthy cluster differs from a missing metric.
    let mut counts = BTreeMap::from([((String::new(), "failed"), 0)]);
    for trouble in backups::all(store) {
        if let Some(Metric::BackupProblems(kind)) = trouble.kind.row().metric {
            *counts.entry((trouble.subject, kind)).or_default() += 1;
        }
    }
    counts
}
