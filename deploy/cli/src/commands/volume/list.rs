//! The `volume ls` command.

use clap::Args;
use serde_json::json;
use shoal_api_types::{ClusterVolume, DataKind, Volume, VolumeList};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_render::human;
use shoal_render::listing::{Listing, Row, row, with_labels};
use shoal_render::order::natural;

use super::cluster;
use crate::commands::backup::to_the_second;

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "VOLUME NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Labels", "LABELS"),
        ("Links", "LINKS"),
        ("Size", "SIZE"),
    ],
    table: "{{.Driver}}\t{{.Name}}",
    quiet: "{{.Name}}",
};

const OF_CLUSTER: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "VOLUME NAME"),
        ("Kind", "KIND"),
        ("Path", "PATH"),
        ("Node", "NODE"),
        ("Size", "SIZE"),
        ("Services", "USED BY"),
        ("State", "STATE"),
        ("Copies", "COPIES"),
        ("Message", "MESSAGE"),
    ],
    table: "{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Services}}\t{{.State}}",
    quiet: "{{.Name}}",
};

const WITH_COPIES: Listing = Listing {
    table: "{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Services}}\t{{.State}}\t{{.Copies}}\t{{.Message}}",
    ..OF_CLUSTER
};

const WITH_MESSAGES: Listing = Listing {
    table: "{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Services}}\t{{.State}}\t{{.Message}}",
    ..OF_CLUSTER
};

/// List volumes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume ls --filter dangling=true
  shoal volume ls --cluster --filter node=w1")]
pub(super) struct ListArgs {
    /// List the volumes and bound paths of all nodes, with their sizes, services and states
    #[arg(long)]
    cluster: bool,
    /// With --cluster, also list the old and unfinished copies that moves have left
    #[arg(long, requires = "cluster")]
    copies: bool,
    /// Filter output (e.g., dangling=true); with --cluster by id, name, node, service, stack or state
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display volume names
    #[arg(short, long)]
    quiet: bool,
}

impl ListArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        if self.cluster {
            return self.of_cluster(context).await;
        }

        let VolumeList {
            mut volumes,
            warnings,
        } = context
            .client
            .get("/volumes")
            .filters(&Filters::parse(&self.filter)?)
            .decode()
            .await?;
        shoal_render::output::warnings(&warnings.unwrap_or_default());
        volumes.sort_by_cached_key(|volume| natural(&volume.name));
        LISTING.print(
            self.format.as_deref(),
            self.quiet,
            volumes.into_iter().map(volume_row).collect(),
        )
    }

    async fn of_cluster(self, context: &Context) -> anyhow::Result<()> {
        let request = cluster::request(context, &Filters::parse(&self.filter)?)
            .query_if("size", !self.quiet)
            .query_if("copies", self.copies);
        let mut volumes: Vec<ClusterVolume> =
            cluster::explained(context, request.decode().await).await?;
        volumes.sort_by_cached_key(|volume| (natural(&volume.name), natural(&volume.node)));

        let has_messages = volumes.iter().any(|volume| !remark(volume).is_empty());
        let listing = if volumes.iter().any(|volume| !copies(volume).is_empty()) {
            WITH_COPIES
        } else if has_messages {
            WITH_MESSAGES
        } else {
            OF_CLUSTER
        };
        let rows = volumes.iter().map(cluster_row).collect();
        listing.print(self.format.as_deref(), self.quiet, rows)
    }
}

fn volume_row(volume: Volume) -> Row {
    let row = row([
        ("Name", volume.name),
        ("Driver", volume.driver),
        ("Scope", volume.scope),
        ("Mountpoint", volume.mountpoint),
        ("Links", "N/A".to_owned()),
        ("Size", "N/A".to_owned()),
    ]);
    with_labels(row, &json!(volume.labels))
}

/// Names the last backup and the standby copies, each with its time.
fn copies(volume: &ClusterVolume) -> String {
    let backup = (!volume.backed_up_at.is_empty())
        .then(|| format!("backup {}", to_the_second(&volume.backed_up_at)));
    let standbys = volume
        .standbys
        .iter()
        .map(|one| match one.copied_at.as_str() {
            "" => format!("{} not yet", one.node),
            time => format!("{} {}", one.node, to_the_second(time)),
        });
    Vec::from_iter(backup.into_iter().chain(standbys)).join(", ")
}

/// Returns the message, after the kind of a volume that has no name of its own.
fn remark(volume: &ClusterVolume) -> String {
    let kind = match volume.kind {
        DataKind::Named => String::new(),
        DataKind::Unnamed => format!("unnamed, at {}", human::printable(&volume.path)),
        DataKind::Bind => "bound path".to_owned(),
    };
    let mut parts = vec![kind, cluster::message(volume)];
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

fn cluster_row(volume: &ClusterVolume) -> Row {
    row([
        ("ID", volume.id.clone()),
        ("Name", volume.name.clone()),
        ("Kind", volume.kind.into_str().to_owned()),
        ("Path", human::printable(&volume.path)),
        ("Node", volume.node.clone()),
        (
            "Size",
            volume
                .size_bytes
                .map_or_else(|| "N/A".to_owned(), cluster::size),
        ),
        ("Services", volume.services.join(", ")),
        ("State", volume.state.into_str().to_owned()),
        ("Copies", copies(volume)),
        ("Message", remark(volume)),
    ])
}
