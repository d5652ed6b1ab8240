//! The `machine` command.

mod add;
mod remove;

use std::path::Path;

use clap::{Args, Subcommand};
use shoal_cli_client::ssh::login::Login;
use shoal_fleet::members::NodeLogins;
use shoal_fleet::release::Own;

use crate::parse::host::HostFlags;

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
    pub(crate) async fn run(self, host: &HostFlags, folder: &Path, own: Own) -> anyhow::Result<()> {
        match self.command {
            MachineCommand::Add(args) => args.run(host, folder, own).await,
            MachineCommand::Rm(args) => args.run(host, folder).await,
        }
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LoginFlags {
    /// The ssh login of a node that 'shoal machine add' has not added
    #[arg(long = "login", value_name = "NODE=USER@HOST", value_parser = assignment)]
    logins: Vec<(String, Login)>,
}

fn assignment(text: &str) -> Result<(String, Login), String> {
    let (node, login) = text.split_once('=').ok_or("expected NODE=USER@HOST")?;
    Ok((node.to_owned(), Login::parse(login)?))
}

impl From<LoginFlags> for NodeLogins {
    fn from(flags: LoginFlags) -> Self {
        Self(flags.logins)
    }
}
