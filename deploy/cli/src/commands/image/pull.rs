//! The commands `pull` and `image pull`, and the pull that `run` and `create` begin.

use clap::{Args, ValueEnum};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::image_name::Name;
use shoal_cli_client::status_of;
use shoal_render::exit::fail;
use shoal_render::exit::with_remark;
use shoal_render::output;

use super::progress::{self, To};

/// Download an image from a registry
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal pull busybox
  shoal pull --platform linux/arm64 registry.example:5000/web:1")]
pub(crate) struct PullArgs {
    /// Download all tagged images in the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Skip image verification (Shoal never verifies images)
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    /// Set platform if server is multi-platform capable
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    /// Name of the image
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
}

impl PullArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let to = if self.quiet { To::Nowhere } else { To::Stdout };
        let name = chosen(&self.image, self.all_tags, to)?;
        let platform = crate::parse::host::platform(self.platform.as_deref());
        pull(context, name, platform.as_deref(), to).await?;
        output::line(name.full())
    }
}

/// Pulls an image that another command needs.
pub(crate) async fn pull_for_use(context: &Context, image: &str) -> anyhow::Result<()> {
    output::note(format!("Pulling {image}"));
    pull(
        context,
        chosen(image, false, To::Nowhere)?,
        None,
        To::Nowhere,
    )
    .await
}

/// Returns the name of the image or, with `all_tags`, of the repository.
pub(super) fn chosen(image: &str, all_tags: bool, to: To) -> anyhow::Result<Name<'_>> {
    let name = Name::parse(image);
    if name.repository.is_empty() {
        return Err(fail(1, "invalid reference format"));
    }

    match (all_tags, name.is_name_only()) {
        (true, true) | (false, false) => Ok(name),
        (true, false) => Err(fail(1, "tag can't be used with --all-tags/-a")),
        (false, true) => {
            if to != To::Nowhere {
                output::line("Using default tag: latest")?;
            }
            Ok(name.or_latest())
        }
    }
}

/// Pulls an image, or all images of the repository if the name has neither a tag nor a digest. The
/// daemon stops the transfer when this process ends.
pub(crate) async fn pull(
    context: &Context,
    name: Name<'_>,
    platform: Option<&str>,
    to: To,
) -> anyhow::Result<()> {
    let login = context.logins.for_image(name.repository).await;
    let request = context
        .client
        .post("/images/create")
        .query("fromImage", name.repository)
        .query("tag", name.version())
        .query_some("platform", platform)
        .header(AUTH_HEADER, login.header());
    let transfer = async { progress::follow(request.send().await?, to).await };
    transfer
        .await
        .map_err(|error| with_remark(error, login.remark()))
}

/// Time at which `run` and `create` pull the image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum When {
    Always,
    #[default]
    #[value(alias = "")]
    Missing,
    Never,
}

/// Flags of `run` and `create` for pulling the image
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct PullFlags {
    /// Pull image before creating (always, missing, never)
    #[arg(long = "pull", value_name = "WHEN", default_value = "missing")]
    when: When,
    /// Suppress the pull output
    #[arg(short, long)]
    quiet: bool,
}

impl PullFlags {
    pub(crate) fn is_always(&self) -> bool {
        self.when == When::Always
    }

    /// Returns whether a pull may fix the failure `error` of a request for a container. An image's
    /// id does not name a registry.
    pub(crate) fn can_help(&self, image: &str, error: &anyhow::Error) -> bool {
        let message = error.to_string();
        let is_missing = message.contains("No such image")
            || message.contains("does not match the specified platform");
        let id = image.strip_prefix("sha256:").unwrap_or(image);
        let is_id = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.when == When::Missing && status_of(error) == Some(404) && is_missing && !is_id
    }

    /// Tells the user why a pull begins.
    pub(crate) fn announce(&self, image: &str) {
        if !self.quiet {
            let name = Name::parse(image).or_latest().familiar();
            output::note(format!("Unable to find image '{name}' locally"));
        }
    }

    /// Pulls the image of a new container. Standard output is left to the container.
    pub(crate) async fn run(
        &self,
        context: &Context,
        image: &str,
        platform: Option<&str>,
    ) -> anyhow::Result<()> {
        let to = if self.quiet { To::Nowhere } else { To::Stderr };
        pull(context, Name::parse(image).or_latest(), platform, to).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_cli_client::ApiError;

    fn flags(when: When) -> PullFlags {
        PullFlags { when, quiet: false }
    }

    #[test]
    fn only_missing_images_are_pulled() {
        let error = |status, message: &str| {
            anyhow::Error::from(ApiError {
                status,
                message: message.to_owned(),
            })
        };
        let missing = error(404, "No such image: app:1");
        assert!(flags(When::Missing).can_help("app:1", &missing));
        assert!(!flags(When::Never).can_help("app:1", &missing));
        assert!(!flags(When::Missing).can_help(&"0a".repeat(32), &missing));
        let other_platform = error(
            404,
            "image with reference app was found but does not match the specified platform: wanted \
             linux/arm64, actual: linux/amd64",
        );
        assert!(flags(When::Missing).can_help("app", &other_platform));
        for (status, message) in [(404, "No such container: db"), (409, "No such image")] {
            assert!(!flags(When::Missing).can_help("app", &error(status, message)));
        }
    }

    #[test]
    fn all_tags_exclude_a_tag() {
        assert!(chosen("app:1", true, To::Nowhere).is_err());
        assert!(chosen("", false, To::Nowhere).is_err());
        assert_eq!(chosen("app", true, To::Nowhere).unwrap().version(), "");
        assert_eq!(
            chosen("app", false, To::Nowhere).unwrap().version(),
            "latest"
        );
    }
}
