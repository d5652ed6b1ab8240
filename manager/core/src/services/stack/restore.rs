//! The contents that a rollback gives a stack. A password that was replaced may have leaked, so secrets do not return.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::SecretId;
use shoal_proto::level::Feature;
use shoal_proto::object::Secret;
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack, StackRevision, StackSpec};
use shoal_proto::spec::ServiceSpec;

use super::leftovers::name_in_file;
use crate::services::revision::Logins;
use crate::store::Store;

pub struct Restored {
    pub spec: StackSpec,
    /// The names of the secrets that keep a newer content than the restored revision had.
    pub kept_secrets: BTreeSet<String>,
}

/// Returns the contents of `target` with the newest logins. Its secrets return only `with_secrets`.
pub fn restored(
    store: &Store,
    stack: &Stack,
    target: &StackRevision,
    with_secrets: bool,
) -> Restored {
    let mut spec = StackSpec::clone(&target.spec);
    let mut kept_secrets = BTreeSet::new();
    Logins::of_stack(store, stack).renew_file(&mut spec);
    if with_secrets || !store.allows(Feature::Rollbacks) {
        return Restored { spec, kept_secrets };
    }

    for (name, id) in &mut spec.secrets {
        if let Some(kept) = kept_version(store, Some(stack), name).filter(|kept| kept.id != *id) {
            *id = kept.id;
            kept_secrets.insert(name.clone());
        }
    }

    // External secrets, and those of a takeover, have only references.
    for service in spec.services.values_mut().chain(spec.orphans.values_mut()) {
        kept_secrets.extend(renew(store, Some(stack), &mut service.spec, |_| true));
        store.follow_names(&mut service.spec);
    }
    Restored { spec, kept_secrets }
}

/// Gives the target of one service's rollback the newer secrets of stacks that the `present` spec has, and returns
/// their names. Admission has not checked any other version.
pub(crate) fn keep_secrets(
    store: &Store,
    present: &ServiceSpec,
    target: &mut ServiceSpec,
) -> Vec<String> {
    if !store.allows(Feature::Rollbacks) {
        return Vec::new();
    }

    let name = present.labels.get(NAMESPACE_LABEL);
    let stack = name.and_then(|name| store.stack_by_name(name));
    let secrets = &present.task.container.secrets;
    let is_present = |id: SecretId| secrets.iter().any(|one| one.id == id);
    renew(store, stack.map(Arc::as_ref), target, is_present)
}

/// Returns the refusal of a rollback that would change only secrets. `warnings` name them.
pub(crate) fn vain_rollback(warnings: &[String]) -> Failure {
    Failure::conflict(format!(
        "the rollback would change nothing, because {}; --to chooses another revision",
        warnings.join("; ")
    ))
}

/// Replaces the secrets of a spec by their kept versions, and returns the names of those that have changed.
fn renew(
    store: &Store,
    stack: Option<&Stack>,
    spec: &mut ServiceSpec,
    may_take: impl Fn(SecretId) -> bool,
) -> Vec<String> {
    let mut names = Vec::new();
    for reference in &mut Arc::make_mut(&mut spec.task).container.secrets {
        let name = match store.secret(reference.id) {
            Some(old) => name_in_file(&old.spec.name, &old.spec.labels).to_owned(),
            None => reference.name.clone(),
        };
        let kept = kept_version(store, stack, &name);
        let Some(kept) = kept.filter(|one| one.id != reference.id && may_take(one.id)) else {
            continue;
        };

        reference.id = kept.id;
        // As in a deployment, an external reference keeps its name.
        if !versions(stack, &name).is_empty() {
            reference.name.clone_from(&kept.spec.name);
        }
        names.push(name);
    }
    names
}

/// Returns the secret that each revision of a stack defines under a name, the oldest first, and whether that revision
/// has worked.
fn versions(stack: Option<&Stack>, name: &str) -> Vec<(SecretId, bool)> {
    let revisions = stack.into_iter().flat_map(|stack| stack.revisions());
    let version = |one: &StackRevision| Some((*one.spec.secrets.get(name)?, one.has_worked));
    revisions.filter_map(version).collect()
}

/// Returns the newest content of a secret that has been part of a good revision. An external secret has the content
/// that its own stack gives it. Returns `None` if there is no such content.
fn kept_version<'a>(
    store: &'a Store,
    stack: Option<&Stack>,
    name: &str,
) -> Option<&'a Arc<Secret>> {
    let all = versions(stack, name);
    if all.is_empty() {
        return store.versioned_secret(name);
    }

    let mut newest_first = all.iter().rev().map(|(id, _)| *id);
    store.secret(newest_first.find(|id| all.contains(&(*id, true)))?)
}
