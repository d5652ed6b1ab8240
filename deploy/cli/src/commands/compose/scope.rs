//! Finds the containers of a project.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use serde_json::Value;
use shoal_cli_client::Filters;
use shoal_compose::machine::{Container, label, services_of};
use shoal_compose::model::Service;
use shoal_compose::{Diagnostic, Project};

use super::Compose;

/// The part of a project that a command applies to.
#[derive(Debug)]
pub(crate) struct Scope {
    pub(super) name: String,
    /// `None` if the command has only the name of the project.
    pub(super) project: Option<Project>,
    /// All enabled services. Without a file, they come from the labels of the containers.
    pub(super) services: BTreeMap<String, Service>,
    /// The containers of the named services, in all states, by service and number. If the command
    /// names no service, these are all containers of the project.
    pub(super) containers: Vec<Container>,
    /// The remaining containers of the project.
    pub(super) others: Vec<Container>,
}

/// Returns the filter for the networks, volumes and events of a project.
pub(super) fn of_project(name: &str) -> Filters {
    Filters::default().with("label", &format!("{}={name}", label::PROJECT))
}

/// Returns whether the service of a container is no longer in the files.
pub(super) fn is_orphan(project: &Project, container: &Container) -> bool {
    let service = &container.service;
    !project.services.contains_key(service) && !project.disabled.contains_key(service)
}

pub(super) fn replicas_of<'a>(containers: &'a [Container], service: &str) -> Vec<&'a Container> {
    Vec::from_iter(containers.iter().filter(|one| one.is_replica_of(service)))
}

impl Compose<'_> {
    /// Returns all containers of a project, by service and number.
    pub(super) async fn containers(&self, project: &str) -> anyhow::Result<Vec<Container>> {
        let filters = of_project(project).with("label", label::CONFIG_HASH);
        let request = self.context.client.get("/containers/json");
        let list = request
            .query_if("all", true)
            .filters(&filters)
            .json()
            .await?;
        let Value::Array(list) = list else {
            bail!("the daemon's response is not a list of containers");
        };

        let mut containers = Vec::from_iter(list.into_iter().map(Container::new));
        containers.sort_by_cached_key(|one| (one.service.clone(), one.is_one_off, one.number));
        Ok(containers)
    }

    pub(super) async fn scope(&self, named: &[String]) -> anyhow::Result<Scope> {
        let (name, project) = self.name_and_project(named)?;
        let all = self.containers(&name).await?;
        let services = match &project {
            Some(project) => project.services.clone(),
            None => services_of(&all),
        };
        if let Some(unknown) = named.iter().find(|one| !services.contains_key(*one)) {
            bail!("no such service: {unknown}");
        }

        let is_named = |one: &Container| named.is_empty() || named.contains(&one.service);
        let (containers, others) = all.into_iter().partition(is_named);
        Ok(Scope {
            name,
            project,
            services,
            containers,
            others,
        })
    }

    fn name_and_project(&self, services: &[String]) -> anyhow::Result<(String, Option<Project>)> {
        // As in Docker, `-p` without `-f` reads no file: the one in the current folder may belong
        // to another project.
        if let Some(name) = &self.flags.project_name
            && !name.is_empty()
            && self.flags.files.is_empty()
        {
            return Ok((name.clone(), None));
        }

        let error = match self.load(services) {
            Ok(project) => return Ok((project.name.clone(), Some(project))),
            Err(error) => error,
        };
        let has_no_file = error.downcast_ref().is_some_and(Diagnostic::is_no_file);
        match std::env::var("COMPOSE_PROJECT_NAME") {
            Ok(name) if has_no_file && !name.is_empty() => Ok((name, None)),
            _ => Err(error),
        }
    }
}

impl Scope {
    /// Returns the containers of the enabled services, without those of `compose run`.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &Container> {
        let all = self.containers.iter();
        all.filter(|one| !one.is_one_off && self.services.contains_key(&one.service))
    }

    /// Returns the replica with the number `index`, or else the first one, preferably running.
    pub(super) fn replica(&self, service: &str, index: Option<u32>) -> anyhow::Result<&Container> {
        let mut replicas = replicas_of(&self.containers, service).into_iter();
        match index.filter(|index| *index > 0) {
            Some(index) => replicas
                .find(|one| one.number == index)
                .with_context(|| format!("service {service:?} has no container #{index}")),
            None => replicas
                .min_by_key(|one| !one.is_running())
                .with_context(|| format!("service {service:?} is not running")),
        }
    }

    /// Returns the containers of `compose run` for the named services, and all orphans.
    pub(super) fn strays(&self) -> Vec<&Container> {
        let is_lost = |one: &Container| self.project.iter().any(|project| is_orphan(project, one));
        let named = self
            .containers
            .iter()
            .filter(|one| one.is_one_off || is_lost(one));
        named
            .chain(self.others.iter().filter(|one| is_lost(one)))
            .collect()
    }

    /// Adds the containers of each service `other` for which `is_related(member, other)` holds with
    /// a member of the scope, until no such service is left.
    pub(super) fn widen(&mut self, is_related: fn(&Self, &str, &str) -> bool) {
        while let Some(index) = self.others.iter().position(|other| {
            self.replicas()
                .any(|member| is_related(self, &member.service, &other.service))
        }) {
            self.containers.push(self.others.remove(index));
        }
    }
}
