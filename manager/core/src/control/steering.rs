//! Pauses, resumes and promotes updates, and starts drains, rebalancings and rollbacks to any revision.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::rollout::{Drain, Hold, Rebalance, Steering};
use shoal_proto::object::{Node, Service, UpdateState, UpdateStatus};
use shoal_proto::spec::{Availability, ServiceMode};
use shoal_proto::time::Timestamp;

use super::{Planned, Reply, node, one, service};
use crate::services::revision;
use crate::services::update::is_running;
use crate::slot::direction::{canaries, is_going_back};
use crate::store::Store;
use crate::store::change::Change;

pub(super) fn drain(
    store: &Store,
    id: NodeId,
    deadline: Option<Duration>,
    keeps_volumes: bool,
    now: Timestamp,
) -> Result<Planned, Failure> {
    if deadline > Some(Drain::LONGEST_DEADLINE) {
        return Err(Failure::invalid(
            "invalid deadline: expected a duration from 0s to 24h",
        ));
    }

    let mut drained = Node::clone(node::find(store, id)?);
    drained.spec.availability = Availability::Drain;
    if let Some(deadline) = deadline {
        drained.drain = Some(Drain {
            since: now,
            deadline,
            is_deadline_set: true,
            keeps_volumes,
        });
    }
    if keeps_volumes {
        drained.drain.get_or_insert_with(|| store.new_drain(now));
    }
    if let Some(drain) = &mut drained.drain {
        drain.keeps_volumes = keeps_volumes;
    }
    Ok(one(Change::update(drained), Reply::Node(id)))
}

pub(super) fn steer(
    store: &Store,
    id: ServiceId,
    steering: Steering,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let service = service::find(store, id)?;
    let with_status = |status| Service {
        // The user's command takes the place of the last verdict about the canaries.
        update_status: Some(UpdateStatus {
            comparison: None,
            ..status
        }),
        ..Service::clone(service)
    };
    let steered = match steering {
        Steering::Pause => with_status(pause(service)?),
        Steering::Resume => with_status(resume(service, now)?),
        Steering::Promote => with_status(promote(service)?),
        Steering::Rebalance => rebalance(store, service)?,
        Steering::RollBackTo(number) => return roll_back_to(store, service, number, now),
        Steering::RollBackToLastGood => {
            let good = revision::last_good(store, service, now)
                .ok_or_else(|| refusal(service, "has no earlier revision that was good"))?;
            return service::restore(store, service, good, now);
        }
    };
    Ok(one(Change::update(steered), Reply::Service(id, Vec::new())))
}

fn refusal(service: &Service, predicate: &str) -> Failure {
    Failure::conflict(format!("service {} {predicate}", service.spec.name))
}

fn pause(service: &Service) -> Result<UpdateStatus, Failure> {
    let running = service
        .update_status
        .clone()
        .filter(|_| is_running(service));
    let status = running.ok_or_else(|| refusal(service, "has no running update to pause"))?;
    let (state, what) = if is_going_back(service) {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };
    let name = &service.spec.name;
    Ok(UpdateStatus {
        state,
        hold: Some(Hold::User),
        message: format!("{what} paused by a user: run `shoal service resume {name}`"),
        ..status
    })
}

fn resume(service: &Service, now: Timestamp) -> Result<UpdateStatus, Failure> {
    let mut status = service.update_status.clone().unwrap_or_default();
    (status.state, status.message) = match status.state {
        UpdateState::Paused => (UpdateState::Updating, "update resumed".to_owned()),
        UpdateState::RollbackPaused => {
            (UpdateState::RollbackStarted, "rollback resumed".to_owned())
        }
        _ => return Err(refusal(service, "has no paused update to resume")),
    };
    match status.hold.take() {
        Some(Hold::Canary) => {
            return Err(refusal(
                service,
                "waits after its canaries: promote it or roll it back",
            ));
        }
        Some(Hold::User) => {}
        // The earlier failures would pause the update again at once.
        None => {
            status.started_at = now;
            status.failed_slots = 0;
        }
    }
    Ok(status)
}

fn promote(service: &Service) -> Result<UpdateStatus, Failure> {
    if canaries(service).is_none() {
        return Err(refusal(service, "has no canaries to promote"));
    }
    let running = service
        .update_status
        .clone()
        .filter(|_| is_running(service));
    let status = running.ok_or_else(|| {
        refusal(
            service,
            "has a failed update: roll it back, or resume it first",
        )
    })?;
    Ok(UpdateStatus {
        state: UpdateState::Updating,
        hold: None,
        is_promoted: true,
        message: "update promoted".to_owned(),
        ..status
    })
}

fn rebalance(store: &Store, service: &Service) -> Result<Service, Failure> {
    if !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
        return Err(refusal(
            service,
            "cannot be rebalanced, because its mode is not replicated",
        ));
    }
    let mut started = service.clone();
    match started.rebalance.as_mut().filter(|last| last.is_running) {
        // The user wants an even spread, not only the one move of a separation.
        Some(running) => running.separation = None,
        None => started.rebalance = Some(Rebalance::started(store.version())),
    }
    Ok(started)
}

fn roll_back_to(
    store: &Store,
    service: &Arc<Service>,
    number: u64,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let found = service
        .history
        .iter()
        .find(|former| former.revision.number == number);
    let Some(former) = found else {
        let name = &service.spec.name;
        return Err(Failure::invalid(format!(
            "service {name} has no earlier revision {number}: see `shoal service history {name}`"
        )));
    };
    service::restore(store, service, former, now)
}
