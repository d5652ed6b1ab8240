//! The `container` command. Its subcommands also exist at the top level: `run`, `ps`, `exec`,
//! `logs` and so on.

pub(crate) mod body;
pub(crate) mod copy;
mod devices;
pub(crate) mod exec;
pub(crate) mod files;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod options;
pub(crate) mod run;
pub(crate) mod stats;
pub(crate) mod target;
pub(crate) mod view;

use clap::{Args, Subcommand};
use serde_json::Value;
use shoal_cli_client::context::Context;

/// Manage containers
#[derive(Debug, Args)]
#[command(
    after_help = "'container' can be omitted for most subcommands: 'shoal run' is 'shoal container run'.

Example:
  shoal container run --rm busybox echo hello
  shoal container prune -f"
)]
pub(crate) struct ContainerArgs {
    #[command(subcommand)]
    command: ContainerCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContainerCommand {
    Attach(run::AttachArgs),
    Commit(files::CommitArgs),
    Cp(copy::CopyArgs),
    Create(Box<run::CreateArgs>),
    Diff(files::DiffArgs),
    Exec(exec::ExecArgs),
    Export(files::ExportArgs),
    Inspect(view::InspectArgs),
    Kill(lifecycle::KillArgs),
    Logs(view::LogsArgs),
    #[command(aliases = ["ps", "list"])]
    Ls(list::ListArgs),
    /// Pause all processes within one or more containers
    Pause(lifecycle::NamesArgs),
    Port(view::PortArgs),
    Prune(lifecycle::PruneArgs),
    Rename(lifecycle::RenameArgs),
    /// Restart one or more containers
    #[command(after_help = "Example:\n  shoal restart -t 30 web")]
    Restart(lifecycle::StopArgs),
    #[command(alias = "remove")]
    Rm(lifecycle::RmArgs),
    Run(Box<run::RunArgs>),
    Start(run::StartArgs),
    Stats(stats::StatsArgs),
    Stop(lifecycle::StopArgs),
    Top(view::TopArgs),
    /// Unpause all processes within one or more containers
    Unpause(lifecycle::NamesArgs),
    Update(lifecycle::UpdateArgs),
    /// Block until one or more containers stop, then print their exit codes
    #[command(after_help = "Example:\n  shoal wait web")]
    Wait(lifecycle::NamesArgs),
}

impl ContainerArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.command.run(context).await
    }
}

impl ContainerCommand {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self {
            Self::Attach(args) => args.run(context).await,
            Self::Commit(args) => args.run(context).await,
            Self::Cp(args) => args.run(context).await,
            Self::Create(args) => args.run(context).await,
            Self::Diff(args) => args.run(context).await,
            Self::Export(args) => args.run(context).await,
            Self::Exec(args) => args.run(context).await,
            Self::Inspect(args) => args.run(context).await,
            Self::Kill(args) => args.run(context).await,
            Self::Logs(args) => args.run(context).await,
            Self::Ls(args) => args.run(context).await,
            Self::Pause(args) => args.run(context, "pause").await,
            Self::Port(args) => args.run(context).await,
            Self::Prune(args) => {
                let warning = "This will remove all stopped containers.";
                args.run(context, "containers", warning, None).await
            }
            Self::Rename(args) => args.run(context).await,
            Self::Restart(args) => args.run(context, "restart").await,
            Self::Rm(args) => args.run(context).await,
            Self::Run(args) => args.run(context).await,
            Self::Start(args) => args.run(context).await,
            Self::Stats(args) => args.run(context).await,
            Self::Stop(args) => args.run(context, "stop").await,
            Self::Top(args) => args.run(context).await,
            Self::Unpause(args) => args.run(context, "unpause").await,
            Self::Update(args) => args.run(context).await,
            Self::Wait(args) => args.wait(context).await,
        }
    }
}

/// Returns the API's description of a container.
pub(super) async fn inspect(context: &Context, name: &str) -> anyhow::Result<Value> {
    context
        .client
        .fetch(format!(
            "/containers/{}/json",
            shoal_cli_client::escape(name)
        ))
        .await
}
