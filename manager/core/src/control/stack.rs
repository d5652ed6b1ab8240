//! Deploys, rolls back and removes stacks.
//!
//! ## Design notes
//! A request is carried out on a copy of the store, by the functions that serve the requests for single objects. It
//! becomes one entry with the new networks, secrets and configs and the new revision, so a refused request leaves
//! nothing behind. The planner of stacks then changes the services. A [`preview`] takes the same steps, and drops the
//! entry.

mod batch;
mod network;
mod payload;
mod room;
mod services;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::control::{ControlRequest, StackRequest};
use shoal_proto::error::Failure;
use shoal_proto::id::IdSource;
use shoal_proto::object::stack::StackSpec;
use shoal_proto::time::Timestamp;

use super::{Planned, Reply, resource, route_guards, service};
use crate::services::stack::{Action, Begun, Target, begin, remove_services};
use crate::store::Store;
use crate::store::change::{Change, Expect, Object, ObjectKey};
use batch::Batch;
pub use batch::Effect;
pub use room::Shortage;

/// The result that a deployment would have.
pub struct Preview {
    /// The effects on networks, secrets and configs.
    pub resources: Vec<Effect>,
    /// The services in the order of their deployment.
    pub services: Vec<(String, Action)>,
    /// The tasks without a node, by the name of their service.
    pub shortages: BTreeMap<String, Shortage>,
    pub warnings: Vec<String>,
    /// The store in which all services have their new specs.
    pub after: Store,
    changes: Vec<Change>,
}

impl Preview {
    /// Adds the warnings about guards, which depend on the sender. Fails as the deployment would.
    pub fn with_guards(
        mut self,
        store: &Store,
        request: StackRequest,
        author: &str,
    ) -> Result<Self, Failure> {
        let request = ControlRequest::DeployStack(Box::new(request));
        let mut planned = Planned {
            changes: std::mem::take(&mut self.changes),
            reply: Reply::Stack {
                revision: 0,
                warnings: Vec::new(),
            },
        };
        route_guards::note(store, &request, author, &mut planned)?;
        if let Reply::Stack { warnings, .. } = planned.reply {
            self.warnings.extend(warnings);
        }
        Ok(self)
    }
}

pub fn not_found(name: &str) -> Failure {
    Failure::not_found(format!("stack {name} not found"))
}

/// Names the object to which a failure belongs.
fn about(kind: &str, name: &str, failure: &Failure) -> Failure {
    Failure::new(failure.kind, format!("{kind} {name}: {failure}"))
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=63).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(Failure::invalid(format!(
            "invalid stack name {name:?}: use up to 63 letters, digits, '-' and '_'"
        )));
    }
    Ok(())
}

fn check_names(request: &StackRequest) -> Result<(), Failure> {
    let name = &request.name;
    check_name(name)?;

    let services = request
        .services
        .iter()
        .map(|one| ("service", &one.spec.name));
    let networks = request.networks.values().map(|one| ("network", &one.name));
    let secrets = request.secrets.iter().map(|one| ("secret", &one.name));
    let configs = request.configs.iter().map(|one| ("config", &one.name));
    let mut seen = BTreeSet::new();
    for (kind, member) in services.chain(networks).chain(secrets).chain(configs) {
        if !seen.insert((kind, member)) {
            return Err(Failure::invalid(format!(
                "{kind} {member} is defined more than once"
            )));
        }
    }
    if seen.is_empty() {
        return Err(Failure::invalid(format!(
            "stack {name} defines no service, network, secret or config"
        )));
    }
    Ok(())
}

fn prunes(request: &StackRequest) -> bool {
    request.prune || !request.prune_except.is_empty()
}

