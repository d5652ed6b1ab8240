//! The networks, secrets and configs of a stack that its newest revision does not have.

use std::collections::BTreeSet;

use shoal_proto::level::Feature;
use shoal_proto::object::Network;
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack, StackSpec, VERSION_OF_LABEL};
use shoal_proto::spec::{Labels, ServiceSpec};

use super::Action;
use crate::services::{revision, validate};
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
        let is_old_version = version_of(newest, &member).is_some();
        let is_needed = kept.contains(&member.key())
            || is_old_version && defined.contains(&member.key())
            || is_old_version && holds_fixed_name(store, stack, &member)
            || is_in_use(store, &member);
        if !is_needed && (stack.prunes || is_old_version) {
            leftovers.push((member, Action::Remove));
        } else if !is_old_version {
            leftovers.push((member, Action::Orphan));
        }
    }
    leftovers
}

/// Returns a warning for each service outside the stack that has an old version of its secrets or configs.
pub(super) fn stale_users(store: &Store, stack: &Stack) -> Vec<String> {
    let mut warnings = Vec::new();
    if !store.allows(Feature::Rollbacks) {
        return warnings;
    }

    let newest = &stack.revision.spec;
    let current = BTreeSet::from_iter(definitions(newest));
    for member in store.stack_members(&stack.name) {
        let key = member.key();
        let Some(name) = version_of(newest, &member).filter(|_| !current.contains(&key)) else {
            continue;
        };

        for user in revision::users_of(store, key) {
            let is_outside = user.spec.labels.get(NAMESPACE_LABEL) != Some(&stack.name);
            if is_outside && payloads(&user.spec).any(|own| own == key) {
                let kind = key.kind();
                warnings.push(format!(
                    "service {} still has an old content of the {kind} {name}: deploy its stack again, or \
                     replace the {kind} with `service update --{kind}-add`",
                    user.spec.name
                ));
            }
        }
    }
    warnings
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

pub(super) fn name_in_file<'a>(name: &'a str, labels: &'a Labels) -> &'a str {
    labels.get(VERSION_OF_LABEL).map_or(name, String::as_str)
}

/// Returns the name in the file of the secret or config whose version the member is; `None` if the file lacks it.
fn version_of<'a>(file: &StackSpec, member: &'a Object) -> Option<&'a str> {
    match member {
        Object::Secret(one) => {
            let name = name_in_file(&one.spec.name, &one.spec.labels);
            file.secrets.contains_key(name).then_some(name)
        }
        Object::Config(one) => {
            let name = name_in_file(&one.spec.name, &one.spec.labels);
            file.configs.contains_key(name).then_some(name)
        }
        _ => None,
    }
}

/// Returns whether the member has a name that the file has fixed. Clients find the later versions through this object.
fn holds_fixed_name(store: &Store, stack: &Stack, member: &Object) -> bool {
    let (name, labels) = match member {
        Object::Secret(one) => (&one.spec.name, &one.spec.labels),
        Object::Config(one) => (&one.spec.name, &one.spec.labels),
        _ => return false,
    };
    store.allows(Feature::Rollbacks)
        && !labels.contains_key(VERSION_OF_LABEL)
        && !name.starts_with(&format!("{}_", stack.name))
}

/// Returns whether a service or container uses the member. The user may belong to another stack.
fn is_in_use(store: &Store, member: &Object) -> bool {
    match member {
        Object::Network(network) => validate::network_removal(network, store).is_err(),
        Object::Secret(_) | Object::Config(_) => {
            !revision::users_of(store, member.key()).is_empty()
        }
        _ => true,
    }
}
