//! The `service run` command.

use clap::Args;
use shoal_api_types::JobStatus;
use shoal_cli_client::context::Context;
use shoal_render::output;

use super::progress::job;

/// Run a job now
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:
  shoal service run backup       run the job, and fail if it fails")]
pub(crate) struct RunArgs {
    /// Exit immediately instead of waiting for the job to end
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Stop a run that has not ended yet
    #[arg(long)]
    replace: bool,
    /// Service name or ID
    service: String,
}

impl RunArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let service = context.service(&self.service).await?;
        let request = context
            .client
            .post(format!("/shoal/v1/services/{}/run", service.id));
        let status: JobStatus = request.query_if("replace", self.replace).decode().await?;
        output::line(&self.service)?;
        if self.detach {
            return Ok(());
        }
        job::follow(context, &service.id, status.job_iteration.index, self.quiet).await
    }
}
