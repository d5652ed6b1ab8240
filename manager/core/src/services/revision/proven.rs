//! Selects the spec that a service falls back on while a new one is on trial.

use std::sync::Arc;

use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::object::rollout::{Outcome, ProvenSpec};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use super::history::{judged, works};
use crate::slot::crashes::is_crash_looping;
use crate::slot::direction::{changes_tasks, is_unfinished};
use crate::slot::{Freshness, has_taken_over};
use crate::store::change::ObjectKey;
use crate::store::{Store, payloads};

/// Returns the proven spec for an update that replaces the current spec of `service`.
pub(super) fn for_next_update(
    store: &Store,
    service: &Arc<Service>,
    now: Timestamp,
) -> Option<Arc<ProvenSpec>> {
    let mut tasks = store.tasks_of_service(service.id);
    // A service without tasks may have been stopped for a migration, after which its old version must not run.
    if service.spec.mode.is_job() || !tasks.any(|task| task.is_runnable()) {
        return None;
    }

    // Only the planner ends an update that advances, because it knows whether the nodes could report.
    let status = service.update_status.as_ref();
    let is_advancing = status.is_some_and(|status| status.state.is_running());
    if is_on_trial(store, service) && (is_advancing || !has_taken_over(store, service, now)) {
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

/// Returns whether the update to the current spec is unfinished or has failed.
fn is_on_trial(store: &Store, service: &Arc<Service>) -> bool {
    // An update has no status until the planner has seen it.
    let mut freshness = Freshness::new(service);
    let mut tasks = store.tasks_of_service(service.id);
    is_unfinished(service)
        || service.proven.is_some()
            && tasks.any(|task| task.is_runnable() && freshness.is_dirty(store, task))
}

/// Returns the services that need a secret or config, for their spec or to fall back on. Ignores removed services.
pub(crate) fn users_of(store: &Store, payload: ObjectKey) -> Vec<&Arc<Service>> {
    let is_in = |spec: &ServiceSpec| payloads(spec).any(|own| own == payload);
    let is_fallback = |service: &Arc<Service>| {
        store.allows(Feature::Rollbacks)
            && service.proven.as_ref().is_some_and(|one| is_in(&one.spec))
            && is_on_trial(store, service)
    };

    let services = store.services().filter(|service| !service.pending_delete);
    Vec::from_iter(services.filter(|service| is_in(&service.spec) || is_fallback(service)))
}

/// Returns the proven spec if the previous one is another, whose own update has never completed.
pub(crate) fn beyond_previous(service: &Service) -> Option<&ProvenSpec> {
    let previous = service.previous_spec.as_ref()?;
    let proven = service.proven.as_deref()?;
    (changes_tasks(&proven.spec, previous) && changes_tasks(&proven.spec, &service.spec))
        .then_some(proven)
}
