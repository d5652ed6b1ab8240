//! Tells whether a service is going forward or back, and in which order its slots replace tasks.

use shoal_proto::object::{Service, UpdateState};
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
