//! Finds the troubles with the tasks and the updates of services.

use std::sync::Arc;

use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Service, UpdateState};
use shoal_proto::time::Timestamp;

use super::{Kind, Trouble, jobs};
use crate::report::health::TaskHealth;
use crate::scheduler::bytes;
use crate::services::revision::beyond_previous;
use crate::store::Store;

pub(super) fn all(store: &Store, now: Timestamp) -> Vec<Trouble> {
    let mut all = Vec::new();
    for service in store.services().filter(|one| !one.pending_delete) {
        all.extend(of_memory(store, service));
        if service.spec.mode.is_job() {
            all.extend(jobs::of(store, service));
        } else {
            all.extend(of_update(service));
            all.extend(of_tasks(store, service, now));
        }
    }
    all
}

pub(super) fn about(service: &Service, kind: Kind, fact: &str, detail: &str) -> Trouble {
    let name = &service.spec.name;
    let next = format!("shoal service why {name}");
    Trouble::new(kind, name, format!("{name} {fact}"), next).with_detail(detail)
}

/// A canary, a pause and a rollback that a user has asked for are parts of a healthy update.
pub(in crate::report) fn of_update(service: &Service) -> Option<Trouble> {
    let status = service.update_status.as_ref()?;
    if status.hold.is_some() || service.spec.mode.is_stopped() {
        return None;
    }

    let name = &service.spec.name;
    let failed = |advice: String| {
        let fact = "has an update that has failed and is paused";
        about(service, Kind::UpdateFailed, fact, &status.message).with_advice(advice)
    };
    let undone = |kind| {
        let fact = "was rolled back, because its update has failed";
        let advice = format!("`shoal service history {name}` shows the change that failed");
        about(service, kind, fact, &status.rollback_reason).with_advice(advice)
    };
    Some(match status.state {
        UpdateState::Paused => {
            // After several failed updates, the previous spec is broken, too.
            let good = beyond_previous(service).and(service.last_good());
            let target = good.map_or("", |_| "--to last-good ");
            failed(format!(
                "update the service again, or run `shoal service rollback {target}{name}`"
            ))
        }
        UpdateState::RollbackPaused => failed(format!(
            "`shoal service history {name}` shows the specs that have worked"
        )),
        UpdateState::Updating => return None,
        _ if status.rollback_reason.is_empty() => return None,
        UpdateState::RollbackStarted => undone(Kind::RollingBack),
        _ => undone(Kind::RolledBack),
    })
}

pub(super) fn of_memory(store: &Store, service: &Service) -> Option<Trouble> {
    let tasks = match store.starving_tasks(service.id) {
        0 => return None,
        1 => "a task".to_owned(),
        count => format!("{count} tasks"),
    };
    let limit = match service.spec.task.resources.limits.memory_bytes {
        0 => String::new(),
        limit => format!(" (limit {})", bytes(limit)),
    };

    let fact = "keeps losing processes at its memory limit";
    let detail = format!("the kernel keeps killing processes in {tasks} for lack of memory{limit}");
    let trouble = about(service, Kind::Starving, fact, &detail);
    Some(trouble.with_advice("raise --limit-memory, or let the program use less"))
}

fn of_tasks(store: &Store, service: &Arc<Service>, now: Timestamp) -> Option<Trouble> {
    let health = TaskHealth::of(store, service, now);
    let kind = health.trouble()?;
    let mut fact = match kind {
        Kind::TasksMissing | Kind::AllTasksMissing => {
            format!("runs {} of {} tasks", health.running, health.needed)
        }
        Kind::UpdateStuck | Kind::UpdateStuckDown => "has an update that is stuck".to_owned(),
        _ => "keeps crashing".to_owned(),
    };
    if health.is_shortage() {
        fact = format!("{fact} (its node ran out of memory)");
    } else if let Some(cause) = health.cause().and_then(in_words) {
        fact = format!("{fact} ({cause})");
    }
    Some(about(service, kind, &fact, health.reason()))
}

const fn in_words(cause: Cause) -> Option<&'static str> {
    match cause {
        Cause::OutOfMemory => Some("out of memory"),
        Cause::Unhealthy => Some("unhealthy"),
        Cause::MissingImage => Some("missing image"),
        _ => None,
    }
}
