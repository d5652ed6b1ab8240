//! Provides the images of services, as their `pull_policy` demands.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::unless_missing;
use shoal_compose::Project;
use shoal_compose::model::Service;
use shoal_render::output;

use super::{Compose, build, transfer};
use crate::commands::image;

// The flags of the commands that create containers.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
pub(super) struct Flags {
    /// Build the images, even if they exist
    #[arg(long)]
    pub(super) build: bool,
    /// Build no image, even if it is missing
    #[arg(long)]
    pub(super) no_build: bool,
    /// Override pull_policy (always, missing, never, build)
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "never", "build", "policy"])]
    pub(super) pull: Option<String>,
    /// Do not show the steps of builds
    #[arg(long)]
    pub(super) quiet_build: bool,
    /// Do not report pulls
    #[arg(long)]
    pub(super) quiet_pull: bool,
}

impl Flags {
    fn policy<'a>(&'a self, service: &'a Service) -> &'a str {
        if self.build && service.build.is_some() {
            return "build";
        }
        let flag = self.pull.as_deref().filter(|when| *when != "policy");
        flag.or(service.pull_policy.as_deref()).unwrap_or("missing")
    }
}

/// The API's descriptions of the images that the daemon has, by the names of their services.
pub(super) type Present<'a> = BTreeMap<&'a str, Value>;

/// Pulls and builds the images of services. Returns the id of each service's image.
pub(super) async fn provide(
    compose: &Compose<'_>,
    project: &Project,
    services: &[&str],
    flags: &Flags,
) -> anyhow::Result<BTreeMap<String, String>> {
    if flags.build && flags.no_build {
        bail!("--build and --no-build exclude each other");
    }

    let context = compose.context;
    let mut found = present(context, project, services).await?;
    let pulls = to_pull(project, services, flags, &found, context.now())?;
    if !pulls.is_empty() {
        let failures = transfer::pull(
            context,
            project,
            &pulls,
            flags.quiet_pull || compose.is_quiet,
        )
        .await;
        for (image, error) in failures {
            if flags.no_build || builder_of(project, &image).is_none() {
                return Err(error);
            }
            output::note(format!("WARNING: {error}"));
        }
        found = present(context, project, services).await?;
    }

    let builds = to_build(project, services, flags, &found)?;
    if !builds.is_empty() {
        let options = build::Options {
            quiet: flags.quiet_build || compose.is_quiet,
            is_local: true,
            ..build::Options::default()
        };
        build::build(context, project, &builds, &options).await?;
        found = present(context, project, services).await?;
    }

    let mut ids = BTreeMap::new();
    for name in services {
        let image = found.get(name).with_context(|| {
            let image = project.image_of(name);
            format!("the image {image} of the service {name} is missing: pull or build it")
        })?;
        ids.insert((*name).to_owned(), image.text("Id").to_owned());
    }
    Ok(ids)
}

/// Asks the daemon once for each image.
pub(super) async fn present<'a>(
    context: &Context,
    project: &Project,
    services: &[&'a str],
) -> anyhow::Result<Present<'a>> {
    let names = BTreeSet::from_iter(services.iter().map(|name| project.image_of(name)));
    let requests = stream::iter(names).map(|name| inspect(context, name));
    let images: BTreeMap<_, _> = requests
        .buffer_unordered(transfer::PARALLEL)
        .try_collect()
        .await?;

    let mut found = Present::new();
    for name in services {
        if let Some(Some(image)) = images.get(&project.image_of(name)) {
            found.insert(*name, image.clone());
        }
    }
    Ok(found)
}

async fn inspect(context: &Context, name: String) -> anyhow::Result<(String, Option<Value>)> {
    let image = unless_missing(image::inspect(context, &name).await)?;
    Ok((name, image))
}

/// Returns a service that builds an image. Other services may use the image without the key `build`.
pub(super) fn builder_of<'a>(project: &'a Project, image: &str) -> Option<&'a str> {
    let buildable = project
        .services
        .iter()
        .filter(|(_, one)| one.build.is_some());
    buildable
        .map(|(name, _)| name.as_str())
        .find(|name| project.image_of(name) == image)
}

