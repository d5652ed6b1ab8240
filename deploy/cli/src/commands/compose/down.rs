//! The commands `compose down` and `compose rm`.

use std::collections::BTreeSet;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use shoal_cli_client::look::Look as _;
use shoal_cli_client::{escape, status_of};
use shoal_compose::Project;
use shoal_render::exit::Failures;
use shoal_render::output;

use super::control::Teardown;
use super::converge::{is_enabled, name_orphans};
use super::order::side_by_side;
use super::scope::{Scope, of_project};
use super::{Compose, namesakes};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Images {
    Local,
    All,
}

/// Stop and remove the containers and networks of a project
#[derive(Debug, Default, Args)]
#[command(
    after_help = "Volumes stay unless you give --volumes. External networks and volumes stay, too.
With -p and without -f, no file is read, and all that the project has created counts as its own.

Example:
  shoal compose down"
)]
pub(crate) struct DownArgs {
    /// Also remove the containers of "run", and of services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Also remove the images of the services: those without the key "image" (local), or all
    #[arg(long, value_name = "WHICH")]
    rmi: Option<Images>,
    /// Seconds to wait before killing a container (default: its stop_grace_period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<i64>,
    /// Also remove the named and anonymous volumes, with their data
    #[arg(short, long, alias = "volume")]
    volumes: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl DownArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        self.apply(compose, &compose.scope(&self.services).await?)
            .await
    }

    pub(super) async fn apply(&self, compose: &Compose<'_>, scope: &Scope) -> anyhow::Result<()> {
        namesakes::protect(compose, scope, self.volumes).await?;

        let mut selected = scope.project.clone();
        let mut remove_orphans = self.remove_orphans;
        if let Some(project) = &mut selected {
            project.select(&self.services, false)?;
            project.prune();
            remove_orphans |= is_enabled(project, "COMPOSE_REMOVE_ORPHANS");
        }
        let selected = selected.as_ref();

        let mut containers = Vec::from_iter(scope.replicas());
        if remove_orphans {
            containers.extend(scope.strays());
        } else if let Some(project) = selected {
            name_orphans(project, &scope.containers);
        }

        let mut failures = Failures::default();
        let removal = Teardown::Remove {
            volumes: self.volumes,
        };
        failures.keep(
            compose
                .take_down(&scope.services, containers, removal, self.timeout)
                .await,
        );
        failures.keep(remove_networks(compose, scope, selected).await);
        if self.volumes {
            failures.keep(self.remove_volumes(compose, scope, selected).await);
        }
        for image in self.images(scope, selected) {
            failures.keep(remove(compose, "Image", &image).await);
        }
        failures.finish()
    }

    /// Removes the volumes that the project has created and the selected services use.
    async fn remove_volumes(
        &self,
        compose: &Compose<'_>,
        scope: &Scope,
        selected: Option<&Project>,
    ) -> anyhow::Result<()> {
        let request = compose.context.client.get("/volumes");
        let own = request.filters(&of_project(&scope.name)).json().await?;
        let mut names = Vec::from_iter(own.items("Volumes").iter().map(|one| one.text("Name")));

        if let Some(project) = selected {
            let declared = project.volumes.values().filter(|volume| !volume.external);
            let declared = Vec::from_iter(declared.map(|volume| volume.name.as_str()));
            names.retain(|name| declared.contains(name));
        } else if !self.services.is_empty() {
            let mounts = scope.replicas().flat_map(|one| one.summary.items("Mounts"));
            let mounted = Vec::from_iter(mounts.map(|mount| mount.text("Name")));
            names.retain(|name| mounted.contains(name));
        }
        spare_volumes_of_services(compose, &mut names).await;
        side_by_side(
            names
                .into_iter()
                .map(|name| remove(compose, "Volume", name)),
        )
        .await
    }

    fn images(&self, scope: &Scope, selected: Option<&Project>) -> BTreeSet<String> {
        let Some(which) = self.rmi else {
            return BTreeSet::new();
        };
        if let Some(project) = selected {
            let services = project.services.iter();
            let chosen =
                services.filter(|(_, service)| which == Images::All || service.image.is_none());
            return chosen.map(|(name, _)| project.image_of(name)).collect();
        }

        let mut images = BTreeSet::new();
        for container in scope.replicas() {
            let image = container.summary.text("Image");
            let built = format!("{}-{}", scope.name, container.service);
            if which == Images::All || image.eq_ignore_ascii_case(&built) {
                images.insert(image.to_owned());
            }
        }
        images
    }
}

