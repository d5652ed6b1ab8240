//! The `service rollback` command.

use clap::Args;

use super::update::send;
use crate::context::Context;
use crate::output;

/// Revert changes to a service's configuration
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:
  shoal service rollback web       restore the spec from before the last update")]
pub(crate) struct RollbackArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Service name or ID
    service: String,
}

impl RollbackArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let service = context.service(&self.service).await?;
        send(context, &service, service.spec.clone(), true, None).await?;
        output::line(&self.service)?;
        if self.detach {
            return Ok(());
        }
        super::progress::wait_for_rollback(context, &service.id, self.quiet).await
    }
}
