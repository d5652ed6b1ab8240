//! Tells the user when a command separates tasks from the data in their volumes.

use shoal_api_types::{DrainedVolume, Node, Service, Task};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, unless_missing};
use shoal_render::output;

use crate::commands::volume::cluster::{self, sized};

/// Returns a warning for each running task of a service that has left its data behind.
pub(crate) fn left_behind(service: &Service, tasks: &[Task]) -> Vec<String> {
    let name = &service.spec.name;
    let mut warnings = Vec::new();
    let is_wanted = |task: &&Task| matches!(task.desired_state.as_str(), "running" | "complete");
    for task in tasks.iter().filter(is_wanted) {
        let slot = task.slot;
        if let Some(node) = &task.data_left_on {
            warnings.push(format!(
                "WARNING: {name}.{slot} has moved, and the data in its volumes stayed on {node}"
            ));
        }
    }
    warnings
}

/// Returns a warning for each needed volume of a removed node. A machine that has joined again has taken its volumes
/// along by then.
pub(crate) async fn lost_with(context: &Context, node: &str) -> anyhow::Result<Vec<String>> {
    let volumes = context
        .known_volumes(&Filters::default().with("node", node))
        .await?;
    let mut warnings = Vec::new();
    for volume in volumes
        .iter()
        .flatten()
        .filter(|volume| volume.is_needed && !volume.services.is_empty())
    {
        let name = &volume.name;
        let node = &volume.node;
        let spare = match (volume.standbys.is_empty(), volume.backed_up_at.is_empty()) {
            (false, _) => format!(" run 'shoal volume promote {name}',"),
            (true, false) => format!(" run 'shoal backup restore {name}',"),
            (true, true) => String::new(),
        };
        warnings.push(format!(
            "{node} has the volume {name} of {}: let the machine join again,{spare} or give the data up with \
             'shoal volume forget {name} {node}'",
            volume.services.join(", ")
        ));
    }
    Ok(warnings)
}

/// Names the volumes of a node that is about to be drained, and tells their fate.
pub(crate) async fn announce_drain(
    context: &Context,
    node: &Node,
    keeps_volumes: bool,
) -> anyhow::Result<()> {
    let path = format!("/shoal/v1/nodes/{}/volumes", node.id);
    let answer = context
        .client
        .get(path)
        .decode::<Vec<DrainedVolume>>()
        .await;
    // Dockerd would ignore the wish, and start the tasks elsewhere without their data.
    let volumes = match keeps_volumes {
        true => cluster::explained(context, answer).await?,
        false => unless_missing(answer)?.unwrap_or_default(),
    };

    for DrainedVolume { volume, obstacle } in volumes {
        let subject = format!("{} of {}", sized(&volume), volume.services.join(", "));
        output::note(if keeps_volumes {
            format!("Volume {subject} stays, and its tasks stop until the node is active again.")
        } else if obstacle.is_empty() {
            format!("Volume {subject} moves with its tasks.")
        } else {
            format!("WARNING: volume {subject} {obstacle}")
        });
    }
    Ok(())
}
