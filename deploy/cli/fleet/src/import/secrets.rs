//! Reads secrets from Docker, whose API does not show them.
//!
//! ## Design notes
//! A temporary service mounts the secrets. Its image has only Shoal's program, which waits and
//! prints nothing. The data passes from its memory file system through ssh to Shoal's managers.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use shoal_api_types::{Accepted, Node, Payload, PayloadSpec};
use shoal_provision::import::SECRET_READER;
use shoal_render::output;

use super::images::id_of;
use super::start::{remove, tasks_of, wait};
use super::swarms::{Host, Swarms, containers};

pub(super) async fn copy(swarms: &Swarms<'_>, secrets: &[Payload]) -> anyhow::Result<()> {
    // An interrupted run may have left the service.
    remove_reader(swarms).await?;
    if secrets.is_empty() {
        return Ok(());
    }

    let nodes: Vec<Node> = swarms.docker().get("/nodes").list().await?;
    let takes_tasks = |host: &&Host| {
        let node = nodes.iter().find(|node| node.id == host.node.docker_id);
        node.is_some_and(|node| node.status.state == "ready" && node.spec.availability == "active")
    };
    let host = swarms.hosts.iter().find(takes_tasks);
    let host = host.context("cannot read the secrets: no Docker node is ready and active")?;

    output::line(format!("  reading the secrets on {}", host.node.hostname))?;
    let copied = copy_on(swarms, host, secrets).await;
    let removed = remove_reader(swarms).await;
    copied.and(removed)
}

async fn copy_on(swarms: &Swarms<'_>, host: &Host, secrets: &[Payload]) -> anyhow::Result<()> {
    host.step(&["create-reader"], &[]).await?;
    // For a name, dockerd would prefer the image of a registry, which would then get the secrets.
    let image = id_of(&host.docker, SECRET_READER).await?;
    let image = image.with_context(|| format!("Docker has lost the image {SECRET_READER}"))?;
    let request = swarms.docker().post("/services/create");
    let reader: Accepted = request.body(reader(host, &image, secrets)).decode().await?;

    let mut pid = 0;
    wait(swarms.args.timeout, async || {
        let Some(task) = tasks_of(swarms.docker(), &reader.id).await?.pop() else {
            return Ok(Some(format!("{SECRET_READER} has no task in Docker")));
        };
        let status = task.status;
        ensure!(
            !matches!(status.state.as_str(), "failed" | "rejected"),
            "the service {SECRET_READER} has failed in Docker: {}",
            status.err
        );
        pid = status.container_status.map_or(0, |container| container.pid);
        Ok((pid == 0).then(|| format!("{SECRET_READER} is {} in Docker", status.state)))
    })
    .await?;

    for secret in secrets {
        let name = &secret.spec.name;
        let path = format!("/proc/{pid}/root/run/secrets/{}", secret.id);
        let data = host.shell.run(&["cat", &path], &[]).await;
        let data = data.with_context(|| format!("cannot read the secret {name}"))?;
        // Docker stores no empty secret.
        ensure!(
            !data.is_empty(),
            "cannot read the secret {name}: its file is empty"
        );

        let spec = PayloadSpec {
            data: Some(STANDARD.encode(data)),
            ..secret.spec.clone()
        };
        let request = swarms.context.client.post("/secrets/create");
        let created = request.body(json!(spec)).done().await;
        created.with_context(|| format!("cannot create the secret {name}"))?;
    }
    Ok(())
}

fn reader(host: &Host, image: &str, secrets: &[Payload]) -> Value {
    let reference = |secret: &Payload| {
        json!({
            "SecretID": secret.id,
            "SecretName": secret.spec.name,
            "File": {"Name": secret.id, "UID": "0", "GID": "0", "Mode": 0o400},
        })
    };
    json!({
        "Name": SECRET_READER,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "StopSignal": "SIGKILL",
                "Secrets": Vec::from_iter(secrets.iter().map(reference)),
            },
            "LogDriver": {"Name": "none"},
            "RestartPolicy": {"Condition": "none"},
            "Placement": {"Constraints": [format!("node.id=={}", host.node.docker_id)]},
        },
    })
}

async fn remove_reader(swarms: &Swarms<'_>) -> anyhow::Result<()> {
    remove(swarms.docker(), &format!("/services/{SECRET_READER}")).await?;

    let image = format!("/images/{SECRET_READER}");
    for host in &swarms.hosts {
        if id_of(&host.docker, SECRET_READER).await?.is_none() {
            continue;
        }
        wait(swarms.args.timeout, async || {
            let all = containers(&host.docker).await?;
            let mut names = all.iter().map(|container| container.name());
            let left = names.find(|name| name.split('.').next() == Some(SECRET_READER));
            Ok(left.map(|name| format!("Docker has not removed the container {name}")))
        })
        .await?;
        remove(&host.docker, &image).await?;
    }
    Ok(())
}
