//! The command `swarm import`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use shoal_cli_client::Client;
use shoal_cli_client::context::Context;
use shoal_fleet::import::Import;

use crate::commands::container::copy::pack::pack_contents;
use crate::commands::image::progress::{self, To};
use crate::commands::machine::LoginFlags;
use crate::parse::duration;

/// Take over the stacks of a Docker swarm on the same machines
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a plan, and asks before it changes anything. A second run completes an interrupted one.

Example:
  shoal swarm import --secrets --dry-run
  shoal swarm import --secrets shop
  shoal swarm import --undo shop"
)]
pub(super) struct ImportArgs {
    /// Let Docker delete the anonymous volumes of the imported services
    #[arg(long, conflicts_with = "undo")]
    discard_anonymous_volumes: bool,
    /// Socket of dockerd on the machines
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    docker_socket: String,
    /// Only print the plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    logins: LoginFlags,
    /// Read the secrets from Docker, through a temporary service
    #[arg(long, conflicts_with = "undo")]
    secrets: bool,
    /// Time for which tasks may stop or start
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::positive)]
    timeout: Duration,
    /// Run imported stacks in Docker again, with the data that they had before the import
    #[arg(long)]
    undo: bool,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Stacks, or services outside stacks (default all)
    #[arg(value_name = "STACK")]
    stacks: Vec<String>,
}

impl ImportArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let import = Import {
            stacks: self.stacks,
            logins: self.logins.into(),
            docker_socket: self.docker_socket,
            timeout: self.timeout,
            discard_anonymous_volumes: self.discard_anonymous_volumes,
            dry_run: self.dry_run,
            secrets: self.secrets,
            undo: self.undo,
            with_registry_auth: self.with_registry_auth,
            yes: self.yes,
        };
        import.run(context).await
    }
}

/// Creates an image from local files, each under the name beside it.
pub async fn create_image(
    daemon: &Client,
    name: &str,
    files: Vec<(PathBuf, PathBuf)>,
    entrypoint: &[String],
) -> anyhow::Result<()> {
    let entrypoint = serde_json::to_string(entrypoint)?;
    let request = daemon
        .post("/images/create")
        .query("fromSrc", "-")
        .query("repo", name)
        .query("changes", format!("ENTRYPOINT {entrypoint}"))
        .tar(pack_contents(files));
    progress::follow(request.send().await?, To::Nowhere).await
}
