//! The `node drain` command.

use clap::Args;
use shoal_api_types::{DrainStatus, DrainedTask};
use shoal_proto::duration;

use crate::context::Context;
use crate::exit::fail;
use crate::output;
use crate::service::progress::POLL;
use crate::tasks::data::warn_of_drain;

/// Move all tasks off a node, and wait until it is empty
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node drain --deadline 5m w1
  shoal node update --availability active w1     allow tasks again")]
pub(super) struct DrainArgs {
    /// Time after which the remaining tasks stop (default 10m, or the cluster's --drain-deadline)
    #[arg(long, value_name = "DURATION", value_parser = duration::nanoseconds)]
    deadline: Option<i64>,
    /// Exit immediately instead of waiting for the tasks to move
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Node name or ID
    node: String,
}

impl DrainArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let node = super::node(context, &self.node).await?;
        warn_of_drain(context, &node).await?;
        let path = format!("/shoal/v1/nodes/{}/drain", node.id);
        let deadline = self.deadline.map(duration::show);
        context
            .client
            .post(&path)
            .query_some("deadline", deadline)
            .done()
            .await?;
        if self.detach {
            return output::line(&self.node);
        }

        let mut shown = DrainStatus::default();
        loop {
            let status: DrainStatus = context.client.get(&path).decode().await?;
            if !status.is_drained {
                return Err(fail(1, format!("the drain of {} was cancelled", self.node)));
            }
            if !self.quiet {
                news(&shown, &status).iter().try_for_each(output::line)?;
            }
            if status.tasks.is_empty() {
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
    lines
}
