//! Finds the target of a move, or the reason why the move is not possible.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::stack::{NAMESPACE_LABEL, StepPhase};
use shoal_proto::object::{Service, Standing, Task, Volume, VolumeKind};
use shoal_proto::spec::{Placement, VolumeAffinity};
use shoal_proto::volume::Storage;

use crate::scheduler::{Arrival, Targets};
use crate::slot::is_up_to_date;
use crate::store::Store;
use crate::volumes::UNBIND;
use crate::volumes::moves::{Group, Member};

/// Returns the tasks that the slots of a group will have on the target.
pub(super) fn arrivals(store: &Store, group: &Group<'_>) -> Vec<Arrival> {
    let members = group
        .members
        .iter()
        .filter(|member| !member.service.pending_delete);
    members.map(|member| arrival(store, member)).collect()
}

fn arrival(store: &Store, member: &Member<'_>) -> Arrival {
    let service = member.service;
    // A job finishes its tasks before the move, and its later ones can wait for room.
    let leading = member.leading().filter(|_| !service.spec.mode.is_job());
    let mut task = match leading {
        Some(task) if !is_up_to_date(store, task, service) => Arc::clone(task),
        _ => Arc::new(Task {
            service_id: service.id,
            service_name: service.spec.name.as_str().into(),
            spec: Arc::clone(&service.spec.task),
            spec_version: service.spec_version,
            ..leading.map(|task| Task::clone(task)).unwrap_or_default()
        }),
    };
    if let Some(placement) = coming_placement(store, service) {
        Arc::make_mut(&mut Arc::make_mut(&mut task).spec).placement = placement.clone();
    }
    Arrival {
        task,
        is_idle: leading.is_none(),
    }
}

/// Returns the placement that a deployment has yet to give a service. The deployment may wait for another member of
/// the group, whose move the old constraints would prevent.
fn coming_placement<'a>(store: &'a Store, service: &Service) -> Option<&'a Placement> {
    let name = &service.spec.name;
    let stack = store.stack_by_name(service.spec.labels.get(NAMESPACE_LABEL)?)?;
    let is_waiting = stack.is_deploying() && stack.steps.get(name)?.phase == StepPhase::Waiting;
    is_waiting.then_some(&stack.revision.spec.service(name)?.spec.task.placement)
}

/// Fails if a group can move to no node at all. With `is_drain`, the tasks of replicated services that do not follow
/// the volumes are no obstacle, because they have to leave anyway.
pub(super) fn check_source(group: &Group<'_>, is_drain: bool) -> Result<(), String> {
    for volume in &group.volumes {
        check_volume(volume, group.moving().is_some())?;
    }
    for member in &group.members {
        check_member(member)?;
    }

    for task in group.outsiders.iter().filter(|task| task.is_alive()) {
        let name = &task.service_name;
        if task.slot().node().is_some() {
            return Err(format!(
                "the global service {name} also uses the data: remove its mount first"
            ));
        }
        if !is_drain {
            return Err(format!(
                "{name} also uses the data, and does not follow volumes: stop that service first"
            ));
        }
    }
    Ok(())
}

/// With `is_moving`, the group can wait for a volume that one of its services is just creating.
fn check_volume(volume: &Volume, is_moving: bool) -> Result<(), String> {
    let predicate = if volume.kind == VolumeKind::Bind {
        return Err(format!(
            "a task writes to {} of the node: copy it to a node that a new constraint names, {UNBIND}",
            volume.name
        ));
    } else if volume.is_of_plugin {
        "belongs to a plugin: move its data with the plugin's tools"
    } else if volume.storage != Storage::Folder {
        "has options that name its storage: move that storage yourself"
    } else if volume.is_missing || volume.standing == Standing::InDoubt {
        "has no copy that is known to be current: see `shoal volume ls --cluster`"
    } else if !(volume.is_confirmed() || is_moving && volume.standing == Standing::Blank) {
        "was not confirmed by its node yet"
    } else {
        return Ok(());
    };
    Err(format!("{} {predicate}", volume.name))
}

fn check_member(member: &Member<'_>) -> Result<(), String> {
    let spec = &member.service.spec;
    let task = member.leading().map_or(&spec.task, |task| &task.spec);
    let predicate = if member.affinity == VolumeAffinity::Required {
        "has the volume affinity required: change it to follow"
    } else if task
        .container
        .named_volumes()
        .any(|mount| mount.source.contains(".Node."))
    {
        "names a volume after its node: give the mount a fixed name"
    } else {
        return Ok(());
    };
    Err(format!("{} {predicate}", spec.name))
}

