//! Tells whether a service is going forward, going back or waiting, and in which order its slots replace tasks.

use shoal_proto::object::{Service, UpdateState};
use shoal_proto::rollout::Hold;
use shoal_proto::spec::{UpdateConfig, UpdateOrder};

/// Returns whether a rollback is running or has paused.
pub(crate) fn is_going_back(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(
        state,
        Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused)
    )
}

/// Returns the order that the slots of a service follow, also after an update or rollback has stopped.
pub(crate) fn order(service: &Service) -> UpdateOrder {
    let config = if is_going_back(service) {
        &service.spec.rollback
    } else {
        &service.spec.update
    };
    config.as_ref().unwrap_or(&UpdateConfig::default()).order
}

/// Returns the order in which drains and rebalancing replace tasks.
pub(crate) fn move_order(service: &Service) -> UpdateOrder {
    service
        .spec
        .update
        .as_ref()
        .map(|config| config.order)
        .unwrap_or_default()
}

pub(crate) fn hold(service: &Service) -> Option<Hold> {
    service.update_status.as_ref()?.hold
}

/// Returns the number of slots that an unfinished update may reach before its promotion; `None` if it needs none.
pub(crate) fn canaries(service: &Service) -> Option<u64> {
    let status = service.update_status.as_ref()?;
    let is_unfinished = matches!(status.state, UpdateState::Updating | UpdateState::Paused);
    service
        .spec
        .canaries
        .filter(|_| is_unfinished && !status.is_promoted)
}

/// Returns whether restarts and new slots have to get the old spec, because the new one must not spread yet.
pub(crate) fn withholds_spec(service: &Service) -> bool {
    canaries(service).is_some() || hold(service).is_some() && !is_going_back(service)
}
