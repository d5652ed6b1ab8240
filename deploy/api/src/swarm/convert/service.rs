//! Conversions of services.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::extension::Extended;
use shoal_proto::object::Service;
use shoal_proto::object::job::{JobStatus, Run};
use shoal_proto::spec::{
    EndpointMode, EndpointSpec, FailureAction, NetworkAttachmentSpec, PortConfig, Protocol,
    PublishMode, RestartPolicy, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};
use shoal_proto::time::Timestamp;

use super::{Resolve, duration, given_or, nanoseconds, task, unsupported, word};
use crate::error::ApiError;
use crate::swarm::model;

pub(crate) fn service_spec(
    spec: model::ServiceSpec,
    resolve: &dyn Resolve,
) -> Result<ServiceSpec, ApiError> {
    let mut template = spec.task_template;
    let networks_beside = template.networks.is_empty() && !spec.networks.is_empty();
    if networks_beside {
        template.networks = spec.networks;
    }
    let converted = ServiceSpec {
        name: spec.name,
        labels: spec.labels,
        task: Arc::new(task::task_spec(template, resolve)?),
        mode: mode(&spec.mode)?,
        update: spec
            .update_config
            .map(|config| update_config("UpdateConfig", &config))
            .transpose()?,
        rollback: spec
            .rollback_config
            .map(|config| update_config("RollbackConfig", &config))
            .transpose()?,
        endpoint: endpoint_spec(&spec.endpoint_spec.unwrap_or_default())?,
        networks_beside,
        ..ServiceSpec::default()
    };
    Ok(converted.with_extensions()?)
}

fn mode(mode: &model::ServiceMode) -> Result<ServiceMode, ApiError> {
    let replicated = mode
        .replicated
        .as_ref()
        .map(|replicated| ServiceMode::Replicated {
            replicas: replicated.replicas.unwrap_or(1),
        });
    let given = [
        replicated,
        mode.global.as_ref().map(|_| ServiceMode::Global),
        mode.replicated_job.as_ref().map(replicated_job),
        mode.global_job.as_ref().map(|_| ServiceMode::GlobalJob),
    ];
    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (mode, None) => Ok(mode.unwrap_or_default()),
        (_, Some(_)) => Err(ApiError::invalid("must specify only one service mode")),
    }
}

fn replicated_job(job: &model::ReplicatedJob) -> ServiceMode {
    let max_concurrent = job.max_concurrent.unwrap_or(1);
    ServiceMode::ReplicatedJob {
        completions: job.total_completions.unwrap_or(max_concurrent),
        max_concurrent,
    }
}

fn update_config(member: &str, config: &model::UpdateConfig) -> Result<UpdateConfig, ApiError> {
    let defaults = UpdateConfig::default();
    let ratio = config.max_failure_ratio;
    if !(0.0..=1.0).contains(&ratio) {
        return Err(ApiError::invalid(format!(
            "{member}: MaxFailureRatio cannot be less than 0 or bigger than 1"
        )));
    }
    let monitor = duration(&format!("{member}.Monitor"), config.monitor)?;
    Ok(UpdateConfig {
        parallelism: config.parallelism,
        delay: duration(&format!("{member}.Delay"), config.delay)?,
        failure_action: match config.failure_action.as_str() {
            "" => FailureAction::Pause,
            other => other.parse().map_err(|_| {
                ApiError::invalid(format!("unrecognized update failure action {other}"))
            })?,
        },
        monitor: given_or(monitor, defaults.monitor),
        max_failure_ratio: ratio,
        order: match config.order.as_str() {
            "" => UpdateOrder::StopFirst,
            other => other
                .parse()
                .map_err(|_| ApiError::invalid(format!("unrecognized update order {other}")))?,
        },
    })
}

fn endpoint_spec(spec: &model::EndpointSpec) -> Result<EndpointSpec, ApiError> {
    Ok(EndpointSpec {
        mode: any_case("resolution mode", &spec.mode, EndpointMode::Vip)?,
        ports: spec.ports.iter().map(port).collect::<Result<_, _>>()?,
    })
}

