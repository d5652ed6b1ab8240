//! The `swarm reconnect` command.

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_fleet::daemon::reconnect;
use shoal_render::output;

/// Tell this node the new address of its manager
#[derive(Debug, Args)]
#[command(
    after_help = "Run it on a worker that has lost its manager. The node keeps its identity, and needs no token.

Example:
  shoal swarm reconnect 192.0.2.7"
)]
pub(super) struct ReconnectArgs {
    /// Address of a manager (default port 2377)
    #[arg(value_name = "HOST[:PORT]")]
    remote: String,
}

impl ReconnectArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        reconnect(&context.client, vec![self.remote]).await?;
        output::line("This node is connected to its cluster.")
    }
}
