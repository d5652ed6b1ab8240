//! Finds the tasks that a user names as `SERVICE`, `SERVICE.SLOT`, `SERVICE.NODE`, or by a task's name or id.

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_operations::tasks::{is_live, shown};
use shoal_proto::error::Failure;
use shoal_proto::object::{Service, Slot, Task, TaskState};

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

/// A shorter text, such as a mistyped `db`, would be the beginning of some id in a large cluster.
const SHORTEST_ID: usize = 8;

/// Answers with the one task that a command should enter.
pub(crate) async fn resolve(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    json(&shown(&cluster, best(&cluster, request.id())?))
}

/// Returns the tasks that `text` names and `admits` accepts. A task's own name or id finds it in any state, because
/// its files can be copied after its end.
pub(crate) fn all<'a>(
    store: &'a Store,
    text: &str,
    admits: impl Fn(&Task) -> bool,
) -> Result<Vec<&'a Arc<Task>>, ApiError> {
    let (name, slot) = text
        .split_once('.')
        .map_or((text, None), |(name, slot)| (name, Some(slot)));
    let Some(service) = service(store, name) else {
        let task = (text.len() >= SHORTEST_ID).then(|| find::task(store, text).ok());
        let missing = || ApiError::not_found(format!("service {name} not found"));
        return Ok(vec![task.flatten().ok_or_else(missing)?]);
    };

    let is_named = |task: &Task| match slot {
        None => admits(task),
        Some(slot) => admits(task) && is_in(store, task, slot) || task.name() == text,
    };
    Ok(store
        .tasks_of_service(service.id)
        .filter(|task| is_named(task))
        .collect())
}

pub(crate) fn service<'a>(store: &'a Store, name: &str) -> Option<&'a Arc<Service>> {
    match name.len() < SHORTEST_ID {
        true => store.service_by_name(name),
        false => find::service(store, name).ok(),
    }
}

fn is_in(store: &Store, task: &Task, slot: &str) -> bool {
    match (task.slot(), slot.parse::<u64>()) {
        (Slot::Numbered(own), Ok(named)) => own == named,
        _ => task
            .node_id
            .is_some_and(|node| store.node_name(node) == slot || node.to_string() == slot),
    }
}

/// Prefers a task that is reachable, stays and is healthy, then the lowest slot, then the newest task.
fn best<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Task>, ApiError> {
    let rank = |task: &&Arc<Task>| {
        let node = task.node_id.and_then(|id| store.node(id));
        (
            !node.is_some_and(|node| node.status.is_responsive()),
            task.desired_state > TaskState::Running,
            !task.status.can_serve(),
            task.slot(),
            Reverse(task.meta.created_at),
        )
    };
    let live = all(store, text, |task| is_live(store, task))?;
    live.into_iter().min_by_key(rank).ok_or_else(|| {
        let service = text.split('.').next().unwrap_or(text);
        let message = format!("{text} has no running task: see `shoal service ps {service}` and `shoal service why {service}`");
        Failure::conflict(message).into()
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::TaskId;

    use super::*;
    use crate::swarm::test_store::store;

    #[test]
    fn names_lead_to_running_tasks_and_ids_to_any() {
        let store = store();
        let found = |text: &str| {
            best(&store, text)
                .map(|task| task.id)
                .map_err(|error| error.status().as_u16())
        };
        for running in ["web", "web.1", "web.one"] {
            assert_eq!(found(running), Ok(TaskId::from_bits(11)), "{running}");
        }

        let ended = TaskId::from_bits(10);
        assert_eq!(found(&ended.to_string()), Ok(ended));
        assert_eq!(found(&format!("web.1.{ended}")), Ok(ended));

        for idle in ["web.2", "web.9", "web.two", "web."] {
            assert_eq!(found(idle), Err(409), "{idle}");
        }
        assert_eq!(found("00"), Err(404), "a short name is no id");
    }
}
