//! The parts of a service that the managers apply: mode, order, restarts, resources and placement.

use std::collections::BTreeMap;

use shoal_api_types::{
    DiscreteResource, Driver, GenericResource, Global, Placement, Platform, Preference, Replicated,
    ReplicatedJob, ResourceRequirements, Resources, RestartPolicy, ServiceMode, ServiceSpec,
    Spread, StackCondition, StackDependency, StackService, TaskSpec, UpdateConfig,
};

use super::{Converter, nanoseconds, service_name, text};
use crate::diagnostic::Result;
use crate::model::{self, Condition, Service};

impl Converter<'_> {
    pub(super) fn stack_service(&mut self) -> Result<StackService> {
        let service = self.service;
        let deploy = &service.deploy;
        let task_template = TaskSpec {
            container_spec: Some(self.container()?),
            resources: Some(resources(service)),
            restart_policy: self.restart_policy()?,
            placement: Some(placement(service)),
            networks: self.attachments()?,
            log_driver: service.logging.as_ref().map(log_driver),
            ..TaskSpec::default()
        };
        let name = service_name(&self.project.name, self.key);
        if self.key.contains('.') {
            let message = format!(
                "the cluster names the service {name}, and {} resolves on its networks",
                self.key
            );
            self.warn(&[], message);
        }
        let spec = ServiceSpec {
            name,
            labels: self.labels()?,
            task_template,
            mode: self.mode()?,
            update_config: deploy.update_config.as_ref().map(update_config),
            rollback_config: deploy.rollback_config.as_ref().map(update_config),
            endpoint_spec: Some(self.endpoint()?),
            ..ServiceSpec::default()
        };

        Ok(StackService {
            spec,
            depends_on: self.dependencies(),
            is_built: self.is_built(),
            ..StackService::default()
        })
    }

    fn mode(&self) -> Result<ServiceMode> {
        let replicas = self.service.replicas();
        let mut mode = ServiceMode::default();
        match self.service.deploy.mode.as_deref() {
            Some("global" | "global-job") if replicas.is_some() => {
                let message = "a global service has one task on each node: remove its replicas";
                return Err(self.diagnostic(&["deploy", "mode"], message));
            }
            Some("global") => mode.global = Some(Global {}),
            Some("global-job") => mode.global_job = Some(Global {}),
            Some("replicated-job") => mode.replicated_job = Some(job(replicas)),
            _ => mode.replicated = Some(Replicated { replicas }),
        }
        Ok(mode)
    }

    /// Returns whether this service or another one builds the image.
    fn is_built(&self) -> bool {
        let image = |key: &str| {
            self.project
                .image_of(key)
                .trim_end_matches(":latest")
                .to_owned()
        };
        let mut services = self.project.services.iter();
        services.any(|(key, other)| other.build.is_some() && image(key) == image(self.key))
    }

    fn dependencies(&self) -> BTreeMap<String, StackDependency> {
        let mut all = BTreeMap::new();
        for (key, dependency) in &self.service.depends_on {
            let condition = match dependency.condition {
                Condition::Started => StackCondition::Started,
                Condition::Healthy => StackCondition::Healthy,
                Condition::CompletedSuccessfully => StackCondition::Completed,
            };
            // On one machine, a link implies a restart. A service keeps its address, so a stack needs none.
            let is_explicit = self.is_written(&["depends_on", key, "restart"]);
            let converted = StackDependency {
                condition,
                is_optional: !dependency.required,
                restarts: dependency.restart && is_explicit,
            };
            all.insert(service_name(&self.project.name, key), converted);
        }
        all
    }

    /// Returns `None` for the cluster's default, which restarts after any exit.
    fn restart_policy(&self) -> Result<Option<RestartPolicy>> {
        if let Some(policy) = &self.service.deploy.restart_policy {
            return Ok(Some(RestartPolicy {
                condition: text(&policy.condition),
                delay: policy.delay.map(nanoseconds),
                max_attempts: policy.max_attempts,
                window: policy.window.map(nanoseconds),
            }));
        }
        let Some(restart) = self.service.restart.as_deref() else {
            return Ok(None);
        };

        let (name, count) = restart.split_once(':').unwrap_or((restart, "0"));
        match (name, count.parse::<u64>()) {
            ("no", Ok(0)) => Ok(Some(restart_on("none", None))),
            ("always" | "unless-stopped", Ok(0)) => Ok(Some(restart_on("any", None))),
            ("on-failure", Ok(count)) => Ok(Some(restart_on(name, Some(count)))),
            _ => {
                let valid = "no, always, unless-stopped or on-failure[:COUNT]";
                Err(self.diagnostic(&["restart"], format!("expected {valid}, not {restart:?}")))
            }
        }
    }
}

