//! The `volume` command.

pub(crate) mod cluster;
mod list;
mod prune;
mod relocate;
mod settle;

use clap::{Args, Subcommand};
use serde_json::json;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::output;

use super::each;
use super::refused::{self, ClusterVolumeFlags, RefusedArgs};
use crate::parse::pair;

/// Manage volumes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume create data
  shoal run -v data:/data busybox touch /data/x")]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    Create(Box<CreateArgs>),
    Forget(settle::ForgetArgs),
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(list::ListArgs),
    Move(relocate::MoveArgs),
    Promote(settle::PromoteArgs),
    Prune(prune::PruneVolumesArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Update a cluster volume (not supported)
    #[command(hide = true)]
    Update(RefusedArgs),
    Use(settle::UseArgs),
}

/// Create a volume
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume create --label team=blue data")]
struct CreateArgs {
    /// Specify volume driver name
    #[arg(short, long, default_value = "local")]
    driver: String,
    /// Set metadata for a volume
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Set driver-specific options
    #[arg(short, long = "opt", value_name = "KEY=VALUE")]
    opt: Vec<String>,
    #[command(flatten)]
    cluster: ClusterVolumeFlags,
    /// Volume name
    #[arg(long, hide = true)]
    name: Option<String>,
    /// Name of the volume; the daemon generates a name if it is omitted
    volume: Option<String>,
}

/// Display detailed information on one or more volumes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume inspect -f '{{.Mountpoint}}' data")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

/// Remove one or more volumes. You cannot remove a volume that is in use by a container
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume rm data")]
struct RmArgs {
    /// Force the removal of one or more volumes
    #[arg(short, long)]
    force: bool,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

fn path(name: &str) -> String {
    format!("/volumes/{}", escape(name))
}

impl VolumeArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            VolumeCommand::Update(args) => args.run(refused::CLUSTER_VOLUME),
            VolumeCommand::Create(args) => {
                args.cluster.check()?;
                let name = args.volume.or(args.name).unwrap_or_default();
                let body = json!({
                    "Name": name,
                    "Driver": args.driver,
                    "DriverOpts": pair::map(&args.opt),
                    "Labels": pair::map(&args.label),
                });
                let request = context.client.post("/volumes/create").body(body);
                let volume: shoal_api_types::Volume = request.decode().await?;
                if !args.opt.is_empty() {
                    let wanted = serde_json::from_value(pair::map(&args.opt).into())?;
                    output::warnings(volume.ignored_options(&wanted).as_slice());
                }
                output::line(&volume.name)
            }
            VolumeCommand::Inspect(args) => {
                let request = |name: &str| context.client.get(path(name));
                each::inspect(args.format.as_deref(), &args.volumes, &request).await
            }
            VolumeCommand::Ls(args) => args.run(context).await,
            VolumeCommand::Forget(args) => args.run(context).await,
            VolumeCommand::Move(args) => args.run(context).await,
            VolumeCommand::Prune(args) => args.run(context).await,
            VolumeCommand::Promote(args) => args.run(context).await,
            VolumeCommand::Use(args) => args.run(context).await,
            VolumeCommand::Rm(args) => {
                let remove = |name: &str| {
                    context
                        .client
                        .delete(path(name))
                        .query_if("force", args.force)
                };
                each::at_once(&args.volumes, &remove).await
            }
        }
    }
}
