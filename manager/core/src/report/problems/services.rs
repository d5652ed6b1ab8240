//! The problems of services and jobs.

use std::sync::Arc;

use shoal_proto::cause::Cause;
use shoal_proto::object::Service;
use shoal_proto::problem::{Kind, Problem};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use super::risk;
use crate::report::health::{self, Condition, JobFault, JobTrouble, TaskFault, TaskHealth};
use crate::store::Store;

pub(super) fn problems(store: &Store, now: Timestamp) -> Vec<Problem> {
    let mut all = Vec::new();
    for service in store.services().filter(|one| !one.pending_delete) {
        if service.spec.mode.is_job() {
            all.extend(of_job(store, service));
        } else if service.spec.mode != (ServiceMode::Replicated { replicas: 0 }) {
            all.extend(of_update(service));
            all.extend(of_tasks(store, service, now));
        }
    }
    all
}

fn about(service: &Service, kind: Kind, fact: &str, detail: &str) -> Problem {
    let name = &service.spec.name;
    let next = format!("shoal service why {name}");
    Problem {
        detail: detail.to_owned(),
        ..risk(kind, name, format!("{name} {fact}"), next)
    }
}

fn of_job(store: &Store, job: &Service) -> Option<Problem> {
    let trouble = JobTrouble::of(store, job)?;
    let (kind, fact) = match trouble.fault {
        JobFault::Failed => (Kind::JobFailed, "fails"),
        JobFault::Stuck => (Kind::JobStuck, "is stuck"),
    };
    Some(Problem {
        is_bad: true,
        ..about(job, kind, fact, &trouble.message)
    })
}

/// A canary and a pause that a user has asked for are parts of a healthy update.
fn of_update(service: &Service) -> Option<Problem> {
    let (condition, reason) = health::of_update(service.update_status.as_ref()?)?;
    let fact = match condition {
        Condition::UpdateFailed => "has an update that has failed and is paused",
        Condition::RollingBack | Condition::RolledBack if !reason.is_empty() => {
            "was rolled back, because its update has failed"
        }
        _ => return None,
    };
    Some(Problem {
        is_bad: condition == Condition::UpdateFailed,
        ..about(service, Kind::Update, fact, reason)
    })
}

fn of_tasks(store: &Store, service: &Arc<Service>, now: Timestamp) -> Option<Problem> {
    let health = TaskHealth::of(store, service, now);
    let (running, desired) = (health.running, health.needed);
    let (kind, mut fact) = match health.fault? {
        TaskFault::Looping => (Kind::CrashLoop, "keeps crashing".to_owned()),
        TaskFault::Missing => (Kind::Replicas, format!("runs {running} of {desired} tasks")),
        TaskFault::StuckUpdate => (Kind::Update, "has an update that is stuck".to_owned()),
    };
    if let Some(cause) = health.cause().and_then(in_words) {
        fact = format!("{fact} ({cause})");
    }
    Some(Problem {
        is_bad: running == 0,
        ..about(service, kind, &fact, health.reason())
    })
}

const fn in_words(cause: Cause) -> Option<&'static str> {
    match cause {
        Cause::OutOfMemory => Some("out of memory"),
        Cause::Unhealthy => Some("unhealthy"),
        Cause::MissingImage => Some("missing image"),
        _ => None,
    }
}
