//! The commands `volume use`, `volume promote` and `volume forget`, with which a user decides about data.

use anyhow::bail;
use clap::Args;
use shoal_api_types::{ClusterVolume, DataKind, Promotion};
use shoal_cli_client::context::Context;
use shoal_render::prompt::confirm;
use shoal_render::{human, output};

use super::cluster::{explained, path, sized};
use crate::commands::backup::to_the_second;

/// Choose the node whose volume of a name has the right data
#[derive(Debug, Args)]
#[command(
    after_help = "Nothing is copied or deleted. Tasks start again on the chosen node.

Example:
  shoal volume ls --cluster --filter name=data
  shoal volume use data w1"
)]
pub(super) struct UseArgs {
    /// Volume name, or the path of a bind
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

/// Go on from the newest standby copy of a volume
#[derive(Debug, Args)]
#[command(
    after_help = "The tasks start on the standby's node. The former node keeps its data in a volume NAME-replaced-TIME.
Example:
  shoal volume promote shop_data"
)]
pub(super) struct PromoteArgs {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Node of the volume, if several nodes have one of this name; it may have been removed
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Take the copy on this node
    #[arg(long)]
    node: Option<String>,
    /// Volume name
    volume: String,
}

impl PromoteArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = path(&self.volume);
        let request = context.client.get(format!("{path}/standby"));
        let request = request
            .query_some("node", self.from.as_ref())
            .query_some("to", self.node);
        let copy: Promotion = explained(context, request.decode().await).await?;
        let volumes = copy.volumes.join(", ");
        let mut loss = format!(
            "The writes to {volumes} after {} ({}) are lost.",
            to_the_second(&copy.copied_at),
            human::since(&copy.copied_at, context.now()).to_lowercase()
        );
        if copy.is_replaced {
            loss += " This copy is older than the last restore or promotion, and undoes that.";
        }
        if self.force {
            output::note(&loss);
        } else if !confirm(&loss)? {
            bail!("nothing was promoted: answer y, or add --force");
        }

        let request = context
            .client
            .post(path + "/promote")
            .query_some("node", self.from);
        request
            .query("to", &copy.node_id)
            .query("at", &copy.copied_at)
            .done()
            .await?;
        output::line(format!("Services now use {volumes} on {}.", copy.node))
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
    /// Volume name, or the path of a bind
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
            bail!("nothing was forgotten: answer y, or add --force");
        }

        let request = context.client.post(path + "/forget");
        request.query("node", &volume.node_id).done().await?;
        output::line(format!(
            "Forgot the {} on {}.",
            human::printable(&volume.title()),
            volume.node
        ))
    }
}

fn loss(volume: &ClusterVolume) -> String {
    let mut text = format!(
        "This gives up the data in the {} on {}.\n",
        sized(volume),
        volume.node
    );
    if volume.kind == DataKind::Bind {
        return text + "Its services no longer wait for it. The files stay on the node.";
    }
    if !volume.services.is_empty() {
        let services = volume.services.join(", ");
        text +=
            &format!("Tasks of {services} go on without it, and may start with an empty volume.\n");
    }
    text + "The files stay on the node, but prunes no longer spare them."
}
