//! The `stack deploy` command, and the request that it shares with `stack plan`.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use shoal_api_types::{
    NetworkSummary, ResolveImage, ServiceSpec, StackRequest, StackService, StackState,
};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::Registry;
use shoal_compose::{Project, stack};
use shoal_render::output;

use super::files::FileFlags;
use super::progress::WaitFlags;
use super::send::{self, BuilderFlag};
use crate::commands::project::{self, Disk};
use crate::parse::message::{self, MessageFlag};

/// Deploy a new stack or update an existing stack
#[derive(Debug, Args)]
#[command(
    after_help = "Without --message, the history names the commit of the project's Git folder.

Example:
  shoal stack deploy shop
  shoal stack deploy -c compose.yaml -c production.yaml --prune shop"
)]
pub(super) struct DeployArgs {
    #[command(flatten)]
    request: RequestFlags,
    /// Do not build the images of services with the key "build"
    #[arg(long)]
    no_build: bool,
    #[command(flatten)]
    message: MessageFlag,
    #[command(flatten)]
    builder: BuilderFlag,
    #[command(flatten)]
    wait: WaitFlags,
}

impl DeployArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (project, mut request) = self.request.prepare(context).await?;
        let message = match self.message.message {
            None => message::of_commit(&project.directory).await,
            given => given,
        };
        let quiet = self.wait.quiet;
        if !self.no_build {
            let building = self.builder.build(context, &project, &mut request, quiet);
            building.await?;
        } else if let Some(builder) = self.builder.named(context)? {
            send::send_all(&builder, context, &project.name, &mut request, quiet).await?;
        } else {
            let built = request.services.clone();
            send::keep_sent(context, &project.name, &mut request).await?;
            prefer_registries(&mut request, &built);
        }

        let call = context.client.post(super::path(&project.name) + "/deploy");
        self.wait
            .submit(
                context,
                &project.name,
                call.query_some("message", message).body(json!(request)),
            )
            .await
    }
}

#[derive(Debug, Args)]
pub(super) struct RequestFlags {
    #[command(flatten)]
    files: FileFlags,
    /// Take over a stack of "docker stack deploy" even if its variables or commands change
    #[arg(long, visible_alias = "accept-env-changes")]
    accept_changes: bool,
    /// Remove the services, networks, secrets and configs that the files no longer have
    #[arg(long)]
    prune: bool,
    /// Look up the digests and platforms of images ("always", "changed", "never")
    #[arg(long, default_value = "always", value_parser = resolve_image, value_name = "WHEN")]
    resolve_image: ResolveImage,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    with_registry_auth: bool,
    /// Name of the stack
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stack: String,
}

fn resolve_image(text: &str) -> serde_json::Result<ResolveImage> {
    serde_json::from_value(text.into())
}

impl RequestFlags {
    /// Reads and converts the files, and prints their warnings. Changes nothing in the cluster.
    pub(super) async fn prepare(
        &self,
        context: &Context,
    ) -> anyhow::Result<(Project, StackRequest)> {
        let options = self.files.options(Some(&self.stack))?;
        let project = project::load(&options)?;
        let conversion = stack::convert(&project, &Disk)?;
        project::warn(&conversion.warnings);
        let mut request = conversion.request;
        if self.prune {
            let name = |key: &String| stack::service_name(&project.name, key);
            request.prune_except = project.disabled.keys().map(name).collect();
            request.prune = request.prune_except.is_empty();
        }
        request.resolve_image = self.resolve_image;
        check_size(&request)?;

        let existing = super::find(context, &self.stack, None).await?;
        let is_takeover = existing.is_some_and(|stack| stack.state == StackState::Unmanaged);
        if is_takeover && !self.accept_changes {
            let running = running_specs(context, &self.stack).await?;
            let mut changes =
                stack::changed_variables(&options, &Disk, &project, &request, &running);
            changes.extend(stack::changed_commands(&request, &running));
            ensure!(
                changes.is_empty(),
                "cannot take over the stack {}, because 'docker stack deploy' reads variables and \
                 commands by other rules:\n  {}\nCorrect the files, or add --accept-changes to use the new values.",
                self.stack,
                changes.join("\n  ")
            );
        }

        add_logins(context, &mut request, self.with_registry_auth).await;
        Ok((project, request))
    }
}

