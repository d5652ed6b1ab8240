//! The reason for a new task, which also decides its spec.

use std::sync::Arc;

use shoal_proto::id::TaskId;
use shoal_proto::object::{Service, Task};
use shoal_proto::rollout::Move;
use shoal_proto::task_state::TaskState;

use super::{Freshness, is_alive};
use crate::change::NewTask;
use crate::direction::withholds_spec;
use crate::store::Store;

/// `spec_of` names a task whose older spec the new one gets; `None` selects the current spec.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    EmptySlot {
        spec_of: Option<TaskId>,
    },
    Update,
    Move {
        purpose: Move,
        spec_of: Option<TaskId>,
        /// Number of attempts at this move that have crashed.
        crash_streak: u32,
    },
}

impl Origin {
    /// Returns the origin of the tasks that fill the empty slots of a service.
    pub(crate) fn of_empty_slots(store: &Store, service: &Arc<Service>) -> Self {
        if !withholds_spec(service) {
            return Self::EmptySlot { spec_of: None };
        }

        let mut freshness = Freshness::new(service);
        let tasks = store.tasks_of_service(service.id);
        let old = Vec::from_iter(tasks.filter(|task| freshness.is_dirty(store, task)));
        let alive = old.iter().filter(|task| is_alive(task));
        // All old tasks may have ended, for example with their nodes.
        let previous = service.previous_spec.as_ref().map(|spec| &spec.task);
        let ended = old.iter().filter(|task| Some(&task.spec) == previous);
        let model = alive
            .min_by_key(|task| task.spec_version)
            .or_else(|| ended.max_by_key(|task| task.spec_version));
        let spec_of = model.and_then(|task| old_spec(store, &mut freshness, task));
        Self::EmptySlot { spec_of }
    }

    pub(super) fn mark(self, task: &mut NewTask) {
        match self {
            Self::EmptySlot { spec_of } => task.spec_of = spec_of,
            Self::Update => task.by_update = true,
            Self::Move {
                purpose,
                spec_of,
                crash_streak,
            } => {
                task.by_move = Some(Box::new(purpose));
                task.spec_of = spec_of;
                task.restart.crash_streak = crash_streak;
            }
        }
        // The older spec may need addresses although the current one does not.
        if task.spec_of.is_some() {
            task.status.state = TaskState::New;
        }
    }
}

/// Returns the id of `task` if its spec is outdated, and another task could still start with that spec. Only the
/// current spec keeps its secrets, configs and networks from being removed.
pub(crate) fn old_spec(store: &Store, freshness: &mut Freshness, task: &Task) -> Option<TaskId> {
    let container = &task.spec.container;
    let has_network = |id| {
        store
            .network(id)
            .is_some_and(|network| !network.pending_delete)
    };
    let is_usable = freshness.is_dirty(store, task)
        && container
            .secrets
            .iter()
            .all(|one| store.secret(one.id).is_some())
        && container
            .configs
            .iter()
            .all(|one| store.config(one.id).is_some())
        && task.networks.iter().all(|one| has_network(one.network));
    is_usable.then_some(task.id)
}
