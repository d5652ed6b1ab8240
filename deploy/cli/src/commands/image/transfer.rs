//! Commands that move images as tar archives: load, save and import.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_cli_client::context::Context;
use shoal_render::terminal;

use super::platform::PlatformOption;
use super::progress::{self, To};
use crate::commands::archive_file::{Keep, save_to};
use crate::commands::container::copy::pack::Chunks;

/// Streams the content of a file, or standard input if `file` is `None`.
pub(crate) async fn content(file: Option<&Path>) -> anyhow::Result<Chunks> {
    match file {
        Some(file) => {
            let open = tokio::fs::File::open(file)
                .await
                .with_context(|| format!("cannot open {}", file.display()))?;
            Ok(Box::pin(tokio_util::io::ReaderStream::with_capacity(
                open,
                256 * 1024,
            )))
        }
        None => Ok(stdin_stream()),
    }
}

/// Streams standard input as the body of a request.
pub(crate) fn stdin_stream() -> Chunks {
    let chunks = terminal::stdin_chunks();
    Box::pin(futures::stream::unfold(chunks, |mut chunks| async {
        chunks.recv().await.map(|chunk| (Ok(chunk), chunks))
    }))
}

/// Load an image from a tar archive or STDIN
#[derive(Debug, Args)]
#[command(
    after_help = "Reads archives of 'docker save' and 'shoal save', and OCI image layouts.

Example:
  shoal load -i web.tar"
)]
pub(crate) struct LoadArgs {
    /// Read from tar archive file, instead of STDIN
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    #[command(flatten)]
    platform: PlatformOption,
    /// Suppress the load output
    #[arg(short, long)]
    quiet: bool,
}

impl LoadArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let platform = self.platform.document(&context.client, 48).await?;
        if self.input.is_none() && terminal::stdin_is_terminal() {
            bail!("requested load from stdin, but stdin is empty");
        }
        let tar = content(self.input.as_deref()).await?;
        let response = context
            .client
            .post("/images/load")
            .query("quiet", "1")
            .query_some("platform", platform)
            .tar(tar)
            .send()
            .await?;
        progress::follow(response, To::Stdout).await
    }
}

/// Import the contents from a tarball to create a filesystem image
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal import --change 'CMD [\"sh\"]' rootfs.tar base:1
  tar -C rootfs -c . | shoal import - base:1")]
pub(crate) struct ImportArgs {
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Set commit message for imported image
    #[arg(short, long)]
    message: Option<String>,
    /// Set platform if server is multi-platform capable
    #[arg(long)]
    platform: Option<String>,
    /// Tar archive, or its URL, or - for STDIN
    #[arg(value_name = "file|URL|-")]
    file: String,
    /// Name of the image
    #[arg(value_name = "REPOSITORY[:TAG]")]
    name: Option<String>,
}

impl ImportArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (repository, tag) = super::split_name(self.name.as_deref().unwrap_or_default());
        let is_url = ["http://", "https://"]
            .iter()
            .any(|scheme| self.file.starts_with(scheme));
        let mut request = context
            .client
            .post("/images/create")
            .query("fromSrc", if is_url { self.file.as_str() } else { "-" })
            .query("repo", repository)
            .query("tag", tag);
        request = request.query_some("message", self.message).query_some(
            "platform",
            crate::parse::host::platform(self.platform.as_deref()),
        );
        for change in &self.change {
            request = request.query("changes", change);
        }

        // The daemon itself downloads an archive that has a URL.
        if !is_url {
            let file = (self.file != "-").then(|| PathBuf::from(&self.file));
            request = request.tar(content(file.as_deref()).await?);
        }
        progress::follow(request.send().await?, To::Stdout).await
    }
}

/// Save one or more images to a tar archive (streamed to STDOUT by default)
#[derive(Debug, Args)]
#[command(after_help = "'shoal load' reads the archive on another machine.

Example:
  shoal save -o web.tar web:1")]
pub(crate) struct SaveArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    platform: PlatformOption,
    /// Image names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

impl SaveArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let platform = self.platform.document(&context.client, 48).await?;
        let mut request = context
            .client
            .get("/images/get")
            .query_some("platform", platform);
        for image in &self.images {
            request = request.query("names", image);
        }
        save_to(request, self.output.as_deref(), "save", Keep::Cached).await
    }
}
