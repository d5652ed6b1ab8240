//! Conversions of tasks and their specs.

use std::collections::BTreeMap;

use shoal_operations::tasks::volume_names;
use shoal_proto::id::NetworkId;
use shoal_proto::object::{Network, Task};
use shoal_proto::spec::{
    LogDriver, NamedResources, NetworkAttachmentSpec, Placement, Platform, ResourceAmount,
    Resources, RestartCondition, RestartPolicy, TaskSpec,
};

use shoal_engine::container::validate::logging::LogOptions;
use shoal_engine::model::LogConfig;

use super::{
    Resolve, container, duration, given_or, nanoseconds, network, service, unsupported, word,
};
use crate::error::ApiError;
use crate::swarm::model;

/// Separates kind and name in the stored key of a named resource.
const NAMED: char = '=';

pub(super) fn task_spec(
    spec: model::TaskSpec,
    resolve: &dyn Resolve,
) -> Result<TaskSpec, ApiError> {
    if spec.plugin_spec.is_some() || spec.runtime == "plugin" {
        return Err(unsupported("TaskTemplate.PluginSpec"));
    }
    if spec.network_attachment_spec.is_some() || spec.runtime == "attachment" {
        return Err(ApiError::invalid(
            "the network attachment task runtime cannot be specified by users",
        ));
    }
    if !matches!(spec.runtime.as_str(), "" | "container") {
        return Err(ApiError::invalid(format!(
            "invalid task spec: runtime {:?} is not known",
            spec.runtime
        )));
    }
    let Some(container_spec) = spec.container_spec else {
        return Err(ApiError::invalid(
            "TaskTemplate: missing ContainerSpec in service spec",
        ));
    };
    // The nodes would reject the tasks, but only after an update has stopped the old ones.
    if let Some(driver) = spec
        .log_driver
        .as_ref()
        .filter(|driver| !driver.name.is_empty())
    {
        // Whether the other options fit together depends on the defaults of each node.
        let mut config = driver.options.clone();
        let prefixes = ["fluentd-", "gelf-", "syslog-"];
        config.retain(|name, _| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        LogOptions::read(&LogConfig {
            kind: driver.name.clone(),
            config,
        })?;
    }
    let networks = spec
        .networks
        .into_iter()
        .map(|config| service::attachment(config, resolve));
    Ok(TaskSpec {
        container: container::container_spec(container_spec, resolve)?,
        resources: resources(spec.resources.unwrap_or_default())?,
        restart: spec
            .restart_policy
            .map(|policy| restart_policy(&policy))
            .transpose()?,
        placement: placement(spec.placement.unwrap_or_default())?,
        networks: networks.collect::<Result<_, _>>()?,
        log_driver: spec.log_driver.map(|driver| LogDriver {
            name: driver.name,
            options: driver.options,
        }),
        force_update: spec.force_update,
        // The only runtime is `container`, which the store keeps as an empty text. The API shows
        // the text `container`. If a client sends a shown spec back, the result equals the stored
        // spec, so no task restarts.
        runtime: String::new(),
    })
}

fn resources(requirements: model::ResourceRequirements) -> Result<Resources, ApiError> {
    if requirements.memory_swappiness.is_some() {
        return Err(unsupported("TaskTemplate.Resources.MemorySwappiness"));
    }
    let limits = requirements.limits.unwrap_or_default();
    if !limits.generic_resources.is_empty() {
        return Err(ApiError::invalid(
            "TaskTemplate.Resources.Limits: generic resources can only be reserved",
        ));
    }
    Ok(Resources {
        limits: amount(limits)?,
        reservations: amount(requirements.reservations.unwrap_or_default())?,
        memory_swap_bytes: requirements.swap_bytes.unwrap_or(0),
    })
}

fn amount(resources: model::Resources) -> Result<ResourceAmount, ApiError> {
    let mut generic = BTreeMap::new();
    for resource in resources.generic_resources {
        let (kind, value) = generic_resource(resource)?;
        *generic.entry(kind).or_insert(0) += value;
    }
    Ok(ResourceAmount {
        nano_cpus: resources.nano_cpus,
        memory_bytes: resources.memory_bytes,
        pids: resources.pids,
        generic,
    })
}

/// Returns the kind and amount of a resource. A named resource has the amount 1.
fn generic_resource(resource: model::GenericResource) -> Result<(String, i64), ApiError> {
    let is_kind = |kind: &str| !kind.is_empty() && !kind.contains(NAMED);
    if let Some(named) = resource.named_resource_spec {
        if !is_kind(&named.kind) || named.value.is_empty() {
            return Err(ApiError::invalid(
                "GenericResources: a named resource needs a Kind, without '=', and a Value",
            ));
        }
        return Ok((format!("{}{NAMED}{}", named.kind, named.value), 1));
    }
    let discrete = resource.discrete_resource_spec.unwrap_or_default();
    if !is_kind(&discrete.kind) || discrete.value < 1 {
        return Err(ApiError::invalid(
            "GenericResources: a resource needs a Kind, without '=', and a Value of at least 1",
        ));
    }
    Ok((discrete.kind, discrete.value))
}

fn restart_policy(policy: &model::RestartPolicy) -> Result<RestartPolicy, ApiError> {
    let defaults = RestartPolicy::default();
    let time = |member: &str, given: Option<i64>, default| match given {
        Some(given) => duration(member, given),
        None => Ok(default),
    };
    Ok(RestartPolicy {
        condition: word("RestartCondition", &policy.condition, RestartCondition::Any)?,
        delay: time("RestartPolicy.Delay", policy.delay, defaults.delay)?,
        max_attempts: policy.max_attempts.unwrap_or(defaults.max_attempts),
        window: time("RestartPolicy.Window", policy.window, defaults.window)?,
        window_given: policy.window.is_some(),
    })
}

fn placement(placement: model::Placement) -> Result<Placement, ApiError> {
    let spread = placement
        .preferences
        .into_iter()
        .map(|preference| match preference.spread {
            Some(spread) => Ok(spread.spread_descriptor),
            None => Err(ApiError::invalid(
                "Placement.Preferences: a preference needs a strategy; Spread is the only one",
            )),
        });
    Ok(Placement {
        constraints: placement.constraints,
        spread: spread.collect::<Result<_, _>>()?,
        max_replicas: placement.max_replicas,
        platforms: placement
            .platforms
            .into_iter()
            .map(|platform| Platform {
                architecture: platform.architecture,
                os: platform.os,
            })
            .collect(),
    })
}

pub(super) fn task_spec_json(spec: &TaskSpec) -> model::TaskSpec {
    let placement = &spec.placement;
    let preferences = placement.spread.iter().map(|descriptor| model::Preference {
        spread: Some(model::Spread {
            spread_descriptor: descriptor.clone(),
        }),
    });
    let platforms = placement.platforms.iter().map(|platform| model::Platform {
        architecture: platform.architecture.clone(),
        os: platform.os.clone(),
    });
    model::TaskSpec {
        container_spec: Some(container::container_spec_json(&spec.container)),
        plugin_spec: None,
        network_attachment_spec: None,
        resources: Some(model::ResourceRequirements {
            limits: Some(amount_json(&spec.resources.limits, None)),
            reservations: Some(amount_json(&spec.resources.reservations, None)),
            swap_bytes: Some(spec.resources.memory_swap_bytes).filter(|bytes| *bytes != 0),
            memory_swappiness: None,
        }),
        restart_policy: spec.restart.as_ref().map(restart_policy_json),
        placement: Some(model::Placement {
            constraints: placement.constraints.clone(),
            preferences: preferences.collect(),
            max_replicas: placement.max_replicas,
            platforms: platforms.collect(),
        }),
        networks: spec.networks.iter().map(attachment_json).collect(),
        log_driver: spec.log_driver.as_ref().map(log_driver_json),
        force_update: spec.force_update,
        runtime: given_or(spec.runtime.as_str(), "container").to_owned(),
    }
}

pub(super) fn log_driver_json(driver: &LogDriver) -> model::Driver {
    model::Driver {
        name: driver.name.clone(),
        options: driver.options.clone(),
    }
}

pub(super) fn restart_policy_json(policy: &RestartPolicy) -> model::RestartPolicy {
    model::RestartPolicy {
        condition: policy.condition.into_str().to_owned(),
        delay: Some(nanoseconds(policy.delay)),
        max_attempts: Some(policy.max_attempts),
        window: policy.shown_window().map(nanoseconds),
    }
}

/// Lists generic resources. The names of a kind replace its amount.
pub(crate) fn generic_json(
    amounts: &BTreeMap<String, i64>,
    names: Option<&NamedResources>,
) -> Vec<model::GenericResource> {
    let named = |kind: &str, name: &str| model::GenericResource {
        named_resource_spec: Some(model::NamedResource {
            kind: kind.to_owned(),
            value: name.to_owned(),
        }),
        discrete_resource_spec: None,
    };

    let mut all = Vec::new();
    for (kind, value) in amounts {
        match kind.split_once(NAMED) {
            Some((kind, name)) => all.push(named(kind, name)),
            None if names.is_some_and(|names| names.contains_key(kind)) => {}
            None => all.push(model::GenericResource {
                named_resource_spec: None,
                discrete_resource_spec: Some(model::DiscreteResource {
                    kind: kind.clone(),
                    value: *value,
                }),
            }),
        }
    }
    for (kind, names) in names.into_iter().flatten() {
        all.extend(names.iter().map(|name| named(kind, name)));
    }
    all
}

pub(super) fn amount_json(
    amount: &ResourceAmount,
    names: Option<&NamedResources>,
) -> model::Resources {
    model::Resources {
        nano_cpus: amount.nano_cpus,
        memory_bytes: amount.memory_bytes,
        pids: amount.pids,
        generic_resources: generic_json(&amount.generic, names),
    }
}

fn attachment_json(attachment: &NetworkAttachmentSpec) -> model::NetworkAttachmentConfig {
    model::NetworkAttachmentConfig {
        target: attachment.target.to_string(),
        aliases: attachment.aliases.clone(),
        driver_opts: attachment.driver_options.clone(),
    }
}

/// Converts a task. `find` looks up the networks that the task uses.
pub(crate) fn task<'a>(
    task: &Task,
    find: impl Fn(NetworkId) -> Option<&'a Network>,
) -> model::Task {
    let status = &task.status;
    let attachments = task
        .networks
        .iter()
        .map(|attachment| model::NetworkAttachment {
            network: match find(attachment.network) {
                Some(found) => network::network(found),
                None => model::Network {
                    id: attachment.network.to_string(),
                    ..model::Network::default()
                },
            },
            addresses: attachment
                .addr
                .map(|addr| network::addresses(find(attachment.network), addr))
                .unwrap_or_default(),
        });
    // Ansible reads the container of each task, also of a rejected one.
    let has_ended = task.node_id.is_some() && status.state.is_terminal();
    let open_ports = status.ports.iter().filter(|_| !status.state.is_terminal());
    model::Task {
        id: task.id.to_string(),
        meta: (&task.meta).into(),
        labels: BTreeMap::new(),
        spec: task_spec_json(&task.spec),
        service_id: task.service_id.to_string(),
        slot: task.slot,
        node_id: task.node_id.map(|id| id.to_string()).unwrap_or_default(),
        status: model::TaskStatus {
            timestamp: status.timestamp.to_string(),
            state: status.state.into_str().to_owned(),
            message: status.message.clone(),
            err: task_error(task),
            lacks_address: status.cause == Some(shoal_proto::object::cause::Cause::NoAddress)
                && task.desired_state <= shoal_proto::object::TaskState::Running,
            restarts: status.restarts,
            container_status: status
                .container
                .as_ref()
                .map(|container| model::ContainerStatus {
                    container_id: container.container_id.clone(),
                    pid: container.pid,
                    exit_code: container.exit_code.unwrap_or(0),
                })
                .or_else(|| has_ended.then(model::ContainerStatus::default)),
            port_status: model::PortStatus {
                ports: open_ports.map(service::port_json).collect(),
            },
        },
        desired_state: task.desired_state.into_str().to_owned(),
        networks_attachments: attachments.collect(),
        generic_resources: match task.node_id {
            Some(_) => generic_json(
                &task.spec.resources.reservations.generic,
                task.named_resources.as_deref(),
            ),
            None => Vec::new(),
        },
        job_iteration: None,
        volumes: None,
        volume_affinity: None,
        data_left_on: task.data_left_on.as_deref().map(str::to_owned),
        renewed_volumes: Vec::new(),
    }
}

