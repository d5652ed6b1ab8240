//! Tells whether a service is going forward, going back or waiting, and in which order its slots replace tasks.

use shoal_proto::flaw::Flaw;
use shoal_proto::object::rollout::Hold;
use shoal_proto::object::{Service, UpdateState};
use shoal_proto::spec::{ServiceSpec, UpdateConfig, UpdateOrder};

use crate::network::allocator::needs_mesh;
use crate::store::Store;

/// The message of an update that nothing holds up.
pub(crate) const IN_PROGRESS: &str = "update in progress";

/// Returns whether a rollback is running or has paused.
pub(crate) fn is_going_back(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(
        state,
        Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused)
    )
}

/// Returns the order that the slots of a service follow, also after an update or rollback has stopped.
pub(crate) fn order(store: &Store, service: &Service) -> UpdateOrder {
    let config = if is_going_back(service) {
        &service.spec.rollback
    } else {
        &service.spec.update
    };
    order_with(store, service, config.as_ref())
}

/// Returns the order in which drains and rebalancing replace tasks.
pub(crate) fn move_order(store: &Store, service: &Service) -> UpdateOrder {
    order_with(store, service, service.spec.update.as_ref())
}

fn order_with(store: &Store, service: &Service, config: Option<&UpdateConfig>) -> UpdateOrder {
    match config.map(|config| config.order) {
        Some(UpdateOrder::StartFirst) if store.exclusive_data(&service.spec).is_none() => {
            UpdateOrder::StartFirst
        }
        _ => UpdateOrder::StopFirst,
    }
}

pub(crate) fn hold(service: &Service) -> Option<Hold> {
    service.update_status.as_ref()?.hold
}

/// Returns the number of slots that an unfinished update may reach before its promotion; `None` if it needs none.
pub(crate) fn canaries(service: &Service) -> Option<u64> {
    let status = service.update_status.as_ref()?;
    let is_unfinished = matches!(status.state, UpdateState::Updating | UpdateState::Paused);
    wanted_canaries(&service.spec).filter(|_| is_unfinished && !status.is_promoted)
}

/// Returns the number of canaries in each update. Automatic promotion implies one.
pub(crate) fn wanted_canaries(spec: &ServiceSpec) -> Option<u64> {
    spec.canaries.or(spec.promotes_itself.then_some(1))
}

/// Returns whether requests will decide about the canaries. A failure or a user's pause suspends that.
pub(crate) fn awaits_verdict(service: &Service) -> bool {
    service.spec.promotes_itself
        && canaries(service).is_some()
        && (!is_paused(service) || hold(service) == Some(Hold::Canary))
}

/// Returns whether a verdict about the canaries will come soon, so that a command can wait for it.
pub fn is_comparing(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    awaits_verdict(service) && status.is_some_and(|status| status.comparison.is_none())
}

/// Returns whether an update has found no old task to replace, so that the first tasks of the service are its own.
pub(crate) fn makes_first_tasks(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    status.is_some_and(|status| status.state == UpdateState::Updating && status.total_slots == 0)
}

/// Returns whether an update or a rollback runs or is paused.
pub(crate) fn is_unfinished(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    status.is_some_and(|status| !status.state.is_completed())
}

/// Returns whether an update or a rollback is paused, for any reason.
pub(crate) fn is_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(
        state,
        Some(UpdateState::Paused | UpdateState::RollbackPaused)
    )
}

/// Returns whether a failure has paused an update or a rollback.
pub(crate) fn has_failed(service: &Service) -> bool {
    is_paused(service) && hold(service).is_none()
}

/// Returns whether two specs differ in a way that may replace tasks.
pub(crate) fn changes_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.task != new.task || changes_endpoint(old, new)
}

/// Returns whether tasks need other ports, or an address on the routing mesh for their first route.
pub(crate) fn changes_endpoint(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.endpoint != new.endpoint || needs_mesh(new) && !needs_mesh(old)
}

/// Returns whether restarts and new slots have to get an older spec, because the current one must not spread yet.
pub(crate) fn withholds_spec(service: &Service) -> bool {
    if canaries(service).is_some() {
        return true;
    }
    match &service.proven {
        _ if Flaw::SpreadingFailure.is_planted() => false,
        Some(proven) if !changes_tasks(&proven.spec, &service.spec) => false,
        // A user who rolls back wants to be rid of the spec before, even if it runs.
        Some(_) if is_going_back(service) => is_paused(service),
        Some(_) => is_unfinished(service),
        None => is_paused(service) && !is_going_back(service),
    }
}
