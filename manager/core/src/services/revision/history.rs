//! The last specs of a service, each with its outcome.

use std::sync::Arc;

use shoal_proto::codec;
use shoal_proto::object::job::RunState;
use shoal_proto::object::rollout::note::Note;
use shoal_proto::object::rollout::{Comparison, FormerSpec, Outcome, Revision};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::{ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::{Difference, blame};
use crate::slot::Freshness;
use crate::slot::crashes::{has_failed_in_place, is_crash_looping};
use crate::slot::direction::changes_tasks;
use crate::slot::restart::should_restart;
use crate::store::Store;

/// Number of specs in the history, beside the current one.
const FORMER_SPECS: usize = 9;
/// Each update writes the whole service into one log entry, so very large specs shorten the history.
const LARGEST_HISTORY_BYTES: usize = 512 << 10;

/// Returns whether two specs are equal, apart from the notes of the API.
pub(crate) fn is_same(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let noted = ServiceSpec {
        digest_source: new.digest_source,
        lone_amount: new.lone_amount,
        ..old.clone()
    };
    noted == *new
}

/// Returns `spec` with the number of replicas that `model` has.
pub fn scaled_like(spec: &ServiceSpec, model: &ServiceSpec) -> ServiceSpec {
    let mut scaled = spec.clone();
    if matches!(model.mode, ServiceMode::Replicated { .. }) {
        scaled.mode = model.mode;
    }
    scaled
}

/// Returns the record of the service's current spec, with its outcome so far.
pub fn current(store: &Store, service: &Arc<Service>, now: Timestamp) -> Revision {
    let mut revision = judged(store, service, now);
    if is_crash_looping(store, service, now) {
        note_crash_loop(&mut revision);
    }
    revision
}

/// Returns the service with the figures that have decided about its current spec.
pub(crate) fn with_comparison(
    store: &Store,
    service: &Arc<Service>,
    comparison: Comparison,
    now: Timestamp,
) -> Service {
    let revision = Revision {
        comparison: Some(comparison),
        ..judged(store, service, now)
    };
    Service {
        revision: Some(revision),
        ..Service::clone(service)
    }
}

fn note_crash_loop(revision: &mut Revision) {
    if revision.outcome == Outcome::Good {
        revision.outcome = Outcome::Failed;
        "its tasks kept crashing".clone_into(&mut revision.message);
    }
}

/// Returns the newest former spec that has worked. One with the present tasks does not count while they keep crashing.
pub fn last_good<'a>(
    store: &Store,
    service: &'a Arc<Service>,
    now: Timestamp,
) -> Option<&'a Arc<FormerSpec>> {
    let is_looping = is_crash_looping(store, service, now);
    let newest_first = service.history.iter().rev();
    newest_first
        .skip_while(|former| is_looping && !changes_tasks(&former.spec, &service.spec))
        .find(|former| former.revision.outcome == Outcome::Good)
}

/// Returns the record of the current spec without regard to a crash loop, which may pass and is not stored.
pub(crate) fn judged(store: &Store, service: &Arc<Service>, now: Timestamp) -> Revision {
    let mut revision = service.revision.clone().unwrap_or(Revision {
        number: 1,
        created_at: service.meta.created_at,
        ..Revision::default()
    });

    if service.spec.mode.is_job() {
        judge_job(store, service, &mut revision);
        return revision;
    }

    // A rollback that replaces no task says nothing about its spec.
    let status = service.update_status.as_ref();
    if let Some(status) = status.filter(|status| status.total_slots > 0) {
        (revision.outcome, revision.message) = if status.state.is_running() || status.hold.is_some()
        {
            (Outcome::Unfinished, String::new())
        } else if status.state.is_completed() && status.failed_slots == 0 {
            (Outcome::Good, String::new())
        } else {
            (Outcome::Failed, status.message.clone())
        };
    } else if matches!(revision.outcome, Outcome::Unproven | Outcome::Unfinished)
        && works(store, service, now)
    {
        revision.outcome = Outcome::Good;
    }
    if revision.has_failed_requests {
        blame::mark(&mut revision);
    }
    revision
}

