//! Applies flags to the API's `ServiceSpec`. The functions are pure.

use anyhow::bail;
use serde_json::{Value, json};
use shoal_proto::extension::VOLUME_AFFINITY;

use super::flags::{HealthFlags, SpecFlags};
use crate::look::{Look as _, set, set_label, set_some};
use crate::parse::{pair, words};

/// Path of the container's settings in a service's spec.
pub(super) const CONTAINER: &str = "TaskTemplate.ContainerSpec";

/// Sets the fields of the spec for which flags are given.
pub(super) fn apply(spec: &mut Value, flags: &SpecFlags) -> anyhow::Result<()> {
    apply_container(spec, flags)?;
    apply_resources(spec, flags);
    apply_mode(spec, flags)?;
    apply_policies(spec, flags);
    set_label(spec, VOLUME_AFFINITY, flags.volume_affinity.clone());
    let mode = flags.endpoint_mode.as_deref().map(str::to_ascii_lowercase);
    set_some(spec, "EndpointSpec.Mode", mode);
    set_some(
        spec,
        "TaskTemplate.Placement.MaxReplicas",
        flags.replicas_max_per_node,
    );
    if let Some(driver) = flags.log_driver.as_ref().filter(|name| !name.is_empty()) {
        set(
            spec,
            "TaskTemplate.LogDriver",
            json!({"Name": driver, "Options": pair::map(&flags.log_opt)}),
        );
    } else if !flags.log_opt.is_empty() {
        for (key, value) in pair::map(&flags.log_opt) {
            crate::look::object_at(spec, "TaskTemplate.LogDriver.Options").insert(key, value);
        }
    }

    Ok(())
}

fn apply_container(spec: &mut Value, flags: &SpecFlags) -> anyhow::Result<()> {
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
        set(
            spec,
            &format!("{CONTAINER}.Command"),
            words::words(entrypoint).map_err(anyhow::Error::msg)?,
        );
    }

    let mut put =
        |field: &str, value: Option<Value>| set_some(spec, &format!("{CONTAINER}.{field}"), value);
    put("Dir", flags.workdir.clone().map(Value::from));
    put("User", flags.user.clone().map(Value::from));
    put("Hostname", flags.hostname.clone().map(Value::from));
    put("StopGracePeriod", flags.stop_grace_period.map(Value::from));
    put("StopSignal", flags.stop_signal.clone().map(Value::from));
    put("OomScoreAdj", flags.oom_score_adj.map(Value::from));
    put("Init", flags.init.map(Value::from));
    put("ReadOnly", flags.read_only.map(Value::from));
    put("TTY", flags.tty.map(Value::from));
    let before = spec.at(&format!("{CONTAINER}.Healthcheck")).clone();
    if let Some(health) = healthcheck(&before, &flags.health)? {
        set(spec, &format!("{CONTAINER}.Healthcheck"), health);
    }

    Ok(())
}

/// Applies the flags to the API's `HealthConfig`. Returns `None` if no flag is given.
pub(crate) fn healthcheck(before: &Value, flags: &HealthFlags) -> anyhow::Result<Option<Value>> {
    let numbers = [
        ("Interval", flags.health_interval),
        ("Timeout", flags.health_timeout),
        ("StartPeriod", flags.health_start_period),
        ("StartInterval", flags.health_start_interval),
        ("Retries", flags.health_retries),
    ];
    let any = flags.health_cmd.is_some() || numbers.iter().any(|(_, value)| value.is_some());
    if flags.no_healthcheck {
        if any {
            bail!("--no-healthcheck conflicts with --health-* options");
        }
        return Ok(Some(json!({"Test": ["NONE"]})));
    }

    if !any {
        return Ok(None);
    }

    let mut health = before.clone();
    if let Some(command) = &flags.health_cmd {
        set(
            &mut health,
            "Test",
            if command.is_empty() {
                json!([])
            } else {
                json!(["CMD-SHELL", command])
            },
        );
    } else if health.texts("Test") == ["NONE"] {
        set(&mut health, "Test", json!([]));
    }

    for (field, value) in numbers {
        if value.is_some_and(|value| value < 0) {
            bail!("--health-{} cannot be negative", field.to_lowercase());
        }
        set_some(&mut health, field, value);
    }

    Ok(Some(health))
}

fn apply_resources(spec: &mut Value, flags: &SpecFlags) {
    let mut put = |path: &str, value: Option<i64>| {
        set_some(spec, &format!("TaskTemplate.Resources.{path}"), value)
    };
    put("Limits.NanoCPUs", flags.limit_cpu);
    put("Limits.MemoryBytes", flags.limit_memory);
    put("Limits.Pids", flags.limit_pids);
    put("Reservations.NanoCPUs", flags.reserve_cpu);
    put("Reservations.MemoryBytes", flags.reserve_memory);
    put("SwapBytes", flags.memory_swap);
    put("MemorySwappiness", flags.memory_swappiness);
}

