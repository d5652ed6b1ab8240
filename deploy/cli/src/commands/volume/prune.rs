//! The `volume prune` command.

use clap::Args;
use shoal_cli_client::context::Context;

use crate::commands::container::lifecycle::PruneAllArgs;

/// Remove unused local volumes, except those that services need
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal volume prune -f --filter label=team=blue")]
pub(super) struct PruneVolumesArgs {
    #[command(flatten)]
    common: PruneAllArgs,
    /// Remove only the old and unfinished copies that moves have left on this node
    #[arg(long, conflicts_with = "all")]
    copies: bool,
}

impl PruneVolumesArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (objects, filter) = if self.copies {
            (
                "the old and unfinished copies of moved volumes",
                Some(("copies", "true")),
            )
        } else if self.common.all {
            (
                "all local volumes not used by at least one container",
                Some(("all", "1")),
            )
        } else {
            (
                "anonymous local volumes not used by at least one container",
                None,
            )
        };

        let warning = format!("This will remove {objects}.");
        self.common
            .rest
            .run(context, "volumes", &warning, filter)
            .await
    }
}
