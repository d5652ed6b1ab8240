//! The decisions of users: which data is current, and which is given up.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{Standing, Task, TaskState, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::spec::Cover;
use shoal_proto::volume::Origin;

use super::wait::last_resort;
use super::{next_epoch, promoted};
use crate::cluster::recovery;
use crate::store::Store;
use crate::store::change::{Change, Expect, ObjectKey, stop};
use crate::store::constraint::all_match;

/// Makes the data on a node the current one. Tasks that have to use it restart there.
pub(crate) fn choose(store: &Store, name: &str, node: NodeId) -> Result<Vec<Change>, Failure> {
    let mut chosen = current_on(store, name, node)?;
    chosen.standing = Standing::Chosen;
    for user in chosen
        .users
        .iter_mut()
        .filter(|user| user.usage == Usage::Left)
    {
        user.usage = Usage::Using;
    }
    if chosen.kind != VolumeKind::Named {
        return return_to(store, chosen);
    }

    let mut changes = Vec::new();
    for other in store.volumes_named(name) {
        check_at_rest(other)?;
        if other.node == node {
            continue;
        }

        if other.id != chosen.id {
            let rest = take_users(store, other, &mut chosen);
            changes.extend((rest != **other).then(|| Change::update(rest)));
        }
        let is_taken = |task: &&Arc<Task>| {
            task.slot != 0 && chosen.usage(&task.service_name, task.slot).is_some()
        };
        changes.extend(
            store
                .tasks_of_volume(other)
                .filter(is_taken)
                .map(|task| stop(task)),
        );
    }
    changes.push(Change::update(chosen));
    Ok(changes)
}

/// Takes the slots of an unnamed volume or a bind from the data that they have in its place, and restarts their tasks.
pub(super) fn return_to(store: &Store, mut chosen: Volume) -> Result<Vec<Change>, Failure> {
    check_at_rest(&chosen)?;
    let is_bind = chosen.kind == VolumeKind::Bind;
    let mut others = BTreeMap::new();
    let mut changes = Vec::new();
    for user in &mut chosen.users {
        let Some(service) = store.service_by_name(&user.service) else {
            continue;
        };
        let mut is_current = true;
        for other in store.volumes_of_slot(&user.service, user.slot) {
            let usage = other.usage(&user.service, user.slot);
            let is_rival = other.kind == chosen.kind && (!is_bind || other.name == chosen.name);
            if other.id == chosen.id {
                is_current &= !matches!(usage, Some(Usage::Left | Usage::Unmounted));
            } else if is_rival && usage == Some(Usage::Using) && user.slot != 0 {
                check_at_rest(other)?;
                let next: &mut Volume = others.entry(other.id).or_insert(Volume::clone(other));
                let usage = (!is_bind).then_some(Usage::Unmounted);
                next.set_usage(&user.service, user.slot, usage);
                next.standing = Standing::Ordinary;
            }
        }
        if !is_current {
            user.usage = Usage::Using;
            let tasks = store.tasks_of_slot(service.id, user.slot);
            let is_own = |task: &Task| user.slot != 0 || task.node_id == Some(chosen.node);
            let tasks = tasks.filter(|task| task.is_runnable() && task.is_placed() && is_own(task));
            changes.extend(tasks.map(|task| stop(task)));
        }
    }
    chosen.is_displaced = false;
    changes.extend(others.into_values().chain([chosen]).map(Change::update));
    Ok(changes)
}

/// Returns the volume to which the data on a node belongs, with that data as its current copy.
fn current_on(store: &Store, name: &str, node: NodeId) -> Result<Volume, Failure> {
    for volume in store
        .volumes_named(name)
        .filter(|_| store.has_place_for(name, node))
    {
        let retired = last_resort(store, volume);
        if let Some(copy) = volume
            .copies
            .iter()
            .chain(&retired)
            .find(|copy| copy.node == node)
        {
            return Ok(promoted(store, volume, *copy, false));
        }
    }

    let found = store
        .volume_at(name, node)
        .filter(|_| store.node(node).is_some());
    let Some(volume) = found.filter(|one| !one.is_missing || one.substitute.is_some()) else {
        let node = store.node_name(node);
        return Err(Failure::not_found(format!(
            "node {node} has no volume {name}: `shoal volume ls --cluster` shows the nodes that have one"
        )));
    };

    let mut next = Volume::clone(volume);
    if volume.is_missing || volume.standing == Standing::InDoubt {
        next.origin = next.substitute.take().unwrap_or(volume.origin);
        next.is_missing = false;
        next.epoch = next_epoch(volume);
        if let Origin::Copy { epoch } = next.origin {
            next.epoch = next.epoch.max(epoch + 1);
        }
        // The source of an earlier move may now have data that the current copy lacks.
        next.copies
            .iter_mut()
            .for_each(|copy| copy.is_source = false);
    }
    Ok(next)
}

