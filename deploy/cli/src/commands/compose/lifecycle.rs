//! The commands of `compose` for existing containers: start, stop, restart, kill, pause, unpause and
//! wait. They do not apply changes of the files.

use anyhow::ensure;
use clap::Args;
use futures::FutureExt as _;
use futures::future::try_join_all;
use shoal_compose::machine::Container;
use shoal_compose::model::Dependency;
use shoal_render::exit::silent;
use shoal_render::output;

use super::Compose;
use super::control::Teardown;
use super::down::DownArgs;
use super::order::{Schedule, side_by_side};
use super::scope::{Scope, replicas_of};
use super::start::{self, WaitFlags};
use crate::commands::container::run::wait_for;

fn dependency<'a>(scope: &'a Scope, of: &str, on: &str) -> Option<&'a Dependency> {
    scope.services.get(of)?.depends_on.get(on)
}

/// Returns the scope of a command that fails without containers.
async fn existing(compose: &Compose<'_>, services: &[String]) -> anyhow::Result<Scope> {
    let scope = compose.scope(services).await?;
    let advice = "has no container: run 'shoal compose up'";
    for name in services {
        ensure!(
            scope.replicas().any(|one| one.service == *name),
            "service {name:?} {advice}"
        );
    }
    ensure!(
        scope.replicas().next().is_some(),
        "project {:?} {advice}",
        scope.name
    );
    Ok(scope)
}

/// Start the existing containers of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose start web")]
pub(crate) struct StartArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// Services, with their dependencies (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl StartArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut scope = existing(compose, &self.services).await?;
        scope.widen(|scope, member, other| dependency(scope, member, other).is_some());
        start::all(compose, &scope.services, &scope.containers, self.wait).await
    }
}

/// Stop the containers of services without removing them
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose stop -t 30 web")]
pub(crate) struct StopArgs {
    /// Seconds to wait before killing a container (default: its stop_grace_period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<i64>,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl StopArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        let replicas = scope.replicas().collect();
        compose
            .take_down(&scope.services, replicas, Teardown::Stop, self.timeout)
            .await
    }
}

/// Restart the containers of services
#[derive(Debug, Args)]
#[command(
    after_help = "A restart does not apply changes of the Compose files; 'shoal compose up' does.

Example:
  shoal compose restart web"
)]
pub(crate) struct RestartArgs {
    /// Do not restart the services that depend on these with "restart: true"
    #[arg(long)]
    no_deps: bool,
    /// Seconds to wait before killing a container (default: its stop_grace_period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<i64>,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl RestartArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut scope = compose.scope(&self.services).await?;
        if !self.no_deps {
            scope.widen(|scope, member, other| {
                dependency(scope, other, member).is_some_and(|how| how.restart)
            });
        }

        let containers = &scope.containers;
        let timeout = self.timeout;
        let mut schedule = Schedule::default();
        for (name, service) in &scope.services {
            let replicas = replicas_of(containers, name);
            if replicas.is_empty() {
                continue;
            }
            let work = async move {
                start::dependencies(compose, name, service, containers).await?;
                side_by_side(
                    replicas
                        .into_iter()
                        .map(|one| compose.restart(one, service, timeout)),
                )
                .await
            };
            schedule.after_dependencies(name, service, work.boxed_local());
        }
        schedule.run().await
    }
}

/// Send a signal to the containers of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose kill -s HUP web")]
pub(crate) struct KillArgs {
    /// Signal to send (default: SIGKILL)
    #[arg(short, long)]
    signal: Option<String>,
    /// Include the containers of "run", and of services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl KillArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        let mut containers = Vec::from_iter(scope.replicas());
        if self.remove_orphans {
            containers.extend(scope.strays());
        }
        let running = containers.into_iter().filter(|one| one.is_running());
        side_by_side(running.map(|one| compose.kill(one, self.signal.as_deref()))).await
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose pause web && shoal compose unpause web")]
pub(crate) struct PauseArgs {
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl PauseArgs {
    pub(super) async fn pause(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        let running = scope.replicas().filter(|one| one.state == "running");
        side_by_side(running.map(|one| compose.change(one, "pause", None, "Paused"))).await
    }

    pub(super) async fn unpause(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        let paused = scope.replicas().filter(|one| one.state == "paused");
        side_by_side(paused.map(|one| compose.change(one, "unpause", None, "Unpaused"))).await
    }
}

/// Wait until the containers of services have stopped
#[derive(Debug, Args)]
#[command(after_help = "The exit code is the highest one of the containers.

Example:
  shoal compose up -d && shoal compose wait --down-project tests")]
pub(crate) struct WaitArgs {
    /// Remove the project's containers and networks afterwards
    #[arg(long)]
    down_project: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl WaitArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let mut scope = existing(compose, &self.services).await?;
        let codes = try_join_all(scope.replicas().map(|one| exit_code(compose, one))).await?;
        if self.down_project {
            scope.containers = compose.containers(&scope.name).await?;
            scope.others.clear();
            DownArgs::default().apply(compose, &scope).await?;
        }
        match codes.into_iter().filter(|code| *code != 0).max() {
            Some(code) => Err(silent(code)),
            None => Ok(()),
        }
    }
}

async fn exit_code(compose: &Compose<'_>, container: &Container) -> anyhow::Result<i32> {
    let name = &container.name;
    // The daemon would answer with code 0, as after a successful run.
    ensure!(
        container.state != "created",
        "container {name} has not started"
    );
    let exit = wait_for(compose.context, &container.id, "not-running").await?;
    let code = exit.code().await?;
    output::line(format!("container {name:?} exited with status code {code}"))?;
    Ok(code)
}
