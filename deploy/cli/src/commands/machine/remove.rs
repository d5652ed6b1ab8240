//! The command `machine rm`.

use std::path::Path;

use clap::Args;
use futures::future::LocalBoxFuture;
use shoal_cli_client::Scope;
use shoal_cli_client::context::Context;
use shoal_fleet::remove::Removal;

use super::LoginFlags;
use crate::commands::node::drain::{Stuck, completely};
use crate::parse::host::HostFlags;

/// Move the tasks and volumes off machines, and take them out of the cluster
#[derive(Debug, Args)]
#[command(
    after_help = "Shoal stays installed, and no file of a machine's volumes is deleted unless it has moved. Repeat
the command to complete an interrupted run.

Example:
  shoal machine rm w2"
)]
pub(super) struct RemoveArgs {
    /// Go on although a machine has the only copy of a volume, an image or backups
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    logins: LoginFlags,
    /// Names, IDs or logins of nodes
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

impl RemoveArgs {
    pub(super) async fn run(self, host: &HostFlags, folder: &Path) -> anyhow::Result<()> {
        let cluster = host.context(folder, Scope::Cluster)?;
        let removal = Removal {
            nodes: self.nodes,
            logins: self.logins.into(),
            abandon_data: self.abandon_data,
            context: &host.context_name(folder)?,
            drain,
        };
        removal.run(cluster).await
    }
}

fn drain<'a>(
    cluster: &'a Context,
    node: &'a str,
    may_stick: bool,
) -> LocalBoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        match completely(cluster, node).await {
            Err(error) if may_stick && error.is::<Stuck>() => Ok(()),
            result => result,
        }
    })
}