/// Returns the error of a task, followed by the number of its restarts in place.
pub(crate) fn error_with_restarts(task: &Task) -> String {
    let error = &task.status.error;
    let separator = if error.is_empty() { "" } else { "; " };
    match task.status.restarts {
        0 => error.clone(),
        1 => format!("{error}{separator}restarted in place once"),
        count => format!("{error}{separator}restarted in place {count} times"),
    }
}

/// The error is the only text of a task that the stock CLI shows, so it also tells of data that was left behind.
fn task_error(task: &Task) -> String {
    let error = error_with_restarts(task);
    let Some(node) = &task.data_left_on else {
        return error;
    };
    let separator = if error.is_empty() { "" } else { "; " };
    let has_named = task.spec.container.has_local_volumes();
    let kind = if has_named { "volume " } else { "" };
    format!(
        "{error}{separator}data stayed on {node}, in {kind}{}",
        volume_names(task)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_has_ended_shows_no_ports() {
        let store = crate::swarm::test_store::store();
        let mut one = Task::clone(store.tasks().nth(1).unwrap());
        one.status.ports = vec![shoal_proto::spec::PortConfig::default()];
        let ports = |one: &Task| task(one, |_| None).status.port_status.ports.len();
        assert_eq!(ports(&one), 1);
        one.status.state = shoal_proto::object::TaskState::Shutdown;
        assert_eq!(ports(&one), 0);
    }

    #[test]
    fn restarts_in_place_are_a_number_and_a_text() {
        let mut one = Task::default();
        let shown = |one: &Task| serde_json::to_value(task(one, |_| None).status).unwrap();
        assert!(shown(&one).get("Restarts").is_none() && shown(&one).get("Err").is_none());

        one.status.restarts = 2;
        assert_eq!(shown(&one)["Restarts"], 2);
        assert_eq!(shown(&one)["Err"], "restarted in place 2 times");
        one.status.error = "exit".to_owned();
        assert_eq!(shown(&one)["Err"], "exit; restarted in place 2 times");
    }

    #[test]
    fn a_removed_network_has_valid_times() {
        let store = crate::swarm::test_store::store();
        let old = store.tasks().find(|one| !one.networks.is_empty()).unwrap();
        let shown = serde_json::to_value(task(old, |_| None)).unwrap();
        let network = &shown["NetworksAttachments"][0]["Network"];
        assert_eq!(network["CreatedAt"], "0001-01-01T00:00:00Z");
        assert_eq!(network["UpdatedAt"], "0001-01-01T00:00:00Z");
    }
}