fn restart_on(condition: &str, max_attempts: Option<u64>) -> RestartPolicy {
    RestartPolicy {
        condition: condition.to_owned(),
        max_attempts,
        ..RestartPolicy::default()
    }
}

fn job(replicas: Option<u64>) -> ReplicatedJob {
    ReplicatedJob {
        max_concurrent: replicas,
        total_completions: replicas,
    }
}

fn log_driver(logging: &model::Logging) -> Driver {
    Driver {
        name: text(&logging.driver),
        options: logging.options.clone(),
    }
}

fn update_config(config: &model::UpdateConfig) -> UpdateConfig {
    UpdateConfig {
        parallelism: config.parallelism.unwrap_or(1),
        delay: config.delay.map_or(0, nanoseconds),
        failure_action: text(&config.failure_action),
        monitor: config.monitor.map_or(0, nanoseconds),
        max_failure_ratio: config.max_failure_ratio.unwrap_or(0.0) as f32,
        order: text(&config.order),
    }
}

fn resources(service: &Service) -> ResourceRequirements {
    let limits = &service.deploy.resources.limits;
    let reserved = &service.deploy.resources.reservations;
    let nano_cpus = |cpus: f64| (cpus * 1e9).round() as i64;

    ResourceRequirements {
        limits: Some(Resources {
            nano_cpus: limits.cpus.or(service.cpus).map_or(0, nano_cpus),
            memory_bytes: limits.memory.or(service.mem_limit).unwrap_or(0),
            pids: limits.pids.or(service.pids_limit).unwrap_or(0),
            ..Resources::default()
        }),
        reservations: Some(Resources {
            nano_cpus: reserved.cpus.map_or(0, nano_cpus),
            memory_bytes: reserved.memory.or(service.mem_reservation).unwrap_or(0),
            generic_resources: reserved.generic_resources.iter().map(generic).collect(),
            ..Resources::default()
        }),
        swap_bytes: service.memswap_limit,
        memory_swappiness: None,
    }
}

fn generic(resource: &model::GenericResource) -> GenericResource {
    GenericResource {
        named_resource_spec: None,
        discrete_resource_spec: Some(DiscreteResource {
            kind: resource.discrete_resource_spec.kind.clone(),
            value: resource.discrete_resource_spec.value,
        }),
    }
}

fn placement(service: &Service) -> Placement {
    let placement = &service.deploy.placement;
    Placement {
        constraints: placement.constraints.clone(),
        preferences: placement.preferences.iter().map(preference).collect(),
        max_replicas: placement.max_replicas_per_node.unwrap_or(0),
        platforms: Vec::from_iter(service.platform.as_deref().map(platform)),
    }
}

/// Converts `OS[/ARCHITECTURE[/VARIANT]]`, or an architecture alone.
fn platform(text: &str) -> Platform {
    let mut parts = text.split('/').peekable();
    let os = parts.next_if(|os| text.contains('/') || *os == "linux");
    // As with docker, `arm` fits all nodes, because they report names such as `armv7l`.
    let architecture = parts.next().filter(|name| *name != "arm");
    Platform {
        architecture: architecture.unwrap_or_default().to_owned(),
        os: os.unwrap_or("linux").to_owned(),
    }
}

fn preference(preference: &model::Preference) -> Preference {
    let spread_descriptor = preference.spread.clone();
    Preference {
        spread: Some(Spread { spread_descriptor }),
    }
}
