//! Applies flags to the API's `ServiceSpec`. The functions are pure.

use anyhow::bail;
use shoal_api_types::{
    ContainerSpec, DiscreteResource, Driver, GenericResource, HealthConfig, PortConfig, Preference,
    ResourceRequirements, RestartPolicy, ServiceMode, ServiceSpec, Spread, UpdateConfig,
};

use super::flags::{HealthFlags, RollbackFlags, SpecFlags, UpdateFlags};
use crate::parse::{pair, port, words};

pub(super) const DEFAULT_MONITOR_NS: i64 = 5_000_000_000;
const DEFAULT_RESTART_DELAY_NS: i64 = 5_000_000_000;

/// Changes an optional part of a spec. An absent part stays absent if it would be empty, because a
/// daemon may take the empty part for a change and replace all tasks.
pub(super) fn edit<T: Default + PartialEq>(part: &mut Option<T>, change: impl FnOnce(&mut T)) {
    let was_absent = part.is_none();
    change(part.get_or_insert_default());
    if was_absent && *part == Some(T::default()) {
        *part = None;
    }
}

/// Sets a field if its flag is given.
fn set<T>(field: &mut T, flag: Option<T>) {
    if let Some(value) = flag {
        *field = value;
    }
}

/// Sets the fields of the spec for which flags are given.
pub(super) fn apply(spec: &mut ServiceSpec, flags: &SpecFlags) -> anyhow::Result<()> {
    apply_container(spec.container_mut(), flags)?;
    apply_mode(&mut spec.mode, flags)?;
    apply_update(&mut spec.update_config, &flags.update);
    apply_rollback(&mut spec.rollback_config, &flags.rollback);
    flags.settings.apply(&mut spec.labels);
    if let Some(mode) = &flags.endpoint_mode {
        spec.endpoint_spec.get_or_insert_default().mode = mode.to_ascii_lowercase();
    }

    let task = &mut spec.task_template;
    apply_restart(&mut task.restart_policy, flags);
    edit(&mut task.resources, |part| apply_resources(part, flags));
    edit(&mut task.log_driver, |part| apply_logging(part, flags));
    if let Some(limit) = flags.replicas_max_per_node {
        task.placement.get_or_insert_default().max_replicas = limit;
    }

    Ok(())
}

fn apply_logging(driver: &mut Driver, flags: &SpecFlags) {
    if let Some(name) = flags.log_driver.as_ref().filter(|name| !name.is_empty()) {
        driver.name.clone_from(name);
        driver.options.clear();
    }
    driver.options.extend(pair::labels(&flags.log_opt));
}

fn apply_container(container: &mut ContainerSpec, flags: &SpecFlags) -> anyhow::Result<()> {
    let isolation = flags.isolation.as_deref();
    if isolation.is_some_and(|kind| !matches!(kind, "" | "default"))
        || flags.credential_spec.is_some()
    {
        bail!(
            "--isolation and --credential-spec are for Windows nodes, which a Shoal cluster does \
             not have"
        );
    }

    if let Some(entrypoint) = &flags.entrypoint {
        container.command = words::words(entrypoint).map_err(anyhow::Error::msg)?;
    }

    set(&mut container.dir, flags.workdir.clone());
    set(&mut container.user, flags.user.clone());
    set(&mut container.hostname, flags.hostname.clone());
    set(&mut container.stop_signal, flags.stop_signal.clone());
    set(&mut container.oom_score_adj, flags.oom_score_adj);
    set(&mut container.read_only, flags.read_only);
    set(&mut container.tty, flags.tty);
    container.stop_grace_period = flags.stop_grace_period.or(container.stop_grace_period);
    container.init = flags.init.or(container.init);
    container.healthcheck = healthcheck(container.healthcheck.take(), &flags.health)?;
    Ok(())
}