/// Returns whether a slot of the group is about to start elsewhere without its data.
pub(super) fn is_being_left(store: &Store, group: &Group<'_>) -> bool {
    let keys = group.members.iter().map(|member| member.key);
    keys.flat_map(|key| store.tasks_of_slot(key.service, key.slot.number()))
        .filter(|task| task.is_alive() && task.running_since.is_zero())
        .any(|task| task.data_left_on.is_some() && task.node_id != Some(group.node))
}

pub(super) fn is_responsive(store: &Store, node: NodeId) -> bool {
    store
        .node(node)
        .is_some_and(|node| node.status.is_responsive())
}

/// Fails if a node cannot take the volumes of a group, whatever its tasks need.
fn check_disk(store: &Store, group: &Group<'_>, to: NodeId) -> Result<(), String> {
    let node = store.node_name(to);
    if store.has_disk_pressure(to) {
        return Err(format!(
            "the disk of {node} is almost full: make room there"
        ));
    }
    if store.node(to).is_some_and(|node| node.is_unwritable()) {
        return Err(format!("{node} cannot write to its disk"));
    }

    // The target of a running move holds its tasks back, so they create no namesake.
    let is_target = group.moving().is_some_and(|moving| moving.to == to);
    for volume in &group.volumes {
        let name = &volume.name;
        if !store.can_hold(to, volume) {
            return Err(format!("{node} has release 0.5: upgrade it"));
        }
        let is_used = |other: &Arc<Volume>| {
            other.standing != Standing::Blank
                || !is_target && store.tasks_of_volume(other).any(|task| task.is_alive())
        };
        if !store.has_place_for(name, to)
            || store.volume_at(name, to).is_some_and(is_used)
            || volume
                .copies
                .iter()
                .any(|copy| copy.node == to && !copy.is_source)
        {
            return Err(format!(
                "{node} has another volume named {name}: remove it there if its data is not needed"
            ));
        }
    }
    Ok(())
}

pub(super) fn check_target(
    store: &Store,
    targets: &mut Targets<'_>,
    group: &Group<'_>,
    to: NodeId,
) -> Result<(), String> {
    if !store.takes_tasks(to) {
        return Err(format!("{} is not ready and active", store.node_name(to)));
    }
    check_disk(store, group, to)?;
    targets
        .choose(&arrivals(store, group), &[to], &[])
        .map(drop)
}

/// Returns the node to which a drain or a constraint takes a group.
pub(super) fn find_target(
    store: &Store,
    targets: &mut Targets<'_>,
    group: &Group<'_>,
    is_drain: bool,
) -> Result<NodeId, String> {
    check_source(group, is_drain)?;
    if group.affinity() == VolumeAffinity::Preferred
        && group.volumes.iter().any(|volume| volume.is_left())
    {
        return Err(
            "a task has gone on without the data: see `shoal volume ls --cluster`".to_owned(),
        );
    }

    let others = store
        .nodes()
        .map(|node| node.id)
        .filter(|id| *id != group.node && store.takes_tasks(*id));
    let (able, unable): (Vec<_>, Vec<_>) =
        others.partition(|id| check_disk(store, group, *id).is_ok());
    let arrivals = arrivals(store, group);
    let tried = group.setback().map_or(&[][..], |failure| &failure.targets);
    let mut favoured = favourites(store, group, &able, tried).into_iter();
    if let Some(node) = favoured.find_map(|nodes| targets.choose(&arrivals, &nodes, &[]).ok()) {
        return Ok(node);
    }
    let found = targets.choose(&arrivals, &able, tried);
    // The obstacle of a node that would fit the tasks tells the user most.
    if found.is_err() {
        let fitting = targets.choose(&arrivals, &unable, &[]).ok();
        if let Some(node) = fitting.or(unable.first().copied().filter(|_| able.is_empty())) {
            check_disk(store, group, node)?;
        }
    }
    found
}

/// Returns the nodes to try before all others: the standbys, which need only the difference, and then any. A node with
/// the volumes' backups is in neither list, because its loss would take both.
fn favourites(
    store: &Store,
    group: &Group<'_>,
    able: &[NodeId],
    tried: &[NodeId],
) -> Vec<Vec<NodeId>> {
    let shelves = Vec::from_iter(
        group
            .volumes
            .iter()
            .flat_map(|volume| store.backup_nodes(volume)),
    );
    let apart = Vec::from_iter(
        able.iter()
            .copied()
            .filter(|id| !shelves.contains(id) && !tried.contains(id)),
    );
    let standbys = group.volumes.iter().flat_map(|volume| &volume.standbys);
    let mut lists = vec![Vec::from_iter(
        standbys.map(|one| one.node).filter(|id| apart.contains(id)),
    )];
    lists.extend((!shelves.is_empty()).then_some(apart));
    lists.retain(|nodes| !nodes.is_empty());
    for nodes in &mut lists {
        nodes.sort_unstable();
        nodes.dedup();
    }
    lists
}
