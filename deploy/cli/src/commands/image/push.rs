//! The commands `push` and `image push`.

use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_render::exit::fail;
use shoal_render::exit::with_remark;
use shoal_render::output;

use super::path;
use super::platform::PlatformOption;
use super::progress::{self, To};
use super::pull::chosen;

/// Upload an image to a registry
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal tag web:1 registry.example:5000/web:1
  shoal push registry.example:5000/web:1")]
pub(crate) struct PushArgs {
    /// Push all tags of an image to the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Skip image signing (a push never signs images)
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    #[command(flatten)]
    platform: PlatformOption,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    /// Name of the image
    #[arg(value_name = "NAME[:TAG]")]
    image: String,
}

impl PushArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let to = if self.quiet { To::Nowhere } else { To::Stdout };
        let platform = self.platform.document(&context.client, 46).await?;
        let name = push(context, &self.image, self.all_tags, platform, to).await?;
        if self.quiet {
            output::line(name)?;
        }
        Ok(())
    }
}

/// Pushes an image that a build has made, and shows no progress.
pub(crate) async fn push_built(context: &Context, image: &str) -> anyhow::Result<()> {
    let pushed = push(context, image, false, None, To::Nowhere).await;
    pushed.map(drop)
}

/// Pushes an image, and returns its full name.
async fn push(
    context: &Context,
    image: &str,
    all_tags: bool,
    platform: Option<Value>,
    to: To,
) -> anyhow::Result<String> {
    if image.contains('@') {
        return Err(fail(1, "cannot push a digest reference"));
    }
    let name = chosen(image, all_tags, to)?;
    let login = context.logins.for_image(name.repository).await;
    let request = context
        .client
        .post(format!("/images/{}/push", path(name.repository)))
        .query("tag", name.version())
        .query_some("platform", platform)
        .header(AUTH_HEADER, login.header());
    let transfer = async { progress::follow(request.send().await?, to).await };
    transfer
        .await
        .map_err(|error| with_remark(error, login.remark()))?;
    Ok(name.full())
}
