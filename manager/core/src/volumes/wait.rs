//! The reasons why a task cannot get to its data, with their cures.

use std::fmt;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{
    NodeState, OtherCopy, Standing, Task, TaskState, Usage, Volume, VolumeKind,
};
use shoal_proto::spec::Availability;

use crate::store::constraint::all_match;
use crate::store::{Store, Ties};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait<'a> {
    pub volume: &'a Arc<Volume>,
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    NodeRemoved,
    NodeDown,
    NodeDrained,
    Constraints,
    Missing,
    InDoubt,
    Unrestored,
    /// The names of the nodes that have namesakes.
    Ambiguous(Vec<String>),
    /// The name of the node that has another volume of the task.
    Apart(String),
}

/// The cures for a bind that holds no data.
pub(crate) const UNBIND: &str = "or free the task: make the bind read-only (:ro), or use --volume-affinity none if it keeps no data at all";

/// Number of nodes that a message names.
const NAMED_NODES: usize = 5;

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeRemoved => f.write_str("the node was removed"),
            Self::NodeDown => f.write_str("the node is down"),
            Self::NodeDrained => f.write_str("the node is drained"),
            Self::Constraints => f.write_str("the node does not match the constraints"),
            Self::Missing => f.write_str("the volume is missing on the node"),
            Self::InDoubt => f.write_str("another node may have a newer copy"),
            Self::Unrestored => f.write_str("the cluster was restored without it"),
            Self::Apart(node) => write!(f, "another volume of the task is on {node}"),
            Self::Ambiguous(nodes) => {
                let named = nodes[..nodes.len().min(NAMED_NODES)].join(", ");
                let rest = if nodes.len() > NAMED_NODES {
                    " and others"
                } else {
                    ""
                };
                write!(
                    f,
                    "several nodes have a volume of this name ({named}{rest})"
                )
            }
        }
    }
}

impl Reason {
    /// Returns the reason why a node cannot take a task, however much room it has.
    pub(crate) fn of_node(store: &Store, id: NodeId, task: &Task) -> Option<Self> {
        match store.node(id) {
            Some(node) if node.spec.availability == Availability::Drain => Some(Self::NodeDrained),
            Some(node) if !all_match(&task.spec.placement.constraints, node) => {
                Some(Self::Constraints)
            }
            _ => Self::of_absence(store, id),
        }
    }

    pub(crate) fn of_absence(store: &Store, id: NodeId) -> Option<Self> {
        match store.node(id).map(|node| node.status.state) {
            None => Some(Self::NodeRemoved),
            Some(NodeState::Down | NodeState::Disconnected) => Some(Self::NodeDown),
            Some(_) => None,
        }
    }

    pub(crate) fn of_copy(volume: &Volume) -> Option<Self> {
        match volume.standing {
            Standing::InDoubt => Some(Self::InDoubt),
            _ if volume.awaits_restore => Some(Self::Unrestored),
            _ => volume.is_missing.then_some(Self::Missing),
        }
    }

    /// Returns the reason that a user has to deal with first. No drain and no move matters while the node is lost.
    pub(crate) fn deepest(&self, store: &Store, volume: &Volume) -> Self {
        let needs_node = matches!(self, Self::NodeDrained | Self::Constraints | Self::Apart(_));
        let absence = Self::of_absence(store, volume.node).filter(|_| needs_node);
        absence.unwrap_or_else(|| self.clone())
    }

    /// Returns the commands that end the wait for a volume.
    pub(crate) fn cure(&self, store: &Store, volume: &Volume) -> String {
        let reason = &self.deepest(store, volume);
        let Volume {
            name, node_name, ..
        } = volume;
        let newest = volume.copies.iter().max_by_key(|copy| copy.epoch);
        let other = newest.map(|copy| store.node_name(copy.node));
        let first = match (reason, other) {
            (Self::Ambiguous(_), _) => {
                return format!("choose one with `shoal volume use {name} NODE`");
            }
            (Self::Apart(node), _) => format!("run `shoal volume move {name} {node}`"),
            (Self::Unrestored, _) => "run `shoal backup restore --all`".to_owned(),
            (Self::NodeDrained, _) => "make the node active".to_owned(),
            (Self::Constraints, _) => "change the constraints".to_owned(),
            (_, Some(node)) => {
                format!("take the copy on {node} with `shoal volume use {name} {node}`")
            }
            (Self::NodeDown, _) => "bring the node back".to_owned(),
            _ => format!("name a node that has the data with `shoal volume use {name} NODE`"),
        };
        if volume.kind == VolumeKind::Bind {
            return format!(
                "{first}, give up {name} with `shoal volume forget {name} {node_name}` or by removing the node, {UNBIND}"
            );
        }
        let older = last_resort(store, volume).map_or(String::new(), |copy| {
            let node = store.node_name(copy.node);
            // `volume use` would choose the namesake.
            let removal = match store.has_place_for(name, copy.node) {
                true => "",
                false => "remove the other volume of this name and then ",
            };
            format!(", {removal}return to the older data on {node} with `shoal volume use {name} {node}`")
        });
        let spare = match reason {
            Self::NodeRemoved | Self::NodeDown | Self::Missing => spare_copy(store, volume),
            _ => String::new(),
        };
        format!(
            "{first}{spare}{older}, or give up the data with `shoal volume forget {name} {node_name}`"
        )
    }
}

