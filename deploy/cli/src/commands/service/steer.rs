//! The commands `service pause`, `service resume` and `service promote`.

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::output;

/// Returns the path of a verb that Docker's services lack.
pub(super) fn path(service: &str, verb: &str) -> String {
    format!("/shoal/v1/services/{}/{verb}", escape(service))
}

/// Pause the running update or rollback of a service
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service pause web")]
pub(super) struct PauseArgs {
    /// Service name or ID
    service: String,
}

/// Continue a paused update or rollback of a service
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service resume web")]
pub(super) struct ResumeArgs {
    #[command(flatten)]
    release: Release,
}

/// Let an update go on from its canaries to all tasks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service update --update-canary 1 --image nginx:1.29 web
  shoal service promote web")]
pub(super) struct PromoteArgs {
    #[command(flatten)]
    release: Release,
}

#[derive(Debug, Args)]
struct Release {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Service name or ID
    service: String,
}

impl PauseArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        context
            .client
            .post(path(&self.service, "pause"))
            .done()
            .await?;
        output::line(&self.service)
    }
}

impl ResumeArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.release.run(context, "resume").await
    }
}

impl PromoteArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.release.run(context, "promote").await
    }
}

impl Release {
    async fn run(self, context: &Context, verb: &str) -> anyhow::Result<()> {
        let service = context.service(&self.service).await?;
        context.client.post(path(&service.id, verb)).done().await?;
        output::line(&self.service)?;
        if self.detach {
            Ok(())
        } else if service.update_state() == "rollback_paused" {
            super::progress::wait_for_rollback(context, &service.id, self.quiet).await
        } else {
            super::progress::wait(context, &service.id, &Default::default(), self.quiet).await
        }
    }
}
