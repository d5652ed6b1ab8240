//! The `service rollback` command.

use clap::Args;
use shoal_api_types::Accepted;
use shoal_cli_client::context::Context;
use shoal_render::output;

use super::steer::path;
use super::update::{UpdateOptions, send};
use crate::parse::message::MessageFlag;

/// Revert changes to a service's configuration
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:
  shoal service rollback web                  restore the last other revision that has worked
  shoal service rollback --to 3 web           restore a revision from the history")]
pub(crate) struct RollbackArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Revision to restore: a number from `service history`, or last-good
    #[arg(long, value_name = "REVISION")]
    to: Option<String>,
    #[command(flatten)]
    message: MessageFlag,
    /// Service name or ID
    service: String,
}

impl RollbackArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let service = context.service(&self.service).await?;
        if let Some(revision) = &self.to {
            let request = context.client.post(path(&service.id, "rollback"));
            let request = request
                .query("to", revision)
                .query_some("message", self.message.message);
            // An answer without warnings is empty.
            let answer: Option<Accepted> = serde_json::from_value(request.json().await?)?;
            output::warnings(&answer.unwrap_or_default().warnings);
        } else {
            let options = UpdateOptions {
                rollback: true,
                login: None,
                message: self.message.message,
                lifted: Vec::new(),
            };
            send(context, &service, service.spec.clone(), options).await?;
        }
        output::line(&self.service)?;
        if self.detach {
            return Ok(());
        }
        super::progress::wait_for_rollback(context, &service.id, self.quiet).await
    }
}
