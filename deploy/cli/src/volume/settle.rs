//! The commands `volume use` and `volume forget`, with which a user decides about data.

use clap::Args;
use shoal_api_types::ClusterVolume;

use super::cluster::{explained, path, sized};
use crate::context::Context;
use crate::exit::fail;
use crate::{confirm, output};

/// Choose the node whose volume of a name has the right data
#[derive(Debug, Args)]
#[command(
    after_help = "Nothing is copied or deleted. Tasks start again on the chosen node.

Example:
  shoal volume ls --cluster --filter name=data
  shoal volume use data w1"
)]
pub(super) struct UseArgs {
    /// Volume name
    volume: String,
    /// Node name or ID
    node: String,
}

impl UseArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let Self { volume, node } = self;
        let request = context.client.post(path(&volume) + "/use");
        explained(context, request.query("node", &node).done().await).await?;
        output::line(format!("Services now use the volume {volume} on {node}."))
    }
}

/// Give the data of a volume up, so that its services go on without it
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume forget data w1")]
pub(super) struct ForgetArgs {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Volume name
    volume: String,
    /// Node of the volume, if several nodes have one of this name; it may have been removed
    node: Option<String>,
}

impl ForgetArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = path(&self.volume);
        let request = context.client.get(&path).query_some("node", self.node);
        let volume: ClusterVolume = explained(context, request.decode().await).await?;
        if !self.force && !confirm(&loss(&volume))? {
            return Err(fail(1, "nothing was forgotten: answer y, or add --force"));
        }

        let request = context.client.post(path + "/forget");
        request.query("node", &volume.node_id).done().await?;
        output::line(format!(
            "Forgot the volume {} on {}.",
            volume.name, volume.node
        ))
    }
}

fn loss(volume: &ClusterVolume) -> String {
    let mut text = format!(
        "This gives up the data in the volume {} on {}.\n",
        sized(volume),
        volume.node
    );
    if !volume.services.is_empty() {
        let services = volume.services.join(", ");
        text +=
            &format!("Tasks of {services} go on without it, and may start with an empty volume.\n");
    }
    text + "The files stay on the node, but prunes no longer spare them."
}
