//! The metrics of the engine, the process and the membership, under dockerd's names.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use shoal_engine::Engine;
use shoal_engine::metrics::{Action, Metrics, Step};
use shoal_engine::model::EngineInfo;
use shoal_manager::ManagerHandle;
use shoal_node::Node;
use shoal_node::control::NodeControl;
use shoal_proto::object::{NodeState, TaskState};
use strum::IntoEnumIterator;

use super::page::Page;

pub(super) async fn add(page: &mut Page, engine: &Engine, node: &Node) {
    actions(page, engine.metrics());
    describe_engine(page, &engine.info().await);
    events_and_health(page, engine);
    process(page);
    membership(page, node);
}

/// Adds the node's role in its cluster, and what a manager knows of the cluster.
fn membership(page: &mut Page, node: &Node) {
    let manager = node.running_manager();
    page.one(
        "swarm_node_manager",
        "gauge",
        "Whether this node is a manager",
        u8::from(manager.is_some()),
    );
    if let Some(id) = node.status().node_id {
        page.head("swarm_node_info", "gauge", "The id of this node");
        page.line("swarm_node_info", &[("node_id", &id.to_string())], 1);
    }
    let leads = manager.as_ref().is_some_and(ManagerHandle::is_leader);
    page.one(
        "swarm_manager_leader",
        "gauge",
        "Whether this node is the leader",
        u8::from(leads),
    );
    if let Some(manager) = manager {
        cluster(page, &manager);
    }
}

fn cluster(page: &mut Page, manager: &ManagerHandle) {
    let store = manager.local();
    let states = [
        NodeState::Disconnected,
        NodeState::Down,
        NodeState::Ready,
        NodeState::Unknown,
    ];
    let counts = states.map(|state| {
        let nodes = store.nodes().filter(|node| node.status.state == state);
        (vec![("state", state.into_str().to_owned())], nodes.count())
    });
    let help = "The number of nodes in each state";
    page.family("swarm_manager_nodes", help, counts);
    let mut tasks = BTreeMap::from_iter(TaskState::iter().map(|state| (state, 0)));
    for (_, state, count) in store.task_counts() {
        *tasks.entry(state).or_default() += count;
    }
    let name = "swarm_manager_tasks_total";
    page.head(name, "gauge", "The number of tasks in each state");
    for (state, count) in tasks {
        page.line(name, &[("state", state.into_str())], count);
    }
    for (kind, count) in [
        ("configs", store.configs().len()),
        ("networks", store.networks().len()),
        ("secrets", store.secrets().len()),
        ("services", store.services().len()),
    ] {
        let help = format!("The number of {kind} in the cluster");
        page.one(
            &format!("swarm_manager_{kind}_total"),
            "gauge",
            &help,
            count,
        );
    }
}

/// Adds the durations of container actions and of the steps of a container's start.
fn actions(page: &mut Page, counted: &Metrics) {
    let name = "engine_daemon_container_actions_seconds";
    page.head(
        name,
        "histogram",
        "The number of seconds it takes to process each container action",
    );
    for action in Action::iter() {
        page.histogram(name, action.into_str(), &counted.action(action).snapshot());
    }
    page.head(
        "shoal_container_start_step_seconds",
        "summary",
        "The number of seconds it takes to do each part of a container's start",
    );
    for step in Step::iter() {
        let seen = counted.step(step).snapshot();
        let labels = [("step", step.into_str())];
        page.line(
            "shoal_container_start_step_seconds_sum",
            &labels,
            seen.sum_s,
        );
        page.line(
            "shoal_container_start_step_seconds_count",
            &labels,
            seen.count,
        );
    }
}

/// Adds the numbers of containers and the properties of the host.
fn describe_engine(page: &mut Page, info: &EngineInfo) {
    let name = "engine_daemon_container_states_containers";
    page.head(name, "gauge", "The count of containers in various states");
    for (state, count) in [
        ("paused", info.containers_paused),
        ("running", info.containers_running),
        ("stopped", info.containers_stopped),
    ] {
        page.line(name, &[("state", state)], count);
    }
    page.one(
        "engine_daemon_engine_cpus_cpus",
        "gauge",
        "The number of cpus that the host system of the engine has",
        info.ncpu,
    );
    page.head(
        "engine_daemon_engine_info",
        "gauge",
        "The information related to the engine and the OS it is running on",
    );
    let labels = [
        ("architecture", info.architecture.as_str()),
        ("commit", ""),
        ("daemon_id", &info.id),
        ("graphdriver", &info.driver),
        ("kernel", &info.kernel_version),
        ("os", &info.operating_system),
        ("os_type", &info.os_type),
        ("os_version", &info.os_version),
        ("version", &info.server_version),
    ];
    page.line("engine_daemon_engine_info", &labels, 1);
    page.one(
        "engine_daemon_engine_memory_bytes",
        "gauge",
        "The number of bytes of memory that the host system of the engine has",
        info.mem_total,
    );
}

fn events_and_health(page: &mut Page, engine: &Engine) {
    page.one(
        "engine_daemon_events_subscribers_total",
        "gauge",
        "The number of current subscribers to events",
        engine.events().listeners(),
    );
    page.one(
        "engine_daemon_events_total",
        "counter",
        "The number of events logged",
        engine.events().published(),
    );
    let counted = engine.metrics();
    let checks = counted.health_checks.load(Ordering::Relaxed);
    let failed = counted.health_checks_failed.load(Ordering::Relaxed);
    page.one(
        "engine_daemon_health_checks_failed_total",
        "counter",
        "The total number of failed health checks",
        failed,
    );
    page.one(
        "engine_daemon_health_checks_total",
        "counter",
        "The total number of health checks",
        checks,
    );
}

/// Adds the metrics that Prometheus client libraries report about their own process.
fn process(page: &mut Page) {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The process name may contain spaces, so only the fields after the name are read. The first
    // one is field 3, the state.
    let fields: Vec<f64> = stat
        .rsplit_once(") ")
        .map(|(_, rest)| {
            rest.split(' ')
                .map(|field| field.trim().parse().unwrap_or(0.0))
                .collect()
        })
        .unwrap_or_default();
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or(0.0);
    #[expect(clippy::cast_precision_loss, reason = "small numbers")]
    let (tick, page_size) = (
        rustix::param::clock_ticks_per_second() as f64,
        rustix::param::page_size() as f64,
    );
    let boot = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let boot: f64 = boot
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.parse().ok())
        .unwrap_or(0.0);
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX);
    page.one(
        "process_cpu_seconds_total",
        "counter",
        "Total user and system CPU time spent in seconds.",
        (field(14) + field(15)) / tick,
    );
    page.one(
        "process_max_fds",
        "gauge",
        "Maximum number of open file descriptors.",
        limit,
    );
    page.one(
        "process_open_fds",
        "gauge",
        "Number of open file descriptors.",
        files,
    );
    page.one(
        "process_resident_memory_bytes",
        "gauge",
        "Resident memory size in bytes.",
        field(24) * page_size,
    );
    page.one(
        "process_start_time_seconds",
        "gauge",
        "Start time of the process since unix epoch in seconds.",
        boot + field(22) / tick,
    );
    page.one("process_threads", "gauge", "Number of threads.", field(20));
    page.one(
        "process_virtual_memory_bytes",
        "gauge",
        "Virtual memory size in bytes.",
        field(23),
    );
}
