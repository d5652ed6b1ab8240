//! Routes of tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::model::Filters;
use shoal_manager_core::slot::is_up_to_date;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::constraint::all_match;
use shoal_operations::tasks::renewed_volumes;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{NodeState, Task, TaskState, TaskStatus};
use shoal_proto::spec::Availability;

use super::access::Cluster;
use super::{convert, find, jobs, model};
use crate::access::{Caller, hide};
use crate::client::Adaptation;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};

const FILTERS: &[&str] = &[
    "_up-to-date",
    "desired-state",
    "id",
    "label",
    "name",
    "node",
    "runtime",
    "service",
];

fn shown(caller: &Caller, store: &Store, task: &Task) -> model::Task {
    let mut shown = model::Task {
        volume_affinity: store.tie_of(task),
        renewed_volumes: renewed_volumes(store, task),
        job_iteration: jobs::iteration(store, task),
        desired_state: jobs::desired_state(store, task).to_string(),
        ..convert::task(task, |network| {
            store.network(network).map(|network| &**network)
        })
    };
    hide::task(caller, store, task.service_id, &mut shown.spec);
    shown
}

pub(crate) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    match find::task(&cluster, request.id()) {
        Ok(task) => json(&shown(&request.caller, &cluster, task)),
        Err(missing) => {
            let id = request.id().parse().ok();
            let deleted = id.and_then(|id| context.named_tasks.deleted(id));
            json(&shown(&request.caller, &cluster, &deleted.ok_or(missing)?))
        }
    }
}

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    let cluster = Cluster::open(&context).await?;
    let wanted = Wanted::new(&request.caller, &filters, &cluster, cluster.local_node())?;
    let tasks: Vec<_> = wanted
        .candidates(&cluster)
        .filter(|task| wanted.includes(&cluster, task))
        .collect();
    let mut list: Vec<_> = tasks
        .iter()
        .map(|task| shown(&request.caller, &cluster, task))
        .collect();
    if wanted.up_to_date == Some(true) && request.wants(Adaptation::ComingTasks) {
        let services = wanted.services.iter().flatten();
        let coming = services.flat_map(|id| coming(&cluster, *id, &tasks));
        list.extend(coming.map(|task| shown(&request.caller, &cluster, &task)));
    }
    if wanted.up_to_date == Some(true) && request.wants(Adaptation::DockerProgress) {
        jobs::fit_progress(&mut list);
    }
    json(&list)
}

/// Returns a stand-in for each task that the update of a global service has yet to create. The command lines count
/// only the nodes that have one of the `current` tasks, so they would report success in a pause between two nodes.
fn coming(store: &Store, id: ServiceId, current: &[&Arc<Task>]) -> Vec<Task> {
    let service = store.service(id).filter(|service| {
        let status = service.update_status.as_ref();
        service.spec.mode.is_global() && status.is_some_and(|status| status.state.is_running())
    });
    let Some(service) = service else {
        return Vec::new();
    };
    let is_new = |task: &Task| {
        task.desired_state <= TaskState::Running || task.spec_version == service.spec_version
    };
    let new = current
        .iter()
        .filter(|task| task.service_id == id && is_new(task));
    let mut served: BTreeSet<_> = new.map(|task| task.node_id).collect();
    // One node too many does no harm: the stand-ins go when the update ends.
    let takes_part = |task: &&Arc<Task>| {
        let node = task.node_id.and_then(|id| store.node(id));
        node.is_some_and(|node| {
            node.spec.availability == Availability::Active
                && node.status.state == NodeState::Ready
                && all_match(&service.spec.task.placement.constraints, node)
        })
    };
    let old = store
        .tasks_of_service(id)
        .filter(|task| served.insert(task.node_id));
    let waiting = old.filter(takes_part).map(|task| Task {
        desired_state: TaskState::Running,
        status: TaskStatus {
            state: TaskState::Pending,
            ..TaskStatus::default()
        },
        ..Task::clone(task)
    });
    waiting.collect()
}

/// Filters of a task list, with the names of services and nodes resolved.
struct Wanted<'a> {
    caller: &'a Caller,
    filters: &'a Filters,
    services: Option<BTreeSet<ServiceId>>,
    nodes: Option<BTreeSet<NodeId>>,
    states: Option<Vec<TaskState>>,
    up_to_date: Option<bool>,
}

