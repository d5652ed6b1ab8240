//! Events of tasks, for clients that ask for them with the filter `type=task`.
//!
//! ## Design notes
//! A large service changes its tasks a million times. So these events never enter the engine's history or its queue:
//! each client derives them from the store's log of changes, as fast as it reads. Without a client they cost nothing.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use shoal_engine::events::{self, Delivery, EventStream};
use shoal_engine::model::{Event, Filters};
use shoal_manager::{ManagerHandle, Watched};
use shoal_manager_core::report::incident::{Incident, incidents};
use shoal_manager_core::store::{Event as Change, Store};
use shoal_operations::events::LOOK_FOR_MANAGER;
use shoal_proto::object::Task;
use shoal_proto::time::Timestamp;

use crate::context::Context;

/// Returns the events of tasks, with the meaning that the arguments have for other events.
pub(crate) fn subscribe(
    context: &Arc<Context>,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    filters: Filters,
) -> EventStream {
    let mut past = None;
    let mut live = None;
    if let Some(manager) = context.node.manager() {
        let store = manager.local();
        live = Some(follow(manager, Some(store.version())));
        past = since
            .or(until)
            .map(|_| convert(store.recent_changes(), store));
    }

    let period = since.map_or(0, |since| since.0)..=until.map_or(i64::MAX, |until| until.0);
    let past = stream::iter(past)
        .flatten()
        .filter(move |event| ready(period.contains(&event.time_nano)));

    let now = context.engine.options().clock.now();
    let end = tokio::time::sleep(until.map_or(Duration::MAX, |until| until.since(now)));
    let later =
        stream::unfold(Arc::clone(context), next_manager).flat_map(|manager| follow(manager, None));
    let live = stream::iter(live).flatten().chain(later).take_until(end);

    past.chain(live)
        .filter(move |event| ready(events::passes(event, &filters)))
        .map(Delivery::Event)
        .boxed()
}

/// Waits until this node has a manager, for example after its promotion.
async fn next_manager(context: Arc<Context>) -> Option<(ManagerHandle, Arc<Context>)> {
    loop {
        tokio::time::sleep(LOOK_FOR_MANAGER).await;
        if let Some(manager) = context.node.manager() {
            return Some((manager, context));
        }
    }
}

/// Returns the events after a version of the store, or from now on, until the manager stops.
fn follow(manager: ManagerHandle, version: Option<u64>) -> impl Stream<Item = Event> {
    let watch = manager.watch(version.unwrap_or_else(|| manager.local().version()));
    let batches = stream::unfold(watch, |mut watch| async move {
        loop {
            if let (Watched::Events(changes), store) = watch.next().await? {
                return Some((convert(changes, store), watch));
            }
            tracing::warn!("API client reads events too slowly: dropped some events of tasks");
        }
    });
    batches
        .flatten()
        .take_until(async move { manager.stopped().await })
}

fn convert(changes: impl IntoIterator<Item = Change>, store: Store) -> impl Stream<Item = Event> {
    // Unlike the one of `futures`, this stream yields now and then, so a long batch holds up no heartbeat.
    tokio_stream::iter(changes).filter_map(move |change| ready(task_event(&store, &change)))
}

fn task_event(store: &Store, change: &Change) -> Option<Event> {
    let task = incidents(change).find_map(|incident| match incident {
        Incident::TaskChanged(task) => Some(task),
        _ => None,
    })?;

    Some(events::event(
        "swarm",
        "task",
        task.status.state.into_str(),
        &task.id.to_string(),
        attributes(store, task),
        task.meta.updated_at,
    ))
}

fn attributes(store: &Store, task: &Task) -> BTreeMap<String, String> {
    let status = &task.status;
    let container = status
        .container
        .as_ref()
        .filter(|_| status.state.is_terminal());
    let exit_code = container.and_then(|container| container.exit_code);

    let all = [
        ("name", Some(task.name())),
        ("service", Some(task.service_name.to_string())),
        ("service.id", Some(task.service_id.to_string())),
        ("slot", (task.slot > 0).then(|| task.slot.to_string())),
        ("node", task.node_id.map(|id| store.node_name(id))),
        ("node.id", task.node_id.map(|id| id.to_string())),
        ("state", Some(status.state.to_string())),
        ("desiredstate", Some(task.desired_state.to_string())),
        (
            "error",
            (!status.error.is_empty()).then(|| status.error.clone()),
        ),
        ("exitCode", exit_code.map(|code| code.to_string())),
    ];
    all.into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Object;
    use shoal_proto::object::TaskState;

    use super::*;

    fn after(edit: impl FnOnce(&mut Task)) -> Option<Event> {
        let before = Task {
            service_name: "web".into(),
            ..Task::default()
        };
        let mut after = before.clone();
        edit(&mut after);
        let change = Change {
            version: 1,
            before: Some(Object::Task(before.into())),
            after: Some(Object::Task(after.into())),
        };
        task_event(&Store::new(), &change)
    }

    #[test]
    fn only_a_new_state_or_error_is_an_event() {
        assert!(after(|task| task.spec_version = 2).is_none());
        let event = after(|task| task.status.error = "no room".into()).unwrap();
        assert_eq!(event.actor.attributes["error"], "no room");
    }

    #[test]
    fn filters_select_tasks_by_service_node_and_state() {
        let event = after(|task| task.status.state = TaskState::Failed).unwrap();
        let passes =
            |key, value: &str| events::passes(&event, &Filters::default().with(key, value));
        assert!(passes("service", "web") && passes("event", "failed"));
        assert!(!passes("service", "db") && !passes("node", "w1"));
    }
}
