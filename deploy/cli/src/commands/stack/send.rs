//! Provides the images of services with the key `build`: builds them on the manager, or builds them on another daemon
//! and sends them to the manager.

mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_api_types::{StackImageSent, StackImages, StackRequest, WhoAmI};
use shoal_cli_client::context::Context;
use shoal_cli_client::image_name::split_name;
use shoal_cli_client::is_not_found;
use shoal_compose::Project;
use shoal_proto::object::UserRole;
use shoal_proto::syntax::platform::go_architecture;
use shoal_render::{human, output};

use super::deploy::built_services;
use crate::commands::archive_file::{Keep, save_to};
use crate::commands::compose::build;
use crate::commands::image::content;
use crate::parse::host::HostFlags;

const DOCKER_SOCKET: &str = "unix:///var/run/docker.sock";
/// Docker's label of a service with the image as the deployment has named it.
const IMAGE_LABEL: &str = "com.docker.stack.image";

#[derive(Debug, Args)]
pub(super) struct BuilderFlag {
    /// Build on this context or address of Shoal or Docker, and send the images to the cluster
    /// (default for deployers: the daemon of this machine)
    #[arg(long, env = "SHOAL_BUILDER", value_name = "DAEMON",
        value_parser = NonEmptyStringValueParser::new())]
    builder: Option<String>,
}

/// The images are built and read on one machine, so its context takes no other manager.
fn builder_at(daemon: &str, cluster: &Context) -> anyhow::Result<Context> {
    HostFlags::naming(daemon).context(&cluster.folder, shoal_cli_client::Scope::FirstManager)
}

impl BuilderFlag {
    /// Returns the daemon that the user has named.
    pub(super) fn named(&self, cluster: &Context) -> anyhow::Result<Option<Context>> {
        let connect = |name: &str| builder_at(name, cluster);
        let builder = self.builder.as_deref().map(connect).transpose();
        builder.context("invalid --builder")
    }

    /// Builds the images of a project. If they are sent, the request gets their names in the cluster.
    pub(super) async fn build(
        &self,
        cluster: &Context,
        project: &Project,
        request: &mut StackRequest,
        quiet: bool,
    ) -> anyhow::Result<()> {
        let services = built_services(project);
        if services.is_empty() {
            return Ok(());
        }

        let builder = match self.named(cluster)? {
            None if is_deployer(cluster).await? => Some(local_daemon(cluster)?),
            named => named,
        };
        let options = build::Options {
            quiet,
            is_local: builder.is_some(),
            ..build::Options::default()
        };
        let Some(builder) = builder else {
            return Box::pin(build::build(cluster, project, &services, &options)).await;
        };

        // A refusal must not wait for the build.
        stack_images(cluster, &project.name).await?;
        Box::pin(build::build(&builder, project, &services, &options)).await?;
        send_all(&builder, cluster, &project.name, request, quiet).await
    }
}

async fn is_deployer(cluster: &Context) -> anyhow::Result<bool> {
    let answer = cluster.client.get("/shoal/v1/whoami");
    match answer.decode::<WhoAmI>().await {
        Err(error) if is_not_found(&error) => Ok(false),
        caller => Ok(caller?.role == UserRole::Deployer),
    }
}

/// Returns the daemon of `SHOAL_HOST` or `DOCKER_HOST`, or else Shoal's or Docker's on this machine.
fn local_daemon(cluster: &Context) -> anyhow::Result<Context> {
    let addresses = [
        HostFlags::default().default_host(),
        shoal_cli_client::endpoint::default_host(),
        DOCKER_SOCKET.to_owned(),
    ];
    for address in addresses {
        let socket = address.strip_prefix("unix://");
        if socket.is_some_and(|path| !Path::new(path).exists()) {
            continue;
        }

        // The variables may name the cluster itself.
        let daemon = builder_at(&address, cluster)?;
        if daemon.client.endpoint().to_string() != cluster.client.endpoint().to_string() {
            return Ok(daemon);
        }
    }
    bail!(
        "a deployer cannot build on a manager, and this machine runs neither Shoal nor Docker: name a \
         daemon with --builder, or deploy pushed images with --no-build"
    )
}

async fn stack_images(cluster: &Context, stack: &str) -> anyhow::Result<StackImages> {
    let request = cluster.client.get(super::path(stack) + "/images");
    super::explained(cluster, request.decode().await).await
}