/// Provides the networks, secrets and configs of a request, and begins its revision.
fn prepare(
    store: &Store,
    request: &StackRequest,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<(Batch, Begun), Failure> {
    check_names(request)?;

    let mut batch = Batch::new(store, &request.name, now);
    let mut spec = StackSpec::default();
    let mut networks = BTreeMap::new();
    let mut by_name = Vec::from_iter(&request.networks);
    by_name.sort_by(|a, b| a.1.name.cmp(&b.1.name));
    for (provisional, wanted) in by_name {
        let id = network::provide(&mut batch, wanted, ids)
            .map_err(|failure| about("network", &wanted.name, &failure))?;
        networks.insert(*provisional, id);
        spec.networks.insert(id);
    }
    for wanted in &request.secrets {
        let id = payload::provide_secret(&mut batch, wanted, ids)
            .map_err(|failure| about("secret", &wanted.name, &failure))?;
        spec.secrets.insert(wanted.name.clone(), id);
    }
    for wanted in &request.configs {
        let id = payload::provide_config(&mut batch, wanted, ids)
            .map_err(|failure| about("config", &wanted.name, &failure))?;
        spec.configs.insert(wanted.name.clone(), id);
    }
    for wanted in &request.services {
        let name = &wanted.spec.name;
        let bound = services::bind(&batch, wanted, &networks, &spec)
            .map_err(|failure| about("service", name, &failure))?;
        spec.services.insert(name.clone(), bound);
    }

    let target = Target::File {
        spec,
        prune: prunes(request),
        spared: request.prune_except.clone(),
    };
    let mut begun = begin(&batch.store, &request.name, target, now, ids)?;
    begun.warnings.append(&mut batch.warnings);
    add_service_warnings(&mut begun);
    Ok((batch, begun))
}

/// Adds the warnings that `service create` and `service update` would give.
fn add_service_warnings(begun: &mut Begun) {
    let store = &begun.after;
    for (name, action) in &begun.actions {
        let is_touched = !matches!(action, Action::Unchanged | Action::Orphan);
        let Some(found) = store.service_by_name(name).filter(|_| is_touched) else {
            continue;
        };
        let (_, warnings) = service::storable(store, &found.spec);
        let named = warnings
            .iter()
            .map(|text| format!("service {name}: {text}"));
        begun.warnings.extend(named);
    }
}

/// Returns the kind, name and fate of each network, secret and config that the revision lacks.
fn leftovers(begun: &Begun) -> impl Iterator<Item = (&'static str, &String, Action)> {
    begun.leftovers.iter().filter_map(|(object, action)| {
        let name = match object {
            Object::Network(network) => &network.spec.name,
            Object::Secret(secret) => &secret.spec.name,
            Object::Config(config) => &config.spec.name,
            _ => return None,
        };
        Some((object.key().kind(), name, *action))
    })
}

/// Adds a warning for each removal. A preview needs none, because it lists the actions.
fn name_removals(begun: &mut Begun) {
    let services = begun
        .actions
        .iter()
        .filter(|(_, action)| *action == Action::Remove)
        .map(|(name, _)| format!("service {name} is removed"));
    let others = leftovers(begun)
        .filter(|(_, _, action)| *action == Action::Remove)
        .map(|(kind, name, _)| format!("{kind} {name} is removed when the deployment succeeds"));
    let lines = Vec::from_iter(services.chain(others));
    begun.warnings.extend(lines);
}

fn planned(mut changes: Vec<Change>, begun: Begun) -> Planned {
    changes.extend(begun.changes);
    let reply = Reply::Stack {
        revision: begun.revision,
        warnings: begun.warnings,
    };
    Planned { changes, reply }
}

pub(super) fn deploy(
    store: &Store,
    request: &StackRequest,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let (batch, mut begun) = prepare(store, request, ids, now)?;
    if prunes(request) {
        name_removals(&mut begun);
    }
    Ok(planned(batch.changes, begun))
}

/// Returns the result that a deployment would have, or the failure with which it would be refused. Also fails soon
/// after `is_abandoned` has become true.
pub fn preview(
    store: &Store,
    request: &StackRequest,
    ids: &mut dyn IdSource,
    now: Timestamp,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<Preview, Failure> {
    let (mut batch, mut begun) = prepare(store, request, ids, now)?;
    for (kind, name, action) in leftovers(&begun) {
        batch.note(kind, name, action);
    }

    let room = room::measure(&begun.after, &request.name, ids, now, is_abandoned)?;
    begun.warnings.extend(room.warnings);
    batch.changes.extend(begun.changes);
    Ok(Preview {
        changes: batch.changes,
        shortages: room.shortages,
        resources: batch.effects,
        services: begun.actions,
        warnings: begun.warnings,
        after: begun.after,
    })
}

pub(super) fn roll_back(
    store: &Store,
    name: &str,
    to: Option<u64>,
    with_secrets: bool,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let mut begun = begin(store, name, Target::Rollback { to, with_secrets }, now, ids)?;
    name_removals(&mut begun);
    Ok(planned(Vec::new(), begun))
}

/// Removes a stack, also one of `docker stack deploy`. A member that others use stays, with a warning.
pub(super) fn remove(store: &Store, name: &str, now: Timestamp) -> Result<Planned, Failure> {
    let mut batch = Batch::new(store, name, now);
    if let Some(stack) = store.stack_by_name(name) {
        // If the deployment creates a service meanwhile, the request is planned again and removes that one, too.
        batch.push(Change::Delete {
            key: ObjectKey::Stack(stack.id()),
            expect: Expect::Version(stack.meta.version),
        })?;
    } else if store.stack_members(name).next().is_none() {
        return Err(not_found(name));
    }

    // The services come first, so they no longer count as users of the other members.
    let services = Vec::from_iter(store.stack_services(name));
    for change in remove_services(store, name, &services) {
        batch.push(change)?;
    }

    for member in store.stack_members(name) {
        let removal = match member {
            Object::Network(one) if !one.pending_delete => {
                resource::remove_network(&batch.store, one.id)
            }
            Object::Secret(one) => resource::remove_secret(&batch.store, one.id),
            Object::Config(one) => resource::remove_config(&batch.store, one.id),
            _ => continue,
        };
        match removal {
            Ok(removal) => batch.add(removal)?,
            Err(failure) => batch.warnings.push(format!("not removed: {failure}")),
        }
    }

    let reply = Reply::Stack {
        revision: 0,
        warnings: batch.warnings,
    };
    Ok(Planned {
        changes: batch.changes,
        reply,
    })
}
