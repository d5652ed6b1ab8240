//! Gives each machine the images that its dockerd has for the services.

use std::collections::BTreeSet;

use anyhow::Context as _;
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use http_body_util::BodyExt as _;
use serde::Deserialize;
use shoal_api_types::{Document, ServiceSpec};
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::image_name::Name;
use shoal_cli_client::stream::each_document;
use shoal_cli_client::{Client, unless_missing};
use shoal_provision::import::{Cutover, imported_tag};
use shoal_render::output;

use super::swarms::{Host, Swarms};

#[derive(Deserialize)]
struct Image {
    #[serde(rename = "Id")]
    id: String,
    /// Equal on both daemons, unlike the id.
    #[serde(rename = "RootFS", default)]
    layers: Layers,
}

#[derive(Default, PartialEq, Deserialize)]
struct Layers {
    #[serde(rename = "Layers", default)]
    digests: Vec<String>,
}

pub(super) async fn id_of(daemon: &Client, image: &str) -> anyhow::Result<Option<String>> {
    Ok(find(daemon, image).await?.map(|found| found.id))
}

async fn find(daemon: &Client, image: &str) -> anyhow::Result<Option<Image>> {
    unless_missing(daemon.get(format!("/images/{image}/json")).decode().await)
}

/// Returns the images with a digest that no registry has supplied, and that were copied instead.
pub(super) async fn provide(
    swarms: &Swarms<'_>,
    images: &BTreeSet<String>,
) -> anyhow::Result<BTreeSet<String>> {
    let mut renamed = BTreeSet::new();
    for image in images {
        let mut holders = Vec::new();
        for host in &swarms.hosts {
            holders.extend(find(&host.docker, image).await?.map(|found| (host, found)));
        }

        if image.contains('@') {
            let login = swarms.context.logins.for_image(image).await.header();
            let pulls = holders
                .iter()
                .map(|(host, _)| pull(host, &host.shoal, image, &login));
            let Err(error) = try_join_all(pulls).await else {
                continue;
            };
            output::note(format!(
                "WARNING: cannot pull {image}, so it is copied from Docker under a new tag: \
                 {error:#}"
            ));
            renamed.insert(image.clone());
        }
        try_join_all(holders.iter().map(|(host, found)| copy(host, image, found))).await?;
    }
    Ok(renamed)
}

/// Gives Docker the images of a stack again. A prune may have removed them since the import, and the stack would then
/// run in neither cluster.
pub(super) async fn give_back(swarms: &Swarms<'_>, cutover: &Cutover) -> anyhow::Result<()> {
    let mut images = BTreeSet::new();
    for service in cutover
        .services
        .iter()
        .filter(|service| !service.stays_in_docker)
    {
        let spec = ServiceSpec::deserialize(&service.docker_spec)?;
        images.insert(spec.task_template.image().to_owned());
    }

    for image in &images {
        let mut is_held = false;
        for host in &swarms.hosts {
            is_held |=
                id_of(&host.docker, image).await?.is_some() || copy_back(host, image).await?;
        }
        if let Some(host) = swarms.hosts.first().filter(|_| !is_held) {
            let login = swarms.context.logins.for_image(image).await.header();
            let pulled = pull(host, &host.docker, image, &login).await;
            pulled.with_context(|| format!("Docker no longer has the image {image}"))?;
        }
    }
    Ok(())
}

/// Returns whether Shoal had the image. Docker knows a digest only from a pull.
async fn copy_back(host: &Host, image: &str) -> anyhow::Result<bool> {
    if image.contains('@') || id_of(&host.shoal, image).await?.is_none() {
        return Ok(false);
    }

    let hostname = &host.node.hostname;
    output::line(format!(
        "  copying the image {image} to Docker on {hostname}"
    ))?;
    let copied = copy_image(&host.shoal, &host.docker, image).await;
    copied.with_context(|| format!("cannot copy the image {image} on {hostname}"))?;
    Ok(true)
}

async fn pull(host: &Host, daemon: &Client, image: &str, login: &str) -> anyhow::Result<()> {
    if id_of(daemon, image).await?.is_some() {
        return Ok(());
    }

    output::line(format!("  pulling {image} on {}", host.node.hostname))?;
    let name = Name::parse(image);
    let request = daemon
        .post("/images/create")
        .query("fromImage", name.repository)
        .query("tag", name.version())
        .header(AUTH_HEADER, login.to_owned());
    let progress = request.send().await?.into_body();
    each_document(progress, |message| match message["error"].as_str() {
        Some(error) => anyhow::bail!("{error}"),
        None => Ok(()),
    })
    .await
}

async fn copy(host: &Host, image: &str, original: &Image) -> anyhow::Result<()> {
    let new_name = imported_tag(image).map(|(repository, tag)| format!("{repository}:{tag}"));
    let name = new_name.as_deref().unwrap_or(image);
    let hostname = &host.node.hostname;
    match find(&host.shoal, name).await? {
        Some(present) if present.id == original.id => return Ok(()),
        Some(present) if present.layers != original.layers => anyhow::bail!(
            "Shoal on {hostname} has another image with the name {name}: give that one another \
             tag, and remove this tag with `shoal rmi` there"
        ),
        _ => {}
    }

    output::line(format!("  copying the image {image} on {hostname}"))?;
    let copied = host.step(&["copy-image", image], &[]).await.map(drop);
    copied.with_context(|| format!("cannot copy the image {image} on {hostname}"))
}

/// Makes the services use the new tags of these images.
pub(super) fn rename(cutover: &mut Cutover, images: &BTreeSet<String>) -> anyhow::Result<()> {
    for service in &mut cutover.services {
        let document = Document::<ServiceSpec>::new(service.shoal_spec.clone())?;
        let image = document.task_template.image();
        if let Some((repository, tag)) = imported_tag(image).filter(|_| images.contains(image)) {
            let mut spec = ServiceSpec::clone(&document);
            spec.container_mut().image = format!("{repository}:{tag}");
            service.shoal_spec = document.json_of(&spec)?;
        }
    }
    Ok(())
}

/// Streams an image from one daemon to another. An image with a digest gets a new tag.
pub async fn copy_image(from: &Client, to: &Client, image: &str) -> anyhow::Result<()> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Message {
        stream: String,
        error: String,
    }

    let new_tag = imported_tag(image);
    let source = match new_tag {
        Some(_) => id_of(from, image).await?.context("the daemon lacks it")?,
        // Without a tag, dockerd saves all images of the repository.
        None if Name::parse(image).is_name_only() => format!("{image}:latest"),
        None => image.to_owned(),
    };
    let saved = from.get("/images/get").query("names", source);
    let archive = saved.send().await?.into_body().into_data_stream();
    let load = to.post("/images/load").query("quiet", 1);
    let answer = load.tar(archive.map_err(std::io::Error::other));

    // The daemons may compute different ids, so only the receiver's answer names the image.
    let mut loaded = None;
    for message in serde_json::Deserializer::from_slice(&answer.bytes().await?).into_iter() {
        let Message { stream, error } = message?;
        anyhow::ensure!(error.is_empty(), "{error}");
        if let Some((_, name)) = stream.trim().split_once(": ") {
            loaded = Some(name.to_owned());
        }
    }
    let loaded = loaded.context("the daemon has loaded no image")?;

    let Some((repository, tag)) = new_tag else {
        return Ok(());
    };
    let request = to.post(format!("/images/{loaded}/tag"));
    let request = request.query("repo", repository).query("tag", tag);
    request.done().await
}
