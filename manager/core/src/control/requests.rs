//! Stores the decisions that follow from the load: verdicts about canaries and sites, and steps of the autoscaler.
//!
//! Each decision was made on an earlier state. It changes nothing if a user or the cluster has acted since.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::network::requests::{Outcome, SiteFailure};
use shoal_proto::object::rollout::{Comparison, Hold, Judgement, Verdict};
use shoal_proto::object::{Service, UpdateState, UpdateStatus};
use shoal_proto::spec::ServiceMode;
use shoal_proto::spec::autoscale::Step;
use shoal_proto::time::Timestamp;

use super::{Planned, done};
use crate::services::decisions::{figures, shortage};
use crate::services::revision::{self, Rollback};
use crate::slot::direction::{awaits_verdict, hold, is_unfinished};
use crate::store::Store;
use crate::store::change::Change;

/// Returns `None` if the service is gone, or if the store may be an old backup.
fn find(store: &Store, id: ServiceId) -> Option<&Arc<Service>> {
    let found = store.service(id);
    found.filter(|service| !service.pending_delete && !store.is_unconfirmed())
}

pub(super) fn judge(
    store: &Store,
    judgement: Judgement,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let Judgement {
        id,
        spec_version,
        verdict,
        comparison: seen,
        class,
    } = judgement;
    let is_current = |one: &&Arc<Service>| one.spec_version == spec_version && awaits_verdict(one);
    let Some(service) = find(store, id).filter(is_current) else {
        return Ok(done(Vec::new()));
    };

    let mut judged = match verdict {
        Verdict::RollBack => roll_back(store, service, seen, class, now),
        _ if hold(service) != Some(Hold::Canary) => return Ok(done(Vec::new())),
        Verdict::Promote => promote(store, service, seen, now),
        Verdict::Wait => wait(service, seen),
    };
    status_of(&mut judged).comparison = Some(seen);
    Ok(done(vec![Change::update(judged)]))
}

fn status_of(service: &mut Service) -> &mut UpdateStatus {
    service.update_status.get_or_insert_default()
}

fn wait(service: &Service, seen: Comparison) -> Service {
    let name = &service.spec.name;
    let mut waiting = service.clone();
    status_of(&mut waiting).message = format!(
        "{}: send requests, or run `shoal service promote {name}` or `shoal service rollback {name}`",
        shortage(seen)
    );
    waiting
}

fn promote(store: &Store, service: &Arc<Service>, seen: Comparison, now: Timestamp) -> Service {
    let mut promoted = revision::with_comparison(store, service, seen, now);
    let status = status_of(&mut promoted);
    status.state = UpdateState::Updating;
    status.hold = None;
    status.is_promoted = true;
    status.message = format!("update promoted after {}", figures(seen, None));
    promoted
}

/// Pauses the update as a failed one if the spec before it has become invalid.
fn roll_back(
    store: &Store,
    service: &Arc<Service>,
    seen: Comparison,
    class: Option<Outcome>,
    now: Timestamp,
) -> Service {
    let reason = figures(seen, class);
    let failed = Arc::new(revision::with_comparison(store, service, seen, now));
    let restored = revision::roll_back(store, &failed, Rollback::AfterFailure(&reason), now);
    restored.unwrap_or_else(|obstacle| {
        let mut paused = Service::clone(&failed);
        let status = status_of(&mut paused);
        status.state = UpdateState::Paused;
        status.hold = None;
        status.message = format!("update paused due to {reason}; {}", obstacle.message);
        paused
    })
}

pub(super) fn site(
    store: &Store,
    id: ServiceId,
    mut failure: Option<SiteFailure>,
    acquitted: Option<u64>,
    now: Timestamp,
) -> Planned {
    let Some(service) = find(store, id) else {
        return done(Vec::new());
    };

    let mut judged = Service::clone(service);
    // The failure has only changed its kind or its culprit.
    if let Some((new, old)) = failure.as_mut().zip(service.site_failure.as_deref()) {
        new.since = old.since;
    }
    if let Some(culprit) = failure.and_then(|one| one.revision) {
        judged.revision = Some(revision::judged(store, service, now));
        revision::blame(&mut judged, culprit);
    }
    if let Some(number) = acquitted {
        revision::acquit(&mut judged, number);
    }
    judged.site_failure = failure.map(Box::new);
    done(Vec::from_iter(
        (judged != **service).then(|| Change::update(judged)),
    ))
}

pub(super) fn autoscale(
    store: &Store,
    id: ServiceId,
    step: &Step,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let Some(service) = find(store, id).filter(|service| fits(service, step)) else {
        return Ok(done(Vec::new()));
    };

    let mut scaled = revision::scale(service, step.to);
    revision::check_growth(store, service, &scaled.spec, now)?;
    scaled.autoscaled = Some(Box::new(Step {
        at: now,
        ..step.clone()
    }));
    Ok(done(vec![Change::update(scaled)]))
}

fn fits(service: &Service, step: &Step) -> bool {
    let Step { from, to, .. } = *step;
    let bounds = service.spec.autoscale.bounds;
    service.spec.mode == ServiceMode::Replicated { replicas: from }
        && bounds.is_some_and(|bounds| (bounds.min..=bounds.max).contains(&to))
        && (to > from || to < from && !is_unfinished(service))
}