/// The daemon stops reading a request that is too large, and so cannot name the cause.
fn check_size(request: &StackRequest) -> anyhow::Result<()> {
    let total_bytes = serde_json::to_vec(request)?.len();
    if total_bytes <= StackRequest::LIMIT_BYTES {
        return Ok(());
    }

    let configs = request.configs.iter().map(|one| ("config", one));
    let secrets = request.secrets.iter().map(|one| ("secret", one));
    let payloads = configs.chain(secrets).map(|(kind, one)| {
        let encoded_bytes = one.data.as_ref().map_or(0, String::len);
        (encoded_bytes / 4 * 3, kind, &one.name)
    });
    let services = request.services.iter().map(|one| {
        let bytes = json!(one).to_string().len();
        (bytes, "service", &one.spec.name)
    });
    let largest = payloads.chain(services).max().map(|(bytes, kind, name)| {
        format!(
            ", and its largest part is the {kind} {name} with {} KiB",
            bytes >> 10
        )
    });
    bail!(
        "the stack is too large: its request has {} KiB, at most {} KiB are allowed{}: move large files into an \
         image or a volume",
        total_bytes.div_ceil(1 << 10),
        StackRequest::LIMIT_BYTES >> 10,
        largest.unwrap_or_default()
    )
}

/// Returns the specs of a stack's services, with the names of their networks in place of the ids.
async fn running_specs(context: &Context, stack: &str) -> anyhow::Result<Vec<ServiceSpec>> {
    let networks: Vec<NetworkSummary> = context.client.get("/networks").decode().await?;
    let names = BTreeMap::from_iter(networks.into_iter().map(|one| (one.id, one.name)));

    let services = super::services(context, stack).await?;
    let mut specs = Vec::from_iter(services.into_iter().map(|service| service.spec));
    for attachment in specs
        .iter_mut()
        .flat_map(|spec| &mut spec.task_template.networks)
    {
        if let Some(name) = names.get(attachment.target.as_str()) {
            attachment.target.clone_from(name);
        }
    }
    Ok(specs)
}

/// Adds the user's logins for the lookup of images and, if wanted, for the nodes.
async fn add_logins(context: &Context, request: &mut StackRequest, is_for_nodes: bool) {
    // A login may need a run of a credential helper, so each registry is asked for once.
    let mut headers: Vec<(Registry, String)> = Vec::new();
    for service in &mut request.services {
        let registry = Registry::of_image(service.spec.task_template.image());
        if let Some((_, header)) = headers.iter().find(|(known, _)| *known == registry) {
            service.lookup_auth.clone_from(header);
        } else {
            let login = context.logins.find(registry.clone()).await;
            output::warnings(login.warning().as_slice());
            if login.is_known() {
                service.lookup_auth = login.header();
            }
            headers.push((registry, service.lookup_auth.clone()));
        }
        if is_for_nodes {
            service.registry_auth.clone_from(&service.lookup_auth);
        }
    }
}

/// Returns the services that have the key `build`.
pub(super) fn built_services(project: &Project) -> Vec<&str> {
    let built = project
        .services
        .iter()
        .filter(|(_, one)| one.build.is_some());
    built.map(|(key, _)| key.as_str()).collect()
}

/// An image whose name has a registry or an owner may have been built and pushed elsewhere. An older
/// build on this daemon must then not hide it. A sent image stays, because a stranger may own its name in the registry.
fn prefer_registries(request: &mut StackRequest, of_file: &[StackService]) {
    for (service, named) in request.services.iter_mut().zip(of_file) {
        let image = service.spec.task_template.image();
        service.is_built &= !image.contains('/') || image != named.spec.task_template.image();
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::PayloadSpec;

    use super::*;

    #[test]
    fn a_request_that_is_too_large_names_its_largest_config() {
        let config = |name: &str, mebibytes: usize| PayloadSpec {
            name: name.to_owned(),
            data: Some("A".repeat(mebibytes << 20)),
            ..PayloadSpec::default()
        };
        let mut request = StackRequest {
            configs: vec![config("shop_a", 3), config("shop_dump", 4)],
            ..StackRequest::default()
        };
        check_size(&request).unwrap();

        request.secrets.push(config("shop_key", 2));
        let message = check_size(&request).unwrap_err().to_string();
        assert!(
            message.contains("config shop_dump with 3072 KiB"),
            "{message}"
        );
    }
}
