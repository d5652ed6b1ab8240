//! Cluster events: publishes changes in the store of this node's manager as events of the engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_engine::Engine;
use shoal_manager::{ManagerHandle, Watched};
use shoal_manager_core::report::incident::{Fact, Incident, incidents};
use shoal_manager_core::store::change::Object;
use shoal_node::control::NodeControl;
use shoal_proto::object::rollout::note::shown_author;
use shoal_proto::object::rollout::{Comparison, Verdict};
use shoal_proto::object::{Node, Service, Task, Volume};
use shoal_proto::spec::autoscale::Step;
use shoal_proto::time::Timestamp;
use tokio::sync::Notify;

use crate::tasks::volume_names;

/// Pause between two checks whether this node has a manager. A notification through
/// `membership_changed` ends the pause early.
pub const LOOK_FOR_MANAGER: Duration = Duration::from_millis(500);

/// The attribute with the author of a revision, which not every caller may see.
pub const AUTHOR: &str = "revision.author";

/// Publishes events while this node has a manager. Never returns.
pub async fn run(engine: Engine, node: Arc<dyn NodeControl>, membership_changed: Arc<Notify>) {
    loop {
        if let Some(manager) = node.manager() {
            tokio::select! {
                biased;
                () = follow_manager(&engine, &manager) => {}
                () = manager.stopped() => {}
            }
        }
        let _ = tokio::time::timeout(LOOK_FOR_MANAGER, membership_changed.notified()).await;
    }
}

