//! The `node drain` command.

use std::collections::HashSet;

use clap::Args;
use shoal_api_types::{ClusterVolume, DataKind, DrainStatus, DrainedTask};
use shoal_cli_client::context::Context;
use shoal_proto::syntax::duration;
use shoal_render::exit::fail;
use shoal_render::output;

use crate::commands::service::progress::{POLL, despite_outages};
use crate::commands::tasks::data::announce_drain;
use crate::commands::volume::cluster;

/// Move all tasks and their volumes off a node, and wait until it is empty
#[derive(Debug, Default, Args)]
#[command(after_help = "Example:
  shoal node drain --deadline 5m w1
  shoal node drain --keep-volumes w1             before a reboot
  shoal node update --availability active w1     allow tasks again")]
pub(super) struct DrainArgs {
    /// Time after which the remaining tasks stop (default 10m, or the cluster's --drain-deadline); the
    /// default of 10m stops no task that waits for its volume to follow
    #[arg(long, value_name = "DURATION", value_parser = duration::with_days)]
    deadline: Option<i64>,
    /// Exit immediately instead of waiting for the tasks to move
    #[arg(short, long)]
    detach: bool,
    /// Leave volumes on the node, and stop their tasks until it is active again
    #[arg(long)]
    keep_volumes: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Node name or ID
    node: String,
}

/// A drain waits only for volumes that cannot move.
#[derive(Debug)]
pub(crate) struct Stuck(String);

impl std::fmt::Display for Stuck {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Stuck {}

/// Drains a node with its volumes, and waits until it is empty.
pub(crate) async fn completely(context: &Context, node: &str) -> anyhow::Result<()> {
    let args = DrainArgs {
        node: node.to_owned(),
        ..DrainArgs::default()
    };
    args.run(context).await
}

impl DrainArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let node = super::node(context, &self.node).await?;
        announce_drain(context, &node, self.keep_volumes).await?;
        // A node that keeps its volumes is meant to come back.
        if !self.keep_volumes {
            super::targets::announce(context, &node).await;
        }

        let path = format!("/shoal/v1/nodes/{}/drain", node.id);
        let deadline = self.deadline.map(duration::show);
        context
            .client
            .post(&path)
            .query_some("deadline", deadline)
            .query_if("keep-volumes", self.keep_volumes)
            .done()
            .await?;
        if self.detach {
            return output::line(&self.node);
        }

        let mut shown = DrainStatus::default();
        loop {
            let fetch = || context.client.get(&path).decode();
            let mut status: DrainStatus = despite_outages("the drain", fetch).await?;
            // A daemon of release 0.5 repeats the volumes as tasks.
            let volumes = HashSet::<&String>::from_iter(status.volumes.iter().map(|one| &one.id));
            status.tasks.retain(|task| !volumes.contains(&task.id));
            if !status.is_drained {
                return Err(fail(1, format!("the drain of {} was cancelled", self.node)));
            }
            if !self.quiet {
                news(&shown, &status).iter().try_for_each(output::line)?;
            }
            if status.is_stuck {
                return Err(Stuck(obstacles(&status, &self.node)).into());
            }
            if status.tasks.is_empty() && status.volumes.is_empty() {
                return output::line(format!("Node {} is drained.", self.node));
            }
            shown = status;
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Returns a line for each difference between two states of a drain.
fn news(old: &DrainStatus, new: &DrainStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(deadline) = &new.deadline
        && old.deadline != new.deadline
        && !new.tasks.is_empty()
    {
        lines.push(format!("deadline: {deadline}"));
    }

    let has_left = |task: &&DrainedTask| new.tasks.iter().all(|other| other.id != task.id);
    let left = old.tasks.iter().filter(has_left);
    lines.extend(left.map(|task| format!("{}: left the node", task.name)));
    let changed = new.tasks.iter().filter(|task| !old.tasks.contains(task));
    lines.extend(changed.map(|task| format!("{}: {}", task.name, task.message)));

    let said = HashSet::<String>::from_iter(old.volumes.iter().filter_map(step));
    lines.extend(
        new.volumes
            .iter()
            .filter_map(step)
            .filter(|line| !said.contains(line)),
    );
    lines
}

fn step(volume: &ClusterVolume) -> Option<String> {
    let line = cluster::line(volume);
    (!line.words.is_empty()).then(|| format!("{}: {}", line.label, line.words))
}

fn obstacles(status: &DrainStatus, node: &str) -> String {
    let mut text = format!("{node} is not drained, because volumes cannot move:\n");
    for volume in &status.volumes {
        let line = cluster::line(volume);
        text += &match volume.kind {
            DataKind::Named => format!("  {}: {}\n", volume.name, line.words),
            DataKind::Unnamed => format!("  {}: {}\n", line.label, line.words),
            DataKind::Bind => format!(
                "  {}: if it holds no data, mount it with :ro, or set --volume-affinity none\n",
                line.label
            ),
        };
    }
    format!(
        "{text}Remove the cause and drain again, or stop their tasks with \
         'shoal node drain --keep-volumes {node}'."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_a_volume_is_told_once() {
        let at = |message: &str| DrainStatus {
            volumes: vec![ClusterVolume {
                name: "data".to_owned(),
                message: message.to_owned(),
                ..ClusterVolume::default()
            }],
            ..DrainStatus::default()
        };
        assert_eq!(news(&at(""), &at("copying")), ["volume data: copying"]);
        assert!(news(&at("copying"), &at("copying")).is_empty());
        assert!(news(&at("copying"), &at("")).is_empty());
    }
}
