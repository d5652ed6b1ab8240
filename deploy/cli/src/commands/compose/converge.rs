//! Makes the containers of a project match its files.
//!
//! ## Design notes
//! - The files, the external objects and the images are checked before the first container stops.
//! - All containers are created before the first one starts. So an outdated application has stopped
//!   when its migration begins, and creations need not wait for health checks.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use futures::FutureExt as _;
use serde_json::Value;
use shoal_cli_client::look::Look as _;
use shoal_compose::Project;
use shoal_compose::machine::{self, Container, Recreate, Step, Surroundings, Template};
use shoal_render::output;

use super::control::Teardown;
use super::order::{Schedule, side_by_side};
use super::resources::Resources;
use super::scope::{is_orphan, replicas_of};
use super::start::{self, WaitFlags};
use super::{Compose, create, images, namesakes};
use crate::commands::container::inspect;

/// More replicas of one service than this are taken for a typing error.
const MAX_REPLICAS: u64 = 10_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Options {
    /// The named services. An empty list names all enabled services.
    pub(super) services: Vec<String>,
    pub(super) no_deps: bool,
    pub(super) images: images::Flags,
    /// Applies to the named services.
    pub(super) recreate: Recreate,
    pub(super) recreate_deps: Recreate,
    /// The named services get new anonymous volumes.
    pub(super) renew_volumes: bool,
    pub(super) remove_orphans: bool,
    /// Numbers of replicas that override those of the files.
    pub(super) scale: BTreeMap<String, u64>,
    /// Seconds that override `stop_grace_period`.
    pub(super) timeout: Option<i64>,
}

impl Options {
    pub(super) fn names(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.iter().any(|name| name == service)
    }

    fn recreate_of(&self, service: &str) -> Recreate {
        if self.names(service) {
            self.recreate
        } else {
            self.recreate_deps
        }
    }

    /// Returns the part of a project that the options select.
    pub(super) fn select(&self, project: &Project) -> anyhow::Result<Project> {
        let mut selected = project.clone();
        selected.select(&self.services, !self.no_deps)?;
        selected.prune();
        Ok(selected)
    }

    fn replicas(&self, project: &Project, name: &str) -> anyhow::Result<usize> {
        let service = project.service(name)?;
        let count = self
            .scale
            .get(name)
            .copied()
            .or(service.replicas())
            .unwrap_or(1);
        if count > MAX_REPLICAS {
            bail!(
                "cannot scale {name} to {count}: one machine runs at most {MAX_REPLICAS} replicas"
            );
        }
        if count > 1 && service.container_name.is_some() {
            let message = format!("{count} replicas cannot share one name");
            bail!(project.diagnostic(&["services", name, "container_name"], message));
        }
        Ok(count.try_into()?)
    }
}

/// Does the work of `up --detach`.
pub(super) async fn up(
    compose: &Compose<'_>,
    project: &Project,
    options: &Options,
) -> anyhow::Result<()> {
    let converged = converge(compose, project, options, None).await?;
    converged.start(WaitFlags::default()).await.map(drop)
}

/// Provides all that a container of `compose run` needs, and returns the request for it. The
/// replicas of the service itself stay as they are.
pub(super) async fn prepare_run(
    compose: &Compose<'_>,
    project: &Project,
    service: &str,
    options: &Options,
) -> anyhow::Result<Value> {
    let template = create::template(project, service)?;
    let options = Options {
        services: vec![service.to_owned()],
        ..options.clone()
    };
    let converged = converge(compose, project, &options, Some(service)).await?;
    let containers = converged.start(WaitFlags::default()).await?;
    if !options.no_deps {
        start::dependencies(compose, service, template.service, &containers).await?;
    }
    Ok(converged.resolve(template, &containers)?.one_off())
}

/// The state of one run of [`converge`].
pub(super) struct Convergence<'a> {
    compose: &'a Compose<'a>,
    /// The whole project. A container must not depend on which services the command has named.
    project: &'a Project,
    options: &'a Options,
    /// The services whose replicas the command creates.
    pub(super) selected: Project,
    /// The containers of the project before the first one was created.
    before: Vec<Container>,
    /// By the names of the services.
    image_ids: BTreeMap<String, String>,
    network_ids: BTreeMap<String, String>,
}