/// Like [`word`], but ignores the case of letters.
fn any_case<T: std::str::FromStr>(member: &str, text: &str, default: T) -> Result<T, ApiError> {
    word(member, &text.to_ascii_lowercase(), default)
}

fn port(port: &model::PortConfig) -> Result<PortConfig, ApiError> {
    let number = |member: &str, value: u32| {
        u16::try_from(value).map_err(|_| {
            ApiError::invalid(format!("{member} {value} is not a port: it is above 65535"))
        })
    };
    if port.target_port == 0 {
        return Err(ApiError::invalid(
            "EndpointSpec.Ports: TargetPort must be between 1 and 65535",
        ));
    }
    Ok(PortConfig {
        name: port.name.clone(),
        protocol: any_case("protocol", &port.protocol, Protocol::Tcp)?,
        target: number("TargetPort", port.target_port)?,
        published: number("PublishedPort", port.published_port)?,
        mode: any_case("publish mode", &port.publish_mode, PublishMode::Ingress)?,
        ..PortConfig::default()
    })
}

/// Prefix of Docker's own endpoint options.
const ENDPOINT_OPTIONS: &str = "com.docker.network.endpoint.";
/// Endpoint options that have an effect, without their prefix.
const KNOWN_ENDPOINT_OPTIONS: [&str; 2] = ["ifname", "sysctls"];

/// Converts the attachment of a service to a network.
pub(super) fn attachment(
    config: model::NetworkAttachmentConfig,
    resolve: &dyn Resolve,
) -> Result<NetworkAttachmentSpec, ApiError> {
    // Refuse unknown options of Docker's own, because they may have an effect in dockerd. Accept the
    // options of others, because they have no effect in dockerd either.
    let is_unknown = |name: &&String| {
        let option = name.strip_prefix(ENDPOINT_OPTIONS);
        option.is_some_and(|option| !KNOWN_ENDPOINT_OPTIONS.contains(&option))
    };
    if let Some(name) = config.driver_opts.keys().find(is_unknown) {
        return Err(unsupported(&format!("Networks.DriverOpts {name:?}")));
    }
    Ok(NetworkAttachmentSpec {
        target: resolve.network(&config.target)?,
        // A stack file gives an empty alias if its variable is not set.
        aliases: Vec::from_iter(config.aliases.into_iter().filter(|alias| !alias.is_empty())),
        driver_options: config.driver_opts,
    })
}

/// Converts a service. On a network with IPv6, it has a virtual address of each family.
pub(crate) fn service<'a>(
    service: &Service,
    find: impl Fn(shoal_proto::id::NetworkId) -> Option<&'a shoal_proto::object::Network>,
) -> model::Service {
    let endpoint = &service.endpoint;
    let virtual_ips = endpoint.virtual_ips.iter().flat_map(|vip| {
        let addresses = super::network::addresses(find(vip.network), vip.addr.into());
        addresses.into_iter().map(|addr| model::VirtualIp {
            network_id: vip.network.to_string(),
            addr,
        })
    });
    model::Service {
        id: service.id.to_string(),
        meta: (&service.meta).into(),
        spec: service_spec_json(&service.spec),
        previous_spec: service.previous_spec.as_deref().map(service_spec_json),
        endpoint: model::Endpoint {
            spec: endpoint_spec_json(&service.spec.endpoint),
            ports: endpoint.ports.iter().map(port_json).collect(),
            virtual_ips: virtual_ips.collect(),
        },
        update_status: service
            .update_status
            .as_ref()
            .map(|status| model::UpdateStatus {
                state: status.state.into_str().to_owned(),
                hold: status.hold,
                is_comparing: shoal_manager_core::services::decisions::is_comparing(service),
                started_at: when(status.started_at),
                completed_at: when(status.completed_at),
                message: status.message.clone(),
            }),
        service_status: None,
        job_status: service.spec.mode.is_job().then(|| job_status(&service.job)),
    }
}

pub(crate) fn job_status(job: &JobStatus) -> model::JobStatus {
    model::JobStatus {
        job_iteration: model::Version {
            index: job.run().map_or(0, |run| run.iteration),
        },
        last_execution: job.run().and_then(|run| when(run.started_at)),
        next_execution: job.schedule.next_at.and_then(when),
        queued: job.schedule.queued.and_then(when),
        last_skipped: job.schedule.skipped.and_then(when),
        deferred: job.is_deferred,
        runs: job.runs.iter().map(job_run).collect(),
        trouble: None,
    }
}

