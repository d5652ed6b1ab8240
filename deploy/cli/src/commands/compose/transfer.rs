//! `compose pull` and `compose push`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use clap::Args;
use futures::{StreamExt as _, stream};
use shoal_cli_client::context::Context;
use shoal_cli_client::image_name::Name;
use shoal_compose::Project;
use shoal_render::exit::Failures;
use shoal_render::output;

use super::{Compose, images};
use crate::commands::image;
use crate::commands::image::progress::To;
use crate::parse::host;

/// Number of images with a request at the same time.
pub(super) const PARALLEL: usize = 8;

/// The errors of transfers, by the names of their images.
type Failed = BTreeMap<String, anyhow::Error>;

/// Pull the images of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose pull --ignore-buildable")]
pub(super) struct PullArgs {
    /// Leave out the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Succeed even if some pulls fail
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull for the services that the named ones depend on
    #[arg(long)]
    include_deps: bool,
    /// Override pull_policy (always, missing)
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing"])]
    policy: Option<String>,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl PullArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let context = compose.context;
        let mut project = compose.load(&self.services)?;
        project.select(&self.services, self.include_deps)?;
        for service in project.services.values_mut() {
            service
                .pull_policy
                .get_or_insert_with(|| "always".to_owned());
        }

        let is_buildable = |image: &str| images::builder_of(&project, image).is_some();
        let mut services = Vec::from_iter(project.services.keys().map(String::as_str));
        services.retain(|name| !(self.ignore_buildable && is_buildable(&project.image_of(name))));

        let flags = images::Flags {
            pull: self.policy,
            ..images::Flags::default()
        };
        let found = images::present(context, &project, &services).await?;
        let due = images::to_pull(&project, &services, &flags, &found, context.now())?;
        let failed = pull(context, &project, &due, self.quiet || compose.is_quiet).await;
        finish(failed, &|image| {
            self.ignore_pull_failures || is_buildable(image)
        })
    }
}

/// Push the images that services build
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose push web")]
pub(super) struct PushArgs {
    /// Succeed even if some pushes fail
    #[arg(long)]
    ignore_push_failures: bool,
    /// Also push for the services that the named ones depend on
    #[arg(long)]
    include_deps: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl PushArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut project = compose.load(&self.services)?;
        project.select(&self.services, self.include_deps)?;

        let mut transfers = BTreeSet::new();
        for service in project.services.values() {
            if let (Some(image), Some(build)) = (&service.image, &service.build) {
                let names = build.tags.iter().chain([image]);
                transfers.extend(names.map(|name| (name.clone(), Transfer::Push)));
            }
        }
        if transfers.is_empty() {
            output::note("WARNING: no selected service has both the keys build and image");
        }

        let failed = run_all(compose.context, transfers, self.quiet || compose.is_quiet).await;
        finish(failed, &|_| self.ignore_push_failures)
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Transfer {
    /// `None` selects the platform of the daemon.
    Pull {
        platform: Option<String>,
    },
    Push,
}

impl Transfer {
    async fn run(self, context: &Context, name: &str, is_quiet: bool) -> anyhow::Result<()> {
        let (verb, begun, ended) = match self {
            Self::Pull { .. } => ("pull", "Pulling", "Pulled"),
            Self::Push => ("push", "Pushing", "Pushed"),
        };
        let report = |state: &str| {
            if !is_quiet {
                output::note(format!("Image {name} {state}"));
            }
        };

        report(begun);
        let result = match self {
            Self::Pull { platform } => {
                let name = Name::parse(name).or_latest();
                image::pull::pull(context, name, platform.as_deref(), To::Nowhere).await
            }
            Self::Push => image::push_built(context, name).await,
        };
        result.map_err(|error| anyhow!("cannot {verb} {name}: {error:#}"))?;
        report(ended);
        Ok(())
    }
}

/// Pulls the images of services, each image once.
pub(super) async fn pull(
    context: &Context,
    project: &Project,
    services: &[&str],
    is_quiet: bool,
) -> Failed {
    let mut transfers = BTreeSet::new();
    for (name, service) in &project.services {
        if services.contains(&name.as_str()) {
            let platform = host::platform(service.platform.as_deref());
            transfers.insert((project.image_of(name), Transfer::Pull { platform }));
        }
    }
    run_all(context, transfers, is_quiet).await
}

async fn run_all(
    context: &Context,
    transfers: BTreeSet<(String, Transfer)>,
    is_quiet: bool,
) -> Failed {
    let runs = stream::iter(transfers).map(|(image, transfer)| async move {
        let error = transfer.run(context, &image, is_quiet).await.err()?;
        Some((image, error))
    });
    runs.buffer_unordered(PARALLEL)
        .filter_map(std::future::ready)
        .collect()
        .await
}

/// Warns of the tolerated failures, and returns the others as one error.
fn finish(failed: Failed, is_tolerated: &dyn Fn(&str) -> bool) -> anyhow::Result<()> {
    let mut failures = Failures::default();
    for (image, error) in failed {
        if is_tolerated(&image) {
            output::note(format!("WARNING: {error}"));
        } else {
            failures.keep::<()>(Err(error));
        }
    }
    failures.finish()
}
