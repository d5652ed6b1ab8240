//! Tells the user when a command separates tasks from the data in their volumes.

use shoal_api_types::{Node, Service, Task};
use shoal_proto::spec::VolumeAffinity;

use super::Names;
use crate::client::Filters;
use crate::context::Context;
use crate::output;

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

/// Warns of the tasks whose data is on a node that is about to be drained.
pub(crate) async fn warn_of_drain(context: &Context, node: &Node) -> anyhow::Result<()> {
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
