//! Names the backup targets whose folder would leave the cluster with a node.

use shoal_api_types::{BackupTarget, Node};
use shoal_cli_client::context::Context;
use shoal_provision::name_of;
use shoal_provision::remove::has_folder;
use shoal_render::output;

/// Warns of each target that is a folder on the node.
pub(super) async fn announce(context: &Context, node: &Node) {
    let warning = |target: &BackupTarget| {
        format!(
            "{} has the folder of the backup target {}: without this node, the target takes no backup and \
             restores none. Keep a copy of the folder, and give its services another target",
            name_of(node),
            target.name
        )
    };
    let warnings = match context.backup_targets().await {
        Ok(targets) => {
            let here = targets.iter().filter(|target| has_folder(node, target));
            here.map(warning).collect()
        }
        Err(error) => vec![format!("cannot list the node's backup targets: {error:#}")],
    };
    output::warnings(&warnings);
}
