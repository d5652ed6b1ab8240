//! Finds the troubles with volumes. The user has to replace `NODE` in a cure.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{MoveCause, Service, Standing, Task, Usage, Volume, VolumeKind};

use super::{Kind, Trouble, is_plain};
use crate::slot::outgoing;
use crate::store::Store;
use crate::volumes::sharers::missed_by;
use crate::volumes::slots::is_surplus;
use crate::volumes::{Reason, explain_left, is_displaced, left_by, wait_of};

const LEFT: &str = "has data that its service does not see";

/// Returns the troubles of the whole cluster, with those of removed services. Tasks may repeat a trouble.
pub fn all(store: &Store) -> Vec<Trouble> {
    let mut all = Vec::from_iter(store.volumes().filter_map(|one| left(store, one)));
    all.extend(store.volumes().filter_map(|one| doubted(store, one)));
    all.extend(store.volumes_moving().filter_map(|one| unmoved(store, one)));
    all.extend(store.volumes().filter_map(|one| lost(store, one)));
    all.extend(store.services().filter_map(|one| missed(store, one)));
    all.extend(store.services().flat_map(|one| awaited(store, one)));
    all
}

/// Returns the troubles that the state of a service's tasks does not show.
pub(super) fn of_service(store: &Store, service: &Service) -> Vec<Trouble> {
    let volumes = left_by(store, service).into_iter();
    let mut all = Vec::from_iter(volumes.filter_map(|one| left(store, one)));
    all.extend(missed(store, service));
    let volumes = store.volumes_of_service(&service.spec.name);
    all.extend(
        volumes
            .flat_map(|one| [lost(store, one), doubted(store, one), unmoved(store, one)])
            .flatten(),
    );
    // A job whose task waits for its volume would merely count as running.
    if service.spec.mode.is_job() {
        all.extend(awaited(store, service).next());
    }
    all
}

/// Returns data on the node that no service shows, because the service that left it was removed or renamed.
pub(crate) fn of_node(store: &Store, node: NodeId) -> Option<Trouble> {
    let is_orphan = |volume: &&Arc<Volume>| {
        let mut users = volume.users.iter();
        users.any(|user| {
            (user.usage == Usage::Left || is_displaced(store, volume))
                && store.service_by_name(&user.service).is_none()
        })
    };
    left(store, store.volumes_on(node).find(is_orphan)?)
}

/// A task that waits has an error, so no other task has to be read.
fn awaited(store: &Store, service: &Service) -> impl Iterator<Item = Trouble> {
    let tasks = store.hindered_tasks(service.id);
    tasks.filter_map(move |task| of_task(store, task))
}

pub(crate) fn of_task(store: &Store, task: &Task) -> Option<Trouble> {
    // A move may be about to end the wait.
    let wait = wait_of(store, task).filter(|wait| wait.volume.moving.is_none())?;
    // The old task serves with its data, so the fault lies in the update's constraints.
    if matches!(wait.reason, Reason::Constraints)
        && task.by_update
        && outgoing(store, task).is_some()
    {
        return None;
    }

    let volume = wait.volume;
    let name = &volume.name;
    let service = &task.service_name;
    let place = match wait.reason {
        Reason::Ambiguous(_) => String::new(),
        _ => format!(" on {}", volume.node_name),
    };
    let reason = wait.reason.deepest(store, volume);
    let cure = match &reason {
        Reason::NodeDrained => format!("shoal node update --availability active {}", volume.node),
        Reason::Apart(node) => move_command(store, volume, node),
        Reason::Constraints => move_command(store, volume, "NODE"),
        Reason::Ambiguous(_) | Reason::InDoubt => format!("shoal volume use {name} NODE"),
        Reason::Unrestored => "shoal backup restore --all".to_owned(),
        _ => format!("shoal service why {service}"),
    };

    let detail = format!("{service} waits for {}{place}: {reason}", volume.title());
    let trouble = about(
        volume,
        Kind::DataAwaited,
        "is out of reach for its task",
        &cure,
    );
    Some(trouble.with_detail(detail).with_advice(wait.cure(store)))
}

fn left(store: &Store, volume: &Volume) -> Option<Trouble> {
    let (detail, advice) = explain_left(store, volume)?;
    let cure = match is_displaced(store, volume) {
        true => "shoal volume ls --cluster".to_owned(),
        false => lost_by(store, volume).unwrap_or_else(|| use_command(volume)),
    };
    let trouble = about(volume, Kind::DataLeft, LEFT, &cure);
    Some(trouble.with_detail(detail).with_advice(advice))
}

/// A task that waits for such a volume has a trouble of its own.
fn doubted(store: &Store, volume: &Volume) -> Option<Trouble> {
    (volume.standing == Standing::InDoubt).then_some(())?;
    let task = store
        .tasks_of_volume(volume)
        .find(|task| task.is_serving())?;
    let Volume {
        name, node_name, ..
    } = volume;
    let reason = Reason::InDoubt;
    let detail = format!(
        "{} runs with {} on {node_name}, but {reason}",
        task.service_name,
        volume.title()
    );
    let trouble = about(
        volume,
        Kind::DataLeft,
        LEFT,
        &format!("shoal volume use {name} NODE"),
    );
    Some(
        trouble
            .with_detail(detail)
            .with_advice(reason.cure(store, volume)),
    )
}

