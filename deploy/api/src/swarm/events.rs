//! Cluster events: publishes changes in the store of this node's manager as events of the engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager::{ManagerHandle, Watched};
use shoal_manager_core::change::Object;
use shoal_manager_core::store::Event;
use shoal_proto::object::{Network, Node, Service, Task, UpdateState};
use shoal_proto::spec::ServiceMode;
use tokio_util::sync::CancellationToken;

use crate::context::Context;

/// Pause between two checks whether this node has a manager. A notification through
/// `membership_changed` ends the pause early.
pub(super) const LOOK_FOR_MANAGER: Duration = Duration::from_millis(500);

/// Publishes events while this node has a manager. Returns when `shutdown` is cancelled.
pub(crate) async fn follow(context: Arc<Context>, shutdown: CancellationToken) {
    let following = async {
        loop {
            if let Some(manager) = context.node.manager() {
                tokio::select! {
                    biased;
                    () = follow_manager(&context, &manager) => {}
                    () = manager.stopped() => {}
                }
            }
            let _ =
                tokio::time::timeout(LOOK_FOR_MANAGER, context.membership_changed.notified()).await;
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = following => {}
    }
}

/// Publishes the changes that this manager sees from now on.
async fn follow_manager(context: &Context, manager: &ManagerHandle) {
    let mut watch = manager.watch(manager.local().version());
    while let Some((watched, _)) = watch.next().await {
        // `Resync` means that this watcher was too slow and has missed changes. Their events are lost, as
        // for any slow reader of events.
        let Watched::Events(changes) = watched else {
            continue;
        };
        for event in changes.iter().filter_map(cluster_event).flat_map(steps) {
            let events = context.engine.events();
            events.publish_scoped(
                "swarm",
                event.kind,
                event.action,
                &event.id,
                event.attributes,
            );
        }
    }
}

type Attributes = BTreeMap<String, String>;

const OLD_STATE: &str = "updatestate.old";
const NEW_STATE: &str = "updatestate.new";

#[derive(Debug, PartialEq, Eq)]
struct ClusterEvent {
    kind: &'static str,
    action: &'static str,
    id: String,
    attributes: Attributes,
}

/// Converts a change to an event. Returns `None` for changes that users do not see.
fn cluster_event(change: &Event) -> Option<ClusterEvent> {
    match change.after.as_ref().or(change.before.as_ref())? {
        Object::Node(node) => {
            let states = states(change, |object| match object {
                Object::Node(node) => Some(&**node),
                _ => None,
            });
            let id = node.id.to_string();
            object_event("node", id, states, |_| false, node_name, node_changes)
        }
        Object::Service(service) => {
            let states = states(change, |object| match object {
                Object::Service(service) => Some(&**service),
                _ => None,
            });
            object_event(
                "service",
                service.id.to_string(),
                states,
                |service| service.pending_delete,
                |service| service.spec.name.clone(),
                service_changes,
            )
        }
        Object::Network(network) => {
            let states = states(change, |object| match object {
                Object::Network(network) => Some(&**network),
                _ => None,
            });
            object_event(
                "network",
                network.id.to_string(),
                states,
                |network| network.pending_delete,
                |network| network.spec.name.clone(),
                network_changes,
            )
        }
        Object::Secret(secret) => {
            let attributes = name_only(&secret.spec.name);
            Some(ClusterEvent {
                kind: "secret",
                action: action(change),
                id: secret.id.to_string(),
                attributes,
            })
        }
        Object::Config(config) => {
            let attributes = name_only(&config.spec.name);
            Some(ClusterEvent {
                kind: "config",
                action: action(change),
                id: config.id.to_string(),
                attributes,
            })
        }
        Object::Task(_) => change.task_that_left_data().and_then(data_left),
        Object::Cluster(_)
        | Object::Attachment(_)
        | Object::Tag(_)
        | Object::KeptImage(_)
        | Object::Stack(_) => None,
    }
}

fn data_left(task: &Task) -> Option<ClusterEvent> {
    let mut attributes = name_only(&task.service_name);
    attributes.insert("task".to_owned(), task.name());
    attributes.insert("node".to_owned(), task.data_left_on.as_deref()?.to_owned());
    attributes.insert("volumes".to_owned(), super::convert::volume_names(task));
    Some(ClusterEvent {
        kind: "service",
        action: "data-left",
        id: task.service_id.to_string(),
        attributes,
    })
}

/// A rollback that replaces no task begins and ends in one change. Alerts wait for its beginning, so each step
/// gets an event.
fn steps(mut event: ClusterEvent) -> impl Iterator<Item = ClusterEvent> {
    let is = |key, state: UpdateState| {
        event
            .attributes
            .get(key)
            .is_some_and(|text| text == state.as_str())
    };
    let is_both =
        is(OLD_STATE, UpdateState::Updating) && is(NEW_STATE, UpdateState::RollbackCompleted);
    let end = is_both.then(|| {
        let started = UpdateState::RollbackStarted.as_str();
        let mut attributes = event.attributes.clone();
        attributes.retain(|key, _| key == "name" || key == NEW_STATE);
        attributes.insert(OLD_STATE.to_owned(), started.to_owned());
        event
            .attributes
            .insert(NEW_STATE.to_owned(), started.to_owned());
        ClusterEvent {
            id: event.id.clone(),
            attributes,
            ..event
        }
    });
    std::iter::once(event).chain(end)
}

fn action(change: &Event) -> &'static str {
    match (&change.before, &change.after) {
        (None, _) => "create",
        (_, None) => "remove",
        _ => "update",
    }
}

