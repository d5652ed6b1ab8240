//! The `image` command and its top-level forms, such as `images` and `rmi`.

pub(crate) mod key;
mod list;
mod platform;
pub(crate) mod progress;
pub(crate) mod pull;
mod push;
mod sbom;
mod scan;
mod search;
mod signature;
pub(crate) mod transfer;
mod tree;
mod verify;

use anyhow::bail;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_cli_client::image_name::split_name;
use shoal_cli_client::look::Look as _;
use shoal_render::exit::Failures;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::{human, output};

use super::container::lifecycle::PruneAllArgs;
use super::each;
use super::image_build::BuildArgs;
use crate::parse::flags::Switch as _;

pub(crate) use list::{ListArgs, image_rows};
use platform::{PlatformOption, PlatformsOption};
pub(crate) use pull::PullArgs;
pub(crate) use push::{PushArgs, push_built};
pub(crate) use search::SearchArgs;
pub(crate) use transfer::{ImportArgs, LoadArgs, SaveArgs, content, stdin_stream};
use verify::VerifyArgs;

/// Manage images
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image pull busybox
  shoal image ls")]
pub(crate) struct ImageArgs {
    #[command(subcommand)]
    command: ImageCommand,
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    Build(Box<BuildArgs>),
    CheckSignature(signature::CheckSignatureArgs),
    GenerateKey(key::GenerateKeyArgs),
    History(HistoryArgs),
    Import(ImportArgs),
    Inspect(InspectArgs),
    Load(LoadArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Remove unused images
    Prune(PruneAllArgs),
    Pull(PullArgs),
    Push(PushArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    Save(SaveArgs),
    Sbom(sbom::SbomArgs),
    Scan(scan::ScanArgs),
    Sign(signature::SignArgs),
    Tag(TagArgs),
    Verify(VerifyArgs),
}

impl ImageArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            ImageCommand::Build(args) => args.run(context).await,
            ImageCommand::CheckSignature(args) => args.run(context).await,
            ImageCommand::GenerateKey(args) => args.run().await,
            ImageCommand::History(args) => args.run(context).await,
            ImageCommand::Import(args) => args.run(context).await,
            ImageCommand::Inspect(args) => args.run(context).await,
            ImageCommand::Load(args) => args.run(context).await,
            ImageCommand::Ls(args) => args.run(context).await,
            ImageCommand::Prune(args) => {
                let (warning, dangling) = match args.all {
                    true => (
                        "This will remove all images without at least one container associated to \
                         them.",
                        "false",
                    ),
                    false => ("This will remove all dangling images.", "true"),
                };
                let more = Some(("dangling", dangling));
                args.rest.run(context, "images", warning, more).await
            }
            ImageCommand::Pull(args) => args.run(context).await,
            ImageCommand::Push(args) => args.run(context).await,
            ImageCommand::Rm(args) => args.run(context).await,
            ImageCommand::Save(args) => args.run(context).await,
            ImageCommand::Sbom(args) => args.run(context).await,
            ImageCommand::Scan(args) => args.run(context).await,
            ImageCommand::Sign(args) => args.run(context).await,
            ImageCommand::Tag(args) => args.run(context).await,
            ImageCommand::Verify(args) => args.run(context).await,
        }
    }
}

/// Escapes an image's name for a URL's path. Slashes in the name are kept, because the API expects
/// them unescaped.
pub(crate) fn path(name: &str) -> String {
    name.split('/').map(escape).collect::<Vec<_>>().join("/")
}

/// Display detailed information on one or more images
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image inspect -f '{{.Config.Cmd}}' web")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    #[command(flatten)]
    platform: PlatformOption,
    /// Image names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

impl InspectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let platform = self.platform.document(&context.client, 49).await?;
        each::inspect(self.format.as_deref(), &self.images, &|name| {
            let request = context.client.get(format!("/images/{}/json", path(name)));
            request.query_some("platform", platform.as_ref())
        })
        .await
    }
}

/// Returns the API's description of an image.
pub(super) async fn inspect(context: &Context, name: &str) -> anyhow::Result<Value> {
    context
        .client
        .fetch(format!("/images/{}/json", path(name)))
        .await
}