/// Returns the cures by a standby copy and by a backup, each after a comma.
fn spare_copy(store: &Store, volume: &Volume) -> String {
    let name = &volume.name;
    let mut cures = Vec::new();
    if let Some(at) = volume.spare_copies().flat_map(|one| &one.points).max() {
        let at = at.whole_seconds();
        cures.push(format!(
            ", go on from the standby copy of {at} with `shoal volume promote {name}`"
        ));
    }
    cures.extend(
        restore_command(store, volume)
            .map(|command| format!(", go on from a backup with `{command}`")),
    );
    cures.concat()
}

/// Returns the command that restores a volume with the others of its slot; `None` if its services have no target.
pub(super) fn restore_command(store: &Store, volume: &Volume) -> Option<String> {
    let user = volume.users.iter().find(|user| {
        let service = store.service_by_name(&user.service);
        user.usage != Usage::Unmounted
            && volume.kind != VolumeKind::Bind
            && service.is_some_and(|one| store.target_for(one, volume).is_some())
    })?;
    let is_alike = |other: &&Arc<Volume>| {
        other.kind != VolumeKind::Bind
            && other.node == volume.node
            && other.usage(&user.service, user.slot) == Some(user.usage)
    };
    let all = store
        .volumes_of_slot(&user.service, user.slot)
        .filter(is_alike);
    let mut names = Vec::from_iter(all.map(|one| one.name.as_str()));
    names.sort_unstable();
    Some(format!("shoal backup restore {}", names.join(" ")))
}

/// Returns the reason why no task of a service may start before a restore.
pub(crate) fn awaited_restore(store: &Store, task: &Task) -> Option<String> {
    store.cluster()?.recovery.as_ref()?;
    let mounts = task.spec.container.named_volumes();
    let named = mounts.flat_map(|mount| store.volumes_named(&mount.source));
    let mut volumes = store.volumes_of_service(&task.service_name).chain(named);
    let volume = volumes.find(|volume| volume.awaits_restore)?;
    let reason = Reason::Unrestored;
    Some(format!(
        "waiting for the volume {}: {reason}; {}",
        volume.name,
        reason.cure(store, volume)
    ))
}

/// Returns the retired copy of a volume whose current copy may be lost.
pub(super) fn last_resort(store: &Store, volume: &Volume) -> Option<OtherCopy> {
    volume.retired.filter(|_| may_be_lost(store, volume))
}

/// Returns whether another copy may be the only one of data that no user has given up.
pub(super) fn may_be_lost(store: &Store, volume: &Volume) -> bool {
    let is_lost = volume.is_missing || Reason::of_absence(store, volume.node).is_some();
    is_lost && volume.standing != Standing::Forgotten
}

impl Wait<'_> {
    pub fn cure(&self, store: &Store) -> String {
        self.reason.cure(store, self.volume)
    }
}

/// Returns the reason why a task that has not started waits for a volume. Moves and a lack of room are not among them.
pub fn wait_of<'a>(store: &'a Store, task: &Task) -> Option<Wait<'a>> {
    if task.status.state >= TaskState::Starting || !task.is_runnable() {
        return None;
    }
    wait_for(store, task, &store.ties(task))
}

pub(crate) fn wait_for<'a>(store: &Store, task: &Task, ties: &Ties<'a>) -> Option<Wait<'a>> {
    if let Some(volume) = ties.ambiguous.first() {
        let nodes = ties.ambiguous.iter().map(|one| one.node_name.to_string());
        return Some(Wait {
            volume,
            reason: Reason::Ambiguous(nodes.collect()),
        });
    }

    let first = ties.volumes.first()?;
    ties.volumes.iter().find_map(|volume| {
        let apart = (volume.node != first.node).then(|| Reason::Apart(first.node_name.to_string()));
        // No affinity may leave while a newer copy is in reach.
        let doubt = Reason::of_copy(volume).filter(|reason| *reason != Reason::Missing);
        let reason = doubt
            .or(apart)
            .or(Reason::of_node(store, volume.node, task))
            .or(Reason::of_copy(volume))?;
        Some(Wait { volume, reason })
    })
}
