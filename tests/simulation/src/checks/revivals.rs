//! A task whose end was reported never runs again, because its address may have a new owner.
//!
//! The simulated engine checks each restart. It knows of an end from the agent, which has it keep the container
//! stopped. An agent might report an end without that call, so the ends in the store count, too.

use shoal_manager_core::store::Store;
use shoal_proto::object::{Task, TaskState};

use super::Violation;
use crate::host::Host;

pub(crate) fn revived(task: &Task, host: &str) -> Violation {
    let name = task.name();
    let text = format!("{name} runs again on {host}, although its end was reported");
    Violation::new("revivals", text)
}

pub(crate) fn check_revivals(hosts: &[Host], store: &Store) -> Result<(), Violation> {
    // Managers also end the tasks of absent nodes. They know an exit code then only if the node has announced one.
    let is_reported = |task: &Task| {
        let state = task.status.state;
        state.is_terminal() && state != TaskState::Orphaned && task.status.exit_code().is_some()
    };
    for host in hosts {
        let containers = host.containers();
        let runs = containers.runs();
        let tasks = containers.tasks().into_iter();
        for task in tasks.filter_map(|id| store.task(id).filter(|task| is_reported(task))) {
            if runs.get(&task.id).is_some_and(|count| *count > 1) {
                return Err(revived(task, &host.name()));
            }
            containers.finish(task.id);
        }
    }
    Ok(())
}
