//! Decides whether a drain or a constraint asks for a move.

use shoal_proto::id::NodeId;
use shoal_proto::object::{MoveCause, Node, Standing, Volume};
use shoal_proto::spec::{Availability, TaskSpec, VolumeAffinity};

use crate::store::Store;
use crate::store::constraint::all_match;
use crate::volumes::moves::{Group, Member, is_drained, keeps_volumes, setback};

fn excludes(spec: &TaskSpec, node: &Node) -> bool {
    !all_match(&spec.placement.constraints, node)
}

/// Returns whether the groups of a node are worth a look.
pub(super) fn may_arise(store: &Store, id: NodeId) -> bool {
    let is_excluded = |volume: &Volume, node: &Node| {
        let mut services = volume
            .users
            .iter()
            .filter_map(|user| store.service_by_name(&user.service));
        services.any(|service| excludes(&service.spec.task, node))
    };
    store.volumes_on(id).any(|volume| {
        is_drained(store, id)
            || volume.moving.is_some()
            || setback(volume).is_some()
            || store.node(id).is_some_and(|node| is_excluded(volume, node))
    })
}

/// Returns the reason why a group has to leave its node.
pub(super) fn of(store: &Store, group: &Group<'_>) -> Option<MoveCause> {
    let node = store.node(group.node)?;
    if keeps_volumes(store, node.id)
        || group
            .volumes
            .iter()
            .all(|volume| volume.standing == Standing::Blank)
    {
        return None;
    }

    let mut movable = group.members.iter().filter(|member| {
        member.affinity != VolumeAffinity::Required && !member.service.pending_delete
    });
    if node.spec.availability == Availability::Drain {
        return movable.next().map(|_| MoveCause::Drain);
    }

    let is_idle = group
        .members
        .iter()
        .all(|member| member.leading().is_none());
    movable
        .any(|member| has_to_leave(member, node, is_idle))
        .then_some(MoveCause::Constraint)
}

/// A new constraint counts when its update has reached the slot. The labels of a paused node stop no task, and neither
/// does a slot that has no task itself.
fn has_to_leave(member: &Member<'_>, node: &Node, is_group_idle: bool) -> bool {
    excludes(&member.service.spec.task, node)
        && (node.spec.availability == Availability::Active || member.waiting().is_some())
        && member
            .leading()
            .map_or(is_group_idle, |task| excludes(&task.spec, node))
}
