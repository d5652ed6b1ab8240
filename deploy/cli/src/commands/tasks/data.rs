//! Tells the user when a command separates tasks from the data in their volumes.

use std::collections::BTreeMap;

use shoal_api_types::{DataKind, DrainedVolume, Node, Service, Task};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, unless_missing};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_render::{human, output};

use crate::commands::volume::cluster::{self, sized};

fn is_wanted(task: &Task) -> bool {
    matches!(task.desired_state.as_str(), "running" | "complete")
}

/// Returns warnings about the running tasks of a service that have left data behind, or have got new volumes.
pub(crate) fn left_behind(service: &Service, tasks: &[Task]) -> Vec<String> {
    let name = &service.spec.name;
    let mut warnings = Vec::new();
    for task in tasks.iter().filter(|task| is_wanted(task)) {
        let slot = task.slot;
        if let Some(node) = &task.data_left_on {
            warnings.push(format!(
                "WARNING: {name}.{slot} has moved, and its data stayed on {node}"
            ));
        }
    }
    warnings.extend(renewals(service, tasks));
    warnings
}

/// Returns one warning for each path at which tasks of the service have got new volumes.
fn renewals(service: &Service, tasks: &[Task]) -> Vec<String> {
    let own = tasks
        .iter()
        .filter(|task| task.service_id == service.id && is_wanted(task));
    let mut by_path: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for volume in own.flat_map(|task| &task.renewed_volumes) {
        let place = format!("{} on {}", volume.name, volume.node);
        by_path.entry(&volume.path).or_default().push(place);
    }

    let mut warnings = Vec::new();
    for (path, places) in by_path {
        warnings.push(format!(
            "WARNING: the new image of {} has other files at {}, so the task got a new volume. The changed one ({}) \
             is kept for a week, and a rollback returns to it",
            service.spec.name,
            human::printable(path),
            places.join(", ")
        ));
    }
    warnings
}

/// Returns the warnings about new volumes for all services of a stack.
pub(crate) async fn renewals_in(context: &Context, stack: &str) -> anyhow::Result<Vec<String>> {
    let label = format!("{NAMESPACE_LABEL}={stack}");
    let filters = Filters::default().with("label", &label);
    let tasks: Vec<Task> = context
        .client
        .get("/tasks")
        .filters(&filters)
        .list()
        .await?;
    if tasks.iter().all(|task| task.renewed_volumes.is_empty()) {
        return Ok(Vec::new());
    }

    let services: Vec<Service> = context
        .client
        .get("/services")
        .filters(&filters)
        .list()
        .await?;
    Ok(services
        .iter()
        .flat_map(|service| renewals(service, &tasks))
        .collect())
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
            "{node} has the {} of {}: let the machine join again,{spare} or give the data up with \
             'shoal volume forget {name} {node}'",
            human::printable(&volume.title()),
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
        let opening = match volume.kind {
            DataKind::Named => subject.replacen("volume", "Volume", 1),
            DataKind::Unnamed | DataKind::Bind => format!("The {subject}"),
        };
        output::note(if keeps_volumes {
            format!("{opening} stays, and its tasks stop until the node is active again.")
        } else if obstacle.is_empty() {
            format!("{opening} moves with its tasks.")
        } else {
            format!("WARNING: {subject} {obstacle}")
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_api_types::RenewedVolume;

    use super::*;

    #[test]
    fn replicas_share_one_warning_about_a_renewed_path() {
        let task = |state: &str, node: &str| Task {
            desired_state: state.to_owned(),
            renewed_volumes: vec![RenewedVolume {
                name: "old".to_owned(),
                node: node.to_owned(),
                path: "/app".to_owned(),
            }],
            ..Task::default()
        };
        let tasks = [
            task("running", "w1"),
            task("running", "w2"),
            task("shutdown", "w3"),
        ];

        let warnings = left_behind(&Service::default(), &tasks);
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("at /app") && warnings[0].contains("(old on w1, old on w2)"));
    }
}
