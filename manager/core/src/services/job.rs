//! Jobs: services whose tasks run until each slot has completed once.
//!
//! ## Design notes
//! Each run takes a new `spec_version` of the service. So a task needs no field for its run, and the store refuses a
//! task that was planned for an earlier run. Agents see ordinary tasks, whatever their release.
//!
//! The state of a slot follows from its tasks alone. The history always keeps the task that decides this state, so
//! a new leader neither repeats a completed slot nor forgets the attempts of a failing one.
//!
//! A task on a node that is down may complete there. It stays wanted until its replacement has a node. If its own
//! node returns first, the task's result counts, and the replacement never starts.

mod attempts;
mod failure;
mod history;
mod overlap;
mod progress;
mod run;
mod schedule;
mod spec;
mod tasks;
mod timeout;

use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::{Service, Task};

use self::attempts::{Outcome, decisive, takes_new_nodes, takes_part};
pub(crate) use self::failure::{describe_failed, name_slots};
pub(crate) use self::progress::Progress;
pub(crate) use self::run::{accept_spec, does_same_work, has_completed, mark_imported, run_now};
pub(crate) use self::spec::validate;
use crate::slot::{Eligible, tasks_in};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};

/// Returns the service if this planner is in charge of it. A removed job ends like any other service.
pub(crate) fn find(store: &Store, id: ServiceId) -> Option<&Arc<Service>> {
    store
        .service(id)
        .filter(|service| service.spec.mode.is_job() && !service.pending_delete)
}

/// Returns whether a global job can give a task to any node.
pub(crate) fn fits_a_node(store: &Store, service: &Service) -> bool {
    let eligible = Eligible::new(service);
    store.nodes().any(|node| takes_part(&eligible, node))
}

/// Returns whether the slot belongs to a job, and the state of no node affects it any more.
pub(crate) fn is_at_rest(store: &Store, key: SlotKey) -> bool {
    let Some(service) = find(store, key.service) else {
        return false;
    };
    if overlap::depends_on_nodes(service) {
        return false;
    }

    let slot = tasks_in(store, key);
    let has_completed = matches!(
        decisive(store, service, &slot),
        Some((Outcome::Completed, _))
    );
    let is_closed = has_completed || !takes_new_nodes(service);
    // The tasks of a removed node have just become orphans, or have to be deleted.
    let has_node = |task: &Task| task.node_id.is_some_and(|id| store.node(id).is_some());
    (is_closed || !service.spec.mode.is_global())
        && slot
            .iter()
            .all(|task| task.status.state.is_terminal() && has_node(task))
}

/// Checks the run and the schedule of a job.
pub(crate) fn reconcile(draft: &mut Draft<'_>, stored: &Service) {
    // A job may send mail or change outside data, which the real cluster still does.
    if draft.store.is_unconfirmed() {
        return;
    }

    let mut service = stored.clone();
    let mut progress = review(draft, &mut service);
    if timeout::expire(&draft.store, &mut service, draft.now) {
        progress = review(draft, &mut service);
    }

    match schedule::advance(&draft.store, &mut service, draft.now) {
        Ok(Some(next)) => draft.wake(Due::Service(service.id), next),
        Ok(None) => {}
        Err(failure) => draft.wait(Some(service.id), None, failure.message),
    }
    if service.spec_version != stored.spec_version {
        progress = review(draft, &mut service);
    }
    if let Some(deadline) = timeout::next_deadline(&service) {
        draft.wake(Due::Service(service.id), deadline);
    }

    // One change stores both a time that has come and its run, so no change of the leader can separate them.
    if service.job != stored.job {
        draft.put_service(service.clone());
    }

    tasks::fill(draft, &service, &progress);
    history::trim(draft, &service);
}

/// Stops and starts the existing tasks, and notes the resulting states of the runs in `service`.
fn review(draft: &mut Draft<'_>, service: &mut Service) -> Progress {
    tasks::tend(draft, service);
    if overlap::release_nodes(&draft.store, service, draft.now) {
        tasks::tend(draft, service);
    }

    let mut progress = Progress::of_latest(&draft.store, service);
    run::note(service, &progress, draft.now);
    progress.add_late_runs(&draft.store, service);
    if let Some(repeated) = &progress.repeated {
        failure::record(&mut service.job.failure, repeated.clone());
    }
    progress
}
