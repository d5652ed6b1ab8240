//! Gives a service another spec, by an update or a rollback, and keeps the history of its specs.

mod history;

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::object::{Service, UpdateState, UpdateStatus};
use shoal_proto::rollout::{FormerSpec, Hold, Outcome, Rebalance};
use shoal_proto::spec::{ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use crate::direction::{canaries, hold};
use crate::slot::Origin;
use crate::store::Store;
use crate::{job, validate};
pub(crate) use history::is_same;
pub use history::{current, scaled_like};

/// The occasion of a rollback, which also names its target.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rollback<'a> {
    /// A user asks for the previous spec.
    ToPrevious,
    /// A user asks for a spec of the history. The number of replicas stays.
    To(&'a FormerSpec),
    /// An update has failed for this reason. As in Swarm, the failed spec does not become the previous one.
    AfterFailure(&'a str),
}

fn changes_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.task != new.task || old.endpoint != new.endpoint
}

/// Returns the version number for the next spec of the service. A rollback gets a new number, too,
/// although it restores an old spec.
fn next_spec_version(service: &Service) -> u64 {
    service.spec_version.max(service.previous_spec_version) + 1
}

/// Returns a new service with its first spec, which the caller has validated.
pub(crate) fn first(store: &Store, id: ServiceId, spec: ServiceSpec, now: Timestamp) -> Service {
    // The first placement uses all present nodes, so none of them starts a rebalancing.
    let rebalance = spec.rebalances.then(|| Rebalance {
        covers_version: store.version(),
        ..Rebalance::default()
    });
    let mut service = Service {
        id,
        rebalance,
        spec,
        spec_version: 1,
        image_since: now,
        ..Service::default()
    };
    job::accept_spec(None, &mut service, now);
    service
}

/// Fails if new replicas would have to run a spec that waits for its promotion.
pub(crate) fn check_growth(
    store: &Store,
    service: &Arc<Service>,
    spec: &ServiceSpec,
) -> Result<(), Failure> {
    if let ServiceMode::Replicated { replicas: old } = service.spec.mode
        && let ServiceMode::Replicated { replicas: new } = spec.mode
        && let Some(allowed) = canaries(service).and(spec.canaries)
        && new > old.max(allowed)
        && matches!(
            Origin::of_empty_slots(store, service),
            Origin::EmptySlot { spec_of: None }
        )
    {
        return Err(Failure::conflict(format!(
            "service {} cannot start further tasks of its old version: promote its update or roll it back first",
            spec.name
        )));
    }
    Ok(())
}

/// Returns the service with a new spec, which the caller has validated.
pub(crate) fn update(
    store: &Store,
    service: &Arc<Service>,
    spec: ServiceSpec,
    now: Timestamp,
) -> Service {
    let mut updated = Service::clone(service);
    let is_repeated = is_same(&service.spec, &spec);
    let keeps_tasks = !changes_tasks(&service.spec, &spec);
    if !keeps_tasks {
        updated.spec_version = next_spec_version(service);
    }
    updated.set_spec(spec, now);

    // After an update that changes nothing, a rollback still leads to the spec before. It must not lead to a spec
    // that is held back either, which would then reach all slots.
    // Tools such as shepherd expect a previous spec after every update.
    let is_held_back = canaries(service).is_some() || keeps_tasks && hold(service).is_some();
    if let Some(previous) = service
        .previous_spec
        .as_ref()
        .filter(|_| is_repeated || is_held_back)
    {
        if updated.spec.mode != service.spec.mode {
            updated.previous_spec = Some(Arc::new(scaled_like(previous, &updated.spec)));
        }
        updated.previous_image_since = service.previous_image_since;
    } else {
        updated.previous_spec = Some(Arc::new(service.spec.clone()));
        updated.previous_spec_version = service.spec_version;
    }

    // A running update goes on if it is only requested again, and scaling takes no decision of the operator back.
    // Clearing the status also ends a failed update. The updater starts again if tasks have to change.
    let goes_on = |status: &UpdateStatus| match status.state {
        UpdateState::Updating => is_repeated || service.spec.canaries.is_some(),
        UpdateState::RollbackStarted => service.spec.canaries.is_some(),
        _ => status.hold.is_some(),
    };
    updated
        .update_status
        .take_if(|status| !(keeps_tasks && goes_on(status)));
    // A client that has changed the number of canaries must not take the old wait for the new one.
    if let Some(status) = &mut updated.update_status
        && status.hold == Some(Hold::Canary)
        && updated.spec.canaries != service.spec.canaries
    {
        status.state = UpdateState::Updating;
        status.hold = None;
        "update resumed".clone_into(&mut status.message);
    }

    history::record(
        store,
        service,
        current(store, service, now),
        &mut updated,
        now,
    );
    finish(store, service, updated, now)
}

/// Returns the service with an earlier spec. Fails if there is none, or if that spec has become invalid: a port may
/// have gone to another service, or a secret may have been removed.
pub(crate) fn roll_back(
    store: &Store,
    service: &Arc<Service>,
    rollback: Rollback<'_>,
    now: Timestamp,
) -> Result<Service, Failure> {
    let spec = target(store, service, rollback)?;
    let mut updated = Service::clone(service);
    let mut left = current(store, service, now);
    let mut status = UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: now,
        message: "manually requested rollback".to_owned(),
        ..UpdateStatus::default()
    };

    if let Rollback::AfterFailure(reason) = rollback {
        updated.spec_version = next_spec_version(service);
        updated.previous_spec = None;
        updated.previous_spec_version = 0;
        status.message = format!("update rolled back due to {reason}");
        reason.clone_into(&mut status.rollback_reason);
        left.outcome = Outcome::Failed;
        left.message.clone_from(&status.message);
    } else {
        if changes_tasks(&service.spec, &spec) {
            updated.spec_version = next_spec_version(service);
            if left.outcome != Outcome::Failed {
                left.outcome = Outcome::RolledBack;
            }
        }
        updated.previous_spec = Some(Arc::new(service.spec.clone()));
        updated.previous_spec_version = service.spec_version;
    }

    match rollback {
        Rollback::To(former) => updated.set_spec(spec, former.image_since),
        Rollback::ToPrevious | Rollback::AfterFailure(_) => updated.restore_spec(spec),
    }
    updated.update_status = Some(status);
    history::record(store, service, left, &mut updated, now);
    Ok(finish(store, service, updated, now))
}

