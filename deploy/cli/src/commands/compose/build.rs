//! `compose build`, and the builds of `compose up` and `stack deploy`.

use std::collections::BTreeMap;

use anyhow::anyhow;
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use shoal_cli_client::context::Context;
use shoal_compose::Project;
use shoal_render::output;

use super::Compose;
pub(crate) use crate::commands::image_build::service::Options;
use crate::commands::image_build::service::ServiceBuild;

/// Number of builds that run at the same time.
const PARALLEL: usize = 8;

/// Build the images of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose build --build-arg VERSION=1.2 web")]
pub(super) struct BuildArgs {
    #[command(flatten)]
    options: Options,
    /// Also build the services that the named ones depend on
    #[arg(long)]
    with_dependencies: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl BuildArgs {
    pub(super) async fn run(mut self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut project = compose.load(&self.services)?;
        project.select(&self.services, self.with_dependencies)?;
        if project.services.values().all(|one| one.build.is_none()) {
            output::note("WARNING: no selected service has the key build");
        }

        self.options.quiet |= compose.is_quiet;
        let services = Vec::from_iter(project.services.keys().map(String::as_str));
        build(compose.context, &project, &services, &self.options).await
    }
}

/// Builds those of `services` that have the key `build`. The first failure cancels the other builds.
pub(crate) async fn build(
    context: &Context,
    project: &Project,
    services: &[&str],
    options: &Options,
) -> anyhow::Result<()> {
    for round in rounds(project, services)? {
        let display = &options.display()?;
        let builds = stream::iter(round).map(|one| async move {
            let result = one.run(context, options, display).await;
            result.map_err(|error| anyhow!("cannot build {}:\n{error:#}", one.name))
        });

        let result = builds.buffer_unordered(PARALLEL).try_collect::<()>().await;
        display.finish();
        result?;
    }
    Ok(())
}

/// Returns one build for each image. A build comes in a later round than the services that are its
/// contexts, and these are built even if `services` does not name them.
fn rounds<'a>(
    project: &'a Project,
    services: &[&'a str],
) -> anyhow::Result<Vec<Vec<ServiceBuild<'a>>>> {
    let mut waiting = BTreeMap::<String, ServiceBuild<'a>>::new();
    let mut names = services.to_vec();
    while let Some(name) = names.pop() {
        let Some(one) = ServiceBuild::find(project, name) else {
            continue;
        };
        match waiting.get(&one.image()) {
            None => {
                names.extend(one.build.bases());
                waiting.insert(one.image(), one);
            }
            Some(other) if other.build == one.build => {}
            Some(other) => {
                let text = format!("{} builds the same image with other settings", other.name);
                return Err(project
                    .diagnostic(&["services", name, "image"], text)
                    .into());
            }
        }
    }

    let mut rounds = Vec::new();
    while let Some(first) = waiting.values().next().copied() {
        let is_built = |base: &str| !waiting.contains_key(&project.image_of(base));
        let ready = waiting
            .values()
            .filter(|one| one.build.bases().all(is_built));
        let round = Vec::from_iter(ready.copied());
        if round.is_empty() {
            return Err(first.error("additional_contexts", "the services form a circle"));
        }
        for one in &round {
            waiting.remove(&one.image());
        }
        rounds.push(round);
    }
    Ok(rounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn images(services: &str, named: &[&str]) -> anyhow::Result<Vec<Vec<String>>> {
        let project = Project::from_text("p", &format!("services: {{{services}}}"))?;
        let images = |round: Vec<ServiceBuild<'_>>| round.iter().map(|one| one.image()).collect();
        Ok(rounds(&project, named)?.into_iter().map(images).collect())
    }

    #[test]
    fn a_base_is_built_first_even_if_it_is_not_named() {
        let services = "a: {build: {additional_contexts: {x: 'service:b'}}}, b: {build: .}, \
                        c: {build: .}, d: {image: d}";
        let rounds = images(services, &["a", "c", "d"]).unwrap();
        assert_eq!(rounds, [vec!["p-b", "p-c"], vec!["p-a"]]);
    }

    #[test]
    fn a_shared_image_has_one_build() {
        let services = "a: {image: x, build: .}, b: {image: x, build: .}, c: {image: x, build: c}";
        assert_eq!(images(services, &["a", "b"]).unwrap(), [["x"]]);
        let error = images(services, &["a", "c"]).unwrap_err().to_string();
        assert!(error.contains("c builds the same image"), "{error}");
    }

    #[test]
    fn a_circle_of_contexts_is_refused() {
        let services = "a: {build: {additional_contexts: {x: 'service:b'}}}, \
                        b: {build: {additional_contexts: {x: 'service:a'}}}";
        let error = images(services, &["a"]).unwrap_err().to_string();
        assert!(error.contains("circle"), "{error}");
    }
}
