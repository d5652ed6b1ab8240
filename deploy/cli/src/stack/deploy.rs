//! The `stack deploy` command, and the request that it shares with `stack plan`.

use std::collections::BTreeMap;

use anyhow::ensure;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use shoal_api_types::{ResolveImage, ServiceSpec, StackRequest, StackState};
use shoal_compose::{Project, stack};

use super::files::FileFlags;
use super::images;
use super::progress::WaitFlags;
use crate::context::Context;
use crate::look::Look as _;
use crate::project::{self, Disk};

/// Deploy a new stack or update an existing stack
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack deploy shop
  shoal stack deploy -c compose.yaml -c production.yaml --prune shop")]
pub(super) struct DeployArgs {
    #[command(flatten)]
    request: RequestFlags,
    /// Do not build the images of services with the key "build"
    #[arg(long)]
    no_build: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

impl DeployArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (project, mut request) = self.request.prepare(context).await?;
        if !self.no_build {
            images::build(context, &project, self.wait.quiet).await?;
        }
        images::pin(context, &project, &mut request).await?;

        let call = context.client.post(super::path(&project.name) + "/deploy");
        self.wait
            .submit(context, &project.name, call.body(json!(request)))
            .await
    }
}

#[derive(Debug, Args)]
pub(super) struct RequestFlags {
    #[command(flatten)]
    files: FileFlags,
    /// Take over a stack of "docker stack deploy" even if .env or quotes change its values
    #[arg(long)]
    accept_env_changes: bool,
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
        request.prune = self.prune;
        request.resolve_image = self.resolve_image;

        let existing = super::find(context, &self.stack, None).await?;
        let is_takeover = existing.is_some_and(|stack| stack.state == StackState::Unmanaged);
        if is_takeover && !self.accept_env_changes {
            let running = running_specs(context, &self.stack).await?;
            let changes = stack::changed_variables(&options, &Disk, &project, &request, &running);
            ensure!(
                changes.is_empty(),
                "cannot take over the stack {}, because 'docker stack deploy' reads variables by \
                 other rules:\n  {}\nCorrect the files, or add --accept-env-changes to use the new values.",
                self.stack,
                changes.join("\n  ")
            );
        }

        if self.with_registry_auth {
            add_logins(context, &mut request).await;
        }
        Ok((project, request))
    }
}

/// Returns the specs of a stack's services, with the names of their networks in place of the ids.
async fn running_specs(context: &Context, stack: &str) -> anyhow::Result<Vec<ServiceSpec>> {
    let networks: Vec<Value> = context.client.get("/networks").decode().await?;
    let names = BTreeMap::from_iter(
        networks
            .iter()
            .map(|one| (one.text("Id"), one.text("Name"))),
    );

    let services = super::services(context, stack).await?;
    let mut specs = Vec::from_iter(services.into_iter().map(|service| service.spec));
    for attachment in specs
        .iter_mut()
        .flat_map(|spec| &mut spec.task_template.networks)
    {
        if let Some(name) = names.get(attachment.target.as_str()) {
            attachment.target = (*name).to_owned();
        }
    }
    Ok(specs)
}

async fn add_logins(context: &Context, request: &mut StackRequest) {
    for service in &mut request.services {
        let login = context
            .logins
            .for_image(service.spec.task_template.image())
            .await;
        login.warn();
        if login.is_known() {
            service.registry_auth = login.header();
        }
    }
}
