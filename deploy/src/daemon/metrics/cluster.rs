//! The metrics of services and nodes that the leader takes from the store.

use std::collections::BTreeMap;

use shoal_manager::MemberStatus;
use shoal_manager_core::report::health::TaskCounts;
use shoal_manager_core::report::metrics::has_job_failed;
use shoal_manager_core::store::{NodeUsage, Store};
use shoal_proto::id::NodeId;
use shoal_proto::object::rollout::Hold;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Node, NodeDescription, Service, Slot, TaskState};
use shoal_proto::spec::Availability;

use super::page::{Labels, Metric, Page};
use super::restarts::Restarts;

const REPLICAS: &[Metric<(u64, u64)>] = &[
    (
        "shoal_service_replicas_desired",
        "Tasks that should run",
        |(desired, _)| *desired as f64,
    ),
    (
        "shoal_service_replicas_running",
        "Tasks that run",
        |(_, running)| *running as f64,
    ),
];

const RESERVED: &[Metric<NodeUsage>] = &[
    (
        "shoal_node_tasks",
        "Tasks that should run on the node",
        |node| node.active.into(),
    ),
    (
        "shoal_node_cpus_reserved",
        "Processors that tasks have reserved",
        |node| node.nano_cpus as f64 / 1e9,
    ),
    (
        "shoal_node_memory_reserved_bytes",
        "Memory that tasks have reserved",
        |node| node.memory_bytes as f64,
    ),
];

pub(super) fn add(page: &mut Page, store: &Store, members: &[MemberStatus], restarts: &Restarts) {
    super::backups::add(page, store);
    let services = store.services().filter(|service| !service.pending_delete);
    let services: Vec<&Service> = services.map(AsRef::as_ref).collect();
    add_services(page, store, &services);
    add_restarts(page, store, &services, restarts);
    add_nodes(page, store);

    let managers = |holds: fn(&MemberStatus) -> bool| {
        members
            .iter()
            .map(move |one| (node_labels(store, one.node_id), u8::from(holds(one))))
    };
    page.family(
        "shoal_manager_reachable",
        "Whether the manager answers the leader",
        managers(|one| one.reachable),
    );
    page.family(
        "shoal_manager_diverged",
        "Whether the manager has another state than the leader",
        managers(|one| one.diverged),
    );
}

fn add_services(page: &mut Page, store: &Store, services: &[&Service]) {
    let mut replicas = Vec::new();
    let mut updates = Vec::new();
    let mut jobs = Vec::new();
    for service in services {
        if service.spec.mode.is_job() {
            jobs.push((labels(service), u8::from(has_job_failed(store, service))));
            continue;
        }

        let tasks = TaskCounts::of(store, service);
        replicas.push((labels(service), (tasks.desired, tasks.running)));
        updates.push((labels_with(service, "state", update_state(service)), 1));
    }

    page.table(REPLICAS, &replicas);
    page.family(
        "shoal_service_update_state",
        "The state of the last update",
        updates,
    );
    page.family(
        "shoal_job_failed",
        "Whether a run has failed or keeps failing, and none has completed since",
        jobs,
    );
}

/// A pause on purpose has its own name, so that only failures raise alerts.
fn update_state(service: &Service) -> &'static str {
    let Some(status) = &service.update_status else {
        return "none";
    };
    match status.hold {
        Some(Hold::Canary) => "canary",
        Some(Hold::User) => "held",
        None => status.state.into_str(),
    }
}

fn add_restarts(page: &mut Page, store: &Store, services: &[&Service], restarts: &Restarts) {
    let mut totals = Vec::new();
    let mut slots = BTreeMap::new();
    for service in services {
        for (reason, count) in restarts.of(service.id) {
            totals.push((labels_with(service, "reason", reason), count));
        }

        let wanted = store
            .notable_tasks(service.id)
            .filter(|task| task.desired_state <= TaskState::Running);
        for task in wanted.filter(|task| task.restart.attempts > 0) {
            let slot = match task.slot() {
                Slot::Numbered(number) => number.to_string(),
                Slot::OnNode(node) => node.to_string(),
            };
            slots.insert(labels_with(service, "slot", &slot), task.restart.attempts);
        }
    }

    page.family(
        "shoal_service_restarts_total",
        "Tasks that ended by themselves and are replaced",
        totals,
    );
    page.family(
        "shoal_task_restarts",
        "Restarts of the slot in the window of its restart policy",
        slots,
    );
}

fn add_nodes(page: &mut Page, store: &Store) {
    let states: &[Metric<&Node>] = &[
        (
            "shoal_node_ready",
            "Whether the node sends heartbeats",
            |node| node.status.is_responsive().into(),
        ),
        (
            "shoal_node_active",
            "Whether the node is neither paused nor drained",
            |node| (node.spec.availability == Availability::Active).into(),
        ),
    ];
    let sizes: &[Metric<&NodeDescription>] = &[
        ("shoal_node_cpus", "Processors", |node| {
            node.resources.nano_cpus as f64 / 1e9
        }),
        ("shoal_node_memory_size_bytes", "Memory", |node| {
            node.resources.memory_bytes as f64
        }),
        (
            "shoal_node_disk_pressure",
            "Whether the disk is too full for new tasks",
            |node| node.has_disk_pressure.into(),
        ),
    ];
    let reserved = |node: &Node| {
        store
            .node_usage(node.id)
            .map(|usage| NodeUsage::clone(usage))
    };

    page.table(states, &of_nodes(store, Some));
    page.table(sizes, &of_nodes(store, |node| node.description.as_ref()));
    page.table(
        RESERVED,
        &of_nodes(store, |node| Some(reserved(node).unwrap_or_default())),
    );
}

fn of_nodes<'a, T>(store: &'a Store, part: impl Fn(&'a Node) -> Option<T>) -> Vec<(Labels, T)> {
    store
        .nodes()
        .filter_map(|node| Some((node_labels(store, node.id), part(node)?)))
        .collect()
}

pub(super) fn node_labels(store: &Store, node: NodeId) -> Labels {
    vec![
        ("node", store.node_name(node)),
        ("node_id", node.to_string()),
    ]
}

pub(super) fn labels(service: &Service) -> Labels {
    let stack = service.spec.labels.get(NAMESPACE_LABEL);
    vec![
        ("stack", stack.cloned().unwrap_or_default()),
        ("service", service.spec.name.clone()),
    ]
}

pub(super) fn labels_with(service: &Service, name: &'static str, value: &str) -> Labels {
    let mut labels = labels(service);
    labels.push((name, value.to_owned()));
    labels
}
