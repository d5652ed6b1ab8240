//! The `system prune` command.

use anyhow::bail;
use clap::Args;
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::prompt::confirm_text;
use shoal_render::{human, output};

use crate::commands::container::lifecycle::prune_kind;

/// Remove unused data
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal system prune -f --filter until=24h")]
pub(super) struct PruneArgs {
    /// Remove all unused images, not just dangling ones
    #[arg(short, long)]
    all: bool,
    /// Provide filter values (e.g., label=team=blue)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Prune anonymous volumes
    #[arg(long)]
    volumes: bool,
}

impl PruneArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let filters = Filters::parse(&context.logins.prune_filters(&self.filter)?)?;
        if self.volumes && filters.has("until") {
            bail!("ERROR: The \"until\" filter is not supported with \"--volumes\"");
        }

        if !self.force && !confirm_text(&self.warning())? {
            return Ok(());
        }

        let dangling = if self.all { "false" } else { "true" };
        let images = filters.clone().with("dangling", dangling);
        let mut kinds = vec![("containers", &filters), ("networks", &filters)];
        if self.volumes {
            kinds.push(("volumes", &filters));
        }

        kinds.push(("images", &images));
        let mut reclaimed = 0;
        for (kind, filters) in kinds {
            let pruned = prune_kind(context, kind, filters).await?;
            output::text(pruned.text)?;
            reclaimed += pruned.reclaimed.unwrap_or(0);
        }
        reclaimed += self.prune_builds(context, &filters).await?;

        output::line(format!(
            "Total reclaimed space: {}",
            human::decimal_size(reclaimed)
        ))
    }

    /// Removes the build cache, and returns the freed bytes.
    async fn prune_builds(&self, context: &Context, filters: &Filters) -> anyhow::Result<i64> {
        let request = context
            .client
            .post("/build/prune".to_owned())
            .filters(filters);
        let all = if self.all { "1" } else { "0" };
        let answer = request.query("all", all).json().await?;
        let deleted = answer.texts("CachesDeleted");
        if !deleted.is_empty() {
            let text = format!("Deleted build cache objects:\n{}\n\n", deleted.join("\n"));
            output::text(text)?;
        }
        Ok(answer.number("SpaceReclaimed"))
    }

    fn warning(&self) -> String {
        let mut lines = vec![
            "all stopped containers",
            "all networks not used by at least one container",
        ];
        if self.volumes {
            lines.push("all anonymous volumes not used by at least one container");
        }

        lines.push(match self.all {
            true => "all images without at least one container associated to them",
            false => "all dangling images",
        });
        lines.push(match self.all {
            true => "all build cache",
            false => "unused build cache",
        });
        let mut text = "WARNING! This will remove:\n".to_owned();
        text.extend(lines.iter().map(|line| format!("  - {line}\n")));
        if !self.filter.is_empty() {
            text.push_str("\n  Items to be pruned will be filtered with:\n");
            text.extend(self.filter.iter().map(|filter| format!("  - {filter}\n")));
        }

        text + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_says_all_that_goes() {
        let args = PruneArgs {
            all: true,
            filter: vec!["label=a".to_owned()],
            force: false,
            volumes: true,
        };
        assert_eq!(
            args.warning(),
            "WARNING! This will remove:\n  - all stopped containers\n  - all networks not used by at least one container\n  \
             - all anonymous volumes not used by at least one container\n  \
             - all images without at least one container associated to them\n  - all build cache\n\n  \
             Items to be pruned will be filtered with:\n  - label=a\n\n"
        );
    }
}