/// Returns the services whose images must be pulled. As in Docker, a service with both `image` and
/// `build` tries the registry first.
pub(super) fn to_pull<'a>(
    project: &Project,
    services: &[&'a str],
    flags: &Flags,
    found: &Present<'_>,
    now: Timestamp,
) -> anyhow::Result<Vec<&'a str>> {
    let mut pulls = Vec::new();
    for name in services.iter().copied() {
        let service = project.service(name)?;
        let Some(image) = &service.image else {
            continue;
        };
        if let Some(builder) = builder_of(project, image) {
            let builder = project.service(builder)?;
            if builder.image.is_none() || matches!(flags.policy(builder), "build" | "never") {
                continue;
            }
        }

        let image = found.get(name).filter(|image| has_platform(image, service));
        let is_due = match (flags.policy(service), image) {
            ("never", _) | ("missing" | "build", Some(_)) => false,
            ("always", _) | (_, None) => true,
            (policy, Some(image)) => is_stale(image, policy, service, now).ok_or_else(|| {
                let path = ["services", name, "pull_refresh_after"];
                project.diagnostic(&path, "expected a duration such as 12h")
            })?,
        };
        pulls.extend(is_due.then_some(name));
    }
    Ok(pulls)
}

fn to_build<'a>(
    project: &'a Project,
    services: &[&'a str],
    flags: &Flags,
    found: &Present<'_>,
) -> anyhow::Result<Vec<&'a str>> {
    let mut builds = Vec::new();
    if flags.no_build {
        return Ok(builds);
    }

    for name in services.iter().copied() {
        let service = project.service(name)?;
        let is_missing = !found
            .get(name)
            .is_some_and(|image| has_platform(image, service));
        if service.build.is_some() && (is_missing || flags.policy(service) == "build") {
            builds.push(name);
        } else if is_missing {
            builds.extend(builder_of(project, &project.image_of(name)));
        }
    }
    Ok(builds)
}

fn has_platform(image: &Value, service: &Service) -> bool {
    let platform = service.platform.as_deref().unwrap_or_default();
    let wanted = match platform.split('/').nth(1) {
        None => return true,
        Some("x86_64") => "amd64",
        Some("aarch64") => "arm64",
        Some(architecture) => architecture,
    };
    image.text("Architecture") == wanted
}

/// Returns whether an image got its tag longer ago than a policy with a period allows. Returns `None`
/// if the period is invalid.
fn is_stale(image: &Value, policy: &str, service: &Service, now: Timestamp) -> Option<bool> {
    let period = match policy {
        "daily" => "1d",
        "weekly" => "1w",
        "refresh" => service.pull_refresh_after.as_deref().unwrap_or("0"),
        _ => policy.strip_prefix("every_")?,
    };
    let period = i128::from(shoal_compose::nanoseconds(period)?);
    let tagged = image.text("Metadata.LastTagTime").parse::<Timestamp>().ok();
    Some(tagged.is_none_or(|tagged| now.as_nanosecond() - tagged.as_nanosecond() >= period))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns whether the image of the service `a` is pulled, and whether it is built otherwise.
    fn decide(keys: &str, flags: &Flags, exists: bool) -> (bool, bool) {
        let text = format!("services: {{a: {{{keys}}}, b: {{build: .}}}}");
        let project = Project::from_text("p", &text).unwrap();
        let image =
            json!({"Architecture": "amd64", "Metadata": {"LastTagTime": "2026-01-01T00:00:00Z"}});
        let found = Present::from_iter(exists.then_some(("a", image)));
        let now = "2026-01-03T00:00:00Z".parse().unwrap();

        let pulls = to_pull(&project, &["a"], flags, &found, now).unwrap();
        let builds = to_build(&project, &["a"], flags, &found).unwrap();
        (!pulls.is_empty(), !builds.is_empty())
    }

    #[test]
    fn the_policy_decides() {
        for (keys, exists, expected) in [
            ("image: x", true, (false, false)),
            ("image: x", false, (true, false)),
            ("image: x, platform: linux/arm64", true, (true, false)),
            ("image: x, platform: linux/x86_64", true, (false, false)),
            ("image: x, pull_policy: always", true, (true, false)),
            ("image: x, pull_policy: never", false, (false, false)),
            ("image: x, pull_policy: daily", true, (true, false)),
            ("image: x, pull_policy: weekly", true, (false, false)),
            ("image: x, pull_policy: every_3d", true, (false, false)),
            ("image: x, build: .", false, (true, true)),
            (
                "image: x, build: ., pull_policy: build",
                true,
                (false, true),
            ),
            ("build: .", false, (false, true)),
            ("build: .", true, (false, false)),
            ("image: p-b", false, (false, true)),
        ] {
            assert_eq!(decide(keys, &Flags::default(), exists), expected, "{keys}");
        }
    }

    #[test]
    fn flags_win_over_the_policy() {
        let keys = "image: x, build: ., pull_policy: always";
        let build = Flags {
            build: true,
            ..Flags::default()
        };
        assert_eq!(decide(keys, &build, true), (false, true));

        let neither = Flags {
            no_build: true,
            pull: Some("never".into()),
            ..Flags::default()
        };
        assert_eq!(decide(keys, &neither, false), (false, false));
    }
}
