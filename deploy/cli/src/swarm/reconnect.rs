//! The `swarm reconnect` command.

use clap::Args;
use serde_json::json;
use shoal_api_types::ReconnectBody;

use crate::client::Client;
use crate::context::Context;
use crate::output;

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
        request(&context.client, vec![self.remote]).await?;
        output::line("This node is connected to its cluster.")
    }
}

/// Gives a daemon the addresses of managers, and waits until it has a session.
pub(crate) async fn request(client: &Client, remote_addrs: Vec<String>) -> anyhow::Result<()> {
    let body = json!(ReconnectBody { remote_addrs });
    client.post("/shoal/v1/reconnect").body(body).done().await
}
