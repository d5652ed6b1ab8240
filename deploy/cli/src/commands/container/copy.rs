//! The `cp` command: copies files between a container and the local machine.

pub(crate) mod pack;
mod plan;
mod unpack;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use base64::Engine as _;
use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::stream::Source;
use shoal_render::{human, output, terminal};

use plan::{CopySource, Destination, directory_and_base};

use super::target::{Kind, Target};
use crate::commands::image::stdin_stream;

/// Bit of Go's `os.FileMode` for directories. The daemon reports the types of files in this format.
const DIRECTORY: i64 = 1 << 31;
const LINK: i64 = 1 << 27;
/// Bits of Go's `os.FileMode` for devices, named pipes and sockets.
const SPECIAL: i64 = 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21;

/// Copy files/folders between a container and the local filesystem
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal cp [OPTIONS] CONTAINER:SRC_PATH DEST_PATH|-
       shoal cp [OPTIONS] SRC_PATH|- CONTAINER:DEST_PATH",
    after_help = "Use '-' as the source to read a tar archive from stdin and extract it to a directory
in a container, or as the destination to stream a tar archive of a container source to stdout.

Examples:
  shoal cp web:/etc/nginx/nginx.conf .
  shoal cp site/. web:/usr/share/nginx/html"
)]
pub(crate) struct CopyArgs {
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    pub(crate) archive: bool,
    /// Always follow symbolic links in SRC_PATH
    #[arg(short = 'L', long)]
    pub(crate) follow_link: bool,
    /// Suppress progress output during copy
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Source: CONTAINER:PATH, a local path, or - for STDIN
    #[arg(value_name = "SOURCE", allow_hyphen_values = true)]
    pub(crate) source: String,
    /// Destination: CONTAINER:PATH, a local path, or - for STDOUT
    #[arg(value_name = "DESTINATION", allow_hyphen_values = true)]
    pub(crate) destination: String,
}

impl CopyArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        self.run_in(context, Kind::Container).await
    }

    pub(crate) async fn run_in(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        match (in_container(&self.source), in_container(&self.destination)) {
            (Some(_), Some(_)) => bail!("copying between containers is not supported"),
            (None, None) => bail!("must specify at least one container source"),
            (Some((container, path)), None) => {
                let container = kind.resolve(context, container).await?;
                self.copy_out(context, &container, path).await
            }
            (None, Some((container, path))) => {
                let container = kind.resolve(context, container).await?;
                self.copy_in(context, &container, path).await
            }
        }
    }

    async fn copy_out(
        &self,
        context: &Context,
        container: &Target,
        path: &str,
    ) -> anyhow::Result<()> {
        let mut path = path.to_owned();
        let mut source = CopySource::default();
        if self.follow_link
            && let Some(stat) = stat(context, container, &path).await?
            && stat.number("mode") & LINK != 0
        {
            source.renamed = Some(directory_and_base(&path).1);
            stat.text("linkTarget").clone_into(&mut path);
        }

        let request = context
            .client
            .get(container.path("archive"))
            .query("path", &path);
        if self.destination == "-" {
            let mut body = Source::Body(request.send().await?.into_body());
            while let Some(chunk) = body.chunk().await? {
                std::io::stdout().lock().write_all(&chunk)?;
            }
            return Ok(());
        }

        let local_path = plan::absolute(&self.destination)?;
        let parent = directory_and_base(&local_path).0;
        if !Path::new(&parent).is_dir() {
            bail!("invalid output path: directory \"{parent}\" does not exist");
        }

        let response = request.send().await?;
        let stat = path_stat(response.headers())
            .context("the daemon's response does not describe the copied path")?;
        source.path = path;
        source.is_directory = stat.number("mode") & DIRECTORY != 0;

        let destination = plan::local_destination(&local_path)?;
        let plan = plan::plan(&source, &destination)?;
        let bytes = unpack::unpack(response.into_body(), plan).await?;
        self.report(bytes, &local_path);
        Ok(())
    }

    async fn copy_in(
        &self,
        context: &Context,
        container: &Target,
        path: &str,
    ) -> anyhow::Result<()> {
        let shown = format!("{}:{path}", container.name);
        let mut destination = Destination {
            path: path.to_owned(),
            exists: false,
            is_directory: false,
        };

        let mut found = stat(context, container, path).await?;
        if let Some(link) = found
            .as_ref()
            .filter(|stat| stat.number("mode") & LINK != 0)
        {
            link.text("linkTarget").clone_into(&mut destination.path);
            found = stat(context, container, &destination.path).await?;
        }

        if let Some(stat) = found {
            let mode = stat.number("mode");
            if mode & SPECIAL != 0 {
                bail!("destination \"{shown}\" must be a directory or a regular file");
            }
            destination.exists = true;
            destination.is_directory = mode & DIRECTORY != 0;
        }

        let request = context.client.put(container.path("archive"));
        let request = request
            .query("noOverwriteDirNonDir", "true")
            .query_if("copyUIDGID", self.archive);
        if self.source == "-" {
            if !destination.is_directory {
                bail!("destination \"{shown}\" must be a directory");
            }
            return request
                .query("path", &destination.path)
                .tar(stdin_stream())
                .done()
                .await;
        }

        let source = plan::local(&self.source, self.follow_link)?;
        let plan = plan::plan(&source, &destination)?;
        let (stream, bytes) = pack::pack(PathBuf::from(&source.path), plan.name(&source));
        request
            .query("path", &plan.directory)
            .tar(stream)
            .done()
            .await?;
        self.report(bytes.load(std::sync::atomic::Ordering::Relaxed), &shown);
        Ok(())
    }

    fn report(&self, bytes: u64, destination: &str) {
        if !self.quiet && terminal::stdout_is_terminal() {
            let size = human::decimal_size3(i64::try_from(bytes).unwrap_or(i64::MAX));
            output::note(format!("Successfully copied {size} to {destination}"));
        }
    }
}

/// Splits an argument `CONTAINER:PATH`. Returns `None` for a local path.
pub(crate) fn in_container(argument: &str) -> Option<(&str, &str)> {
    if argument.starts_with('/') || argument.starts_with('.') {
        return None;
    }
    argument
        .split_once(':')
        .filter(|(container, _)| !container.is_empty())
}

/// Returns the daemon's information about a path in a container, or `None` if the daemon sends
/// none. A later request for the content then reports the error.
async fn stat(context: &Context, container: &Target, path: &str) -> anyhow::Result<Option<Value>> {
    let request = context
        .client
        .head(container.path("archive"))
        .query("path", path);
    Ok(request
        .send()
        .await
        .ok()
        .and_then(|response| path_stat(response.headers())))
}

fn path_stat(headers: &http::HeaderMap) -> Option<Value> {
    let text = headers.get("x-docker-container-path-stat")?;
    let json = base64::engine::general_purpose::STANDARD
        .decode(text)
        .ok()?;
    serde_json::from_slice(&json).ok()
}
