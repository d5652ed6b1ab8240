//! The command `builder prune`.

use clap::Args;
use shoal_buildkit::control::PruneRequest;
use shoal_cli_client::context::Context;
use shoal_render::human::decimal_size;
use shoal_render::output;
use shoal_render::prompt::confirm;

use crate::parse::size;

use super::usage::{LISTING, entry_row};

/// Remove the build cache
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder prune -f --filter until=24h
  shoal builder prune -af --reserved-space 10g")]
pub(super) struct PruneArgs {
    /// Remove all unused entries, also those of images and frontends
    #[arg(short, long)]
    all: bool,
    /// Provide filter values (e.g., until=24h)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Remove entries only while the cache is larger than this
    #[arg(long, value_name = "BYTES", value_parser = size::bytes)]
    max_used_space: Option<i64>,
    /// Remove entries only while the disk has less free space than this
    #[arg(long, value_name = "BYTES", value_parser = size::bytes)]
    min_free_space: Option<i64>,
    /// Keep this much of the cache
    #[arg(long, alias = "keep-storage", value_name = "BYTES", value_parser = size::bytes)]
    reserved_space: Option<i64>,
}

impl PruneArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (filter, keep_duration) = super::filter(&self.filter)?;
        let what = if self.all { "all" } else { "all dangling" };
        if !self.force && !confirm(&format!("This will remove {what} build cache."))? {
            return Ok(());
        }

        let request = PruneRequest {
            filter,
            all: self.all,
            keep_duration,
            reserved_space: self.reserved_space.unwrap_or_default(),
            max_used_space: self.max_used_space.unwrap_or_default(),
            min_free_space: self.min_free_space.unwrap_or_default(),
        };
        let mut control = super::connect(context).await?.control();
        let entries = control.prune(request).await.map_err(super::refused)?;
        let mut entries = entries.into_inner();
        let mut rows = Vec::new();
        let mut freed = 0;
        while let Some(entry) = entries.message().await.map_err(super::refused)? {
            freed += entry.size;
            rows.push(entry_row(&entry, context.now()));
        }
        if !rows.is_empty() {
            LISTING.print(None, false, rows)?;
        }
        output::line(format!("Total:\t{}", decimal_size(freed)))
    }
}
