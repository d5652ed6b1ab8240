//! While a failure has paused an update, its spec reaches no further slot.

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager_core::store::Store;
use shoal_proto::id::ServiceId;
use shoal_proto::object::{Service, Slot, TaskState, UpdateState};
use shoal_proto::time::Timestamp;

use crate::checks::Violation;

/// A service, the version of its spec, and the start of the update.
type Update = (ServiceId, u64, Timestamp);

/// Follows the stores of one history.
#[derive(Debug, Default)]
pub(super) struct FailedSpecs {
    /// The slots that had tasks of each failed update when its pause was first seen.
    reached: BTreeMap<Update, BTreeSet<Slot>>,
}

impl FailedSpecs {
    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        let mut known = std::mem::take(&mut self.reached);
        for service in store.services() {
            let Some(update) = failed_update(store, service) else {
                continue;
            };
            let tasks = store.tasks_of_service(service.id);
            let new = tasks.filter(|task| task.spec_version == service.spec_version);
            let slots = BTreeSet::from_iter(new.map(|task| task.slot()));
            let reached = known.remove(&update).unwrap_or_else(|| slots.clone());
            if let Some(slot) = slots.difference(&reached).next() {
                let text = format!(
                    "the failed spec of {} has reached {slot:?}",
                    service.spec.name
                );
                return Err(Violation::new("failed specs", text));
            }
            self.reached.insert(update, reached);
        }
        Ok(())
    }
}

/// Returns the failed update of a service that has another version to fall back on.
fn failed_update(store: &Store, service: &Service) -> Option<Update> {
    let status = service.update_status.as_ref()?;
    let proven = &service.proven.as_ref()?.spec.task;
    let container = &proven.container;
    let mut networks = proven.networks.iter().map(|one| store.network(one.target));
    let is_usable = networks.all(|network| network.is_some_and(|one| !one.pending_delete))
        && container
            .secrets
            .iter()
            .all(|one| store.secret(one.id).is_some())
        && container
            .configs
            .iter()
            .all(|one| store.config(one.id).is_some());

    // An older version with the same image may need no replacement, and then restarts with the current spec.
    let image = &service.spec.task.container.image;
    let mut tasks = store.tasks_of_service(service.id);
    let is_new = container.image != *image
        && !tasks.any(|task| {
            task.spec_version != service.spec_version && task.spec.container.image == *image
        });

    let tasks = store.tasks_of_service(service.id);
    let mut wanted = tasks.filter(|task| task.desired_state <= TaskState::Running);
    let has_recovered = wanted.all(|task| {
        task.spec_version == service.spec_version && task.status.state == TaskState::Running
    });

    let has_failed = status.state == UpdateState::Paused && status.hold.is_none();
    (has_failed && is_usable && is_new && !has_recovered).then_some((
        service.id,
        service.spec_version,
        status.started_at,
    ))
}
