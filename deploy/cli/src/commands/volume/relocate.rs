//! The `volume move` command. The managers do the work, so the end of this command stops nothing.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use clap::Args;
use shoal_api_types::{ClusterVolume, VolumeState};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_render::exit::{INTERRUPTED, fail};
use shoal_render::output;
use shoal_render::screen::{Line, Screen};

use super::cluster::{self, explained, sized};
use crate::commands::service::progress::{POLL, despite_outages};

/// Move a volume to another node, together with the services that use it
#[derive(Debug, Args)]
#[command(
    after_help = "The data is copied while the tasks run. They stop only for the last changes.

Example:
  shoal volume move data w2
  shoal volume move --cancel data"
)]
pub(super) struct MoveArgs {
    /// End a move, and leave the volume on its node
    #[arg(long, conflicts_with = "node")]
    cancel: bool,
    /// Exit immediately instead of waiting for the move
    #[arg(short, long)]
    detach: bool,
    /// Present node of the volume, if several nodes have one of this name
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Volume name
    volume: String,
    /// Name or ID of the new node
    #[arg(required_unless_present = "cancel")]
    node: Option<String>,
}

impl MoveArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let name = &self.volume;
        let post = |verb| {
            context
                .client
                .post(cluster::path(name) + verb)
                .query_some("node", self.from.as_ref())
        };
        let Some(node) = &self.node else {
            explained(context, post("/cancel").done().await).await?;
            return output::line(format!("Volume {name} stays on its node."));
        };

        let target = context.node(node).await?;
        let answer = post("/move").query("to", &target.id).decode().await;
        let group: Vec<ClusterVolume> = explained(context, answer).await?;
        if !self.quiet && group.iter().any(|volume| volume.node_id != target.id) {
            output::line(announcement(&group, node))?;
        }
        if self.detach {
            return Ok(());
        }

        tokio::select! {
            result = self.follow(context, &group, &target.id) => result?,
            _ = tokio::signal::ctrl_c() => {
                let cure = format!("'shoal volume move --cancel {name}' ends it");
                return Err(fail(INTERRUPTED, format!("the move goes on: {cure}")));
            }
        }
        output::line(format!("Volume {name} is on {node}."))
    }

    async fn follow(
        &self,
        context: &Context,
        group: &[ClusterVolume],
        target: &str,
    ) -> anyhow::Result<()> {
        let mut filters = Filters::default();
        for volume in group {
            filters.add("id", &volume.id);
        }

        let mut screen = Screen::new(self.quiet);
        loop {
            let fetch = || cluster::request(context, &filters).decode();
            let volumes: Vec<ClusterVolume> = despite_outages("the move", fetch).await?;
            ensure!(
                volumes.len() == group.len(),
                "a volume was removed during the move"
            );

            let lines = remaining(&volumes, target)?;
            if lines.is_empty() {
                return Ok(());
            }
            screen.show(&lines);
            tokio::time::sleep(POLL / 4).await;
        }
    }
}

fn announcement(group: &[ClusterVolume], target: &str) -> String {
    let volumes = Vec::from_iter(group.iter().map(sized)).join(", ");
    let source = group.first().map_or("", |volume| &volume.node);
    let services = BTreeSet::from_iter(group.iter().flat_map(|volume| volume.services.clone()));

    let mut text = format!("Moving {volumes} from {source} to {target}");
    if !services.is_empty() {
        text += &format!(", with {}", Vec::from_iter(services).join(", "));
    }
    text + "."
}

/// Returns a line for each volume and task that has yet to arrive on the node with the id `target`. Fails if one will not.
fn remaining(group: &[ClusterVolume], target: &str) -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for volume in group {
        let ClusterVolume { name, node, .. } = volume;
        match &volume.moving {
            Some(moving) if moving.node_id == target => lines.push(cluster::line(volume)),
            Some(moving) => bail!("volume {name} now moves to {} instead", moving.node),
            None if volume.node_id == target => add_arrival(volume, &mut lines)?,
            None if volume.move_error.is_empty() => {
                bail!("the move was cancelled, and volume {name} is on {node}")
            }
            None => bail!("volume {name} stays on {node}: {}", volume.move_error),
        }
    }
    Ok(lines)
}

fn add_arrival(volume: &ClusterVolume, lines: &mut Vec<Line>) -> anyhow::Result<()> {
    let arrived = format!("volume {} is on {}", volume.name, volume.node);
    ensure!(
        volume.state != VolumeState::Unavailable,
        "{arrived}, but unavailable: {}",
        volume.message
    );
    if !volume.is_confirmed {
        lines.push(Line {
            words: format!("opening on {}", volume.node),
            ..cluster::line(volume)
        });
    }

    for task in &volume.awaited_tasks {
        ensure!(
            !task.has_failed,
            "{arrived}, but {} fails there: {}",
            task.name,
            task.message
        );
        if lines.iter().all(|line| line.label != task.name) {
            lines.push(Line {
                label: task.name.clone(),
                words: task.message.clone(),
                bar: None,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn volume(members: Value) -> ClusterVolume {
        serde_json::from_value(members).unwrap()
    }

    fn awaited(members: Value) -> Result<usize, String> {
        let lines = remaining(&[volume(members)], "b");
        Ok(lines.map_err(|error| error.to_string())?.len())
    }

    #[test]
    fn a_move_ends_when_the_target_has_the_data_and_the_tasks() {
        assert_eq!(awaited(json!({"Move": {"NodeID": "b"}})), Ok(1));
        assert_eq!(awaited(json!({"NodeID": "b"})), Ok(1));
        let starting = json!({"NodeID": "b", "IsConfirmed": true, "AwaitedTasks": [{}]});
        assert_eq!(awaited(starting), Ok(1));
        assert_eq!(awaited(json!({"NodeID": "b", "IsConfirmed": true})), Ok(0));
    }

    #[test]
    fn each_other_end_is_an_error_with_its_reason() {
        let failed = json!({"HasFailed": true, "Message": "exit 3"});
        for (members, reason) in [
            (json!({"NodeID": "a"}), "cancelled"),
            (json!({"NodeID": "a", "MoveError": "no space"}), "no space"),
            (json!({"Move": {"NodeID": "c", "Node": "w3"}}), "w3 instead"),
            (
                json!({"NodeID": "b", "State": "unavailable"}),
                "unavailable",
            ),
            (json!({"NodeID": "b", "AwaitedTasks": [failed]}), "exit 3"),
        ] {
            assert!(awaited(members).unwrap_err().contains(reason), "{reason}");
        }
    }

    #[test]
    fn the_whole_group_is_named() {
        let group = [
            json!({"Name": "data", "Node": "w1", "SizeBytes": 2000, "Services": ["db"]}),
            json!({"Name": "logs", "Services": ["backup", "db"]}),
        ];
        assert_eq!(
            announcement(&group.map(volume), "w2"),
            "Moving volume data (2kB), volume logs from w1 to w2, with backup, db."
        );
    }
}