impl<'a> Wanted<'a> {
    fn new(
        caller: &'a Caller,
        filters: &'a Filters,
        store: &Store,
        local: Option<NodeId>,
    ) -> Result<Self, ApiError> {
        filters.check(FILTERS)?;
        let services = filters
            .contains("service")
            // Collect the ids in a set, so that a service counts once even if the filters contain
            // both its name and its id.
            .then(|| {
                filters
                    .get("service")
                    .map(|text| find::service(store, text).map(|service| service.id))
                    .collect()
            });
        let nodes = filters.contains("node").then(|| {
            let find = |text: &str| match (text, local) {
                ("self", Some(local)) => Ok(local),
                _ => find::node(store, text).map(|node| node.id),
            };
            filters.get("node").map(find).collect()
        });
        let states = filters.contains("desired-state").then(|| {
            let parse = |text: &str| {
                text.to_ascii_lowercase().parse().map_err(|_| {
                    ApiError::invalid(format!("Invalid filter: 'desired-state={text}'"))
                })
            };
            filters.get("desired-state").map(parse).collect()
        });
        Ok(Self {
            caller,
            filters,
            services: services.transpose()?,
            nodes: nodes.transpose()?,
            states: states.transpose()?,
            up_to_date: filters.boolean("_up-to-date")?,
        })
    }

