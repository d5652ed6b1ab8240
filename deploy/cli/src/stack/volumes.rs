//! Warns if a new stack could miss the data that `compose up` or an earlier stack has left on this node.

use serde_json::{Value, json};
use shoal_api_types::StackRequest;

use crate::client::status_of;
use crate::context::Context;
use crate::look::Look as _;

pub(super) async fn warnings(
    context: &Context,
    request: &StackRequest,
) -> anyhow::Result<Vec<String>> {
    let mut mounted = Vec::new();
    for service in &request.services {
        let names = of_unconstrained(&json!(service.spec));
        mounted.extend(names.into_iter().map(|name| (&service.spec.name, name)));
    }
    if mounted.is_empty() {
        return Ok(Vec::new());
    }

    let info = context.client.get("/info").json().await?;
    if info.number("Swarm.Nodes") < 2 {
        return Ok(Vec::new());
    }

    // A volume with options is usually a mount of a file server, which all nodes reach.
    let is_local =
        |one: &&Value| one.text("Driver") == "local" && one.entries("Options").is_empty();
    let volumes = match context.client.get("/volumes").json().await {
        // A deployer may not list the volumes of a node.
        Err(error) if status_of(&error) == Some(403) => return Ok(Vec::new()),
        answer => answer?,
    };
    let local = Vec::from_iter(
        volumes
            .items("Volumes")
            .iter()
            .filter(is_local)
            .map(|one| one.text("Name")),
    );
    mounted.retain(|(_, name)| local.contains(&name.as_str()));

    let node = info.text("Name");
    Ok(Vec::from_iter(mounted.iter().map(|(service, name)| {
        format!(
            "{node} has the volume {name}, but {service} may start elsewhere with an empty one: to use \
             its data, add node.hostname=={node} to deploy.placement.constraints"
        )
    })))
}

/// Returns the volumes of a service whose tasks may go to any node.
fn of_unconstrained(spec: &Value) -> Vec<String> {
    if !spec.at("Mode.Global").is_null()
        || !spec.items("TaskTemplate.Placement.Constraints").is_empty()
    {
        return Vec::new();
    }
    let mounts = spec.items("TaskTemplate.ContainerSpec.Mounts").iter();
    let volumes = mounts.filter(|mount| mount.text("Type") == "volume");
    volumes
        .map(|mount| mount.text("Source").to_owned())
        .collect()
}