/// Takes the outcome from the last run that has ended, if all its tasks had the current spec.
fn judge_job(store: &Store, service: &Service, revision: &mut Revision) {
    let mut runs = service.job.runs.iter();
    let Some(run) = runs.rfind(|run| matches!(run.state, RunState::Completed | RunState::Failed))
    else {
        return;
    };
    let mut tasks = store
        .tasks_of_service(service.id)
        .filter(|task| service.job.iteration_of(task.spec_version) == run.iteration)
        .peekable();
    if tasks.peek().is_some() && tasks.all(|task| task.spec == service.spec.task) {
        revision.outcome = if run.state == RunState::Completed {
            Outcome::Good
        } else {
            Outcome::Failed
        };
        revision.message.clone_from(&run.error);
    }
}

/// Judges a spec that no update has monitored, such as the first one. It works if no older task is left, and a task
/// has done its work, has outlived the monitoring period, or runs without a restart.
pub(super) fn works(store: &Store, service: &Arc<Service>, now: Timestamp) -> bool {
    let monitor = service.spec.update.clone().unwrap_or_default().monitor;
    let is_proof = |task: &Task| match task.status.state {
        _ if has_failed_in_place(task, monitor) => false,
        TaskState::Running => task.restart.attempts == 0 || now.since(task.running_since) > monitor,
        TaskState::Complete if !should_restart(task, now) => true,
        _ => !task.running_since.is_zero() && task.ended_at.since(task.running_since) > monitor,
    };

    let mut freshness = Freshness::new(service);
    let (old, new): (Vec<_>, Vec<_>) = store
        .tasks_of_service(service.id)
        .partition(|task| freshness.is_dirty(store, task));
    !old.iter().any(|task| task.is_alive()) && new.iter().any(|task| is_proof(task))
}

/// Adds the spec of `old`, whose record is `left`, to the history of `new`.
pub(super) fn record(
    store: &Store,
    old: &Arc<Service>,
    left: Revision,
    new: &mut Service,
    now: Timestamp,
) {
    let difference = Difference::between(&old.spec, &new.spec);
    if matches!(difference, Difference::Nothing | Difference::Replicas) {
        new.revision = Some(left);
        return;
    }

    // A spec with the same tasks works as well or as badly as the one before, unless its routes were at fault.
    let serves_anew = !blame::serves_alike(&old.spec, &new.spec);
    let inherited = if difference == Difference::Tasks || serves_anew && left.has_failed_requests {
        Revision::default()
    } else {
        left.clone()
    };
    new.revision = Some(Revision {
        number: left.number + 1,
        created_at: now,
        author: String::new(),
        note: Note::default(),
        comparison: None,
        ..inherited
    });

    let is_rolled_back = left.outcome == Outcome::RolledBack;
    new.history.push(Arc::new(FormerSpec {
        revision: left,
        spec: old.spec.clone(),
        image_since: old.image_since,
    }));

    // The same tasks under other labels are no way back from a spec that was rolled back or kept crashing.
    let newest_first = new.history.iter_mut().rev();
    let alike = newest_first
        .take_while(|former| !changes_tasks(&former.spec, &old.spec))
        .map(|former| &mut Arc::make_mut(former).revision);
    if is_rolled_back {
        alike.for_each(|revision| revision.outcome = Outcome::RolledBack);
    } else if difference == Difference::Tasks && is_crash_looping(store, old, now) {
        alike.for_each(note_crash_loop);
    }
    if serves_anew {
        blame::mark_vain_cure(old, new);
    }
    shorten(new);
}

/// Drops the oldest specs. The last good one goes last, so that many bad versions leave a way back.
fn shorten(service: &mut Service) {
    let good = service.last_good().map(|former| former.revision.number);
    let history = &mut service.history;
    while history.len() > FORMER_SPECS || codec::encode(&*history).len() > LARGEST_HISTORY_BYTES {
        let oldest = history
            .iter()
            .position(|former| Some(former.revision.number) != good);
        history.remove(oldest.unwrap_or(0));
    }
}
