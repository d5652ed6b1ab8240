//! The `logout` command.

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::{Logins, Registry};
use shoal_render::output;

/// Log out from a registry
#[derive(Debug, Args)]
#[command(after_help = "Without a server, logs out from Docker Hub.

Example:
  shoal logout registry.example:5000")]
pub(crate) struct LogoutArgs {
    /// Address of the registry
    server: Option<String>,
}

impl LogoutArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        output::warnings(Logins::variable_warning().as_slice());
        let registry = Registry::chosen(self.server.as_deref());
        output::line(format!("Removing login credentials for {}", registry.key()))?;
        if let Err(error) = context.logins.erase(&registry).await {
            // As in docker, the exit code is 0.
            output::note(format!(
                "WARNING: could not erase credentials:\n{}: {error:#}",
                registry.key()
            ));
        }
        Ok(())
    }
}
