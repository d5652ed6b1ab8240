//! Selects the spec that a service falls back on while a new one is on trial.

use std::sync::Arc;

use shoal_proto::object::Service;
use shoal_proto::object::rollout::{Outcome, ProvenSpec};
use shoal_proto::time::Timestamp;

use super::history::{judged, works};
use crate::slot::crashes::is_crash_looping;
use crate::slot::direction::{changes_tasks, is_unfinished};
use crate::slot::{Freshness, has_taken_over};
use crate::store::Store;

/// Returns the proven spec for an update that replaces the current spec of `service`.
pub(super) fn for_next_update(
    store: &Store,
    service: &Arc<Service>,
    now: Timestamp,
) -> Option<Arc<ProvenSpec>> {
    let tasks = store.tasks_of_service(service.id);
    let mut runnable = tasks.filter(|task| task.is_runnable()).peekable();
    // A service without tasks may have been stopped for a migration, after which its old version must not run.
    if service.spec.mode.is_job() || runnable.peek().is_none() {
        return None;
    }

    // An update has no status until the planner has seen it.
    let mut freshness = Freshness::new(service);
    let is_on_trial = is_unfinished(service)
        || service.proven.is_some() && runnable.any(|task| freshness.is_dirty(store, task));
    // Only the planner ends an update that advances, because it knows whether the nodes could report.
    let status = service.update_status.as_ref();
    let is_advancing = status.is_some_and(|status| status.state.is_running());
    if is_on_trial && (is_advancing || !has_taken_over(store, service, now)) {
        return service.proven.clone();
    }

    let has_worked =
        judged(store, service, now).outcome == Outcome::Good || works(store, service, now);
    (has_worked && !is_crash_looping(store, service, now)).then(|| {
        Arc::new(ProvenSpec {
            spec: service.spec.clone(),
            spec_version: service.spec_version,
            ports: service.endpoint.ports.clone(),
            image_since: service.image_since,
        })
    })
}

/// Returns the proven spec if the previous one is another, whose own update has never completed.
pub(crate) fn beyond_previous(service: &Service) -> Option<&ProvenSpec> {
    let previous = service.previous_spec.as_ref()?;
    let proven = service.proven.as_deref()?;
    (changes_tasks(&proven.spec, previous) && changes_tasks(&proven.spec, &service.spec))
        .then_some(proven)
}
