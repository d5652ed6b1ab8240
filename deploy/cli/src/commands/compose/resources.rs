//! Provides the networks and volumes of a project.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use futures::future::try_join_all;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::is_not_found;
use shoal_cli_client::look::Look as _;
use shoal_compose::Project;
use shoal_compose::machine::{Container, label, resource};
use shoal_render::output;

use super::Compose;
use super::control::Teardown;
use super::order::side_by_side;
use crate::commands::project::warn;

/// The difference between the networks and volumes of a project and those of the daemon. The lists
/// have the keys of the file.
pub(super) struct Resources<'a> {
    project: &'a Project,
    /// The ids of the existing networks, by their names.
    network_ids: BTreeMap<String, String>,
    missing_networks: Vec<&'a str>,
    changed_networks: Vec<&'a str>,
    missing_volumes: Vec<&'a str>,
}

/// Returns a network or a volume, or `None` if none has this name or id.
async fn find(context: &Context, kind: &str, name: &str) -> anyhow::Result<Option<Value>> {
    match context.object(kind, name).await {
        // The daemon also takes a name such as `db` for the beginning of a network's id.
        Ok(found) => Ok((found["Name"] == name || found["Id"] == name).then_some(found)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

impl<'a> Resources<'a> {
    /// Compares without changing anything. A changed network is replaced only if all containers on
    /// it are `replaceable`. Fails if an external object is missing.
    pub(super) async fn observe(
        context: &Context,
        project: &'a Project,
        replaceable: &[&Container],
    ) -> anyhow::Result<Self> {
        let mut resources = Self {
            project,
            network_ids: BTreeMap::new(),
            missing_networks: Vec::new(),
            changed_networks: Vec::new(),
            missing_volumes: Vec::new(),
        };

        for (key, network) in &project.networks {
            match find(context, "networks", &network.name).await? {
                Some(_) if network.external => {}
                Some(found) => resources.compare_network(key, &found, replaceable),
                None if !network.external => resources.missing_networks.push(key),
                // A worker learns of an overlay network only when a container joins it.
                None if is_worker(context).await? => {}
                None => {
                    bail!(project.diagnostic(&["networks", key], absent("network", &network.name)))
                }
            }
        }

        for (key, volume) in &project.volumes {
            match find(context, "volumes", &volume.name).await? {
                Some(_) if volume.external => {}
                Some(found) => resources.compare_volume(key, &found),
                None if !volume.external => resources.missing_volumes.push(key),
                None => {
                    bail!(project.diagnostic(&["volumes", key], absent("volume", &volume.name)))
                }
            }
        }
        Ok(resources)
    }

    fn compare_network(&mut self, key: &'a str, found: &Value, replaceable: &[&Container]) {
        let network = &self.project.networks[key];
        self.network_ids
            .insert(network.name.clone(), found.text("Id").to_owned());
        if !self.check_owner("networks", key, found) || resource::network_matches(network, found) {
            return;
        }

        let mut users = found.entries("Containers").into_iter();
        match users.find(|(id, _)| replaceable.iter().all(|one| one.id != **id)) {
            None => self.changed_networks.push(key),
            Some((_, user)) => {
                let user = user.text("Name");
                let message = format!("the network keeps its old settings, because {user} uses it");
                warn(&[self.project.diagnostic(&["networks", key], message)]);
            }
        }
    }

    fn compare_volume(&self, key: &str, found: &Value) {
        let volume = &self.project.volumes[key];
        if self.check_owner("volumes", key, found) && !resource::volume_matches(volume, found) {
            let message =
                "the volume keeps its data and its old settings: remove it, or choose another name";
            warn(&[self.project.diagnostic(&["volumes", key], message)]);
        }
    }

    /// Returns whether the project has created an object, and warns if it has not.
    fn check_owner(&self, section: &str, key: &str, found: &Value) -> bool {
        let is_own = found["Labels"][label::PROJECT] == self.project.name;
        if !is_own {
            let name = found.text("Name");
            let message = format!(
                "{name} is used as it is, because this project did not create it: set \"external: true\""
            );
            warn(&[self.project.diagnostic(&[section, key], message)]);
        }
        is_own
    }

    /// Creates and replaces the objects. Returns the ids of the networks, by their names.
    pub(super) async fn provide(
        mut self,
        compose: &Compose<'_>,
        replaceable: &[&Container],
        timeout: Option<i64>,
    ) -> anyhow::Result<BTreeMap<String, String>> {
        let project = self.project;
        let volumes = self.missing_volumes.iter();
        side_by_side(volumes.map(|key| create_volume(compose, project, key))).await?;

        for key in self.changed_networks {
            let name = &project.networks[key].name;
            // The containers stay until their successors have taken over their volumes.
            let users = replaceable
                .iter()
                .copied()
                .filter(|one| one.is_on_network(name));
            compose
                .take_down(&project.services, users.collect(), Teardown::Stop, timeout)
                .await?;

            let path = format!("/networks/{}", self.network_ids[name]);
            let removed = compose.context.client.delete(path).done().await;
            removed.with_context(|| format!("cannot replace the network {name}"))?;
            compose.report("Network", name, "Removed");
            self.missing_networks.push(key);
        }

        // Networks with fixed subnets come first, or the daemon could give their subnets to others.
        let is_fixed = |key: &&str| !project.networks[*key].ipam.config.is_empty();
        let (fixed, free): (Vec<_>, Vec<_>) = self.missing_networks.into_iter().partition(is_fixed);
        for keys in [fixed, free] {
            let created = keys
                .into_iter()
                .map(|key| create_network(compose, project, key));
            self.network_ids.extend(try_join_all(created).await?);
        }
        Ok(self.network_ids)
    }
}

fn absent(kind: &str, name: &str) -> String {
    format!("the external {kind} does not exist: run 'shoal {kind} create {name}'")
}

async fn is_worker(context: &Context) -> anyhow::Result<bool> {
    let info = context.client.fetch("/info").await?;
    Ok(info.text("Swarm.LocalNodeState") == "active" && !info.truth("Swarm.ControlAvailable"))
}

/// Returns the name and the id of the new network.
async fn create_network(
    compose: &Compose<'_>,
    project: &Project,
    key: &str,
) -> anyhow::Result<(String, String)> {
    let network = &project.networks[key];
    let body = resource::network_request(&project.name, key, network);
    let created = create(compose, project, "networks", key, body).await?;
    compose.report("Network", &network.name, "Created");
    Ok((network.name.clone(), created.text("Id").to_owned()))
}

async fn create_volume(compose: &Compose<'_>, project: &Project, key: &str) -> anyhow::Result<()> {
    let volume = &project.volumes[key];
    let body = resource::volume_request(project, key, volume);
    create(compose, project, "volumes", key, body).await?;
    compose.report("Volume", &volume.name, "Created");
    Ok(())
}

async fn create(
    compose: &Compose<'_>,
    project: &Project,
    section: &str,
    key: &str,
    body: Value,
) -> anyhow::Result<Value> {
    let _permit = compose.permits.acquire().await?;
    let request = compose.context.client.post(format!("/{section}/create"));
    let created = request.body(body).json().await;
    let created =
        created.with_context(|| project.diagnostic(&[section, key], "cannot be created"))?;
    output::warnings(&shoal_cli_client::look::warnings(&created));
    Ok(created)
}
