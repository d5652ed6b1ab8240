//! The `service rebalance` command.

use clap::Args;
use shoal_api_types::RebalanceStatus;
use shoal_cli_client::context::Context;
use shoal_render::exit::fail;
use shoal_render::output;

use super::progress::POLL;
use super::steer::path;

/// Move the fewest tasks that spread a service evenly over its nodes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service rebalance web")]
pub(super) struct RebalanceArgs {
    /// Exit immediately instead of waiting for the tasks to move
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Service name or ID
    service: String,
}

impl RebalanceArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = path(&self.service, "rebalance");
        context.client.post(&path).done().await?;
        output::line(&self.service)?;
        if self.detach {
            return Ok(());
        }

        let mut shown = String::new();
        loop {
            let status: RebalanceStatus = context.client.get(&path).decode().await?;
            if !status.error.is_empty() {
                return Err(fail(1, format!("rebalancing stopped: {}", status.error)));
            }
            let line = summary(&status);
            if line != shown && !self.quiet {
                output::line(&line)?;
            }
            if !status.is_running {
                return Ok(());
            }
            shown = line;
            tokio::time::sleep(POLL).await;
        }
    }
}

fn summary(status: &RebalanceStatus) -> String {
    let state = if status.is_running {
        "rebalancing"
    } else {
        "rebalanced"
    };
    match status.moved_tasks {
        1 => format!("{state}: 1 task moved"),
        count => format!("{state}: {count} tasks moved"),
    }
}
