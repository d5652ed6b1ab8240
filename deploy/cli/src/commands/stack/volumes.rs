//! Warns if a new stack could miss the data that `compose up` or an earlier stack has left on this node.
//! From level 4, tasks follow such data.

use shoal_api_types::{Labels, ServiceSpec, StackRequest, Volume, VolumeList};
use shoal_client::context::Context;
use shoal_client::{Filters, status_of};

pub(super) async fn warnings(
    context: &Context,
    request: &StackRequest,
) -> anyhow::Result<Vec<String>> {
    let mut mounted = Vec::new();
    for service in &request.services {
        let names = of_unconstrained(&service.spec);
        mounted.extend(names.into_iter().map(|name| (&service.spec.name, name)));
    }
    if mounted.is_empty() {
        return Ok(Vec::new());
    }

    let info = context.info().await?;
    let own = Filters::default().with("node", &info.swarm.node_id);
    if info.swarm.nodes < 2 || context.known_volumes(&own).await?.is_some() {
        return Ok(Vec::new());
    }

    // A volume with options is usually a mount of a file server, which all nodes reach.
    let is_local =
        |one: &Volume| one.driver == "local" && one.options.as_ref().is_none_or(Labels::is_empty);
    let mut list: VolumeList = match context.client.get("/volumes").decode().await {
        // A deployer may not list the volumes of a node.
        Err(error) if status_of(&error) == Some(403) => return Ok(Vec::new()),
        answer => answer?,
    };
    list.volumes.retain(is_local);
    mounted.retain(|(_, name)| list.volumes.iter().any(|one| one.name == *name));

    let node = info.name;
    Ok(Vec::from_iter(mounted.iter().map(|(service, name)| {
        format!(
            "{node} has the volume {name}, but {service} may start elsewhere with an empty one: to use \
             its data, add node.hostname=={node} to deploy.placement.constraints"
        )
    })))
}

/// Returns the volumes of a service whose tasks may go to any node.
fn of_unconstrained(spec: &ServiceSpec) -> Vec<String> {
    let placement = spec.task_template.placement.as_ref();
    if spec.mode.global.is_some() || placement.is_some_and(|one| !one.constraints.is_empty()) {
        return Vec::new();
    }
    let container = spec.task_template.container_spec.iter();
    let mounts = container.flat_map(|container| &container.mounts);
    let volumes = mounts.filter(|mount| mount.kind == "volume");
    volumes.map(|mount| mount.source.clone()).collect()
}
