//! Removes the values that often hold passwords from the answers to viewers. A deployer sees those of its own stacks.
//!
//! Specs are destructured without `..`, so a new member does not compile until it is judged here.

use shoal_api_types::{ClusterSpec, ContainerSpec, Labels, PayloadSpec, ServiceSpec, TaskSpec};
use shoal_manager_core::store::Store;
use shoal_proto::id::ServiceId;

use super::Caller;
use super::ownership::{deploys, stack_of};

const HIDDEN: &str = "<hidden>";

/// Returns whether the caller may see all values of the object with these labels.
fn sees_values(caller: &Caller, labels: Option<&Labels>) -> bool {
    sees_values_in(caller, labels.and_then(stack_of))
}

fn sees_values_in(caller: &Caller, stack: Option<&str>) -> bool {
    caller
        .limits()
        .is_none_or(|user| stack.is_some_and(|stack| deploys(user, stack)))
}

pub(crate) fn sees_values_of(caller: &Caller, store: &Store, service: ServiceId) -> bool {
    sees_values(
        caller,
        store.service(service).map(|service| &service.spec.labels),
    )
}

/// Returns whether the caller gets the events of this scope. Those of the node have the command lines of execs.
pub(crate) fn sees_events(caller: &Caller, scope: &str) -> bool {
    caller.limits().is_none() || scope == "swarm"
}

pub(crate) fn service(caller: &Caller, spec: &mut ServiceSpec) {
    let ServiceSpec {
        labels,
        task_template,
        name: _,
        mode: _,
        update_config: _,
        rollback_config: _,
        networks: _,
        endpoint_spec: _,
    } = spec;
    if !sees_values(caller, Some(labels)) {
        task_spec(task_template);
    }
}

/// Returns the author of a revision as the caller may see it. Viewers know neither the users nor the audit.
pub(crate) fn author(caller: &Caller, stack: Option<&str>, name: &str) -> String {
    let is_shown = name.is_empty() || sees_values_in(caller, stack);
    String::from(if is_shown { name } else { HIDDEN })
}

pub(crate) fn task(caller: &Caller, store: &Store, service: ServiceId, spec: &mut TaskSpec) {
    if !sees_values_of(caller, store, service) {
        task_spec(spec);
    }
}

pub(crate) fn payload(caller: &Caller, spec: &mut PayloadSpec) {
    let PayloadSpec {
        labels,
        data,
        name: _,
        driver: _,
        templating: _,
    } = spec;
    if !sees_values(caller, Some(labels)) {
        *data = None;
    }
}

pub(crate) fn cluster(caller: &Caller, spec: &mut ClusterSpec) {
    let ClusterSpec {
        ca_config,
        task_defaults,
        name: _,
        labels: _,
        orchestration: _,
        raft: _,
        dispatcher: _,
        encryption_config: _,
    } = spec;
    if sees_values(caller, None) {
        return;
    }

    // The address of an external CA may be all that is needed to get a certificate.
    ca_config.external_cas.clear();
    if let Some(driver) = &mut task_defaults.log_driver {
        replace(driver.options.values_mut());
    }
}

fn task_spec(spec: &mut TaskSpec) {
    let TaskSpec {
        container_spec,
        log_driver,
        plugin_spec: _,
        network_attachment_spec: _,
        resources: _,
        restart_policy: _,
        placement: _,
        networks: _,
        force_update: _,
        runtime: _,
    } = spec;
    if let Some(driver) = log_driver {
        replace(driver.options.values_mut());
    }
    if let Some(spec) = container_spec {
        container(spec);
    }
}

fn container(spec: &mut ContainerSpec) {
    let ContainerSpec {
        env,
        command,
        args,
        healthcheck,
        mounts,
        image: _,
        labels: _,
        hostname: _,
        dir: _,
        user: _,
        groups: _,
        privileges: _,
        init: _,
        stop_signal: _,
        tty: _,
        open_stdin: _,
        read_only: _,
        stop_grace_period: _,
        hosts: _,
        dns_config: _,
        secrets: _,
        configs: _,
        isolation: _,
        sysctls: _,
        capability_add: _,
        capability_drop: _,
        ulimits: _,
        oom_score_adj: _,
    } = spec;

    for entry in env {
        if let Some((name, _)) = entry.split_once('=') {
            *entry = format!("{name}={HIDDEN}");
        }
    }
    replace(command.iter_mut().chain(args));

    // The first word is the kind of the check, such as `CMD`.
    let test = healthcheck
        .iter_mut()
        .flat_map(|check| check.test.iter_mut().flatten());
    replace(test.skip(1));

    let drivers = mounts
        .iter_mut()
        .filter_map(|mount| mount.volume_options.as_mut()?.driver_config.as_mut());
    replace(
        drivers
            .filter_map(|driver| driver.options.as_mut())
            .flat_map(Labels::values_mut),
    );
}

fn replace<'a>(values: impl Iterator<Item = &'a mut String>) {
    values.for_each(|value| HIDDEN.clone_into(value));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::access::testing::{callers, member_of};

    /// Returns how often the viewer, the deployer of `shop` and the admin see the password.
    fn sightings<T>(spec: &serde_json::Value, hide: fn(&Caller, &mut T)) -> [usize; 3]
    where
        T: serde::Serialize + serde::de::DeserializeOwned,
    {
        callers().map(|caller| {
            let mut spec = serde_json::from_value(spec.clone()).unwrap();
            hide(&caller, &mut spec);
            json!(spec).to_string().matches("hunter2").count()
        })
    }

    #[test]
    fn only_admins_and_the_own_deployer_see_authors() {
        let shown = |stack, name| callers().map(|caller| author(&caller, stack, name));
        assert_eq!(shown(Some("shop"), "ann"), [HIDDEN, "ann", "ann"]);
        assert_eq!(shown(None, "ann"), [HIDDEN, HIDDEN, "ann"]);
        assert_eq!(shown(None, ""), ["", "", ""]);
    }

    #[test]
    fn only_admins_and_the_own_deployer_see_values() {
        let driver = json!({"Name": "x", "Options": {"o": "hunter2"}});
        let container = json!({
            "Env": ["KEY=hunter2=", "PLAIN"],
            "Command": ["hunter2"],
            "Args": ["hunter2"],
            "Healthcheck": {"Test": ["CMD", "hunter2"]},
            "Mounts": [{"VolumeOptions": {"DriverConfig": driver}}],
        });
        let task = json!({"ContainerSpec": container, "LogDriver": driver});
        let of =
            |stack| json!({"Labels": member_of(stack), "TaskTemplate": task, "Data": "hunter2"});
        assert_eq!(sightings(&of("shop"), service), [0, 6, 6]);
        assert_eq!(sightings(&of("blog"), service), [0, 0, 6]);
        assert_eq!(sightings(&of("shop"), payload), [0, 1, 1]);
        assert_eq!(sightings(&of("blog"), payload), [0, 0, 1]);

        let settings = json!({
            "TaskDefaults": {"LogDriver": driver},
            "CAConfig": {"ExternalCAs": [{"URL": "hunter2"}]},
        });
        assert_eq!(sightings(&settings, cluster), [0, 0, 2]);
    }
}
