//! The `machine` command, and the parts that all commands share which work on machines through ssh.

mod add;
pub(crate) mod board;
mod connect;
pub(crate) mod daemon;
pub(crate) mod fleet;
pub(crate) mod install;
pub(crate) mod login;
pub(crate) mod release;
mod remove;
mod selection;
pub(crate) mod shell;

use std::path::Path;

use clap::{Args, Subcommand};

use crate::host::HostFlags;

/// Add machines to the cluster and remove them, through ssh
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal machine add root@192.0.2.1 root@192.0.2.2 root@192.0.2.3
  shoal machine rm w2")]
pub(crate) struct MachineArgs {
    #[command(subcommand)]
    command: MachineCommand,
}

#[derive(Debug, Subcommand)]
enum MachineCommand {
    Add(Box<add::AddArgs>),
    #[command(alias = "remove")]
    Rm(remove::RemoveArgs),
}

impl MachineArgs {
    pub(crate) async fn run(self, host: &HostFlags, folder: &Path) -> anyhow::Result<()> {
        match self.command {
            MachineCommand::Add(args) => args.run(host, folder).await,
            MachineCommand::Rm(args) => args.run(host, folder).await,
        }
    }
}
