//! `compose config`: prints the project as the other commands see it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Map, json};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::look::Look as _;
use shoal_compose::{Project, Skip, VariableUse};
use shoal_render::exit::with_remark;
use shoal_render::{output, table};

use super::{Compose, transfer};
use crate::commands::{image, project};

/// Check the Compose files, and print their merged content
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose -f compose.yaml -f production.yaml config
  shoal compose config --variables")]
pub(super) struct ConfigArgs {
    /// Format of the output (yaml, json)
    #[arg(long, default_value = "yaml", value_parser = ["yaml", "json"])]
    format: String,
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Only check the files
    #[arg(short, long)]
    quiet: bool,
    /// Print the variables that are available for interpolation
    #[arg(long)]
    environment: bool,
    /// Print the names of the images
    #[arg(long)]
    images: bool,
    /// Print the keys of the networks
    #[arg(long)]
    networks: bool,
    /// Print the names of the profiles
    #[arg(long)]
    profiles: bool,
    /// Print the names of the services
    #[arg(long)]
    services: bool,
    /// Print the variables that the files use, with their defaults
    #[arg(long)]
    variables: bool,
    /// Print the keys of the volumes
    #[arg(long)]
    volumes: bool,
    /// Print an override file that pins the images to their digests
    #[arg(long)]
    lock_image_digests: bool,
    /// Pin the images to their digests
    #[arg(long)]
    resolve_image_digests: bool,
    /// Do not check the references between services and objects
    #[arg(long)]
    no_consistency: bool,
    /// Do not read the files of env_file
    #[arg(long)]
    no_env_resolution: bool,
    /// Do not replace variables
    #[arg(long)]
    no_interpolate: bool,
    /// Do not add defaults
    #[arg(long)]
    no_normalize: bool,
    /// Keep relative paths
    #[arg(long)]
    no_path_resolution: bool,
    /// Services to print, with their dependencies (default: all)
    #[arg(value_name = "SERVICE")]
    named: Vec<String>,
}

impl ConfigArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut options = compose.flags.options()?;
        options.services.clone_from(&self.named);
        options.skip = self.skipped();
        let mut project = project::load(&options)?;
        if !self.named.is_empty() {
            project.select(&self.named, true)?;
            project.prune();
        }
        if self.resolve_image_digests || self.lock_image_digests {
            pin_images(compose.context, &mut project).await?;
        }
        if self.quiet {
            return Ok(());
        }

        let is_json = self.format == "json";
        let text = match self.list(&project) {
            Some(lines) => lines.into_iter().map(|line| line + "\n").collect(),
            None if self.variables => variables(&project.variables, is_json)?,
            None if self.lock_image_digests => lock_file(&project),
            None if is_json => project.to_json(),
            None => project.to_yaml(),
        };
        match &self.output {
            Some(path) => std::fs::write(path, text)
                .with_context(|| format!("cannot write {}", path.display())),
            None => output::exact_text(text),
        }
    }

    fn skipped(&self) -> Vec<Skip> {
        let steps = [
            (self.no_consistency, Skip::Consistency),
            (self.no_env_resolution, Skip::EnvResolution),
            // People list the variables to learn which ones they must set.
            (self.no_interpolate || self.variables, Skip::Interpolation),
            (self.no_normalize, Skip::Normalization),
            (self.no_path_resolution, Skip::PathResolution),
        ];
        steps
            .into_iter()
            .filter_map(|(is_skipped, step)| is_skipped.then_some(step))
            .collect()
    }

    /// Returns the lines of the list that a flag asks for.
    fn list(&self, project: &Project) -> Option<BTreeSet<String>> {
        let services = &project.services;
        Some(if self.services {
            services.keys().cloned().collect()
        } else if self.volumes {
            project.volumes.keys().cloned().collect()
        } else if self.networks {
            project.networks.keys().cloned().collect()
        } else if self.images {
            services.keys().map(|name| project.image_of(name)).collect()
        } else if self.profiles {
            let all = services.values().chain(project.disabled.values());
            all.flat_map(|service| service.profiles.clone()).collect()
        } else if self.environment {
            let variables = project.environment.iter();
            variables
                .map(|(name, value)| format!("{name}={value}"))
                .collect()
        } else {
            return None;
        })
    }
}

/// Lists each variable once. A variable is required if any of its uses requires it.
fn variables(uses: &[VariableUse], is_json: bool) -> anyhow::Result<String> {
    let mut by_name = BTreeMap::<&str, Vec<&VariableUse>>::new();
    for one in uses {
        by_name.entry(&one.name).or_default().push(one);
    }

    let mut lines = vec!["NAME\tREQUIRED\tDEFAULT VALUE\tALTERNATE VALUE".to_owned()];
    let mut objects = Map::new();
    for (name, uses) in by_name {
        let is_required = uses.iter().any(|one| one.is_required);
        let default = uses.iter().find_map(|one| one.default.as_deref());
        let default = default.unwrap_or_default();
        let alternative = uses.iter().find_map(|one| one.alternative.as_deref());
        let alternative = alternative.unwrap_or_default();

        lines.push(table::line(&[
            name,
            is_required.to_string().as_str(),
            default,
            alternative,
        ]));
        let object = json!({
            "Name": name,
            "Required": is_required,
            "DefaultValue": default,
            "PresenceValue": alternative,
        });
        objects.insert(name.to_owned(), object);
    }

    Ok(match is_json {
        true => output::indented(&objects)? + "\n",
        false => table::align_with(&lines.join("\n"), 20),
    })
}

/// Returns a Compose file with only the images. It is JSON, which is also valid YAML.
fn lock_file(project: &Project) -> String {
    let mut services = Map::new();
    for (name, service) in &project.services {
        if let Some(image) = &service.image {
            services.insert(name.clone(), json!({"image": image}));
        }
    }
    format!("{:#}\n", json!({"services": services}))
}

async fn pin_images(context: &Context, project: &mut Project) -> anyhow::Result<()> {
    let images = project
        .services
        .values_mut()
        .filter_map(|service| service.image.as_mut());
    let requests = images
        .filter(|name| !name.contains('@'))
        .map(|name| pin(context, name));
    stream::iter(requests)
        .buffer_unordered(transfer::PARALLEL)
        .try_collect()
        .await
}

async fn pin(context: &Context, name: &mut String) -> anyhow::Result<()> {
    let login = context.logins.for_image(name).await;
    let request = context
        .client
        .get(format!("/distribution/{}/json", image::path(name)))
        .query("cluster-tags", 1);
    let found = request.header(AUTH_HEADER, login.header()).json().await;
    let found = found.map_err(|error| with_remark(error, login.remark()))?;

    let digest = found.text("Descriptor.digest");
    ensure!(
        !digest.is_empty(),
        "the image {name} has no digest: push it to a registry"
    );
    *name = format!("{name}@{digest}");
    Ok(())
}