/// Creates, replaces and removes containers, but starts none. The service `one_off` gets only its
/// image, networks and volumes.
pub(super) async fn converge<'a>(
    compose: &'a Compose<'a>,
    project: &'a Project,
    options: &'a Options,
    one_off: Option<&str>,
) -> anyhow::Result<Convergence<'a>> {
    let mut selected = options.select(project)?;
    let all = project.services.keys().map(String::as_str);
    let names = Vec::from_iter(all.filter(|name| selected.services.contains_key(*name)));
    selected
        .services
        .retain(|name, _| Some(name.as_str()) != one_off);
    for name in options.scale.keys() {
        selected.service(name)?;
    }

    let mut wanted = Vec::new();
    for name in names.iter().copied().filter(|name| Some(*name) != one_off) {
        wanted.push((
            create::template(project, name)?,
            options.replicas(project, name)?,
        ));
    }

    // A build would already replace the images of a namesake.
    namesakes::check(compose, project).await?;
    let images = images::provide(compose, project, &names, &options.images);
    let image_ids = images.boxed_local().await?;
    let before = compose.containers(&project.name).await?;
    namesakes::warn(compose, project, &before).await?;
    let network_ids = prepare(compose, project, &selected, options, &before)
        .boxed_local()
        .await?;
    let convergence = Convergence {
        compose,
        project,
        options,
        selected,
        before,
        image_ids,
        network_ids,
    };

    let mut schedule = Schedule::default();
    for (template, replicas) in wanted {
        let name = template.name;
        let references = template.references();
        schedule.after(
            name,
            &references,
            convergence.service(template, replicas).boxed_local(),
        );
    }
    schedule.run().await?;
    Ok(convergence)
}

/// Handles the orphans, and provides the networks and volumes. Returns the ids of the networks.
async fn prepare(
    compose: &Compose<'_>,
    project: &Project,
    selected: &Project,
    options: &Options,
    containers: &[Container],
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut orphans = Vec::from_iter(containers.iter().filter(|one| is_orphan(project, one)));
    if !options.remove_orphans && !is_enabled(project, "COMPOSE_REMOVE_ORPHANS") {
        name_orphans(project, containers);
        orphans.clear();
    }

    let mut replaceable = orphans.clone();
    for name in selected.services.keys() {
        if options.recreate_of(name) != Recreate::Never {
            replaceable.extend(replicas_of(containers, name));
        }
    }

    let resources = Resources::observe(compose.context, selected, &replaceable).await?;
    let removal = Teardown::Remove { volumes: false };
    compose
        .take_down(&project.services, orphans, removal, options.timeout)
        .await?;
    resources
        .provide(compose, &replaceable, options.timeout)
        .await
}

/// Returns whether a variable of the caller or of `.env` is true.
pub(super) fn is_enabled(project: &Project, variable: &str) -> bool {
    let value = project
        .environment
        .get(variable)
        .map(|value| value.to_lowercase());
    matches!(value.as_deref(), Some("1" | "t" | "true" | "y"))
}

/// Warns of the orphans among `containers`.
pub(super) fn name_orphans(project: &Project, containers: &[Container]) {
    let orphans = containers.iter().filter(|one| is_orphan(project, one));
    let names = Vec::from_iter(orphans.map(|one| one.name.as_str())).join(", ");
    if !names.is_empty() && !is_enabled(project, "COMPOSE_IGNORE_ORPHANS") {
        output::note(format!(
            "WARNING: found orphan containers, whose services are not in the files: {names}; \
             --remove-orphans removes them"
        ));
    }
}