fn target(
    store: &Store,
    service: &Service,
    rollback: Rollback<'_>,
) -> Result<ServiceSpec, Failure> {
    let spec = match (rollback, &service.previous_spec) {
        (Rollback::To(former), _) => scaled_like(&former.spec, &service.spec),
        (_, Some(previous)) => ServiceSpec::clone(previous),
        (_, None) => {
            let id = service.id;
            return Err(Failure::invalid(format!(
                "service {id} does not have a previous spec"
            )));
        }
    };
    let Err(failure) = validate::service_update(service, &spec, store) else {
        return Ok(spec);
    };

    let refusal = match rollback {
        Rollback::ToPrevious => "cannot go back to the previous spec".to_owned(),
        Rollback::To(former) => format!("cannot go back to revision {}", former.revision.number),
        Rollback::AfterFailure(_) => "it cannot be rolled back".to_owned(),
    };
    Err(Failure::new(
        failure.kind,
        format!("{refusal}: {}", failure.message),
    ))
}

/// Starts the work that follows from the new spec, other than an update.
fn finish(store: &Store, old: &Service, mut new: Service, now: Timestamp) -> Service {
    if new.spec.rebalances && !old.spec.rebalances {
        new.rebalance = Some(Rebalance::started(store.version()));
    }
    job::accept_spec(Some(old), &mut new, now);
    new
}