/// Moves the users that belong with `chosen` there, and returns `other` without them. Services that spread keep their
/// volumes, and so do those whose constraints exclude the node.
fn take_users(store: &Store, other: &Volume, chosen: &mut Volume) -> Volume {
    let node = store.node(chosen.node);
    let comes = |user: &VolumeUser| match store.service_by_name(&user.service) {
        Some(service) => {
            let constraints = &service.spec.task.placement.constraints;
            let is_of_slot = !service
                .spec
                .task
                .container
                .named_volumes()
                .any(|mount| mount.source == other.name);
            (service.spec.is_single() || is_of_slot)
                && node.is_some_and(|node| all_match(constraints, node))
        }
        None => true,
    };

    let mut rest = other.clone();
    if rest.standing == Standing::Chosen {
        rest.standing = Standing::Ordinary;
    }
    for user in other.users.iter().filter(|user| user.slot != 0) {
        if chosen.usage(&user.service, user.slot).is_some() || comes(user) {
            rest.set_usage(&user.service, user.slot, None);
            if user.usage != Usage::Left {
                chosen.set_usage(&user.service, user.slot, Some(user.usage));
            }
        }
    }
    rest
}

/// Gives the data of a volume up. If tasks still use the volume, only the slots that have left it give it up.
pub(crate) fn forget(store: &Store, id: VolumeId) -> Result<Vec<Change>, Failure> {
    let volume = store
        .volume(id)
        .ok_or_else(|| Failure::not_found(format!("volume {id} not found")))?;
    check_at_rest(volume)?;

    let mut next = Volume {
        is_displaced: false,
        ..Volume::clone(volume)
    };
    let node = store.node(volume.node);
    let is_reachable = node.is_some_and(|node| node.status.is_responsive());
    let runs = |task: &&Arc<Task>| is_reachable && task.status.state >= TaskState::Starting;
    if let Some(task) = store.tasks_of_volume(volume).find(runs) {
        if !volume.is_left() && !volume.is_displaced {
            let task = store.place(task);
            return Err(Failure::conflict(format!(
                "the volume {} is in use by {task}: stop or remove that service first",
                volume.name
            )));
        }
        next.users.retain(|user| user.usage != Usage::Left);
        return Ok(vec![Change::update(next)]);
    }

    let tied = store
        .tasks_of_volume(volume)
        .filter(|task| store.tie_of(task).is_some());
    let mut changes = Vec::from_iter(tied.map(|task| stop(task)));
    // The entry stays as long as a node has data, whose next report would otherwise bring the volume back.
    let mut points = volume.spare_copies().flat_map(|one| &one.points);
    if node.is_none() && points.any(|at| recovery::precedes(store, *at)) {
        next.former_standbys.append(&mut next.standbys);
    } else if node.is_none() || volume.is_missing {
        let mut copies = volume.copies.iter();
        let Some(copy) = copies.find(|copy| store.has_place_for(&volume.name, copy.node)) else {
            changes.push(Change::Delete {
                key: ObjectKey::Volume(id),
                expect: Expect::Version(volume.meta.version),
            });
            return Ok(changes);
        };
        next = promoted(store, volume, *copy, false);
    }
    next.users.clear();
    next.standing = Standing::Forgotten;
    next.awaits_restore = false;
    next.is_displaced = false;
    next.cover = Cover::default();
    next.lost_since = None;
    next.standbys.clear();
    next.move_failure = None;
    changes.push(Change::update(next));
    Ok(changes)
}

pub(super) fn check_at_rest(volume: &Volume) -> Result<(), Failure> {
    let name = &volume.name;
    match volume.moving {
        None => Ok(()),
        Some(_) => Err(Failure::conflict(format!(
            "the volume {name} is moving: try again when the move has ended"
        ))),
    }
}