fn job_run(run: &Run) -> model::JobRun {
    model::JobRun {
        iteration: run.iteration,
        state: run.state,
        skipped_nodes: run.skipped_nodes,
        scheduled_for: run.scheduled_for.and_then(when),
        started_at: run.started_at.to_string(),
        ended_at: when(run.ended_at),
        error: run.error.clone(),
    }
}

fn when(instant: Timestamp) -> Option<String> {
    (instant != Timestamp::ZERO).then(|| instant.to_string())
}

pub(crate) fn service_spec_json(spec: &ServiceSpec) -> model::ServiceSpec {
    let mut task_template = task::task_spec_json(&spec.task);
    let networks = if spec.networks_beside {
        std::mem::take(&mut task_template.networks)
    } else {
        Vec::new()
    };
    model::ServiceSpec {
        name: spec.name.clone(),
        labels: spec.labels.clone(),
        task_template,
        mode: match spec.mode {
            ServiceMode::Replicated { replicas } => model::ServiceMode {
                replicated: Some(model::Replicated {
                    replicas: Some(replicas),
                }),
                ..model::ServiceMode::default()
            },
            ServiceMode::Global => model::ServiceMode {
                global: Some(model::Global {}),
                ..model::ServiceMode::default()
            },
            ServiceMode::ReplicatedJob {
                completions,
                max_concurrent,
            } => model::ServiceMode {
                replicated_job: Some(model::ReplicatedJob {
                    max_concurrent: Some(max_concurrent),
                    total_completions: Some(completions),
                }),
                ..model::ServiceMode::default()
            },
            ServiceMode::GlobalJob => model::ServiceMode {
                global_job: Some(model::Global {}),
                ..model::ServiceMode::default()
            },
        },
        update_config: spec.update.as_ref().map(update_config_json),
        rollback_config: spec.rollback.as_ref().map(update_config_json),
        networks,
        endpoint_spec: Some(endpoint_spec_json(&spec.endpoint)),
    }
}

fn update_config_json(config: &UpdateConfig) -> model::UpdateConfig {
    model::UpdateConfig {
        parallelism: config.parallelism,
        delay: nanoseconds(config.delay),
        failure_action: config.failure_action.into_str().to_owned(),
        monitor: nanoseconds(config.monitor),
        max_failure_ratio: config.max_failure_ratio,
        order: config.order.into_str().to_owned(),
    }
}

fn endpoint_spec_json(spec: &EndpointSpec) -> model::EndpointSpec {
    let mode = spec.mode.into_str();
    model::EndpointSpec {
        mode: mode.to_owned(),
        ports: spec.ports.iter().map(port_json).collect(),
    }
}

pub(super) fn port_json(port: &PortConfig) -> model::PortConfig {
    let publish_mode = port.mode.into_str();
    model::PortConfig {
        name: port.name.clone(),
        protocol: port.protocol.into_str().to_owned(),
        target_port: port.target.into(),
        published_port: port.published.into(),
        publish_mode: publish_mode.to_owned(),
    }
}

/// Adds the defaults of settings that the user left out, for `inspect?insertDefaults`.
pub(crate) fn insert_defaults(spec: &mut model::ServiceSpec) {
    // A client may send the spec back, and a job with these settings would be refused.
    let is_job = spec.mode.is_job();
    let update = || (!is_job).then(|| update_config_json(&UpdateConfig::default()));
    spec.update_config = spec.update_config.take().or_else(update);
    spec.rollback_config = spec.rollback_config.take().or_else(update);
    let template = &mut spec.task_template;
    let restart = || Some(task::restart_policy_json(&RestartPolicy::default()));
    template.restart_policy = template.restart_policy.take().or_else(restart);
    template.resources.get_or_insert_default();
    template.placement.get_or_insert_default();
    let container = template.container_spec.get_or_insert_default();
    container
        .stop_grace_period
        .get_or_insert(nanoseconds(Duration::from_secs(10)));
    container.dns_config.get_or_insert_default();
}
