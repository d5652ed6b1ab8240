//! The stored record of imports, from which they are completed or undone.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_api_types::{Document, EndedTask, Service, ServiceSpec};

use super::{Cluster, Container, Survey, stack_of};

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Journal {
    /// Rises with each change. Of the copies on several machines, the highest counts.
    pub serial: u64,
    pub records: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The time at which the cutover began. The copied volumes have it as a label.
    pub id: String,
    pub phase: Phase,
    pub cutover: Cutover,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Docker's services are removed, and the rest of their volumes is copied.
    Stopping,
    /// Shoal's tasks may have written to the volumes, so nothing is copied any more.
    Starting,
    Done,
    Undoing,
}

/// The part of an import that interrupts the services.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Cutover {
    pub stacks: Vec<String>,
    pub services: Vec<MovedService>,
    pub volumes: Vec<VolumeCopy>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MovedService {
    pub name: String,
    pub docker_id: String,
    pub docker_spec: Value,
    /// Refers to networks, secrets and configs by their names.
    pub shoal_spec: Value,
    /// The node of each slot; empty unless the service is replicated and has data on its nodes.
    pub homes: Vec<NodePair>,
    /// Number of tasks that ran in Docker.
    pub running_tasks: u64,
    /// The tasks that Shoal must not start, with the numbers and nodes that they get there.
    #[serde(default)]
    pub ended: Vec<EndedTask>,
    /// A service that has done its work stays in Docker, which would run it if an undo created it again.
    #[serde(rename = "is_job")]
    pub stays_in_docker: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeCopy {
    pub name: String,
    pub node: NodePair,
}

/// The two nodes of one machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct NodePair {
    pub hostname: String,
    pub docker_id: String,
    pub shoal_id: String,
}

impl Journal {
    pub fn has_stack(&self, name: &str) -> bool {
        let mut records = self.records.iter();
        records.any(|record| record.cutover.has_stack(name))
    }

    /// Returns whether a service of Docker belongs to a record. An undo creates it with a new id.
    pub(super) fn has_service(&self, service: &Service) -> bool {
        self.records.iter().any(|record| {
            let mut moved = record.cutover.services.iter();
            moved.any(|moved| moved.docker_id == service.id)
                || record.phase != Phase::Done && record.cutover.has_stack(stack_of(&service.spec))
        })
    }

    /// Drops the cutovers that have removed no service. Docker may have changed since their plans.
    pub fn drop_unbegun(&mut self, docker: &Cluster) {
        let exists = |moved: &MovedService| {
            let mut services = docker.services.iter();
            services.any(|service| service.id == moved.docker_id)
        };
        self.records.retain(|record| {
            let services = &record.cutover.services;
            record.phase != Phase::Stopping
                || services.iter().all(|moved| moved.stays_in_docker)
                || !services.iter().all(exists)
        });
    }

    /// Adds a record in place of the earlier ones about its stacks.
    pub fn put(&mut self, record: Record) {
        self.records.retain(|old| {
            let mut stacks = old.cutover.stacks.iter();
            !stacks.all(|name| record.cutover.has_stack(name))
        });
        self.records.push(record);
    }
}

impl Cutover {
    pub fn title(&self) -> String {
        self.stacks.join(", ")
    }

    pub fn has_stack(&self, name: &str) -> bool {
        self.stacks.iter().any(|stack| stack == name)
    }

    /// Returns the ports with fixed numbers that the services publish, such as `80/tcp`.
    pub fn published_ports(&self) -> BTreeSet<String> {
        let name = |port: &Value| {
            let number = port["PublishedPort"]
                .as_u64()
                .filter(|number| *number != 0)?;
            let protocol = port["Protocol"].as_str().filter(|name| !name.is_empty());
            Some(format!("{number}/{}", protocol.unwrap_or("tcp")))
        };
        let services = self.services.iter();
        let lists = services.filter_map(|one| one.shoal_spec["EndpointSpec"]["Ports"].as_array());
        lists.flatten().filter_map(name).collect()
    }

    fn includes(&self, service: &str, stack: &str) -> bool {
        self.has_stack(stack) || self.services.iter().any(|one| one.name == service)
    }

    /// Returns the services of the stacks, including those that were added after the import.
    pub fn services_in<'a>(&self, cluster: &'a Cluster) -> Vec<&'a Document<Service>> {
        let services = cluster.services.iter();
        let own = services.filter(|one| self.includes(&one.spec.name, stack_of(&one.spec)));
        own.collect()
    }

    pub fn has_container(&self, container: &Container) -> bool {
        let owners = container.owners();
        owners.is_some_and(|(service, stack)| self.includes(service, stack))
    }

    /// Returns the name of a service that a user has changed or created in Docker since the plan.
    pub fn changed_service<'a>(&self, docker: &'a Cluster) -> Option<&'a str> {
        let is_planned = |service: &Document<Service>| {
            let spec = service.spec_json_of(service).ok();
            let mut moved = self.services.iter();
            moved.any(|one| one.docker_id == service.id && Some(&one.docker_spec) == spec.as_ref())
        };
        let mut services = self.services_in(docker).into_iter();
        Some(&services.find(|service| !is_planned(service))?.spec.name)
    }

    /// Names the objects without which Docker cannot run the services again.
    pub fn missing_in_docker(&self, survey: &Survey) -> serde_json::Result<Vec<String>> {
        let docker = &survey.docker;
        let mut missing = Vec::new();
        for service in self
            .services
            .iter()
            .filter(|service| !service.stays_in_docker)
        {
            let mut spec = ServiceSpec::deserialize(&service.docker_spec)?;
            let mut attachments = spec.attachments().iter();
            if attachments.any(|one| docker.network(&one.target).is_none()) {
                missing.push(format!("a network of {}", service.name));
            }

            let container = spec.container_mut();
            for secret in &container.secrets {
                if docker
                    .secrets
                    .iter()
                    .all(|one| one.spec.name != secret.secret_name)
                {
                    missing.push(format!("the secret {}", secret.secret_name));
                }
            }
            for config in &container.configs {
                if docker
                    .configs
                    .iter()
                    .all(|one| one.spec.name != config.config_name)
                {
                    missing.push(format!("the config {}", config.config_name));
                }
            }
            for home in &service.homes {
                if survey.machine(&home.docker_id).is_none() {
                    missing.push(format!("the node {}", home.hostname));
                }
            }
        }

        for VolumeCopy { name, node } in &self.volumes {
            let machine = survey.machine(&node.docker_id);
            let mut volumes = machine.into_iter().flat_map(|one| &one.docker_volumes);
            if volumes.all(|volume| volume.name != *name) {
                missing.push(format!("the volume {name} on {}", node.hostname));
            }
        }
        missing.sort();
        missing.dedup();
        Ok(missing)
    }
}