fn name_only(name: &str) -> Attributes {
    Attributes::from([("name".to_owned(), name.to_owned())])
}

/// An object before and after a change. `None` means that the object did not exist at that time.
type States<'a, T> = (Option<&'a T>, Option<&'a T>);

fn states<'a, T>(change: &'a Event, pick: impl Fn(&'a Object) -> Option<&'a T>) -> States<'a, T> {
    let before = change.before.as_ref().and_then(&pick);
    let after = change.after.as_ref().and_then(&pick);
    (before, after)
}

/// Converts a change of an object. Objects that are deleted in two steps count as removed as soon
/// as their deletion begins (`is_leaving`). `changes` returns `None` for updates that users do not
/// see.
fn object_event<T>(
    kind: &'static str,
    id: String,
    (before, after): States<'_, T>,
    is_leaving: impl Fn(&T) -> bool,
    name: impl Fn(&T) -> String,
    changes: impl Fn(&T, &T) -> Option<Attributes>,
) -> Option<ClusterEvent> {
    let before = before.filter(|object| !is_leaving(object));
    let after = after.filter(|object| !is_leaving(object));
    let (action, mut attributes, object) = match (before, after) {
        (None, Some(after)) => ("create", Attributes::new(), after),
        (Some(before), None) => ("remove", Attributes::new(), before),
        (Some(before), Some(after)) => ("update", changes(before, after)?, after),
        (None, None) => return None,
    };
    attributes.insert("name".to_owned(), name(object));
    Some(ClusterEvent {
        kind,
        action,
        id,
        attributes,
    })
}

fn node_name(node: &Node) -> String {
    node.description
        .as_ref()
        .map(|description| description.hostname.clone())
        .unwrap_or_default()
}

fn differ(attributes: &mut Attributes, what: &str, old: impl ToString, new: impl ToString) {
    let old = old.to_string();
    let new = new.to_string();
    if old != new {
        attributes.insert(format!("{what}.old"), old);
        attributes.insert(format!("{what}.new"), new);
    }
}

fn node_changes(before: &Node, after: &Node) -> Option<Attributes> {
    let mut attributes = Attributes::new();
    let old = &before.spec;
    let new = &after.spec;
    differ(
        &mut attributes,
        "availability",
        old.availability.as_str(),
        new.availability.as_str(),
    );
    differ(
        &mut attributes,
        "role",
        old.role.as_str(),
        new.role.as_str(),
    );
    differ(
        &mut attributes,
        "state",
        before.status.state.as_str(),
        after.status.state.as_str(),
    );
    differ(
        &mut attributes,
        "suspect",
        before.status.is_suspect(),
        after.status.is_suspect(),
    );
    let is_full = |node: &Node| {
        node.description
            .as_ref()
            .is_some_and(|known| known.has_disk_pressure)
    };
    differ(
        &mut attributes,
        "diskpressure",
        is_full(before),
        is_full(after),
    );
    (!attributes.is_empty() || old != new).then_some(attributes)
}

fn network_changes(before: &Network, after: &Network) -> Option<Attributes> {
    (before.spec != after.spec).then(Attributes::new)
}