fn apply_mode(spec: &mut Value, flags: &SpecFlags) -> anyhow::Result<()> {
    let mode = |name: &str| {
        spec.at("Mode")
            .get(name)
            .is_some_and(|value| !value.is_null())
    };

    let replicated = mode("Replicated");
    let job = mode("ReplicatedJob");

    match flags.replicas {
        Some(replicas) if replicated => set(spec, "Mode.Replicated.Replicas", replicas),
        Some(replicas) if job => set(spec, "Mode.ReplicatedJob.TotalCompletions", replicas),
        Some(_) => bail!("replicas can only be used with replicated or replicated-job mode"),
        None => {}
    }

    match flags.max_concurrent {
        Some(_) if !job => bail!("max-concurrent can only be used with replicated-job mode"),
        Some(concurrent) => set(spec, "Mode.ReplicatedJob.MaxConcurrent", concurrent),
        None => {}
    }

    if flags.replicas_max_per_node.is_some_and(|most| most > 0) && !replicated && !job {
        bail!("replicas-max-per-node can only be used with replicated or replicated-job mode");
    }

    Ok(())
}

/// Applies the flags of the restart, update and rollback policies. As in docker, the request
/// contains a complete policy if at least one of the policy's flags is given. The other fields of
/// this policy get the API's defaults.
fn apply_policies(spec: &mut Value, flags: &SpecFlags) {
    let restart = [
        (
            "Condition",
            flags.restart_condition.clone().map(Value::from),
        ),
        ("Delay", flags.restart_delay.map(Value::from)),
        ("MaxAttempts", flags.restart_max_attempts.map(Value::from)),
        ("Window", flags.restart_window.map(Value::from)),
    ];
    let restart_defaults =
        json!({"Condition": "any", "Delay": 5_000_000_000_i64, "MaxAttempts": 0, "Window": 0});
    policy(
        spec,
        "TaskTemplate.RestartPolicy",
        &restart_defaults,
        restart,
    );
    let update = &flags.update;
    let update = [
        ("Parallelism", update.update_parallelism.map(Value::from)),
        ("Delay", update.update_delay.map(Value::from)),
        ("Monitor", update.update_monitor.map(Value::from)),
        (
            "FailureAction",
            update.update_failure_action.clone().map(Value::from),
        ),
        (
            "MaxFailureRatio",
            update.update_max_failure_ratio.map(Value::from),
        ),
        ("Order", update.update_order.clone().map(Value::from)),
    ];
    let rolling = json!({
        "Parallelism": 1,
        "Delay": 0,
        "Monitor": 5_000_000_000_i64,
        "FailureAction": "pause",
        "MaxFailureRatio": 0,
        "Order": "stop-first",
    });
    policy(spec, "UpdateConfig", &rolling, update);
    let rollback = &flags.rollback;
    let rollback = [
        (
            "Parallelism",
            rollback.rollback_parallelism.map(Value::from),
        ),
        ("Delay", rollback.rollback_delay.map(Value::from)),
        ("Monitor", rollback.rollback_monitor.map(Value::from)),
        (
            "FailureAction",
            rollback.rollback_failure_action.clone().map(Value::from),
        ),
        (
            "MaxFailureRatio",
            rollback.rollback_max_failure_ratio.map(Value::from),
        ),
        ("Order", rollback.rollback_order.clone().map(Value::from)),
    ];
    policy(spec, "RollbackConfig", &rolling, rollback);
}

fn policy<const N: usize>(
    spec: &mut Value,
    path: &str,
    defaults: &Value,
    fields: [(&str, Option<Value>); N],
) {
    if fields.iter().all(|(_, value)| value.is_none()) {
        return;
    }
    if spec.at(path).is_null() {
        set(spec, path, defaults.clone());
    }
    for (field, value) in fields {
        set_some(spec, &format!("{path}.{field}"), value);
    }
}

/// Parses `gpu=2` into the API's generic resource. As in docker, named resources such as
/// `gpu=UUID1` are rejected.
pub(super) fn generic_resource(text: &str) -> anyhow::Result<Value> {
    let Some((kind, value)) = text
        .split_once('=')
        .filter(|(kind, value)| !kind.is_empty() && !value.is_empty())
    else {
        bail!("invalid generic-resource request '{text}': expected name=number");
    };

    match value.parse::<i64>() {
        Ok(value) if value > 0 => {
            Ok(json!({"DiscreteResourceSpec": {"Kind": kind, "Value": value}}))
        }
        Ok(_) => bail!("invalid generic-resource request '{text}': the number must be positive"),
        Err(_) => bail!(
            "invalid generic-resource request '{text}': named generic resources are not supported \
             for service create or service update"
        ),
    }
}

/// Parses `spread=node.labels.zone` into the API's placement preference.
pub(super) fn preference(text: &str) -> anyhow::Result<Value> {
    match text.split_once('=') {
        Some((strategy, descriptor))
            if strategy.eq_ignore_ascii_case("spread") && !descriptor.is_empty() =>
        {
            Ok(json!({"Spread": {"SpreadDescriptor": descriptor}}))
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
