//! The observed state of both clusters, and of the machines that they share.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use shoal_api_types::{
    ClusterVolume, ContainerSpec, Document, Labels, NetworkCreate, Node, Payload, Service, Task,
    Volume,
};

use super::NodePair;
use super::service::STACK_LABEL;

#[derive(Debug, Clone, Default)]
pub struct Survey {
    pub docker: Cluster,
    pub shoal: Cluster,
    pub machines: Vec<Machine>,
    /// The volumes of all of Shoal's nodes, including absent ones.
    pub cluster_volumes: Vec<ClusterVolume>,
    /// Whether Shoal encrypts on UDP port 7946, which dockerd occupies.
    pub is_encryption_port_taken: bool,
}

impl Survey {
    pub(super) fn machine(&self, docker_id: &str) -> Option<&Machine> {
        let mut machines = self.machines.iter();
        machines.find(|machine| machine.node.docker_id == docker_id)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub services: Vec<Document<Service>>,
    pub tasks: Vec<Task>,
    pub networks: Vec<Network>,
    pub secrets: Vec<Payload>,
    pub configs: Vec<Payload>,
}

impl Cluster {
    pub fn service(&self, name: &str) -> Option<&Document<Service>> {
        self.services.iter().find(|one| one.spec.name == name)
    }

    pub(super) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn network(&self, id: &str) -> Option<&Network> {
        self.networks.iter().find(|network| network.id == id)
    }

    /// Gives each secret and config of a container the id that its name has in this cluster.
    pub fn bind_payloads(&self, container: &mut ContainerSpec) {
        let bind = |all: &[Payload], name: &str, id: &mut String| {
            if let Some(found) = all.iter().find(|one| one.spec.name == name) {
                id.clone_from(&found.id);
            }
        };
        for secret in &mut container.secrets {
            bind(&self.secrets, &secret.secret_name, &mut secret.secret_id);
        }
        for config in &mut container.configs {
            bind(&self.configs, &config.config_name, &mut config.config_id);
        }
    }
}

/// An entry of `/networks`, whose settings have the names that they have in a request.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Network {
    #[serde(rename = "Id")]
    pub id: String,
    #[serde(flatten)]
    pub settings: NetworkCreate,
}

/// A machine that is a node of both clusters.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    pub node: NodePair,
    /// Docker's containers, including the stopped ones.
    pub containers: Vec<Container>,
    pub docker_volumes: Vec<Volume>,
    pub shoal_volumes: Vec<Volume>,
    /// Whether only one of the daemons has `--userns-remap`.
    pub remaps_differently: bool,
    /// The options of dockerd for containers that Shoal's daemon lacks, or has with another value.
    pub lost_defaults: Vec<String>,
}

/// An entry of `/containers/json`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Container {
    pub(super) id: String,
    names: Vec<String>,
    labels: Labels,
    state: String,
    pub(super) mounts: Vec<MountPoint>,
    pub(super) network_settings: NetworkSettings,
}

impl Container {
    pub fn name(&self) -> &str {
        let name = self.names.first();
        name.map_or(&self.id, |name| name.trim_start_matches('/'))
    }

    /// Returns `None` for a container that belongs to no task.
    pub fn service_id(&self) -> Option<&str> {
        let id = self.labels.get("com.docker.swarm.service.id");
        id.map(String::as_str)
    }

    /// Returns the name of the service, and that of its stack; `None` outside the swarm's services.
    pub(super) fn owners(&self) -> Option<(&str, &str)> {
        let service = self.labels.get("com.docker.swarm.service.name")?;
        Some((service, self.labels.get(STACK_LABEL).unwrap_or(service)))
    }

    pub fn mounts_volume(&self, name: &str) -> bool {
        self.mounts.iter().any(|point| point.name == name)
    }

    pub fn has_exited(&self) -> bool {
        matches!(self.state.as_str(), "exited" | "dead")
    }

    /// Returns whether the container is running outside the swarm's services.
    pub(super) fn runs_alone(&self) -> bool {
        self.service_id().is_none() && !self.has_exited() && self.state != "created"
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct MountPoint {
    /// Empty unless the mount is a volume.
    pub(super) name: String,
    pub(super) destination: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NetworkSettings {
    pub(super) networks: BTreeMap<String, IgnoredAny>,
}
