//! Prometheus metrics at `--metrics-addr`. Metrics that dockerd also has use dockerd's names.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::{Display, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use shoal_engine::Engine;
use shoal_engine::metrics::{Action, BUCKETS_S, Metrics, Snapshot, Step};
use shoal_engine::model::EngineInfo;
use shoal_manager::ManagerHandle;
use shoal_node::Node;
use shoal_node::control::NodeControl;
use shoal_proto::object::NodeState;
use shoal_proto::task_state::TaskState;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Maximum number of clients that are served at the same time. Further clients wait.
const CLIENTS: usize = 16;

/// The parts of the daemon that have metrics.
#[derive(Clone)]
struct Sources {
    engine: Engine,
    node: Node,
}

pub(crate) async fn bind(addr: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = super::sockets::bind_tcp(addr)
        .await
        .with_context(|| format!("cannot serve metrics at {addr}"))?;
    tracing::info!(%addr, "serving metrics");
    Ok(listener)
}

/// Serves `/metrics` in the background until `shutdown` is cancelled, if there is a listener.
pub(crate) fn start(
    listener: Option<TcpListener>,
    engine: &Engine,
    node: &Node,
    shutdown: &CancellationToken,
) {
    if let Some(listener) = listener {
        let sources = Sources {
            engine: engine.clone(),
            node: node.clone(),
        };
        tokio::spawn(serve(listener, sources, shutdown.clone()));
    }
}

async fn serve(listener: TcpListener, sources: Sources, shutdown: CancellationToken) {
    let clients = Arc::new(tokio::sync::Semaphore::new(CLIENTS));
    loop {
        let Ok(permit) = Arc::clone(&clients).acquire_owned().await else {
            return;
        };
        let stream = tokio::select! {
            () = shutdown.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection from a client of the \
                        metrics");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        let sources = sources.clone();
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = connection(stream, sources) => {}
            }
            drop(permit);
        });
    }
}

async fn connection(stream: TcpStream, sources: Sources) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let sources = sources.clone();
        async move { Ok::<_, Infallible>(answer(&request, &sources).await) }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "the connection to a client of the metrics failed");
    }
}

async fn answer(request: &Request<Incoming>, sources: &Sources) -> Response<Full<Bytes>> {
    let (status, text) = match request.uri().path() {
        "/metrics" => (StatusCode::OK, render(sources).await),
        _ => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let kind = header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

async fn render(sources: &Sources) -> String {
    let engine = &sources.engine;
    let info = engine.info().await;
    let mut page = Page::default();
    actions(&mut page, engine.metrics());
    describe_engine(&mut page, &info);
    events_and_health(&mut page, engine);
    process(&mut page);
    membership(&mut page, &sources.node);
    page.0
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
    page.head(
        "swarm_manager_nodes",
        "gauge",
        "The number of nodes in each state",
    );
    for state in [
        NodeState::Disconnected,
        NodeState::Down,
        NodeState::Ready,
        NodeState::Unknown,
    ] {
        let count = store
            .nodes()
            .filter(|node| node.status.state == state)
            .count();
        page.line("swarm_manager_nodes", &[("state", state.as_str())], count);
    }
    let mut tasks = BTreeMap::from(TaskState::ALL.map(|state| (state, 0_usize)));
    for task in store.tasks() {
        *tasks.entry(task.status.state).or_default() += 1;
    }
    page.head(
        "swarm_manager_tasks_total",
        "gauge",
        "The number of tasks in each state",
    );
    for (state, count) in tasks {
        page.line(
            "swarm_manager_tasks_total",
            &[("state", state.as_str())],
            count,
        );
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
    page.head(
        "engine_daemon_container_actions_seconds",
        "histogram",
        "The number of seconds it takes to process each container action",
    );
    for action in Action::ALL {
        page.histogram(
            "engine_daemon_container_actions_seconds",
            action.as_str(),
            &counted.action(action).snapshot(),
        );
    }
    page.head(
        "shoal_container_start_step_seconds",
        "summary",
        "The number of seconds it takes to do each part of a container's start",
    );
    for step in Step::ALL {
        let seen = counted.step(step).snapshot();
        let labels = [("step", step.as_str())];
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
    page.head(
        "engine_daemon_container_states_containers",
        "gauge",
        "The count of containers in various states",
    );
    for (state, count) in [
        ("paused", info.containers_paused),
        ("running", info.containers_running),
        ("stopped", info.containers_stopped),
    ] {
        page.line(
            "engine_daemon_container_states_containers",
            &[("state", state)],
            count,
        );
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

/// Page in the Prometheus text format.
#[derive(Debug, Default)]
struct Page(String);

impl Page {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let escape = |text: &str| {
            text.replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n")
        };
        let labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
            .collect();
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }

    fn one(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.head(name, kind, help);
        self.line(name, &[], value);
    }

    fn histogram(&mut self, name: &str, action: &str, seen: &Snapshot) {
        let bucket = format!("{name}_bucket");
        for (bound, count) in BUCKETS_S.iter().zip(seen.cumulative) {
            self.line(
                &bucket,
                &[("action", action), ("le", &bound.to_string())],
                count,
            );
        }
        self.line(&bucket, &[("action", action), ("le", "+Inf")], seen.count);
        self.line(&format!("{name}_sum"), &[("action", action)], seen.sum_s);
        self.line(&format!("{name}_count"), &[("action", action)], seen.count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_format_is_prometheus() {
        let mut page = Page::default();
        page.one("a_total", "counter", "How many.", 3);
        page.line("b", &[("name", "say \"hi\"\n")], 1.5);
        let seen = Snapshot {
            cumulative: [1; BUCKETS_S.len()],
            count: 2,
            sum_s: 12.5,
        };
        page.histogram("h", "start", &seen);
        assert!(page.0.starts_with(
            "# HELP a_total How many.\n# TYPE a_total counter\na_total 3\nb{name=\"say \
             \\\"hi\\\"\\n\"} 1.5\n"
        ));
        assert!(
            page.0
                .contains("h_bucket{action=\"start\",le=\"0.005\"} 1\n")
        );
        assert!(page.0.ends_with(
            "h_bucket{action=\"start\",le=\"+Inf\"} 2\nh_sum{action=\"start\"} \
             12.5\nh_count{action=\"start\"} 2\n"
        ));
    }
}