    /// Returns all tasks that may pass the filters. Uses the store's indexes to return as few
    /// others as possible.
    fn candidates<'s>(
        &'s self,
        store: &'s Store,
    ) -> Box<dyn Iterator<Item = &'s Arc<Task>> + Send + 's> {
        match (&self.services, &self.nodes) {
            (Some(services), _) => {
                Box::new(services.iter().flat_map(|id| store.tasks_of_service(*id)))
            }
            (None, Some(nodes)) => Box::new(nodes.iter().flat_map(|id| store.tasks_of_node(*id))),
            (None, None) if self.filters.contains("label") => Box::new(
                store
                    .services()
                    .filter(|one| hide::matches_labels(self.caller, self.filters, &one.spec.labels))
                    .flat_map(|one| store.tasks_of_service(one.id)),
            ),
            (None, None) => Box::new(store.tasks()),
        }
    }

    fn includes(&self, store: &Store, task: &Task) -> bool {
        let filters = self.filters;
        let service = store.service(task.service_id);

        let is_on_node =
            |nodes: &BTreeSet<NodeId>| task.node_id.is_some_and(|id| nodes.contains(&id));
        // `docker stack rm --detach=false` polls by label. It can wait forever once it has seen an ended task, and
        // otherwise waits for an empty list.
        let has_label = || {
            service.is_some_and(|service| {
                !(service.pending_delete && task.status.state.is_terminal())
                    && hide::matches_labels(self.caller, filters, &service.spec.labels)
            })
        };
        let is_current = || service.is_some_and(|service| is_up_to_date(store, task, service));

        self.nodes.as_ref().is_none_or(is_on_node)
            && self
                .states
                .as_ref()
                .is_none_or(|states| states.contains(&jobs::desired_state(store, task)))
            && filters.matches_prefix("id", &task.id.to_string())
            && (!filters.contains("name") || filters.matches_prefix("name", &task.name()))
            && (!filters.contains("label") || has_label())
            && filters.matches_exactly("runtime", "container")
            // As in Swarm, the value `false` turns the filter off. It does not select outdated
            // tasks.
            && (self.up_to_date != Some(true) || is_current())
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::{Node, Service, UpdateStatus};
    use shoal_proto::spec::RegistryAuth;
    use shoal_proto::spec::ServiceMode;
    use shoal_proto::time::Timestamp;

    use super::super::test_store::{self, NODE, SERVICE};
    use super::*;

    fn found(filters: &str) -> Result<Vec<u128>, ApiError> {
        found_in(&test_store::store(), filters)
    }

    fn found_in(store: &Store, filters: &str) -> Result<Vec<u128>, ApiError> {
        let filters = Filters::parse(filters).expect("filters");
        let wanted = Wanted::new(&Caller::Tcp, &filters, store, Some(NODE))?;
        Ok(wanted
            .candidates(store)
            .filter(|task| wanted.includes(store, task))
            .map(|task| task.id.bits())
            .collect())
    }

    #[test]
    fn a_node_that_a_global_update_has_not_reached_has_a_pending_task() {
        let mut store = test_store::store();
        let states = |store: &Store, current: &[&Arc<Task>]| {
            let tasks = coming(store, SERVICE, current);
            Vec::from_iter(tasks.iter().map(|task| (task.node_id, task.status.state)))
        };
        assert_eq!(states(&store, &[]), []);

        let mut service = Service::clone(store.service(SERVICE).expect("service"));
        service.spec.mode = ServiceMode::Global;
        service.update_status = Some(UpdateStatus::default());
        let mut node = Node::clone(store.node(NODE).expect("node"));
        node.status.state = NodeState::Ready;
        let changes = [
            Change::update(Arc::new(service)),
            Change::update(Arc::new(node)),
        ];
        store
            .apply(2, Timestamp::from_seconds(2), &changes)
            .expect("an update");
        assert_eq!(states(&store, &[]), [(Some(NODE), TaskState::Pending)]);
        let all: Vec<_> = store.tasks().collect();
        assert_eq!(states(&store, &all), []);
    }

    #[test]
    fn the_filters_of_the_cli() {
        assert_eq!(found("{}").expect("tasks").len(), 3);
        assert_eq!(
            found(r#"{"service":{"web":true},"_up-to-date":{"true":true}}"#),
            Ok(vec![11, 12])
        );
        assert_eq!(
            found(r#"{"node":["self"],"desired-state":["Running","accepted"]}"#),
            Ok(vec![11, 12])
        );
        let twice = format!(
            r#"{{"service":["web","{}"],"node":["self","one"]}}"#,
            test_store::SERVICE
        );
        assert_eq!(found(&twice).expect("tasks").len(), 3);
        assert_eq!(
            found(r#"{"node":["one"],"desired-state":["shutdown"]}"#),
            Ok(vec![10])
        );
        assert_eq!(found(r#"{"name":["web.2"]}"#), Ok(vec![12]));
        assert_eq!(found(r#"{"label":["tier=back"]}"#), Ok(vec![]));
        assert_eq!(
            found(r#"{"runtime":["container"],"id":["000000000000000000000000a"]}"#),
            Ok(vec![10])
        );
        assert_eq!(found(r#"{"runtime":["plugin"]}"#), Ok(vec![]));
    }

    #[test]
    fn a_change_of_placement_alone_outdates_only_tasks_that_no_longer_fit() {
        let store = test_store::store();
        let task = store.tasks().nth(1).expect("task");
        let mut service = (**store.service(task.service_id).expect("service")).clone();
        service.spec_version += 1;
        assert!(is_up_to_date(&store, task, &Arc::new(service.clone())));
        let wanting = |constraint: &str| {
            let mut service = service.clone();
            Arc::make_mut(&mut service.spec.task).placement.constraints =
                vec![constraint.to_owned()];
            Arc::new(service)
        };
        assert!(is_up_to_date(&store, task, &wanting("node.hostname==one")));
        assert!(!is_up_to_date(&store, task, &wanting("node.hostname==two")));
        Arc::make_mut(&mut service.spec.task).force_update = 1;
        assert!(!is_up_to_date(&store, task, &Arc::new(service.clone())));
    }

    /// The task is not replaced, so a client that waits for the update would wait forever.
    #[test]
    fn a_new_login_leaves_a_running_task_up_to_date() {
        let store = test_store::store();
        let mut task = (**store.tasks().nth(1).expect("task")).clone();
        task.status.state = TaskState::Running;
        let mut service = (**store.service(task.service_id).expect("service")).clone();
        service.spec_version += 1;
        Arc::make_mut(&mut service.spec.task)
            .container
            .registry_auth = RegistryAuth::new("new");
        assert!(is_up_to_date(&store, &task, &Arc::new(service)));
    }

    #[test]
    fn a_removed_stack_shows_only_tasks_that_have_not_ended() {
        let mut store = test_store::store();
        let of_stack = r#"{"label":["tier=front"]}"#;
        assert_eq!(found_in(&store, of_stack), Ok(vec![10, 11, 12]));
        let mut removed = (**store.service(test_store::SERVICE).expect("service")).clone();
        removed.pending_delete = true;
        let applied = store.apply(2, Timestamp::from_seconds(2), &[Change::update(removed)]);
        applied.expect("the change fits");
        assert_eq!(found_in(&store, of_stack), Ok(vec![11, 12]));
    }

    #[test]
    fn unknown_names_are_errors() {
        assert_eq!(
            found(r#"{"service":["nope"]}"#)
                .expect_err("found")
                .status(),
            404
        );
        assert_eq!(
            found(r#"{"node":["nope"]}"#).expect_err("found").status(),
            404
        );
        assert_eq!(
            found(r#"{"desired-state":["asleep"]}"#)
                .expect_err("found")
                .status(),
            400
        );
        assert_eq!(
            found(r#"{"colour":["red"]}"#).expect_err("found").message(),
            "invalid filter 'colour'"
        );
    }

    #[test]
    fn a_task_in_dockers_shape() {
        let store = test_store::store();
        let task = store.tasks().nth(1).expect("task");
        let shown = serde_json::to_value(shown(&Caller::Tcp, &store, task)).expect("json");
        assert_eq!(shown["Status"]["State"], "running");
        assert_eq!(shown["Status"]["PortStatus"], serde_json::json!({}));
        assert_eq!(shown["DesiredState"], "running");
        assert_eq!(shown["Slot"], 1);
        assert_eq!(shown["Version"]["Index"], 1);
        assert_eq!(
            shown["NetworksAttachments"][0]["Addresses"],
            serde_json::json!(["10.0.1.11/24"])
        );
        assert_eq!(
            shown["NetworksAttachments"][0]["Network"]["Spec"]["Name"],
            "net"
        );
        assert_eq!(shown["Spec"]["ContainerSpec"]["Image"], "bb:2");
    }
}
