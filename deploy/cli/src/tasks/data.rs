//! Tells the user when a command separates tasks from the data in their volumes.

use serde_json::Value;

use super::Names;
use crate::client::Filters;
use crate::context::Context;
use crate::look::Look as _;
use crate::output;

/// Returns a warning for each running task of a service that has left its data behind.
pub(crate) fn left_behind(service: &Value, tasks: &[Value]) -> Vec<String> {
    let name = service.text("Spec.Name");
    let mut warnings = Vec::new();
    for task in tasks
        .iter()
        .filter(|task| task.text("DesiredState") == "running")
    {
        let slot = task.number("Slot");
        let node = task.text("DataLeftOn");
        if !node.is_empty() {
            warnings.push(format!(
                "WARNING: {name}.{slot} has moved, and the data in its volumes stayed on {node}"
            ));
        }
    }
    warnings
}

/// Warns of the tasks whose data is on a node that is about to be drained.
pub(crate) async fn warn_of_drain(context: &Context, node: &Value) -> anyhow::Result<()> {
    let filters = Filters::default()
        .with("node", node.text("ID"))
        .with("desired-state", "running");
    let tasks = super::fetch(context, &filters).await?;
    let names = Names::fetch(context, false).await?;
    let host = names.node(node.text("ID"));
    for task in tasks.items("") {
        let fate = match task.text("VolumeAffinity") {
            "preferred" => "moves, but",
            "required" => "stops until the node is active again, because",
            _ => continue,
        };
        output::note(format!(
            "WARNING: {} {fate} the data in its volumes stays on {host}",
            names.task(task)
        ));
    }
    Ok(())
}
