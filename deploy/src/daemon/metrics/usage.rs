//! The metrics of this node's machine and of its tasks.

use std::net::IpAddr;

use shoal_engine::Engine;
use shoal_engine::model::NetworkStats;
use shoal_engine::usage::{HostUsage, RunningTask, Usage};
use shoal_node::address;
use shoal_proto::error::Failure;

use super::page::{Labels, Metric, Page};

const TASK: &[Metric<Usage>] = &[
    ("shoal_task_cpu_seconds_total", "Processor time", |task| {
        task.cpu.as_secs_f64()
    }),
    (
        "shoal_task_cpu_periods_total",
        "Periods of the CPU limit in which the task ran",
        |task| task.cpu_periods as f64,
    ),
    (
        "shoal_task_cpu_throttled_periods_total",
        "Periods in which the task reached its CPU limit",
        |task| task.throttled_periods as f64,
    ),
    (
        "shoal_task_cpu_throttled_seconds_total",
        "Time for which the CPU limit stopped the task",
        |task| task.throttled.as_secs_f64(),
    ),
    (
        "shoal_task_memory_bytes",
        "Memory without the inactive page cache",
        |task| task.memory_bytes as f64,
    ),
    (
        "shoal_task_memory_limit_bytes",
        "Memory limit, or else the memory of the node",
        |task| task.memory_limit_bytes as f64,
    ),
    ("shoal_task_processes", "Processes and threads", |task| {
        task.processes as f64
    }),
    (
        "shoal_task_network_receive_bytes_total",
        "Bytes received on all networks",
        |task| task.received_bytes as f64,
    ),
    (
        "shoal_task_network_transmit_bytes_total",
        "Bytes sent on all networks",
        |task| task.sent_bytes as f64,
    ),
    (
        "shoal_task_disk_read_bytes_total",
        "Bytes read from block devices",
        |task| task.read_bytes as f64,
    ),
    (
        "shoal_task_disk_written_bytes_total",
        "Bytes written to block devices",
        |task| task.written_bytes as f64,
    ),
];

const HOST: &[Metric<HostUsage>] = &[
    (
        "shoal_node_cpu_seconds_total",
        "Processor time of all programs",
        |host| host.cpu.as_secs_f64(),
    ),
    (
        "shoal_node_memory_used_bytes",
        "Memory that is not available to new programs",
        |host| host.memory_bytes as f64,
    ),
    (
        "shoal_node_disk_used_bytes",
        "Used space on the file system of the data root",
        |host| host.disk_bytes as f64,
    ),
    (
        "shoal_node_disk_size_bytes",
        "Used and available space on the file system of the data root",
        |host| host.disk_size_bytes as f64,
    ),
];

const LINK: &[Metric<NetworkStats>] = &[
    (
        "shoal_node_network_receive_bytes_total",
        "Bytes received on the interface with the node's address",
        |link| link.rx_bytes as f64,
    ),
    (
        "shoal_node_network_transmit_bytes_total",
        "Bytes sent on the interface with the node's address",
        |link| link.tx_bytes as f64,
    ),
];

pub(super) async fn add(page: &mut Page, engine: &Engine, node_addr: Option<IpAddr>) {
    let tasks = engine.task_usage().await.into_iter();
    let tasks: Vec<_> = tasks.map(|(task, usage)| (labels(task), usage)).collect();
    page.table(TASK, &tasks);

    if let Err(failure) = add_host(page, engine, node_addr).await {
        tracing::debug!(error = failure.message, "the metrics lack the machine");
    }
}

fn labels(task: RunningTask) -> Labels {
    vec![
        ("stack", task.stack),
        ("service", task.service_name),
        ("slot", task.slot),
        ("task_id", task.task.to_string()),
    ]
}

async fn add_host(
    page: &mut Page,
    engine: &Engine,
    node_addr: Option<IpAddr>,
) -> Result<(), Failure> {
    let mut host = engine.host_usage().await?;
    let mut counters = std::mem::take(&mut host.interfaces);
    page.table(HOST, &[(Labels::new(), host)]);

    let interfaces = tokio::task::spawn_blocking(address::interfaces).await;
    let links: Vec<_> = interfaces
        .map_err(|error| Failure::internal(&error))??
        .into_iter()
        .filter(|(_, addrs)| node_addr.is_some_and(|own| addrs.contains(&own)))
        .filter_map(|(name, _)| counters.remove_entry(&name))
        .map(|(name, link)| (vec![("interface", name)], link))
        .collect();
    page.table(LINK, &links);
    Ok(())
}
