//! The part of an import during which Docker's services keep running.

use std::collections::BTreeSet;

use anyhow::Context as _;
use futures::future::try_join_all;
use serde::Deserialize as _;
use serde_json::{Value, json};
use shoal_api_types::{Labels, Node, PayloadSpec, ResolveImage, ServiceSpec};
use shoal_cli_client::context::Context;
use shoal_cli_client::{ApiError, Client};
use shoal_provision::import::{Group, NodePair, VolumeCopy};
use shoal_render::output;

use super::swarms::{Host, Swarms};
use super::{images, secrets};

/// Adds an obstacle for each service that Shoal would refuse. The plan of a stack changes nothing,
/// and may name objects that do not exist yet.
pub(super) async fn rehearse(shoal: &Client, group: &mut Group) -> anyhow::Result<()> {
    let without_data = |spec: &PayloadSpec| PayloadSpec {
        name: spec.name.clone(),
        data: Some("Cg==".to_owned()),
        ..PayloadSpec::default()
    };
    let secrets = Vec::from_iter(group.secrets.iter().map(|one| without_data(&one.spec)));
    let configs = Vec::from_iter(group.configs.iter().map(without_data));

    for service in &group.cutover.services {
        let spec = ServiceSpec::deserialize(&service.shoal_spec)?;
        let mut networks = group.networks.clone();
        networks.retain(|one| spec.attachments().iter().any(|to| to.target == one.name));
        // An import keeps the writers that a volume has, but a deployment would refuse a second one.
        let mut reader = service.shoal_spec.clone();
        let mounts = reader.pointer_mut("/TaskTemplate/ContainerSpec/Mounts");
        for mount in mounts.and_then(Value::as_array_mut).into_iter().flatten() {
            if mount["Type"] == "volume" && mount["Source"].as_str() > Some("") {
                mount["ReadOnly"] = true.into();
            }
        }
        let request = json!({
            "Services": [{"Spec": reader}],
            "Networks": networks,
            "Secrets": secrets,
            "Configs": configs,
            "ResolveImage": ResolveImage::Never,
        });

        let plan = shoal.post("/shoal/v1/stacks/shoal-import/plan");
        if let Err(error) = plan.body(request).done().await {
            let refusal = error.downcast::<ApiError>()?.message;
            group.obstacles.insert(format!("Shoal refuses: {refusal}"));
        }
    }
    Ok(())
}

pub(super) async fn label_nodes(
    context: &Context,
    labels: &[(NodePair, Labels)],
) -> anyhow::Result<()> {
    for (pair, labels) in labels {
        let add = |node: &mut Node| node.spec.labels.extend(labels.clone());
        super::start::update_node(&context.client, &pair.shoal_id, add).await?;
    }
    Ok(())
}

/// Creates the missing objects, and begins the copies of the volumes. Returns the images that were
/// copied from Docker under [`shoal_provision::import::imported_tag`].
pub(super) async fn run(swarms: &Swarms<'_>, group: &Group) -> anyhow::Result<BTreeSet<String>> {
    let shoal = &swarms.context.client;
    output::line(format!("{}: preparing", group.cutover.title()))?;
    for network in &group.networks {
        let request = shoal.post("/networks/create").body(json!(network));
        let created = request.done().await;
        created.with_context(|| format!("cannot create the network {}", network.name))?;
    }
    for config in &group.configs {
        let request = shoal.post("/configs/create").body(json!(config));
        let created = request.done().await;
        created.with_context(|| format!("cannot create the config {}", config.name))?;
    }
    secrets::copy(swarms, &group.secrets).await?;

    for (node, volume) in &group.mounted_volumes {
        let body = json!({
            "Name": volume.name,
            "Driver": volume.driver,
            "DriverOpts": volume.options,
            "Labels": volume.labels,
        });
        let request = swarms.host(node)?.shoal.post("/volumes/create").body(body);
        let created = request.done().await;
        created.with_context(|| format!("cannot create the volume {}", volume.name))?;
    }

    let copied_images = images::provide(swarms, &group.images).await?;
    copy_volumes(swarms, &group.cutover.volumes, &[]).await?;
    Ok(copied_images)
}

/// The machines work side by side. `flags` are those of the step `copy-volume`.
pub(super) async fn copy_volumes(
    swarms: &Swarms<'_>,
    volumes: &[VolumeCopy],
    flags: &[&str],
) -> anyhow::Result<()> {
    let copy_on = async |host: &Host| {
        let hostname = &host.node.hostname;
        let is_here = |one: &&VolumeCopy| one.node.shoal_id == host.node.shoal_id;
        for VolumeCopy { name, .. } in volumes.iter().filter(is_here) {
            output::line(format!("  copying the volume {name} on {hostname}"))?;
            let words = [&["copy-volume", name], flags].concat();
            let copied = host.step(&words, &[]).await;
            copied.with_context(|| format!("cannot copy the volume {name} on {hostname}"))?;
        }
        anyhow::Ok(())
    };

    for volume in volumes {
        swarms.host(&volume.node)?;
    }
    try_join_all(swarms.hosts.iter().map(copy_on)).await?;
    Ok(())
}
