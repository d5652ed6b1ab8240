//! The `node stats` command.

use clap::Args;
use futures::future::try_join_all;
use shoal_api_types::NodeUsage;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::human::binary_size;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::order::natural;
use shoal_render::refresh::RefreshFlags;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Hostname", "HOSTNAME"),
        ("Tasks", "TASKS"),
        ("CPUUsed", "CPU USED"),
        ("CPUReserved", "RESERVED"),
        ("CPUTotal", "TOTAL"),
        ("MemUsed", "MEM USED"),
        ("MemReserved", "RESERVED"),
        ("MemTotal", "TOTAL"),
        ("DiskUsed", "DISK USED"),
        ("DiskTotal", "TOTAL"),
    ],
    table: "{{.Hostname}}\t{{.Tasks}}\t{{.CPUUsed}} / {{.CPUReserved}} / {{.CPUTotal}}\t\
        {{.MemUsed}} / {{.MemReserved}} / {{.MemTotal}}\t{{.DiskUsed}} / {{.DiskTotal}}",
    quiet: "{{.ID}}",
};

/// Display a live stream of the use of nodes beside the reservations of their tasks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node stats --no-stream")]
pub(super) struct StatsArgs {
    #[command(flatten)]
    refresh: RefreshFlags,
    /// Node names or IDs, or "self" (default: all)
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

impl StatsArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.refresh.show(&LISTING, || self.sample(context)).await
    }

    async fn sample(&self, context: &Context) -> anyhow::Result<(Vec<Row>, Vec<String>)> {
        let mut nodes: Vec<NodeUsage> = match self.nodes.is_empty() {
            true => context.client.get("/shoal/v1/usage/nodes").decode().await?,
            false => try_join_all(self.nodes.iter().map(|name| usage(context, name))).await?,
        };
        nodes.sort_by_cached_key(|node| natural(&node.hostname));

        let rows = nodes.iter().map(usage_row).collect();
        let errors = nodes.into_iter().map(|node| node.error);
        Ok((rows, errors.filter(|error| !error.is_empty()).collect()))
    }
}

async fn usage(context: &Context, name: &str) -> anyhow::Result<NodeUsage> {
    let node = super::reference(context, name).await?;
    let path = format!("/shoal/v1/nodes/{}/usage", escape(&node));
    context.client.get(path).decode().await
}

fn usage_row(node: &NodeUsage) -> Row {
    let unknown = || "--".to_owned();
    let cores = |count: f64| format!("{count:.2}");
    let disk_total = node.disk_bytes.used.and(Some(node.disk_bytes.total));
    row([
        ("ID", node.id.clone()),
        ("Hostname", node.hostname.clone()),
        ("Tasks", node.tasks.to_string()),
        ("CPUUsed", node.cpus.used.map_or_else(unknown, cores)),
        ("CPUReserved", cores(node.cpus.reserved)),
        ("CPUTotal", node.cpus.total.to_string()),
        (
            "MemUsed",
            node.memory_bytes.used.map_or_else(unknown, binary_size),
        ),
        ("MemReserved", binary_size(node.memory_bytes.reserved)),
        ("MemTotal", binary_size(node.memory_bytes.total)),
        (
            "DiskUsed",
            node.disk_bytes.used.map_or_else(unknown, binary_size),
        ),
        ("DiskTotal", disk_total.map_or_else(unknown, binary_size)),
    ])
}
