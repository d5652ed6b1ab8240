//! Tells the user when a command separates tasks from the data in their volumes.

use shoal_api_types::{DrainedVolume, Node, Service, Task};
use shoal_client::Filters;
use shoal_client::context::Context;
use shoal_proto::spec::VolumeAffinity;
use shoal_render::output;

use super::Names;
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
    // An older daemon would ignore the wish, and start the tasks elsewhere without their data.
    let volumes = match keeps_volumes {
        true => Some(cluster::explained(context, answer).await?),
        false => shoal_client::if_supported(answer)?,
    };
    let Some(volumes) = volumes else {
        return warn_of_drain(context, node).await;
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

/// Warns of the tasks whose data is on the node, in a cluster that cannot move volumes.
async fn warn_of_drain(context: &Context, node: &Node) -> anyhow::Result<()> {
    let filters = Filters::default()
        .with("node", &node.id)
        .with("desired-state", "running");
    let tasks = super::fetch(context, &filters).await?;
    let names = Names::fetch(context, false).await?;
    let host = names.node(&node.id);
    for task in &tasks {
        let fate = match task.volume_affinity {
            Some(VolumeAffinity::Preferred) => "moves, but",
            Some(VolumeAffinity::Required) => "stops until the node is active again, because",
            _ => continue,
        };
        output::note(format!(
            "WARNING: {} {fate} the data in its volumes stays on {host}",
            names.task(task)
        ));
    }
    Ok(())
}
