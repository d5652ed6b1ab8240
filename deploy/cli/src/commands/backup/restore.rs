//! The commands `backup restore` and `backup try`.

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::{Request, escape};

use super::events::follow;
use super::until;

/// The flags that select a backup, and the node for its data.
#[derive(Debug, Args)]
struct Choice {
    /// Take the last backup up to this time (e.g., 2027-01-02T13:00:00Z, or 24h for a day ago)
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Node of the volume, if several nodes have one of this name; it may have been removed
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Take the backup with this ID of `backup ls`; the default is the one made last
    #[arg(long, conflicts_with = "at", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// Node that gets the data; the default is the volume's own, if that is up
    #[arg(long)]
    node: Option<String>,
    /// Target to look in; the default is that of the volume's services
    #[arg(long)]
    target: Option<String>,
}

impl Choice {
    fn request<'a>(self, context: &'a Context, path: String) -> anyhow::Result<Request<'a>> {
        let request = context.client.post(path);
        Ok(request
            .query_some("at", until(self.at.as_deref())?)
            .query_some("from", self.from)
            .query_some("id", self.id)
            .query_some("node", self.node)
            .query_some("target", self.target))
    }
}

fn path(volume: &str, verb: &str) -> String {
    format!("/shoal/v1/volumes/{}/{verb}", escape(volume))
}

/// Restore volumes from a backup
#[derive(Debug, Args)]
#[command(
    after_help = "The tasks restart once the data is verified. The former data stays in a volume NAME-replaced-TIME.

Example:
  shoal backup restore shop_data --at 24h
  shoal backup restore shop_data --as shop_old
  shoal backup restore shop_data shop_logs --as test_data,test_logs --replace"
)]
pub(super) struct RestoreArgs {
    /// Restore all volumes that the cluster waits for after `swarm restore`
    #[arg(long, conflicts_with_all = ["volume", "new_name", "node", "from", "target", "id"])]
    all: bool,
    /// Restore into a new volume of this name, and leave the tasks alone; commas separate several names
    #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    #[command(flatten)]
    choice: Choice,
    /// Let --as name an existing volume, whose tasks restart with the data
    #[arg(long, requires = "new_name")]
    replace: bool,
    /// Volume name; several come from one backup
    #[arg(required_unless_present = "all")]
    volume: Vec<String>,
}

impl RestoreArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let Some((first, others)) = self.volume.split_first() else {
            let path = "/shoal/v1/site/restore-volumes".to_owned();
            return follow(self.choice.request(context, path)?).await;
        };

        let verb = match self.choice.id {
            Some(_) => "restore-id",
            None => "restore",
        };
        let request = self.choice.request(context, path(first, verb))?;
        let request = request
            .query("with", others.join(","))
            .query_some("as", self.new_name)
            .query_if("replace", self.replace);
        follow(request).await
    }
}

/// Prove that a backup can be restored, without touching the volume
#[derive(Debug, Args)]
#[command(
    after_help = "A node restores the backup into a hidden copy, verifies that, and drops it. `backup ls` shows the time.

Example:
  shoal backup try shop_data"
)]
pub(super) struct TryArgs {
    #[command(flatten)]
    choice: Choice,
    /// Volume name
    volume: String,
}

impl TryArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        follow(self.choice.request(context, path(&self.volume, "try"))?).await
    }
}