/// Returns the command that lists the ways back to left data, if that is out of reach and has backups.
fn lost_by(store: &Store, volume: &Volume) -> Option<String> {
    Reason::of_absence(store, volume.node)?;
    let mut services = volume
        .users
        .iter()
        .filter_map(|user| store.service_by_name(&user.service));
    let service = services.find(|one| store.target_for(one, volume).is_some())?;
    Some(format!("shoal service why {}", service.spec.name))
}

pub(crate) fn lost(store: &Store, volume: &Volume) -> Option<Trouble> {
    let since = volume.lost_since?.whole_seconds();
    let (service, _) = store.slots_of_volume(volume).next()?;
    let service = &service.spec.name;
    let name = &volume.name;
    let fact = format!("has lost the writes after {since} in a failover");
    let detail = format!("{service} has gone on from the standby copy of {name} of {since}");
    let advice = format!(
        "if the former node returns, it keeps its data in a volume {name}-replaced-TIME; accept the loss with \
         `shoal backup accept {service}`"
    );
    let trouble = about(
        volume,
        Kind::WritesLost,
        &fact,
        &format!("shoal service why {service}"),
    );
    Some(trouble.with_detail(detail).with_advice(advice))
}

fn missed(store: &Store, service: &Service) -> Option<Trouble> {
    if service.spec.writes_together() && service.spec.is_single() {
        return split(store, service).or_else(|| apart(store, service));
    }
    apart(store, service)
}

/// Replicas that had a volume on each node keep these until a user chooses one.
fn split(store: &Store, service: &Service) -> Option<Trouble> {
    let [volume, other] = store.twins_of(&service.spec.name)?;
    let detail = format!(
        "the replicas of {} are to share the volume {}, but have one on {} and one on {}",
        service.spec.name, volume.name, volume.node_name, other.node_name
    );
    let cure = format!("shoal volume use {} NODE", volume.name);
    let advice = format!("merge their files on one node, and run `{cure}`");
    let trouble = about(volume, Kind::DataLeft, LEFT, &cure);
    Some(trouble.with_detail(detail).with_advice(advice))
}

fn apart(store: &Store, service: &Service) -> Option<Trouble> {
    let (volume, writer) = missed_by(store, &service.spec)?;
    let detail = format!(
        "{} has a volume {} of its own, and does not see the data of {writer} on {}",
        service.spec.name, volume.name, volume.node_name
    );
    let cure = use_command(volume);
    let advice = format!("share the data with `{cure}`, or part them by a constraint");
    let trouble = about(volume, Kind::DataLeft, LEFT, &cure);
    Some(trouble.with_detail(detail).with_advice(advice))
}

pub(crate) fn unmoved(store: &Store, volume: &Volume) -> Option<Trouble> {
    let failure = volume
        .move_failure
        .as_ref()
        .filter(|_| volume.moving.is_none())
        .filter(|failure| failure.cause == MoveCause::User || !is_surplus(store, volume))?;
    let target = failure.targets.last();
    let target = target.filter(|id| store.node(**id).is_some());
    let target = target.map_or("NODE".to_owned(), |id| store.node_name(*id));

    let node = &volume.node_name;
    let other = match failure.cause {
        MoveCause::User => format!(
            "keep it there with `{}`",
            move_command(store, volume, "--cancel")
        ),
        MoveCause::Drain => format!("stop its tasks with `shoal node drain --keep-volumes {node}`"),
        MoveCause::Constraint => format!("let the constraints allow {node}"),
    };
    let cure = match volume.kind {
        VolumeKind::Bind => format!("shoal node update --availability active {node}"),
        _ => move_command(store, volume, &target),
    };
    let advice = match volume.kind {
        VolumeKind::Bind => format!("remove the cause, or {other}"),
        _ => format!("remove the cause and run `{cure}`, or {other}"),
    };
    let detail = format!(
        "{} could not leave {node}: {}",
        volume.title(),
        failure.reason
    );
    let trouble = about(volume, Kind::MoveFailed, "could not move", &cure);
    Some(trouble.with_detail(detail).with_advice(advice))
}

fn about(volume: &Volume, kind: Kind, fact: &str, cure: &str) -> Trouble {
    // The cure may have the name of a node, which the node has chosen.
    let next = match cure.split(' ').all(is_plain) {
        true => cure,
        false => "shoal volume ls --cluster",
    };
    let name = &volume.name;
    Trouble::new(kind, name, format!("{} {fact}", volume.title()), next).with_cure(cure)
}

fn use_command(volume: &Volume) -> String {
    format!("shoal volume use {} {}", volume.name, volume.node_name)
}

fn move_command(store: &Store, volume: &Volume, last_word: &str) -> String {
    let namesake = store.volumes_named(&volume.name).nth(1);
    let from = namesake.map_or(String::new(), |_| format!("--from {} ", volume.node_name));
    format!("shoal volume move {from}{} {last_word}", volume.name)
}
