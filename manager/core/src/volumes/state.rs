//! The state of a volume for users.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::object::{Service, Standing, Usage, Volume, VolumeKind};

use super::Reason;
use super::slots::is_surplus;
use super::wait::restore_command;
use crate::store::Store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    InUse,
    Unused,
    Moving,
    LeftBehind,
    /// A user has to decide which data is current.
    Ambiguous,
    Unavailable,
}

/// Returns the state of a volume, and a text with reason and cure if a user has to act.
pub fn state(store: &Store, volume: &Volume) -> (State, String) {
    let explained =
        |state, reason: Reason| (state, format!("{reason}: {}", reason.cure(store, volume)));
    if volume.moving.is_some() {
        return (State::Moving, String::new());
    }
    if volume.standing == Standing::InDoubt {
        return explained(State::Ambiguous, Reason::InDoubt);
    }
    if let Some((fact, cure)) = explain_left(store, volume) {
        return (State::LeftBehind, format!("{fact}: {cure}"));
    }

    let absence = Reason::of_absence(store, volume.node).filter(|_| !volume.awaits_restore);
    match absence.or(Reason::of_copy(volume)) {
        _ if volume.standing == Standing::Forgotten && volume.users.is_empty() => {
            (State::Unused, String::new())
        }
        Some(reason) => explained(State::Unavailable, reason),
        None => match ambiguity(store, volume) {
            Some(reason) => explained(State::Ambiguous, reason),
            None if services(store, volume).is_empty() => (State::Unused, String::new()),
            None if is_surplus(store, volume) && store.tasks_of_volume(volume).next().is_none() => {
                (
                    State::Unused,
                    "kept for a replica that was scaled away".to_owned(),
                )
            }
            None => (State::InUse, String::new()),
        },
    }
}

/// Returns the fact and the cure if a slot has left the volume behind.
pub(crate) fn explain_left(store: &Store, volume: &Volume) -> Option<(String, String)> {
    let Volume {
        name, node_name, ..
    } = volume;
    let title = volume.title();
    if is_displaced(store, volume) {
        let changed = match volume.kind {
            VolumeKind::Named => "names",
            _ => "mounts",
        };
        return Some((
            format!(
                "after a change of {changed}, no service uses the data in {title} on {node_name}"
            ),
            format!(
                "return to the former {changed}, or give the data up with `shoal volume forget {name} {node_name}`"
            ),
        ));
    }

    let user = volume.users.iter().find(|user| user.usage == Usage::Left)?;
    let fact = format!(
        "{} has started without its data, which stayed in {title} on {node_name}",
        user.service
    );
    let backup = restore_command(store, volume);
    let backup = backup.map_or(String::new(), |command| {
        format!(" restore its last backup with `{command}`,")
    });
    let cure = format!(
        "return to the data with `shoal volume use {name} {node_name}`,{backup} \
         or give it up with `shoal volume forget {name} {node_name}`"
    );
    Some((fact, cure))
}

/// Another service may still use a volume that one has replaced.
pub(crate) fn is_displaced(store: &Store, volume: &Volume) -> bool {
    volume.is_displaced && store.slots_of_volume(volume).next().is_none()
}

/// Number of namesakes up to which a list marks them as ambiguous. Each mark costs a look at all of them, and the
/// waiting task tells the reason in any case.
const COMPARED: usize = 200;

/// Returns the reason of a task that waits for the choice between a volume and its namesakes.
fn ambiguity(store: &Store, volume: &Volume) -> Option<Reason> {
    let ties = store
        .services_mounting(&volume.name)
        .filter_map(|service| store.task(store.tasks_unassigned_of(service.id).next()?.2))
        .filter(|_| store.volumes_named(&volume.name).nth(COMPARED).is_none())
        .map(|task| store.ties(task))
        .find(|ties| ties.ambiguous.iter().any(|one| one.id == volume.id))?;
    let nodes = ties.ambiguous.iter().map(|one| one.node_name.to_string());
    Some(Reason::Ambiguous(nodes.collect()))
}

/// Returns the services that use a volume, ordered by name. Among them are those that will come to it, such as a job
/// before its first run.
pub fn services<'a>(store: &'a Store, volume: &Volume) -> Vec<&'a Arc<Service>> {
    let is_only = volume.standing != Standing::Forgotten
        && store.volumes_named(&volume.name).nth(1).is_none();
    let uses = |service: &&Arc<Service>| {
        let mut tasks = store.tasks_of_service_on(service.id, volume.node);
        is_only && service.spec.is_single() || tasks.any(|task| !task.status.state.is_terminal())
    };
    let known = store.slots_of_volume(volume).map(|(service, _)| service);
    let all = known.chain(store.services_mounting(&volume.name).filter(uses));
    let names = BTreeSet::from_iter(all.map(|service| &service.spec.name));
    names
        .into_iter()
        .filter_map(|name| store.service_by_name(name))
        .collect()
}

/// Returns the volumes that a service has left behind, and that no user has settled.
pub(crate) fn left_by<'a>(store: &'a Store, service: &Service) -> Vec<&'a Arc<Volume>> {
    let name = service.spec.name.as_str();
    let is_left = |volume: &&Arc<Volume>| {
        volume
            .users
            .iter()
            .any(|user| user.usage == Usage::Left && *user.service == *name)
            || is_displaced(store, volume)
    };
    store.volumes_of_service(name).filter(is_left).collect()
}
