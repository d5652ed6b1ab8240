//! Starts services in the order of `depends_on`, and waits for its conditions.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use futures::FutureExt as _;
use futures::future::try_join_all;
use shoal_cli_client::Filters;
use shoal_cli_client::stream::Source;
use shoal_compose::machine::{Container, Goal};
use shoal_compose::model::{Condition, Dependency, Service};
use shoal_render::output;

use super::Compose;
use super::order::{Schedule, side_by_side};
use super::scope::replicas_of;
use crate::commands::container::inspect;

// The flags of `up` and `start` for waiting.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct WaitFlags {
    /// Return when all services run or are healthy, and leave them in the background
    #[arg(long)]
    pub(super) wait: bool,
    /// Fail if the start, with all waiting, takes longer than this
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
}

/// Starts the replicas of `services` among `containers`.
pub(super) async fn all(
    compose: &Compose<'_>,
    services: &BTreeMap<String, Service>,
    containers: &[Container],
    flags: WaitFlags,
) -> anyhow::Result<()> {
    let mut schedule = Schedule::default();
    let mut goals = Vec::new();
    for (name, service) in services {
        let replicas = replicas_of(containers, name);
        if replicas.is_empty() {
            continue;
        }
        if flags.wait && !is_optional(services, name) {
            goals.extend(
                replicas
                    .iter()
                    .copied()
                    .map(|one| until(compose, one, Goal::Ready)),
            );
        }
        let work = async move {
            dependencies(compose, name, service, containers).await?;
            side_by_side(replicas.into_iter().map(|one| compose.start(one, service))).await
        };
        schedule.after_dependencies(name, service, work.boxed_local());
    }

    let work = async {
        schedule.run().await?;
        try_join_all(goals).await.map(drop)
    };
    let Some(seconds) = flags.wait_timeout.filter(|seconds| *seconds > 0) else {
        return work.await;
    };
    let limited = tokio::time::timeout(Duration::from_secs(seconds.into()), work).await;
    limited.map_err(|_| {
        anyhow!("the services are not ready after {seconds} s: see 'shoal compose ps -a'")
    })?
}

/// Returns whether other services depend on a service, and all of them with `required: false`.
fn is_optional(services: &BTreeMap<String, Service>, name: &str) -> bool {
    let uses = services
        .values()
        .filter_map(|other| other.depends_on.get(name));
    uses.map(|dependency| dependency.required).max() == Some(false)
}

/// Waits until the dependencies of a service among `containers` meet their conditions.
pub(super) async fn dependencies(
    compose: &Compose<'_>,
    name: &str,
    service: &Service,
    containers: &[Container],
) -> anyhow::Result<()> {
    let mut waits = Vec::new();
    for (other, dependency) in &service.depends_on {
        for container in replicas_of(containers, other) {
            waits.push(condition(compose, container, dependency).boxed_local());
        }
    }
    let result = try_join_all(waits).await.map(drop);
    result.with_context(|| format!("a dependency of {name} failed"))
}

async fn condition(
    compose: &Compose<'_>,
    container: &Container,
    dependency: &Dependency,
) -> anyhow::Result<()> {
    let goal = match dependency.condition {
        Condition::Started => return Ok(()),
        Condition::Healthy => Goal::Healthy,
        Condition::CompletedSuccessfully => Goal::Completed,
    };
    match until(compose, container, goal).await {
        Err(error) if !dependency.required => {
            output::note(format!("WARNING: an optional dependency failed: {error:#}"));
            Ok(())
        }
        result => result,
    }
}

/// Waits until a container reaches a goal. Each of its events leads to another inspection.
async fn until(compose: &Compose<'_>, container: &Container, goal: Goal) -> anyhow::Result<()> {
    let name = &container.name;
    let mut events: Option<Source> = None;
    loop {
        let permit = compose.permits.acquire().await?;
        let verdict = goal.is_reached(&inspect(compose.context, &container.id).await?);
        if verdict.map_err(|why| anyhow!("container {name} {why}"))? {
            return Ok(());
        }

        if let Some(events) = &mut events {
            drop(permit);
            let event = events.chunk().await?;
            event.with_context(|| format!("lost the daemon while waiting for {name}"))?;
        } else {
            // The next inspection notices a change that came before the subscription.
            let filters = Filters::default().with("container", &container.id);
            let request = compose.context.client.get("/events").filters(&filters);
            events = Some(Source::Body(request.send().await?.into_body()));
            compose.report("Container", name, "Waiting");
        }
    }
}
