//! Describes the work of a node that has no manager.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::Task;
use shoal_proto::object::alone::Restraint;

use crate::agent::AgentHandle;
use crate::alone::{AloneReport, LoneTask};

/// An election, or the restart of a manager, takes less.
const BRIEF_GAP: Duration = Duration::from_secs(10);

impl AgentHandle {
    /// Returns the tasks that the node stores for the time without a manager; `None` until it has assignments.
    pub fn stored_tasks(&self) -> Option<Vec<Arc<Task>>> {
        if !self.local.roster.lock().has_assignments() {
            return None;
        }

        let mut tasks = Vec::from_iter(self.local.assignments.lock().tasks().cloned());
        let roster = self.local.roster.lock();
        tasks.retain(|task| {
            let standing = roster.tasks.get(&task.id);
            task.is_alive() && standing.is_none_or(|standing| !standing.has_ended())
        });
        Some(tasks)
    }

    /// Returns `None` while the node has a session, or has only just lost it.
    pub fn alone(&self) -> Option<AloneReport> {
        let has_no_session = {
            let session = self.session();
            let info = session.borrow();
            !info.connected && !info.is_removed
        };
        if !has_no_session || self.local.roster.lock().since.1.elapsed() < BRIEF_GAP {
            return None;
        }

        let assigned = Vec::from_iter(self.local.assignments.lock().tasks().cloned());
        let roster = self.local.roster.lock();
        let wanted = assigned.iter().filter(|task| task.is_alive());
        let mut tasks = roster.others.clone();
        tasks.extend(wanted.filter_map(|task| {
            let standing = roster.tasks.get(&task.id)?;
            let is_done = task.restraint == Some(Restraint::Job) && standing.has_ended();
            (!is_done).then(|| LoneTask {
                name: task.name(),
                state: standing.state.clone(),
                restarts: standing.restarts,
            })
        }));
        tasks.sort_by(|one, other| one.name.cmp(&other.name));
        Some(AloneReport {
            since: roster.since.0,
            basis: roster.basis.clone(),
            tasks,
        })
    }
}
