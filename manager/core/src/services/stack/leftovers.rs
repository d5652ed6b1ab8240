//! The networks, secrets and configs of a stack that its newest revision does not have.

use std::collections::BTreeSet;

use shoal_proto::object::Network;
use shoal_proto::object::stack::{Stack, StackSpec, VERSION_OF_LABEL};
use shoal_proto::spec::{Labels, ServiceSpec};

use super::Action;
use crate::services::validate;
use crate::store::change::{Change, Object, ObjectKey};
use crate::store::{Store, payloads};

/// Returns whether the removal of a member was requested.
pub(super) fn is_removed(member: &Object) -> bool {
    match member {
        Object::Service(service) => service.pending_delete,
        Object::Network(network) => network.pending_delete,
        _ => false,
    }
}

/// Returns the leftovers, each with its fate at the end of the deployment. An old version of a secret or config
/// is no orphan: it is listed only once nothing needs it, and is then removed without pruning.
pub(super) fn leftovers(store: &Store, stack: &Stack) -> Vec<(Object, Action)> {
    let newest = &stack.revision.spec;
    let mut current = BTreeSet::from_iter(
        newest
            .services
            .values()
            .flat_map(|service| references(&service.spec)),
    );
    current.extend(definitions(newest));

    let kept_specs = stack
        .revisions()
        .flat_map(|revision| revision.spec.service_specs());
    let kept = BTreeSet::from_iter(kept_specs.flat_map(references));
    // A rollback returns to the old data even if no service of the stack uses it.
    let defined = BTreeSet::from_iter(
        stack
            .revisions()
            .flat_map(|revision| definitions(&revision.spec)),
    );

    let mut leftovers = Vec::new();
    for member in store.stack_members(&stack.name) {
        if matches!(member, Object::Service(_))
            || is_removed(&member)
            || current.contains(&member.key())
        {
            continue;
        }
        let is_old_version = is_version(newest, &member);
        let is_needed = kept.contains(&member.key())
            || is_old_version && defined.contains(&member.key())
            || is_in_use(store, &member);
        if !is_needed && (stack.prunes || is_old_version) {
            leftovers.push((member, Action::Remove));
        } else if !is_old_version {
            leftovers.push((member, Action::Orphan));
        }
    }
    leftovers
}

/// Returns the changes with which a successful deployment ends.
pub(super) fn removals(store: &Store, stack: &Stack) -> Vec<Change> {
    let removed = leftovers(store, stack)
        .into_iter()
        .filter(|(_, action)| *action == Action::Remove);
    removed.map(|(member, _)| removal(&member)).collect()
}

fn removal(member: &Object) -> Change {
    match member {
        Object::Network(network) => Change::update(Network {
            pending_delete: true,
            ..Network::clone(network)
        }),
        other => Change::delete(other.key()),
    }
}

fn definitions(file: &StackSpec) -> impl Iterator<Item = ObjectKey> {
    let networks = file.networks.iter().copied().map(ObjectKey::Network);
    let secrets = file.secrets.values().copied().map(ObjectKey::Secret);
    let configs = file.configs.values().copied().map(ObjectKey::Config);
    networks.chain(secrets).chain(configs)
}

fn references(spec: &ServiceSpec) -> impl Iterator<Item = ObjectKey> {
    let networks = spec.task.networks.iter();
    let networks = networks.map(|one| ObjectKey::Network(one.target));
    networks.chain(payloads(spec))
}

fn name_in_file<'a>(name: &'a str, labels: &'a Labels) -> &'a str {
    labels.get(VERSION_OF_LABEL).map_or(name, String::as_str)
}

/// Returns whether the member is a version of a secret or config that the file defines.
fn is_version(file: &StackSpec, member: &Object) -> bool {
    match member {
        Object::Secret(one) => file
            .secrets
            .contains_key(name_in_file(&one.spec.name, &one.spec.labels)),
        Object::Config(one) => file
            .configs
            .contains_key(name_in_file(&one.spec.name, &one.spec.labels)),
        _ => false,
    }
}

/// Returns whether a service or container uses the member. The user may belong to another stack.
fn is_in_use(store: &Store, member: &Object) -> bool {
    match member {
        Object::Network(network) => validate::network_removal(network, store).is_err(),
        Object::Secret(secret) => store.services_using_secret(secret.id).next().is_some(),
        Object::Config(config) => store.services_using_config(config.id).next().is_some(),
        _ => true,
    }
}
