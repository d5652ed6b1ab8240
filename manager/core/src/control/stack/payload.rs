//! Provides the secrets and configs of a stack.
//!
//! ## Design notes
//! The data of a secret or config never changes, because old tasks and rollbacks need it. The first version has the
//! name that Docker gives it, and other data becomes `NAME.v2`, `NAME.v3` and so on. A hash in the name would let
//! every reader of the name test guesses of a password.

use shoal_proto::error::Failure;
use shoal_proto::id::{ConfigId, IdSource, SecretId};
use shoal_proto::object::stack::VERSION_OF_LABEL;
use shoal_proto::object::{Config, Secret};
use shoal_proto::spec::{ConfigSpec, Labels, SecretSpec};

use super::batch::{Batch, foreign_name};
use crate::control::resource;
use crate::services::stack::Action;
use crate::services::validate::{self, LONGEST_PAYLOAD_NAME};
use crate::store::Store;
use crate::store::change::{Change, Object};

/// A secret or a config.
struct Payload<'a> {
    kind: &'static str,
    name: &'a str,
    labels: &'a Labels,
    data: &'a [u8],
    is_template: bool,
}

impl<'a> Payload<'a> {
    fn of_secret(spec: &'a SecretSpec) -> Self {
        Self {
            kind: "secret",
            name: &spec.name,
            labels: &spec.labels,
            data: &spec.data,
            is_template: spec.is_template,
        }
    }

    fn of_config(spec: &'a ConfigSpec) -> Self {
        Self {
            kind: "config",
            name: &spec.name,
            labels: &spec.labels,
            data: &spec.data,
            is_template: spec.is_template,
        }
    }

    fn of(object: &'a Object) -> Option<Self> {
        match object {
            Object::Secret(secret) => Some(Self::of_secret(&secret.spec)),
            Object::Config(config) => Some(Self::of_config(&config.spec)),
            _ => None,
        }
    }

    fn is_version_of(&self, wanted: &Payload<'_>) -> bool {
        let origin = self
            .labels
            .get(VERSION_OF_LABEL)
            .map_or(self.name, String::as_str);
        self.kind == wanted.kind && origin == wanted.name
    }

    fn has_contents_of(&self, other: &Payload<'_>) -> bool {
        self.data == other.data && self.is_template == other.is_template
    }
}

/// The name and the labels of the object that has, or will have, the wanted data.
struct Version {
    name: String,
    labels: Labels,
}

type ByName = for<'a> fn(&'a Store, &str) -> Option<Payload<'a>>;

fn secret_by_name<'a>(store: &'a Store, name: &str) -> Option<Payload<'a>> {
    Some(Payload::of_secret(&store.secret_by_name(name)?.spec))
}

fn config_by_name<'a>(store: &'a Store, name: &str) -> Option<Payload<'a>> {
    Some(Payload::of_config(&store.config_by_name(name)?.spec))
}

/// Returns the version that the name of `wanted` means outside its stack.
fn meant<'a>(store: &'a Store, wanted: &Payload<'_>) -> Option<Payload<'a>> {
    match wanted.kind {
        "secret" => Some(Payload::of_secret(
            &store.secret_meant_by(wanted.name)?.spec,
        )),
        _ => Some(Payload::of_config(
            &store.config_meant_by(wanted.name)?.spec,
        )),
    }
}

/// Returns the id of the version with the wanted data, which is created if the stack lacks it.
pub(super) fn provide_secret(
    batch: &mut Batch,
    wanted: &SecretSpec,
    ids: &mut dyn IdSource,
) -> Result<SecretId, Failure> {
    validate::secret(wanted, &batch.store)?;
    let Version { name, labels } = choose(batch, &Payload::of_secret(wanted), secret_by_name)?;
    let spec = SecretSpec {
        name,
        labels,
        ..wanted.clone()
    };

    let present = batch.store.secret_by_name(&spec.name).cloned();
    let (id, change) = match present {
        Some(present) if present.spec == spec => (present.id, None),
        Some(present) => {
            let relabelled = Secret {
                spec,
                ..Secret::clone(&present)
            };
            (present.id, Some(Change::update(relabelled)))
        }
        None => {
            let new = resource::new_secret(&batch.store, &spec, ids)?;
            (new.id, Some(Change::create(new)))
        }
    };

    let stack = batch.store.stack_by_name(&batch.stack);
    let deployed = stack.and_then(|stack| stack.revision.spec.secrets.get(&wanted.name));
    let is_switched = deployed.is_some_and(|deployed| *deployed != id);
    finish(batch, &Payload::of_secret(wanted), change, is_switched)?;
    Ok(id)
}

