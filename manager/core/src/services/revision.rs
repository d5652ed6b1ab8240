//! Gives a service another spec, by an update or a rollback, and keeps the history of its specs.

mod author;
mod blame;
mod bounds;
mod history;
mod logins;
mod previous;
mod proven;

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::level::Feature;
use shoal_proto::object::rollout::note::{MANAGERS, Note};
use shoal_proto::object::rollout::{FormerSpec, Hold, Outcome, Rebalance};
use shoal_proto::object::{Service, UpdateState, UpdateStatus};
use shoal_proto::spec::{ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use crate::services::job;
use crate::services::validate;
use crate::slot::Source;
use crate::slot::direction::{
    IN_PROGRESS, canaries, changes_tasks, has_failed, is_unfinished, wanted_canaries,
};
use crate::store::Store;
pub(crate) use author::attribute_service;
pub use author::{attribute, is_admin};
pub(crate) use blame::{acquit, blame, suspect};
pub(crate) use bounds::{for_update, keeping_replicas, scales_itself};
pub use history::{current, last_good, scaled_like};
pub(crate) use history::{is_same, judged, with_comparison};
pub use logins::Logins;
pub use previous::default_target;
pub(crate) use previous::{is_other_release, may_undo};
pub(crate) use proven::{beyond_previous, users_of};

/// The occasion of a rollback, which also names its target.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rollback<'a> {
    /// A user asks for the previous spec, because there is no [`default_target`].
    ToPrevious,
    /// A user asks for a spec of the history. The number of replicas stays.
    To(&'a FormerSpec),
    /// An update has failed for this reason. As in Swarm, the failed spec does not become the previous one.
    AfterFailure(&'a str),
}

/// The most far-reaching difference between two specs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Difference {
    Nothing,
    Replicas,
    Settings,
    Tasks,
}

impl Difference {
    fn between(old: &ServiceSpec, new: &ServiceSpec) -> Self {
        if changes_tasks(old, new) {
            Self::Tasks
        } else if !is_same(&scaled_like(old, new), new) {
            Self::Settings
        } else if old.mode != new.mode {
            Self::Replicas
        } else {
            Self::Nothing
        }
    }
}

/// Returns whether an update changes something, but only the replicas, the settings or the login of a service.
pub fn is_minor_change(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    !is_same(old, new) && !changes_tasks(&previous::with_login_of(old.clone(), new), new)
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
        spec: bounds::bounded(spec, None),
        spec_version: 1,
        image_since: now,
        ..Service::default()
    };
    if store.allows(Feature::Rollbacks) && !service.spec.task.container.registry_auth.is_empty() {
        service.login_since = now;
    }
    // Validation has let it return to volumes that several replicas wrote.
    service.inherited.is_per_node =
        store.allows(Feature::Data) && store.unstated_volume(&service.spec).is_some();
    job::accept_spec(None, &mut service, now);
    service
}

/// Fails if new replicas would have to run a spec that waits for its promotion.
pub(crate) fn check_growth(
    store: &Store,
    service: &Arc<Service>,
    spec: &ServiceSpec,
    now: Timestamp,
) -> Result<(), Failure> {
    if let ServiceMode::Replicated { replicas: old } = service.spec.mode
        && let ServiceMode::Replicated { replicas: new } = spec.mode
        && let Some(allowed) = canaries(service).and(wanted_canaries(spec))
        && new > old.max(allowed)
        && Source::of_empty_slots(store, service, now) == Source::Current
    {
        return Err(Failure::conflict(format!(
            "service {} cannot start further tasks of its old version: promote its update or roll it back first",
            spec.name
        )));
    }
    Ok(())
}

/// Returns a replicated service with another number of replicas. Its update and its previous spec stay.
pub(crate) fn scale(service: &Service, replicas: u64) -> Service {
    let mut scaled = service.clone();
    scaled.spec.mode = ServiceMode::Replicated { replicas };
    // New slots get the old spec, so the update has to change them, too.
    if let ServiceMode::Replicated { replicas: before } = service.spec.mode
        && replicas > before
        && let Some(status) = &mut scaled.update_status
        && !status.state.is_completed()
        && status.total_slots > 0
    {
        status.total_slots = status.total_slots.max(replicas);
    }
    scaled
}

