//! The parts of a service that the managers apply: mode, order, restarts, resources and placement.

use std::collections::BTreeMap;

use shoal_api_types::{
    DiscreteResource, Driver, GenericResource, Global, Placement, Preference, Replicated,
    ReplicatedJob, ResourceRequirements, Resources, RestartPolicy, ServiceMode, ServiceSpec,
    Spread, StackCondition, StackService, TaskSpec, UpdateConfig,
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
            placement: Some(placement(&deploy.placement)),
            networks: self.attachments()?,
            log_driver: service.logging.as_ref().map(log_driver),
            ..TaskSpec::default()
        };
        let mut spec = ServiceSpec {
            name: service_name(&self.project.name, self.key),
            labels: self.labels()?,
            task_template,
            mode: self.mode()?,
            update_config: deploy.update_config.as_ref().map(update_config),
            rollback_config: deploy.rollback_config.as_ref().map(update_config),
            endpoint_spec: Some(self.endpoint()?),
            ..ServiceSpec::default()
        };
        if !spec.mode.is_job() && self.is_awaited_to_complete() {
            self.make_job(&mut spec);
        }

        Ok(StackService {
            spec,
            depends_on: self.dependencies(),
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

    fn is_awaited_to_complete(&self) -> bool {
        let services = self.project.services.values();
        services
            .filter_map(|other| other.depends_on.get(self.key))
            .any(|dependency| dependency.condition == Condition::CompletedSuccessfully)
    }

    /// Makes a service run once. A failed migration may have done half of its work, so it is
    /// repeated only if the file asks for restarts.
    fn make_job(&mut self, spec: &mut ServiceSpec) {
        let mode = &mut spec.mode;
        mode.global_job = mode.global.take();
        mode.replicated_job = mode.replicated.take().map(|mode| job(mode.replicas));

        let policy = &mut spec.task_template.restart_policy;
        policy.get_or_insert_with(|| restart_on("none", None));

        for (key, config) in [
            ("update_config", spec.update_config.take()),
            ("rollback_config", spec.rollback_config.take()),
        ] {
            if config.is_some() {
                self.warn(
                    &["deploy", key],
                    "the key has no effect, because the service runs once",
                );
            }
        }
    }

    fn dependencies(&mut self) -> BTreeMap<String, StackCondition> {
        let service = self.service;
        let mut conditions = BTreeMap::new();
        for (key, dependency) in &service.depends_on {
            if !dependency.required {
                let message = "a stack waits for each enabled dependency, and fails with it";
                self.warn(&["depends_on", key, "required"], message);
            }
            let condition = match dependency.condition {
                Condition::Started => StackCondition::Started,
                Condition::Healthy => StackCondition::Healthy,
                Condition::CompletedSuccessfully => StackCondition::Completed,
            };
            conditions.insert(service_name(&self.project.name, key), condition);
        }
        conditions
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

fn placement(placement: &model::Placement) -> Placement {
    Placement {
        constraints: placement.constraints.clone(),
        preferences: placement.preferences.iter().map(preference).collect(),
        max_replicas: placement.max_replicas_per_node.unwrap_or(0),
        platforms: Vec::new(),
    }
}

fn preference(preference: &model::Preference) -> Preference {
    let spread_descriptor = preference.spread.clone();
    Preference {
        spread: Some(Spread { spread_descriptor }),
    }
}