/// Returns the id of the version with the wanted data, which is created if the stack lacks it.
pub(super) fn provide_config(
    batch: &mut Batch,
    wanted: &ConfigSpec,
    ids: &mut dyn IdSource,
) -> Result<ConfigId, Failure> {
    validate::config(wanted, &batch.store)?;
    let Version { name, labels } = choose(batch, &Payload::of_config(wanted), config_by_name)?;
    let spec = ConfigSpec {
        name,
        labels,
        ..wanted.clone()
    };

    let present = batch.store.config_by_name(&spec.name).cloned();
    let (id, change) = match present {
        Some(present) if present.spec == spec => (present.id, None),
        Some(present) => {
            let relabelled = Config {
                spec,
                ..Config::clone(&present)
            };
            (present.id, Some(Change::update(relabelled)))
        }
        None => {
            let new = resource::new_config(&batch.store, &spec, ids)?;
            (new.id, Some(Change::create(new)))
        }
    };

    let stack = batch.store.stack_by_name(&batch.stack);
    let deployed = stack.and_then(|stack| stack.revision.spec.configs.get(&wanted.name));
    let is_switched = deployed.is_some_and(|deployed| *deployed != id);
    finish(batch, &Payload::of_config(wanted), change, is_switched)?;
    Ok(id)
}

fn choose(batch: &Batch, wanted: &Payload<'_>, by_name: ByName) -> Result<Version, Failure> {
    let store = &batch.store;
    let members = Vec::from_iter(store.stack_members(&batch.stack));
    let payloads = members.iter().filter_map(Payload::of);
    let versions = Vec::from_iter(payloads.filter(|one| one.is_version_of(wanted)));
    let holder = by_name(store, wanted.name);

    let name = if let Some(same) = versions.iter().find(|one| one.has_contents_of(wanted)) {
        same.name.to_owned()
    } else if let Some(foreign) = holder.as_ref().filter(|one| !batch.is_member(one.labels)) {
        // As with Docker, several stacks can define one object if they agree on its data.
        let newest = meant(store, wanted).filter(|one| one.has_contents_of(wanted));
        let foreign = newest.as_ref().unwrap_or(foreign);
        let shared = Version {
            name: foreign.name.to_owned(),
            labels: foreign.labels.clone(),
        };
        return foreign
            .has_contents_of(wanted)
            .then_some(shared)
            .ok_or_else(foreign_name);
    } else if versions.is_empty() && holder.is_none() {
        wanted.name.to_owned()
    } else {
        next_name(wanted.name, &versions, &|name| {
            by_name(store, name).is_none()
        })
    };

    let mut labels = batch.member_labels(wanted.labels);
    labels.remove(VERSION_OF_LABEL);
    if name != wanted.name {
        labels.insert(VERSION_OF_LABEL.to_owned(), wanted.name.to_owned());
    }
    Ok(Version { name, labels })
}

/// Returns a free name whose number is above those of the present versions.
fn next_name(origin: &str, versions: &[Payload<'_>], is_free: &dyn Fn(&str) -> bool) -> String {
    let later = versions.iter().filter(|one| one.name != origin);
    let numbers = later.filter_map(|one| one.name.rsplit_once(".v")?.1.parse::<u32>().ok());
    let mut number = u64::from(numbers.max().unwrap_or(1));
    loop {
        number += 1;
        let suffix = format!(".v{number}");
        let stem = String::from_iter(origin.chars().take(LONGEST_PAYLOAD_NAME - suffix.len()));
        let name = format!("{stem}{suffix}");
        if is_free(&name) {
            return name;
        }
    }
}

/// Adds the change and notes its effect. `is_switched` tells whether the newest revision has another version.
fn finish(
    batch: &mut Batch,
    wanted: &Payload<'_>,
    change: Option<Change>,
    is_switched: bool,
) -> Result<(), Failure> {
    let is_version =
        |member: Object| Payload::of(&member).is_some_and(|one| one.is_version_of(wanted));
    let is_known = batch.store.stack_members(&batch.stack).any(is_version);
    let action = match change {
        Some(_) if !is_known => Action::Create,
        None if !is_switched => Action::Unchanged,
        _ => Action::Change,
    };
    batch.note(wanted.kind, wanted.name, action);
    change.map_or(Ok(()), |change| batch.push(change))
}