/// A stack with the project's name has the same volumes, and no container protects them while a service has no task.
async fn spare_volumes_of_services(compose: &Compose<'_>, names: &mut Vec<&str>) {
    // Only a manager knows the services.
    let Ok(services) = compose.context.client.get("/services").json().await else {
        return;
    };
    for service in services.items("") {
        for mount in service.items("Spec.TaskTemplate.ContainerSpec.Mounts") {
            if let Some(index) = names.iter().position(|name| *name == mount.text("Source")) {
                let (name, user) = (names.remove(index), service.text("Spec.Name"));
                output::note(format!(
                    "WARNING: the volume {name} stays: the service {user} uses it"
                ));
            }
        }
    }
}

/// Removes the networks that the project has created and the selected services use.
async fn remove_networks(
    compose: &Compose<'_>,
    scope: &Scope,
    selected: Option<&Project>,
) -> anyhow::Result<()> {
    let request = compose.context.client.get("/networks");
    let own = request.filters(&of_project(&scope.name)).json().await?;
    let mut names = Vec::from_iter(own.items("").iter().map(|one| one.text("Name")));

    if let Some(project) = selected {
        let declared = project
            .networks
            .values()
            .filter(|network| !network.external);
        let declared = Vec::from_iter(declared.map(|network| network.name.as_str()));
        names.retain(|name| declared.contains(name));
    }
    // The daemon protects only running containers, but a stopped one needs its network to start.
    names.retain(|name| !scope.others.iter().any(|one| one.is_on_network(name)));
    side_by_side(
        names
            .into_iter()
            .map(|name| remove(compose, "Network", name)),
    )
    .await
}

/// Removes a `Network`, a `Volume` or an `Image`, unless something else uses it.
async fn remove(compose: &Compose<'_>, kind: &str, name: &str) -> anyhow::Result<()> {
    let _permit = compose.permits.acquire().await?;
    let noun = kind.to_lowercase();
    let request = compose
        .context
        .client
        .delete(format!("/{noun}s/{}", escape(name)));
    let Err(error) = request.done().await else {
        compose.report(kind, name, "Removed");
        return Ok(());
    };
    match status_of(&error) {
        Some(404) => {}
        Some(403 | 409) => output::note(format!("WARNING: the {noun} {name} stays: {error}")),
        _ => return Err(error).with_context(|| format!("cannot remove the {noun} {name}")),
    }
    Ok(())
}

/// Remove the stopped containers of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose rm -fs web")]
pub(crate) struct RmArgs {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Also stop and remove running containers
    #[arg(short, long)]
    stop: bool,
    /// Also remove the anonymous volumes of the containers
    #[arg(short, long)]
    volumes: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl RmArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let scope = compose.scope(&self.services).await?;
        namesakes::protect(compose, &scope, self.volumes).await?;

        let containers = Vec::from_iter(
            scope
                .replicas()
                .filter(|one| self.stop || !one.is_running()),
        );
        if containers.is_empty() {
            output::note("No stopped containers");
            return Ok(());
        }

        let names = Vec::from_iter(containers.iter().map(|one| one.name.as_str())).join(", ");
        if !self.force && !shoal_render::prompt::confirm(&format!("This will remove {names}."))? {
            return Ok(());
        }

        let volumes = self.volumes;
        if self.stop {
            let removal = Teardown::Remove { volumes };
            return compose
                .take_down(&scope.services, containers, removal, None)
                .await;
        }
        // The daemon refuses to remove a container that has started during the question.
        side_by_side(
            containers
                .into_iter()
                .map(|one| compose.remove(one, volumes)),
        )
        .await
    }
}