/// Returns the health check that the flags make of `before`.
pub(crate) fn healthcheck(
    before: Option<HealthConfig>,
    flags: &HealthFlags,
) -> anyhow::Result<Option<HealthConfig>> {
    let disabled = Some(vec!["NONE".to_owned()]);
    let mut health = before.clone().unwrap_or_default();
    let numbers = [
        ("interval", &mut health.interval, flags.health_interval),
        ("timeout", &mut health.timeout, flags.health_timeout),
        (
            "start-period",
            &mut health.start_period,
            flags.health_start_period,
        ),
        (
            "start-interval",
            &mut health.start_interval,
            flags.health_start_interval,
        ),
        ("retries", &mut health.retries, flags.health_retries),
    ];
    let any = flags.health_cmd.is_some() || numbers.iter().any(|(.., value)| value.is_some());
    if flags.no_healthcheck {
        if any {
            bail!("--no-healthcheck conflicts with --health-* options");
        }
        return Ok(Some(HealthConfig {
            test: disabled,
            ..HealthConfig::default()
        }));
    }

    if !any {
        return Ok(before);
    }

    for (name, field, value) in numbers {
        if value.is_some_and(|value| value < 0) {
            bail!("--health-{name} cannot be negative");
        }
        set(field, value);
    }

    if let Some(command) = &flags.health_cmd {
        health.test = (!command.is_empty()).then(|| vec!["CMD-SHELL".to_owned(), command.clone()]);
    } else if health.test == disabled {
        health.test = None;
    }

    Ok(Some(health))
}

fn apply_resources(resources: &mut ResourceRequirements, flags: &SpecFlags) {
    edit(&mut resources.limits, |limits| {
        set(&mut limits.nano_cpus, flags.limit_cpu);
        set(&mut limits.memory_bytes, flags.limit_memory);
        set(&mut limits.pids, flags.limit_pids);
    });
    edit(&mut resources.reservations, |reservations| {
        set(&mut reservations.nano_cpus, flags.reserve_cpu);
        set(&mut reservations.memory_bytes, flags.reserve_memory);
    });
    resources.swap_bytes = flags.memory_swap.or(resources.swap_bytes);
    resources.memory_swappiness = flags.memory_swappiness.or(resources.memory_swappiness);
}

/// Returns the field that `--replicas` and `service scale` set, if the mode has one.
pub(super) fn replicas(mode: &mut ServiceMode) -> Option<&mut Option<u64>> {
    match (&mut mode.replicated, &mut mode.replicated_job) {
        (Some(replicated), _) => Some(&mut replicated.replicas),
        (None, Some(job)) => Some(&mut job.total_completions),
        (None, None) => None,
    }
}

fn apply_mode(mode: &mut ServiceMode, flags: &SpecFlags) -> anyhow::Result<()> {
    if flags.replicas.is_some() {
        let Some(count) = replicas(mode) else {
            bail!("replicas can only be used with replicated or replicated-job mode");
        };
        *count = flags.replicas;
    }

    if flags.max_concurrent.is_some() {
        let Some(job) = &mut mode.replicated_job else {
            bail!("max-concurrent can only be used with replicated-job mode");
        };
        job.max_concurrent = flags.max_concurrent;
    }

    if flags.replicas_max_per_node.is_some_and(|most| most > 0) && replicas(mode).is_none() {
        bail!("replicas-max-per-node can only be used with replicated or replicated-job mode");
    }

    Ok(())
}

/// As in docker, one flag of a policy makes the request contain the complete policy, with the API's
/// defaults in the other fields. The policies of updates and rollbacks follow this rule, too.
fn apply_restart(policy: &mut Option<RestartPolicy>, flags: &SpecFlags) {
    if flags.restart_condition.is_none()
        && flags.restart_delay.is_none()
        && flags.restart_max_attempts.is_none()
        && flags.restart_window.is_none()
    {
        return;
    }

    let policy = policy.get_or_insert_with(|| RestartPolicy {
        condition: "any".to_owned(),
        delay: Some(DEFAULT_RESTART_DELAY_NS),
        max_attempts: Some(0),
        window: Some(0),
    });
    set(&mut policy.condition, flags.restart_condition.clone());
    policy.delay = flags.restart_delay.or(policy.delay);
    policy.max_attempts = flags.restart_max_attempts.or(policy.max_attempts);
    policy.window = flags.restart_window.or(policy.window);
}