/// Remove one or more images
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal rmi web:1")]
pub(crate) struct RmArgs {
    /// Force removal of the image
    #[arg(short, long)]
    force: bool,
    /// Do not delete untagged parents
    #[arg(long)]
    no_prune: bool,
    #[command(flatten)]
    platforms: PlatformsOption,
    /// Image names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

impl RmArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let platforms = self.platforms.documents(&context.client, 50).await?;
        let mut failures = Failures::default();
        for name in &self.images {
            let mut request = context
                .client
                .delete(format!("/images/{}", path(name)))
                .query_if("force", self.force)
                .query_if("noprune", self.no_prune);
            for platform in &platforms {
                request = request.query("platforms", platform);
            }
            let answer = match request.json().await {
                Err(error) if self.force && shoal_cli_client::is_not_found(&error) => {
                    output::note(format!("{error}"));
                    continue;
                }
                answer => answer,
            };
            let Some(answer) = failures.keep(answer) else {
                continue;
            };
            for item in answer.items("") {
                for kind in ["Untagged", "Deleted"] {
                    if !item.text(kind).is_empty() {
                        output::line(format!("{kind}: {}", item.text(kind)))?;
                    }
                }
            }
        }

        failures.finish()
    }
}

/// Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal tag web:1 web:latest")]
pub(crate) struct TagArgs {
    /// Image to tag
    #[arg(value_name = "SOURCE_IMAGE[:TAG]")]
    source: String,
    /// New name for the image
    #[arg(value_name = "TARGET_IMAGE[:TAG]")]
    target: String,
}

impl TagArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (repository, tag) = split_name(&self.target);
        let has_two_tags = !split_name(repository).1.is_empty();
        if has_two_tags || repository.len() < self.target.len() && tag.is_empty() {
            bail!("invalid reference format");
        }
        context
            .client
            .post(format!("/images/{}/tag", path(&self.source)))
            .query("repo", repository)
            .query("tag", tag)
            .done()
            .await
    }
}

/// Show the history of an image
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal history web:1")]
pub(crate) struct HistoryArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Print sizes and dates in human-readable format
    #[arg(short = 'H', long, on_by_default())]
    human: bool,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only show image IDs
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    platform: PlatformOption,
    /// Image name or ID
    image: String,
}

const HISTORY: Listing = Listing {
    headers: &[
        ("ID", "IMAGE"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("CreatedBy", "CREATED BY"),
        ("Size", "SIZE"),
        ("Comment", "COMMENT"),
    ],
    table: "{{.ID}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Size}}\t{{.Comment}}",
    quiet: "{{.ID}}",
};

impl HistoryArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let platform = self.platform.document(&context.client, 48).await?;
        let history = context
            .client
            .get(format!("/images/{}/history", path(&self.image)))
            .query_some("platform", platform)
            .json()
            .await?;
        let entries = history.items("").iter();
        let rows = entries.map(|entry| self.row(entry, context.now()));
        HISTORY.print(self.format.as_deref(), self.quiet, rows.collect())
    }

    fn row(&self, entry: &Value, now: Timestamp) -> Row {
        let by = entry.text("CreatedBy").replace('\t', " ");
        let created = entry.number("Created");
        let id = entry.text("Id");
        row([
            ("ID", human::listed_id(id, self.no_trunc)),
            (
                "CreatedSince",
                if self.human {
                    human::ago(created, now)
                } else {
                    human::local_time(created)
                },
            ),
            ("CreatedAt", human::local_time(created)),
            ("CreatedBy", human::listed_text(&by, 45, self.no_trunc)),
            (
                "Size",
                if self.human {
                    human::decimal_size3(entry.number("Size"))
                } else {
                    entry.number("Size").to_string()
                },
            ),
            ("Comment", entry.text("Comment").to_owned()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        assert_eq!(split_name("web"), ("web", ""));
        assert_eq!(split_name("host:5000/web:1"), ("host:5000/web", "1"));
        assert_eq!(split_name("host:5000/web"), ("host:5000/web", ""));
        assert_eq!(path("a/b:1"), "a/b%3A1");
    }
}
