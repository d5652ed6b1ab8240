//! The contents that a rollback gives a stack. A password that was replaced may have leaked, so secrets do not return.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::SecretId;
use shoal_proto::level::Feature;
use shoal_proto::object::Secret;
use shoal_proto::object::stack::{Stack, StackRevision, StackSpec};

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
        if let Some(kept) = kept_version(store, stack, name).filter(|kept| kept.id != *id) {
            *id = kept.id;
            kept_secrets.insert(name.clone());
        }
    }

    // External secrets, and those of a takeover, have only references.
    for service in spec.services.values_mut().chain(spec.orphans.values_mut()) {
        for reference in &mut Arc::make_mut(&mut service.spec.task).container.secrets {
            let name = match store.secret(reference.id) {
                Some(old) => name_in_file(&old.spec.name, &old.spec.labels),
                None => reference.name.as_str(),
            };
            if let Some(kept) =
                kept_version(store, stack, name).filter(|one| one.id != reference.id)
            {
                kept_secrets.insert(name.to_owned());
                reference.id = kept.id;
                reference.name.clone_from(&kept.spec.name);
            }
        }
    }
    Restored { spec, kept_secrets }
}

/// Returns the newest content of a secret that has been part of a good revision. An external secret has the content
/// that its own stack gives it. Returns `None` if there is no such content.
fn kept_version<'a>(store: &'a Store, stack: &Stack, name: &str) -> Option<&'a Arc<Secret>> {
    let version = |revision: &StackRevision| revision.spec.secrets.get(name).copied();
    let all = Vec::from_iter(stack.revisions().filter_map(version));
    if all.is_empty() {
        return store.versioned_secret(name);
    }

    let is_proven = |id: &SecretId| {
        let mut good = stack.revisions().filter(|revision| revision.has_worked);
        good.any(|revision| version(revision) == Some(*id))
    };
    store.secret(all.into_iter().rfind(is_proven)?)
}