/// Sends the built images of a request from `builder`, and gives the services the names that the manager returns.
pub(super) async fn send_all(
    builder: &Context,
    cluster: &Context,
    stack: &str,
    request: &mut StackRequest,
    quiet: bool,
) -> anyhow::Result<()> {
    let mut sent = BTreeMap::<String, String>::new();
    for image in built_images(request) {
        let tagged = with_tag(image);
        if !sent.contains_key(&tagged) {
            let name = Box::pin(send(builder, cluster, stack, &tagged, quiet)).await;
            let name = name.with_context(|| format!("cannot send the image {tagged}"))?;
            sent.insert(tagged.clone(), name);
        }
        image.clone_from(&sent[&tagged]);
    }
    Ok(())
}

async fn send(
    builder: &Context,
    cluster: &Context,
    stack: &str,
    image: &str,
    quiet: bool,
) -> anyhow::Result<String> {
    let known = stack_images(cluster, stack).await?.layers;
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let saved = folder.path().join("saved.tar");
    let save = builder.client.get("/images/get").query("names", image);
    save_to(save, Some(&saved), "save", Keep::Cached).await?;

    let archive = folder.path().join("upload.tar");
    let target = archive.clone();
    let upload =
        tokio::task::spawn_blocking(move || upload::write(&saved, &known, &target)).await??;
    check_architecture(cluster, &upload.architecture).await?;

    let request = cluster.client.post(super::path(stack) + "/images");
    let request = request.query("name", name_in_stack(image));
    let answer: StackImageSent = request.tar(content(Some(&archive)).await?).decode().await?;
    if !quiet {
        output::note(format!(
            "Sent {} of {} layers ({}) as {}",
            upload.new_layers,
            upload.all_layers,
            human::decimal_size(upload.bytes.try_into()?),
            answer.image
        ));
    }
    Ok(answer.image)
}

/// Tasks would otherwise wait ten minutes for a node.
async fn check_architecture(cluster: &Context, architecture: &str) -> anyhow::Result<()> {
    let nodes = cluster.nodes().await?;
    let reported = nodes.iter().map(|node| &node.description.platform);
    let mut present = BTreeSet::from_iter(reported.map(|one| go_architecture(&one.architecture)));
    present.remove("");
    ensure!(
        architecture.is_empty() || present.contains(go_architecture(architecture)),
        "it is for {architecture}, but the nodes have {}: set the key platform of its service",
        Vec::from_iter(present).join(", ")
    );
    Ok(())
}

/// Lets services keep the images that were sent for them, if nothing is built or sent now.
pub(super) async fn keep_sent(
    cluster: &Context,
    stack: &str,
    request: &mut StackRequest,
) -> anyhow::Result<()> {
    if built_images(request).next().is_none() {
        return Ok(());
    }
    let images = stack_images(cluster, stack).await?;

    let services = super::services(cluster, stack).await?;
    let labels = services.iter().map(|service| &service.spec.labels);
    let deployed = Vec::from_iter(labels.filter_map(|labels| labels.get(IMAGE_LABEL)));
    for image in built_images(request) {
        let wanted = images.prefix.clone() + &name_in_stack(&with_tag(image));
        let is_same = |name: &&&String| name.rsplit_once('-').is_some_and(|(one, _)| one == wanted);
        if let Some(name) = deployed.iter().find(is_same) {
            image.clone_from(name);
        }
    }
    Ok(())
}

fn built_images(request: &mut StackRequest) -> impl Iterator<Item = &mut String> {
    let built = request.services.iter_mut().filter(|one| one.is_built);
    built.filter_map(|one| Some(&mut one.spec.task_template.container_spec.as_mut()?.image))
}

/// A daemon saves all tags of a name that has none.
fn with_tag(image: &str) -> String {
    match split_name(image) {
        (_, "") => format!("{image}:latest"),
        _ => image.to_owned(),
    }
}

/// The registry in a name becomes a part of a path, which can have neither capitals nor a colon.
fn name_in_stack(image: &str) -> String {
    match image.split_once('/') {
        Some((first, rest)) => format!("{}/{rest}", first.to_lowercase().replace(':', "-")),
        None => image.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_registry_and_its_tag() {
        for (image, expected) in [
            ("shop-web", "shop-web:latest"),
            ("team/web:V1", "team/web:V1"),
            ("Registry.test:5000/web", "registry.test-5000/web:latest"),
        ] {
            assert_eq!(name_in_stack(&with_tag(image)), expected);
        }
    }
}