fn default_rollout() -> UpdateConfig {
    UpdateConfig {
        parallelism: 1,
        monitor: DEFAULT_MONITOR_NS,
        failure_action: "pause".to_owned(),
        order: "stop-first".to_owned(),
        ..UpdateConfig::default()
    }
}

fn apply_update(policy: &mut Option<UpdateConfig>, flags: &UpdateFlags) {
    if *flags == UpdateFlags::default() {
        return;
    }

    let config = policy.get_or_insert_with(default_rollout);
    set(&mut config.parallelism, flags.update_parallelism);
    set(&mut config.delay, flags.update_delay);
    set(&mut config.monitor, flags.update_monitor);
    set(
        &mut config.failure_action,
        flags.update_failure_action.clone(),
    );
    set(
        &mut config.max_failure_ratio,
        flags.update_max_failure_ratio,
    );
    set(&mut config.order, flags.update_order.clone());
}

fn apply_rollback(policy: &mut Option<UpdateConfig>, flags: &RollbackFlags) {
    if *flags == RollbackFlags::default() {
        return;
    }

    let config = policy.get_or_insert_with(default_rollout);
    set(&mut config.parallelism, flags.rollback_parallelism);
    set(&mut config.delay, flags.rollback_delay);
    set(&mut config.monitor, flags.rollback_monitor);
    set(
        &mut config.failure_action,
        flags.rollback_failure_action.clone(),
    );
    set(
        &mut config.max_failure_ratio,
        flags.rollback_max_failure_ratio,
    );
    set(&mut config.order, flags.rollback_order.clone());
}

/// Parses each value of a repeated flag.
pub(crate) fn parse_all<T>(
    flags: &[String],
    parse: fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<T>> {
    flags.iter().map(|flag| parse(flag)).collect()
}

/// Parses a value of `--publish`, which may name a range of ports.
pub(super) fn ports(text: &str) -> anyhow::Result<Vec<PortConfig>> {
    port::service_ports(text).map_err(anyhow::Error::msg)
}

/// Converts names with their addresses into lines of `/etc/hosts`.
pub(super) fn hosts(flags: &[(String, String)]) -> Vec<String> {
    flags
        .iter()
        .map(|(name, address)| format!("{address} {name}"))
        .collect()
}

/// Parses `gpu=2` into the API's generic resource. As in docker, named resources such as
/// `gpu=UUID1` are rejected.
pub(super) fn generic_resource(text: &str) -> anyhow::Result<GenericResource> {
    let Some((kind, value)) = text
        .split_once('=')
        .filter(|(kind, value)| !kind.is_empty() && !value.is_empty())
    else {
        bail!("invalid generic-resource request '{text}': expected name=number");
    };

    match value.parse::<i64>() {
        Ok(value) if value > 0 => Ok(GenericResource {
            named_resource_spec: None,
            discrete_resource_spec: Some(DiscreteResource {
                kind: kind.to_owned(),
                value,
            }),
        }),
        Ok(_) => bail!("invalid generic-resource request '{text}': the number must be positive"),
        Err(_) => bail!(
            "invalid generic-resource request '{text}': named generic resources are not supported \
             for service create or service update"
        ),
    }
}

/// Parses `spread=node.labels.zone` into the API's placement preference.
pub(super) fn preference(text: &str) -> anyhow::Result<Preference> {
    match text.split_once('=') {
        Some((strategy, descriptor))
            if strategy.eq_ignore_ascii_case("spread") && !descriptor.is_empty() =>
        {
            Ok(Preference {
                spread: Some(Spread {
                    spread_descriptor: descriptor.to_owned(),
                }),
            })
        }
        Some((strategy, _)) if !strategy.eq_ignore_ascii_case("spread") => {
            bail!(
                "unsupported placement preference \"{strategy}\": only spread strategy is supported"
            )
        }
        _ => bail!(
            "placement preference '{text}' must be of format \"spread=<node label>\", for example \
             spread=node.labels.zone"
        ),
    }
}
