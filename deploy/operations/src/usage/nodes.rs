//! The use of nodes beside their reservations, for `node stats`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_api_types::NodeUsage;
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use tokio::time::Instant;

use crate::remote;

/// Time over which the use of the processors is measured.
const PERIOD: Duration = Duration::from_millis(500);

/// The answer of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measured {
    cpus: f64,
    memory_bytes: u64,
    disk_bytes: u64,
    disk_size_bytes: u64,
}

pub async fn measure(engine: &Engine) -> Result<Measured, Failure> {
    let before = engine.host_usage().await?;
    let began = Instant::now();
    tokio::time::sleep(PERIOD).await;
    let after = engine.host_usage().await?;

    Ok(Measured {
        cpus: after
            .cpu
            .saturating_sub(before.cpu)
            .div_duration_f64(began.elapsed()),
        memory_bytes: after.memory_bytes,
        disk_bytes: after.disk_bytes,
        disk_size_bytes: after.disk_size_bytes,
    })
}

/// Asks the nodes. The answers are sorted by node.
pub async fn collect(manager: &ManagerHandle, store: &Store, nodes: Vec<NodeId>) -> Vec<NodeUsage> {
    let answers = remote::from_each(manager, nodes, "/usage").await;
    let row = |(node, answer)| shown(store, node, answer);
    answers.into_iter().map(row).collect()
}

fn shown(store: &Store, id: NodeId, answer: Result<Measured, Failure>) -> NodeUsage {
    let mut usage = NodeUsage {
        id: id.to_string(),
        hostname: store.node_name(id),
        ..NodeUsage::default()
    };
    if let Some(description) = store.node(id).and_then(|node| node.description.as_ref()) {
        usage.cpus.total = description.resources.nano_cpus as f64 / 1e9;
        usage.memory_bytes.total = description.resources.memory_bytes;
    }
    if let Some(reserved) = store.node_usage(id) {
        usage.tasks = reserved.active;
        usage.cpus.reserved = reserved.nano_cpus as f64 / 1e9;
        usage.memory_bytes.reserved = reserved.memory_bytes;
    }

    match answer {
        Ok(measured) => {
            // The kernel counts in ticks, so a short sample of a busy machine can exceed its processors.
            usage.cpus.used = Some(measured.cpus.min(usage.cpus.total));
            usage.memory_bytes.used = Some(measured.memory_bytes.cast_signed());
            usage.disk_bytes.used = Some(measured.disk_bytes.cast_signed());
            usage.disk_bytes.total = measured.disk_size_bytes.cast_signed();
        }
        Err(error) => usage.error = error.message,
    }
    usage
}