/// Publishes the changes that this manager sees from now on.
async fn follow_manager(engine: &Engine, manager: &ManagerHandle) {
    let mut watch = manager.watch(manager.local().version());
    while let Some((watched, _)) = watch.next().await {
        // `Resync` means that this watcher was too slow and has missed changes. Their events are lost, as
        // for any slow reader of events.
        let Watched::Events(changes) = watched else {
            continue;
        };
        for event in changes.iter().flat_map(incidents).filter_map(event_of) {
            let events = engine.events();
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

#[derive(Debug, PartialEq, Eq)]
struct ClusterEvent {
    kind: &'static str,
    action: &'static str,
    id: String,
    attributes: Attributes,
}

/// Returns `None` for incidents without an event of their own.
fn event_of(incident: Incident<'_>) -> Option<ClusterEvent> {
    let (action, object, facts) = match incident {
        Incident::Created(object) => ("create", object, Vec::new()),
        Incident::Updated(object, facts) => ("update", object, facts),
        Incident::Removed(object) => ("remove", object, Vec::new()),
        Incident::CertificateIssued(record, issued) => {
            let until = ("expires", issued.not_after.to_string());
            return Some(of_certificate("issue", &record.host, until));
        }
        Incident::CertificateFailed(record, failure) => {
            let error = ("error", failure.message.clone());
            return Some(of_certificate("fail", &record.host, error));
        }
        Incident::DataLeft(task) => return data_left(task),
        Incident::Autoscaled(service, step) => return Some(autoscaled(service, step)),
        Incident::CanariesJudged(service, verdict, seen) => {
            return Some(judged(service, verdict, seen));
        }
        Incident::VolumeMoveStarted(volume) => return Some(of_volume("move-start", volume, None)),
        Incident::VolumeMoved(volume) => return Some(of_volume("move", volume, None)),
        Incident::VolumeMoveFailed(volume, reason) => {
            return Some(of_volume("move-fail", volume, Some(reason)));
        }
        _ => return None,
    };
    let (kind, id, name) = match object {
        Object::Node(node) => ("node", node.id.to_string(), node_name(node)),
        Object::Service(service) => ("service", service.id.to_string(), &*service.spec.name),
        Object::Network(network) => ("network", network.id.to_string(), &*network.spec.name),
        Object::Secret(secret) => ("secret", secret.id.to_string(), &*secret.spec.name),
        Object::Config(config) => ("config", config.id.to_string(), &*config.spec.name),
        _ => return None,
    };

    let mut attributes = name_only(name);
    let is_update = facts.iter().any(|(_, new)| matches!(new, Fact::Update(_)));
    if let Object::Service(service) = object
        && (is_update || action == "create")
    {
        attributes.extend(of_revision(service));
    }
    for (old, new) in facts {
        attributes.extend(attribute(old, "old"));
        attributes.extend(attribute(new, "new"));
    }
    Some(ClusterEvent {
        kind,
        action,
        id,
        attributes,
    })
}

/// Describes the change that an update carries out, or that a rollback undoes.
fn of_revision(service: &Service) -> Attributes {
    let Some(revision) = service.last_change(Timestamp(i64::MAX)) else {
        return Attributes::new();
    };
    let details = [
        (AUTHOR, shown_author(&revision.author, &revision.note.claim)),
        ("revision.message", revision.note.message.clone()),
    ];
    let known = details.into_iter().filter(|(_, text)| !text.is_empty());
    known.map(|(key, text)| (key.to_owned(), text)).collect()
}

fn of_certificate(action: &'static str, host: &str, detail: (&str, String)) -> ClusterEvent {
    let mut attributes = name_only(host);
    attributes.insert(detail.0.to_owned(), detail.1);
    ClusterEvent {
        kind: "certificate",
        action,
        id: host.to_owned(),
        attributes,
    }
}

fn attribute(fact: Fact<'_>, suffix: &str) -> Option<(String, String)> {
    let (key, value) = match fact {
        Fact::Availability(availability) => ("availability", availability.into_str().to_owned()),
        Fact::Role(role) => ("role", role.into_str().to_owned()),
        Fact::State(state) => ("state", state.into_str().to_owned()),
        Fact::Suspect(is_suspect) => ("suspect", is_suspect.to_string()),
        Fact::DiskPressure(is_full) => ("diskpressure", is_full.to_string()),
        Fact::Image(image) => ("image", image.to_owned()),
        Fact::Replicas(replicas) => ("replicas", replicas?.to_string()),
        Fact::Update(state) => ("updatestate", state?.into_str().to_owned()),
        Fact::JobIteration(number) => ("jobiteration", number.to_string()),
        Fact::JobState(state) => ("jobstate", state?.into_str().to_owned()),
        Fact::Subnets(subnets) => {
            let texts = Vec::from_iter(subnets?.ipv4().map(|one| one.subnet.to_string()));
            ("subnets", texts.join(","))
        }
    };
    Some((format!("{key}.{suffix}"), value))
}

fn data_left(task: &Task) -> Option<ClusterEvent> {
    let mut attributes = name_only(&task.service_name);
    attributes.insert("task".to_owned(), task.name());
    attributes.insert("node".to_owned(), task.data_left_on.as_deref()?.to_owned());
    attributes.insert("volumes".to_owned(), volume_names(task));
    Some(ClusterEvent {
        kind: "service",
        action: "data-left",
        id: task.service_id.to_string(),
        attributes,
    })
}

fn autoscaled(service: &Service, step: &Step) -> ClusterEvent {
    let details = [
        ("replicas.old", step.from.to_string()),
        ("replicas.new", step.to.to_string()),
        ("reason", step.reason.clone()),
    ];
    of_service("autoscale", service, details)
}

fn judged(service: &Service, verdict: Verdict, seen: Comparison) -> ClusterEvent {
    let action = match verdict {
        Verdict::Wait => "canary-wait",
        Verdict::Promote => "canary-promote",
        Verdict::RollBack => "canary-rollback",
    };
    let details = [
        ("canary.requests", seen.canary_requests),
        ("canary.errors", seen.canary_errors),
        ("old.requests", seen.old_requests),
        ("old.errors", seen.old_errors),
    ];
    of_service(
        action,
        service,
        details.map(|(key, count)| (key, count.to_string())),
    )
}

fn of_service<const N: usize>(
    action: &'static str,
    service: &Service,
    details: [(&str, String); N],
) -> ClusterEvent {
    let mut attributes = name_only(&service.spec.name);
    attributes.extend(details.map(|(key, value)| (key.to_owned(), value)));
    ClusterEvent {
        kind: "service",
        action,
        id: service.id.to_string(),
        attributes,
    }
}

/// The id is the name, as in Docker's events of volumes.
fn of_volume(action: &'static str, volume: &Volume, error: Option<&str>) -> ClusterEvent {
    let mut attributes = name_only(&volume.name);
    attributes.insert("node".to_owned(), volume.node_name.to_string());
    attributes.extend(
        volume
            .moving
            .as_ref()
            .map(|moving| ("target.id".to_owned(), moving.to.to_string())),
    );
    attributes.extend(error.map(|text| ("error".to_owned(), text.to_owned())));
    ClusterEvent {
        kind: "volume",
        action,
        id: volume.name.clone(),
        attributes,
    }
}

fn name_only(name: &str) -> Attributes {
    Attributes::from([("name".to_owned(), name.to_owned())])
}

fn node_name(node: &Node) -> &str {
    node.description.as_ref().map_or("", |own| &own.hostname)
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::Event;
    use shoal_proto::object::rollout::note::{MANAGERS, Note};
    use shoal_proto::object::rollout::{FormerSpec, Revision};
    use shoal_proto::object::{Secret, UpdateState, UpdateStatus};
    use shoal_proto::spec::{Availability, ServiceMode, ServiceSpec};

    use super::*;

    fn cluster_event(change: &Event) -> Option<ClusterEvent> {
        incidents(change).find_map(event_of)
    }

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
            let change = change(Some(before), Some(after));
            let values = |one: ClusterEvent| Vec::from_iter(one.attributes.into_values()).join(" ");
            Vec::from_iter(incidents(&change).filter_map(event_of).map(values))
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

    #[test]
    fn a_failed_update_names_the_change_and_not_its_rollback() {
        let revision = |author: &str, message| Revision {
            author: author.to_owned(),
            note: Note::new(message, "").unwrap(),
            ..Revision::default()
        };
        let failed = Service {
            history: vec![Arc::new(FormerSpec {
                revision: revision("ci", "Fix the cart"),
                ..FormerSpec::default()
            })],
            revision: Some(revision(MANAGERS, "")),
            update_status: Some(UpdateStatus {
                state: UpdateState::RollbackStarted,
                ..UpdateStatus::default()
            }),
            ..service(1)
        };
        let event = cluster_event(&change(Some(service(1)), Some(failed))).expect("news");
        assert_eq!(event.attributes[AUTHOR], "ci");
        assert_eq!(event.attributes["revision.message"], "Fix the cart");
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
