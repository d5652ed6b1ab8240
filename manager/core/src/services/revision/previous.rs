//! Selects the target of a rollback that names none, and keeps it as the previous spec.
//!
//! ## Design notes
//! A revision can fail after the last change of its service, and an upgrade changes no previous spec. So a rollback
//! looks at the history again, and uses the previous spec only if no revision there has worked.

use std::sync::Arc;

use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::object::rollout::note::MANAGERS;
use shoal_proto::object::rollout::{FormerSpec, Outcome, Revision};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use super::blame::serves_alike;
use super::{Difference, current, is_same, scaled_like};
use crate::slot::direction::{canaries, is_unfinished};
use crate::store::Store;

/// Returns the newest former revision that differs from the current one, has completed, and has not failed since.
pub fn default_target<'a>(
    store: &Store,
    service: &'a Arc<Service>,
    now: Timestamp,
) -> Option<&'a Arc<FormerSpec>> {
    if service.history.is_empty() || !store.allows(Feature::Rollbacks) {
        return None;
    }

    let has_failed = current(store, service, now).outcome == Outcome::Failed;
    let mut failed = Vec::from_iter(has_failed.then_some(&service.spec));
    for former in service.history.iter().rev() {
        if former.revision.outcome == Outcome::Failed {
            failed.push(&former.spec);
        } else if has_worked(&former.revision)
            && is_other_release(&former.spec, &service.spec)
            && !failed.iter().any(|spec| serves_alike(spec, &former.spec))
        {
            return Some(former);
        }
    }
    None
}

fn has_worked(revision: &Revision) -> bool {
    revision.outcome == Outcome::Good || revision.was_good && !revision.has_failed_requests
}

/// Returns whether two specs differ in more than their replicas and their logins.
pub(crate) fn is_other_release(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    !is_same(&with_login_of(scaled_like(old, new), new), new)
}

pub(super) fn with_login_of(mut spec: ServiceSpec, model: &ServiceSpec) -> ServiceSpec {
    let login = model.task.container.registry_auth.clone();
    Arc::make_mut(&mut spec.task).container.registry_auth = login;
    spec
}

/// Returns the previous spec with the present replicas, unless these are its only difference.
pub(super) fn restorable(store: &Store, service: &Service) -> Option<ServiceSpec> {
    let previous = service.previous_spec.as_deref()?;
    if store.allows(Feature::Rollbacks) && is_other_release(previous, &service.spec) {
        return Some(scaled_like(previous, &service.spec));
    }
    Some(previous.clone())
}

/// Returns whether the managers may undo a failed update. A spec that was good before this update, or that they have
/// restored, only reaches further slots or gets a new login. Its previous spec is an older release.
pub(crate) fn may_undo(service: &Service) -> bool {
    let is_settled = |own: &Revision| own.outcome == Outcome::Good || own.author == MANAGERS;
    service.previous_spec.is_some() && !service.revision.as_ref().is_some_and(is_settled)
}

/// Gives an updated service the previous spec that counts if no revision has worked.
pub(super) fn note_update(store: &Store, old: &Service, new: &mut Service, difference: Difference) {
    let has_other_change = store.allows(Feature::Rollbacks) && !old.history.is_empty();
    let is_scaling = difference == Difference::Replicas && has_other_change;
    // A rollback must not lead to a spec that is still on trial, which would then reach all slots.
    let keeps_previous = match difference {
        Difference::Nothing => true,
        Difference::Replicas | Difference::Settings => is_scaling || is_unfinished(old),
        Difference::Tasks => canaries(old).is_some(),
    };

    if let Some(previous) = old.previous_spec.as_ref().filter(|_| keeps_previous) {
        if new.spec.mode != old.spec.mode {
            new.previous_spec = Some(Arc::new(scaled_like(previous, &new.spec)));
        }
        new.previous_image_since = old.previous_image_since;
    } else if !is_scaling {
        // Tools such as shepherd expect a previous spec after every update.
        new.previous_spec = Some(Arc::new(old.spec.clone()));
        new.previous_spec_version = old.spec_version;
    }
}

/// Returns a changed service whose previous spec is the one that a rollback would now restore.
pub(super) fn showing_target(store: &Store, service: Service, now: Timestamp) -> Service {
    let shared = Arc::new(service);
    let target = default_target(store, &shared, now).cloned();
    let mut service = Arc::unwrap_or_clone(shared);

    let previous = match target {
        Some(former) => {
            service.previous_image_since = former.image_since;
            Some(scaled_like(&former.spec, &service.spec))
        }
        None => restorable(store, &service),
    };
    service.previous_spec = previous.map(Arc::new);
    service
}
