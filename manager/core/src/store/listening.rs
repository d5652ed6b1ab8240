//! Remembers whether the tasks of a service listen on a TCP port, so that its new tasks wait for their port.
//!
//! ## Design notes
//! The first task that listens sets [`Service::listens`]. The service keeps its version, because a client that has
//! just read it would otherwise be refused. Only a whole update without a listener clears the field: one slow or
//! broken task must not let the update hurry through the other slots.

use std::sync::Arc;

use shoal_proto::object::{Service, Task, TaskState, TaskStatus, UpdateState};

use super::Store;

/// Returns whether the only news of a report is that a running task listens.
pub(crate) fn is_only_news(old: &TaskStatus, new: &TaskStatus) -> bool {
    let lasting = |status: &TaskStatus| {
        (
            status.state,
            status.cause,
            status.has_shared_volumes,
            status.shared_mounts,
            status.restarts,
            status.is_out_of_service,
            status.is_starving,
        )
    };
    new.listens
        && old.state == TaskState::Running
        && lasting(old) == lasting(new)
        && (&old.container, &old.error, &old.ports) == (&new.container, &new.error, &new.ports)
        && old.found == new.found
}

fn is_completed(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    state.is_some_and(UpdateState::is_completed)
}

impl Store {
    /// Returns the status to store for a running task that has begun to listen; `None` if that would change no
    /// decision. This saves a write for each task of a new service.
    pub(crate) fn listening_status(&self, task: &Task) -> Option<TaskStatus> {
        (task.awaits_port || self.unaware_service(task).is_some()).then(|| TaskStatus {
            listens: true,
            ..task.status.clone()
        })
    }

    /// Returns the service of a task, if it has yet to learn that its tasks listen.
    fn unaware_service(&self, task: &Task) -> Option<&Arc<Service>> {
        self.service(task.service_id)
            .filter(|service| !service.listens && !service.spec.mode.is_job())
    }

    /// Marks the service of a task that listens. Old tasks that stop say nothing about the present spec.
    pub(super) fn learn_listening(&mut self, task: &Task) {
        if task.status.listens
            && task.desired_state == TaskState::Running
            && let Some(before) = self.unaware_service(task).cloned()
        {
            let after = Service {
                listens: true,
                ..Service::clone(&before)
            };
            self.replace(Some(before.into()), after.into());
        }
    }

    /// Returns [`Service::listens`] for the next version of a service.
    pub(super) fn still_listens(&self, before: &Service, after: &Service) -> bool {
        if !before.listens || is_completed(before) || !is_completed(after) {
            return before.listens;
        }

        let mut running = self
            .tasks_of_service(after.id)
            .filter(|task| task.desired_state == TaskState::Running && task.status.can_serve())
            .peekable();
        running.peek().is_none() || running.any(|task| task.status.listens || !task.awaits_port)
    }
}