impl Convergence<'_> {
    /// Starts the selected services. Returns the containers of the project, as listed before.
    pub(super) async fn start(&self, flags: WaitFlags) -> anyhow::Result<Vec<Container>> {
        let containers = self.stop_dependents().await?;
        let services = &self.selected.services;
        start::all(self.compose, services, &containers, flags)
            .boxed_local()
            .await?;
        self.replace_sidecars(&containers).await?;
        Ok(containers)
    }

    /// Replaces the running containers that have lost their network with a replaced one, although the command has not
    /// selected their services.
    async fn replace_sidecars(&self, containers: &[Container]) -> anyhow::Result<()> {
        let mut services = Vec::new();
        for (name, service) in &self.project.services {
            let mode = service.network_mode.as_deref();
            let owner = mode.and_then(|mode| mode.strip_prefix("service:"));
            let mut replicas = replicas_of(containers, name).into_iter();
            if !self.selected.services.contains_key(name)
                && owner.is_some_and(|owner| self.was_replaced(owner, containers))
                && replicas.any(Container::is_running)
            {
                services.push(name.clone());
            }
        }
        if services.is_empty() {
            return Ok(());
        }

        let options = Options {
            services,
            no_deps: true,
            timeout: self.options.timeout,
            ..Options::default()
        };
        up(self.compose, self.project, &options).boxed_local().await
    }

    /// Stops the containers that depend on a replaced service with `restart: true`, so that they
    /// start again after it. Returns the containers of the project.
    pub(super) async fn stop_dependents(&self) -> anyhow::Result<Vec<Container>> {
        let containers = self.compose.containers(&self.project.name).await?;
        let services = &self.selected.services;
        let mut dependents = Vec::new();
        for (name, service) in services {
            let mut followed = service.depends_on.iter().filter(|(_, how)| how.restart);
            if followed.any(|(other, _)| self.was_replaced(other, &containers)) {
                dependents.extend(replicas_of(&containers, name));
            }
        }
        if dependents.is_empty() {
            return Ok(containers);
        }

        self.compose
            .take_down(services, dependents, Teardown::Stop, self.options.timeout)
            .await?;
        self.compose.containers(&self.project.name).await
    }

    fn was_replaced(&self, service: &str, now: &[Container]) -> bool {
        let before = replicas_of(&self.before, service);
        let succeeds = |new: &Container| {
            before
                .iter()
                .any(|old| old.number == new.number && old.id != new.id)
        };
        replicas_of(now, service).into_iter().any(succeeds)
    }

    fn image_id(&self, service: &str) -> anyhow::Result<&String> {
        let id = self.image_ids.get(service);
        id.with_context(|| format!("the service {service} has no image"))
    }

    fn resolve<'t>(
        &self,
        template: Template<'t>,
        containers: &[Container],
    ) -> anyhow::Result<Template<'t>> {
        let surroundings = Surroundings {
            image_id: self.image_id(template.name)?,
            network_ids: &self.network_ids,
            containers,
        };
        Ok(template.resolve(surroundings)?)
    }

    async fn service(&self, template: Template<'_>, replicas: usize) -> anyhow::Result<()> {
        let template = if replicas == 0 {
            template
        } else if template.references().is_empty() {
            self.resolve(template, &[])?
        } else {
            self.resolve(
                template,
                &self.compose.containers(&self.project.name).await?,
            )?
        };

        let recreate = self.options.recreate_of(template.name);
        let plan = machine::plan(&template, replicas, recreate, &self.before);
        let removal = Teardown::Remove { volumes: false };
        let services = &self.project.services;
        self.compose
            .take_down(services, plan.surplus, removal, self.options.timeout)
            .await?;
        side_by_side(
            plan.steps
                .into_iter()
                .map(|step| self.apply(&template, step)),
        )
        .await
    }

    async fn apply(&self, template: &Template<'_>, step: Step<'_>) -> anyhow::Result<()> {
        let compose = self.compose;
        let service = template.name;
        // An interrupted command may have left a new container without its files.
        if let Step::Keep(container) | Step::Rename(container) = step
            && container.state == "created"
        {
            create::copy_files(compose, self.project, service, &container.id).await?;
        }

        let (id, number) = match step {
            Step::Keep(_) => return Ok(()),
            Step::Create(number) => {
                let name = template.container_name(number);
                create::container(
                    compose,
                    self.project,
                    service,
                    &name,
                    template.replica(number),
                )
                .await?;
                compose.report("Container", &name, "Created");
                return Ok(());
            }
            Step::Rename(container) => (container.id.clone(), container.number),
            Step::Replace(old) => (self.replace(template, old).boxed_local().await?, old.number),
        };

        let name = template.container_name(number);
        let renamed = compose
            .post(&id, "rename", Some(("name", name.clone())))
            .await;
        renamed.with_context(|| format!("cannot name the new container of {service}"))?;
        compose.report("Container", &name, "Recreated");
        Ok(())
    }

    /// Creates the successor of a container under a temporary name, and then removes the container.
    /// Returns the id of the successor. If the daemon refuses it, the old container keeps running.
    async fn replace(&self, template: &Template<'_>, old: &Container) -> anyhow::Result<String> {
        let compose = self.compose;
        let service = template.name;
        let mut request = template.replica(old.number);
        if !(self.options.renew_volumes && self.options.names(service)) {
            let _permit = compose.permits.acquire().await?;
            let path = format!("/images/{}/json", self.image_id(service)?);
            let image = compose.context.client.fetch(path).await?;
            let mut sources = Vec::new();
            for entry in request.texts("HostConfig.VolumesFrom") {
                let source = entry.split(':').next().unwrap_or_default();
                sources.push(inspect(compose.context, source).await?);
            }
            machine::inherit_volumes(&mut request, old, &image, &sources);
        }

        let name = format!("{:.12}_{}", old.id, template.container_name(old.number));
        let id = create::container(compose, self.project, service, &name, request).await?;
        compose
            .stop(old, Some(template.service), self.options.timeout)
            .await?;
        let removed = compose.delete(&old.id, false).await;
        removed.with_context(|| format!("cannot remove {}", old.name))?;
        Ok(id)
    }
}
