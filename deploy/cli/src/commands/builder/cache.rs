//! The command `builder cache`: cache mounts (`RUN --mount=type=cache`) as archives.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::output;

use crate::commands::archive_file::{Keep, save_to};
use crate::commands::image::transfer::content;

/// Keep the files of RUN --mount=type=cache elsewhere
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder cache export -o npm.tar /root/.npm
  shoal builder cache import npm.tar")]
pub(super) struct CacheArgs {
    #[command(subcommand)]
    command: CacheCommand,
}

#[derive(Debug, Subcommand)]
enum CacheCommand {
    Export(ExportArgs),
    Import(ImportArgs),
}

/// Save a cache mount to a tar archive (streamed to STDOUT by default)
#[derive(Debug, Args)]
#[command(
    after_help = "'shoal builder du --filter type=exec.cachemount' lists the cache mounts.

Example:
  shoal builder cache export -o npm.tar /root/.npm"
)]
struct ExportArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// ID in the list of the cache, or the id of the mount in Dockerfiles, which is its target by default
    id: String,
}

/// Restore a cache mount from an archive of 'shoal builder cache export'
#[derive(Debug, Args)]
#[command(
    after_help = "Replaces the files that the mount has, unless a build uses them.

Example:
  shoal builder cache import npm.tar"
)]
struct ImportArgs {
    /// Tar archive, or - for STDIN
    #[arg(value_name = "file|-")]
    file: PathBuf,
}

impl CacheArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            CacheCommand::Export(args) => {
                let request = context.client.get("/build/cache/export");
                let request = request.query("id", &args.id);
                save_to(request, args.output.as_deref(), "export", Keep::Cached).await
            }
            CacheCommand::Import(args) => {
                let file = (args.file != Path::new("-")).then_some(&*args.file);
                let archive = content(file).await?;
                let request = context.client.post("/build/cache/import").tar(archive);
                let mount = request.json().await?;
                output::line(mount.text("ID"))
            }
        }
    }
}