/// Returns the service with a new spec, which the caller has validated.
pub(crate) fn update(
    store: &Store,
    service: &Arc<Service>,
    mut spec: ServiceSpec,
    now: Timestamp,
) -> Service {
    let mut logins = Logins::of_service(store, service);
    let has_new_login = logins.add([&spec]);
    logins.renew(&mut spec);
    // A new login makes no revision, but tasks whose pulls have failed are replaced for it.
    let has_new_tasks = changes_tasks(&service.spec, &spec);
    let service = &logins.renewed(service);

    let difference = Difference::between(&service.spec, &spec);
    let mut updated = match spec.mode {
        ServiceMode::Replicated { replicas } => scale(service, replicas),
        _ => Service::clone(service),
    };
    if has_new_login {
        updated.login_since = now;
    }
    if has_new_tasks {
        updated.spec_version = next_spec_version(service);
        updated.proven = proven::for_next_update(store, service, now);
    }
    updated.set_spec(spec, now);
    previous::note_update(store, service, &mut updated, difference);

    // Without a status, the updater starts again if tasks have to change. As in Swarm, an unchanged spec thus takes
    // up a failed update.
    let keeps_status = match difference {
        _ if has_new_tasks => false,
        Difference::Nothing => is_unfinished(service) && !has_failed(service),
        _ => is_unfinished(service),
    };
    updated.update_status.take_if(|_| !keeps_status);
    // No old task would begin this update, but clients wait for its completion.
    if has_new_tasks && awaits_tasks(store, service) {
        updated.update_status = Some(UpdateStatus {
            started_at: now,
            message: IN_PROGRESS.to_owned(),
            is_promoted: true,
            ..UpdateStatus::default()
        });
    }
    // A client that has changed the settings of canaries must not take the old wait for the new one.
    if let Some(status) = &mut updated.update_status
        && status.hold == Some(Hold::Canary)
        && (updated.spec.canaries != service.spec.canaries
            || updated.spec.promotes_itself != service.spec.promotes_itself)
    {
        status.comparison = None;
        status.state = UpdateState::Updating;
        status.hold = None;
        "update resumed".clone_into(&mut status.message);
    }

    history::record(
        store,
        service,
        history::judged(store, service, now),
        &mut updated,
        now,
    );
    finish(store, service, updated, now)
}

/// Returns whether a service wants tasks, and has none yet.
fn awaits_tasks(store: &Store, service: &Service) -> bool {
    matches!(
        service.spec.mode,
        ServiceMode::Replicated { replicas: 1.. } | ServiceMode::Global
    ) && store.tasks_of_service(service.id).next().is_none()
}

/// Returns the service with an earlier spec. Fails if there is none, or if that spec has become invalid: a port may
/// have gone to another service, or a secret may have been removed.
pub(crate) fn roll_back(
    store: &Store,
    service: &Arc<Service>,
    rollback: Rollback<'_>,
    now: Timestamp,
) -> Result<Service, Failure> {
    let logins = Logins::of_service(store, service);
    let service = &logins.renewed(service);
    let mut spec = target(store, service, rollback)?;
    logins.renew(&mut spec);

    let mut updated = Service::clone(service);
    let mut left = history::judged(store, service, now);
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
            left.was_good = store.allows(Feature::Rollbacks)
                && current(store, service, now).outcome == Outcome::Good;
            if left.outcome != Outcome::Failed {
                left.outcome = Outcome::RolledBack;
            }
        }
        updated.previous_spec = Some(Arc::new(service.spec.clone()));
        updated.previous_spec_version = service.spec_version;
    }

    if changes_tasks(&service.spec, &spec) {
        updated.proven = proven::for_next_update(store, service, now);
    }
    match (rollback, beyond_previous(service)) {
        (Rollback::To(former), _) => updated.set_spec(spec, former.image_since),
        (Rollback::AfterFailure(_), Some(proven)) => updated.set_spec(spec, proven.image_since),
        (Rollback::ToPrevious | Rollback::AfterFailure(_), _) => updated.restore_spec(spec),
    }
    updated.update_status = Some(status);
    history::record(store, service, left, &mut updated, now);
    // No run will prove the restored spec of a completed job.
    if job::has_completed(service)
        && let Some(restored) = &mut updated.revision
    {
        restored.outcome = Outcome::Good;
    }
    if matches!(rollback, Rollback::AfterFailure(_)) {
        attribute_service(store, &mut updated, MANAGERS, &Note::default(), now);
    }
    Ok(finish(store, service, updated, now))
}

fn target(
    store: &Store,
    service: &Service,
    rollback: Rollback<'_>,
) -> Result<ServiceSpec, Failure> {
    let spec = match (rollback, previous::restorable(store, service)) {
        (Rollback::To(former), _) => scaled_like(&former.spec, &service.spec),
        (Rollback::AfterFailure(_), _) if let Some(proven) = beyond_previous(service) => {
            scaled_like(&proven.spec, &service.spec)
        }
        (_, Some(previous)) => previous,
        (_, None) => {
            let id = service.id;
            return Err(Failure::invalid(format!(
                "service {id} does not have a previous spec"
            )));
        }
    };
    // An earlier number of replicas says nothing about the present load.
    let spec = match scales_itself(&spec) || scales_itself(&service.spec) {
        true => keeping_replicas(&spec, &service.spec),
        false => spec,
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
    let has_new_affinity = new.spec.volume_affinity != old.spec.volume_affinity;
    let ends_copies = old.spec.backup.copies > 0 && new.spec.backup.copies == 0;
    new.inherited.leaves_shares &= !has_new_affinity;
    new.inherited.promotes_standby &= !has_new_affinity && !ends_copies;
    new.inherited.omits_binds &= new.spec.backup.target == old.spec.backup.target;
    job::accept_spec(Some(old), &mut new, now);
    previous::showing_target(store, new, now)
}