fn service_changes(before: &Service, after: &Service) -> Option<Attributes> {
    let mut attributes = Attributes::new();
    let old = &before.spec;
    let new = &after.spec;
    differ(
        &mut attributes,
        "image",
        &old.task.container.image,
        &new.task.container.image,
    );
    if let (ServiceMode::Replicated { replicas: old }, ServiceMode::Replicated { replicas: new }) =
        (old.mode, new.mode)
    {
        differ(&mut attributes, "replicas", old, new);
    }
    let state = |service: &Service| {
        service
            .update_status
            .as_ref()
            .map_or("", |status| status.state.as_str())
    };
    if after.update_status.is_some() {
        differ(&mut attributes, "updatestate", state(before), state(after));
    }
    let run = |service: &Service| {
        service
            .job
            .run()
            .map_or((0, ""), |run| (run.iteration, run.state.as_str()))
    };
    differ(&mut attributes, "jobiteration", run(before).0, run(after).0);
    differ(&mut attributes, "jobstate", run(before).1, run(after).1);
    let is_changed = !attributes.is_empty() || old != new;
    attributes.retain(|_, value| !value.is_empty());
    is_changed.then_some(attributes)
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::{Secret, UpdateStatus};
    use shoal_proto::spec::{Availability, ServiceSpec};

    use super::*;

    fn service(replicas: u64) -> Service {
        let spec = ServiceSpec {
            name: "web".to_owned(),
            mode: ServiceMode::Replicated { replicas },
            ..ServiceSpec::default()
        };
        Service {
            spec,
            ..Service::default()
        }
    }

    #[test]
    fn a_rollback_within_one_change_begins_before_it_ends() {
        let in_state = |state| Service {
            update_status: Some(UpdateStatus {
                state,
                ..UpdateStatus::default()
            }),
            ..service(1)
        };
        let told = |before, after| {
            let event = cluster_event(&change(Some(before), Some(after))).unwrap();
            let values = |one: ClusterEvent| Vec::from_iter(one.attributes.into_values()).join(" ");
            Vec::from_iter(steps(event).map(values))
        };
        let updating = in_state(UpdateState::Updating);
        assert_eq!(told(service(1), updating.clone()), ["web updating"]);
        assert_eq!(
            told(updating, in_state(UpdateState::RollbackCompleted)),
            [
                "web rollback_started updating",
                "web rollback_completed rollback_started"
            ]
        );
    }

    fn change(before: Option<Service>, after: Option<Service>) -> Event {
        let object = |service: Service| Object::Service(Arc::new(service));
        Event {
            version: 1,
            before: before.map(object),
            after: after.map(object),
        }
    }

    #[test]
    fn a_service_lives_in_three_events() {
        let made = cluster_event(&change(None, Some(service(1)))).expect("news");
        assert_eq!(
            (made.kind, made.action, &*made.attributes["name"]),
            ("service", "create", "web")
        );
        let scaled = cluster_event(&change(Some(service(1)), Some(service(3)))).expect("news");
        assert_eq!(
            (
                &*scaled.attributes["replicas.old"],
                &*scaled.attributes["replicas.new"]
            ),
            ("1", "3")
        );
        let leaving = Service {
            pending_delete: true,
            ..service(3)
        };
        let removed =
            cluster_event(&change(Some(service(3)), Some(leaving.clone()))).expect("news");
        assert_eq!(removed.action, "remove");
        assert_eq!(cluster_event(&change(Some(leaving), None)), None);
    }

    #[test]
    fn progress_of_an_update_is_an_event_and_bookkeeping_is_not() {
        let status = |state, slots| {
            Some(UpdateStatus {
                state,
                failed_slots: slots,
                ..UpdateStatus::default()
            })
        };
        let at = |state, slots| Service {
            update_status: status(state, slots),
            ..service(1)
        };
        let done = cluster_event(&change(
            Some(at(UpdateState::Updating, 0)),
            Some(at(UpdateState::Completed, 0)),
        ))
        .expect("news");
        assert_eq!(done.attributes["updatestate.new"], "completed");
        assert_eq!(
            cluster_event(&change(
                Some(at(UpdateState::Updating, 0)),
                Some(at(UpdateState::Updating, 1))
            )),
            None
        );
    }

    #[test]
    fn events_of_nodes_list_the_changes_and_events_of_secrets_do_not() {
        let node = Node::default();
        let mut drained = node.clone();
        drained.spec.availability = Availability::Drain;
        let object = |node: &Node| Some(Object::Node(Arc::new(node.clone())));
        let told = cluster_event(&Event {
            version: 1,
            before: object(&node),
            after: object(&drained),
        })
        .expect("news");
        assert_eq!(
            (told.action, &*told.attributes["availability.new"]),
            ("update", "drain")
        );
        let secret = Object::Secret(Arc::new(Secret::default()));
        let gone = cluster_event(&Event {
            version: 1,
            before: Some(secret),
            after: None,
        })
        .expect("news");
        assert_eq!((gone.kind, gone.action), ("secret", "remove"));
    }
}
