//! Completes the services of a request for their revision.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;
use shoal_proto::object::stack::{StackService, StackSpec};
use shoal_proto::spec::{ContainerSpec, ServiceSpec};

use super::batch::Batch;
use crate::store::Store;

/// Returns the service with the labels of the stack, and with the ids of the objects that it uses. `networks` has the
/// real id for each provisional one, and `own` has the secrets and configs of the request.
pub(super) fn bind(
    batch: &Batch,
    wanted: &StackService,
    networks: &BTreeMap<NetworkId, NetworkId>,
    own: &StackSpec,
) -> Result<StackService, Failure> {
    let mut service = wanted.clone();
    let spec = &mut service.spec;
    spec.labels = batch.member_labels(&spec.labels);

    let task = Arc::make_mut(&mut spec.task);
    task.container.labels = batch.member_labels(&task.container.labels);
    for attachment in &mut task.networks {
        if let Some(id) = networks.get(&attachment.target) {
            attachment.target = *id;
        }
    }
    bind_files(&batch.store, &mut task.container, own)?;

    if let Some(present) = batch.store.service_by_name(&spec.name) {
        keep_form(spec, &present.spec);
    }
    Ok(service)
}

/// An external reference keeps its name, so that later updates find the newest version.
fn bind_files(
    store: &Store,
    container: &mut ContainerSpec,
    own: &StackSpec,
) -> Result<(), Failure> {
    let missing = |kind: &str, name: &str| {
        Failure::invalid(format!(
            "the external {kind} {name} does not exist: create it with 'shoal {kind} create'"
        ))
    };
    for reference in &mut container.secrets {
        let found = match own.secrets.get(&reference.name) {
            Some(id) => store.secret(*id),
            None => store.secret_meant_by(&reference.name),
        };
        let found = found.ok_or_else(|| missing("secret", &reference.name))?;
        reference.id = found.id;
        if own.secrets.contains_key(&reference.name) {
            reference.name.clone_from(&found.spec.name);
        }
    }
    for reference in &mut container.configs {
        let found = match own.configs.get(&reference.name) {
            Some(id) => store.config(*id),
            None => store.config_meant_by(&reference.name),
        };
        let found = found.ok_or_else(|| missing("config", &reference.name))?;
        reference.id = found.id;
        if own.configs.contains_key(&reference.name) {
            reference.name.clone_from(&found.spec.name);
        }
    }
    Ok(())
}

/// Takes from the present spec each setting that differs only in its form. Clients sort lists in different ways, and
/// any difference would replace the tasks.
fn keep_form(spec: &mut ServiceSpec, present: &ServiceSpec) {
    keep_order(&mut spec.endpoint.ports, &present.endpoint.ports);

    let task = Arc::make_mut(&mut spec.task);
    for new in &mut task.networks {
        if let Some(old) = present
            .task
            .networks
            .iter()
            .find(|old| old.target == new.target)
        {
            keep_order(&mut new.aliases, &old.aliases);
        }
    }
    keep_order(&mut task.networks, &present.task.networks);
    keep_order(
        &mut task.placement.constraints,
        &present.task.placement.constraints,
    );

    let new = &mut task.container;
    let old = &present.task.container;
    // Among several values of one variable, the order decides.
    let names = BTreeSet::from_iter(old.env.iter().map(|entry| entry.split('=').next()));
    if names.len() == old.env.len() {
        keep_order(&mut new.env, &old.env);
    }
    keep_paths(new, old);
    keep_order(&mut new.mounts, &old.mounts);
    keep_order(&mut new.hosts, &old.hosts);
    keep_order(&mut new.secrets, &old.secrets);
    keep_order(&mut new.configs, &old.configs);
    keep_order(&mut new.capability_add, &old.capability_add);
    keep_order(&mut new.capability_drop, &old.capability_drop);
    keep_order(&mut new.ulimits, &old.ulimits);
    if new.dns.clone().unwrap_or_default() == old.dns.clone().unwrap_or_default() {
        new.dns.clone_from(&old.dns);
    }
}

/// Keeps the present spelling of equal paths. Compose drops a final slash, and `docker compose config` writes out the
/// folder of secrets.
fn keep_paths(new: &mut ContainerSpec, old: &ContainerSpec) {
    for mount in &mut new.mounts {
        for known in &old.mounts {
            if keep_path("", &mut mount.target, &known.target) {
                keep_path("", &mut mount.source, &known.source);
            }
        }
    }
    for secret in &mut new.secrets {
        for known in &old.secrets {
            keep_path("/run/secrets", &mut secret.target.name, &known.target.name);
        }
    }
}

/// Replaces `new` by `old` if both lead from `base` to the same path. Returns whether they do.
fn keep_path(base: &str, new: &mut String, old: &str) -> bool {
    let is_same = Path::new(base).join(new.as_str()) == Path::new(base).join(old);
    if is_same {
        old.clone_into(new);
    }
    is_same
}

/// Replaces `new` by `old` if both have the same entries.
fn keep_order<T: Clone + PartialEq>(new: &mut Vec<T>, old: &[T]) {
    let covers = |one: &[T], other: &[T]| other.iter().all(|entry| one.contains(entry));
    if new.as_slice() != old && covers(new, old) && covers(old, new) {
        *new = old.to_vec();
    }
}
