//! The unit of a move: volumes of one node, and all slots that they connect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{
    MoveFailure, Service, Slot, Task, Usage, Volume, VolumeKind, VolumeMove,
};
use shoal_proto::spec::VolumeAffinity;
use shoal_proto::volume::Storage;

use super::setback;
use crate::store::Store;
use crate::store::constraint::all_match;
use crate::store::plan::SlotKey;
use crate::volumes::services;
use crate::volumes::slots::is_surplus;

pub(crate) struct Group<'a> {
    pub(crate) node: NodeId,
    pub(crate) volumes: Vec<&'a Arc<Volume>>,
    pub(crate) members: Vec<Member<'a>>,
    /// Tasks that mount one of the volumes, and would not follow it.
    pub(crate) outsiders: Vec<&'a Arc<Task>>,
}

/// A slot that needs volumes of the group.
pub(crate) struct Member<'a> {
    pub(crate) service: &'a Arc<Service>,
    pub(crate) key: SlotKey,
    pub(crate) affinity: VolumeAffinity,
    /// The tasks that are on the group's node or wait for it, and have not terminated.
    pub(crate) tasks: Vec<&'a Arc<Task>>,
}

/// The tasks without a node, by the nodes of their volumes.
pub(crate) struct Unplaced<'a>(BTreeMap<NodeId, Vec<&'a Arc<Task>>>);

impl<'a> Unplaced<'a> {
    pub(crate) fn of(store: &'a Store) -> Self {
        let unallocated = store.tasks_unallocated().map(|(_, id)| id);
        let ids = store
            .tasks_unassigned()
            .map(|(.., id)| id)
            .chain(unallocated);
        let tasks = ids
            .filter_map(|id| store.task(id))
            .filter(|task| store.may_be_tied(task));

        let mut by_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for task in tasks {
            for node in
                BTreeSet::from_iter(store.ties(task).volumes.iter().map(|volume| volume.node))
            {
                by_node.entry(node).or_default().push(task);
            }
        }
        Self(by_node)
    }

    pub(crate) fn tied_to(&self, node: NodeId) -> impl Iterator<Item = &'a Arc<Task>> {
        self.0.get(&node).into_iter().flatten().copied()
    }
}

impl<'a> Group<'a> {
    /// Divides the volumes of a node into groups. Only a drain counts the binds, because other moves release them.
    pub(crate) fn all_on(
        store: &'a Store,
        node: NodeId,
        unplaced: &Unplaced<'a>,
        is_drain: bool,
    ) -> Vec<Self> {
        let mut graph = Graph::default();
        for volume in store.volumes_on(node) {
            graph.add_volume(store, volume);
        }
        let present = store
            .tasks_of_node(node)
            .filter(|task| !task.status.state.is_terminal() && store.may_be_tied(task));
        for task in present.chain(unplaced.tied_to(node)) {
            graph.add_task(store, node, task, is_drain);
        }

        let groups = store
            .volumes_on(node)
            .map(|volume| graph.take_group(store, volume));
        groups.filter(|group| !group.volumes.is_empty()).collect()
    }

    /// Returns the move of the volume that has got furthest.
    pub(crate) fn moving(&self) -> Option<&'a VolumeMove> {
        let moves = self
            .volumes
            .iter()
            .filter_map(|volume| volume.moving.as_ref());
        moves.max_by_key(|moving| (moving.phase, moving.attempt))
    }

    pub(crate) fn setback(&self) -> Option<&'a MoveFailure> {
        self.volumes
            .iter()
            .filter_map(|volume| setback(volume))
            .max_by_key(|failure| failure.at)
    }

    /// Returns whether only removed slots have used the volumes. They move if they can, and hold up no drain otherwise.
    pub(crate) fn is_surplus(&self, store: &Store) -> bool {
        self.members.iter().all(|member| member.leading().is_none())
            && self.volumes.iter().all(|volume| is_surplus(store, volume))
    }

    /// Returns whether other replicas of each service serve while the group's tasks wait.
    pub(crate) fn is_one_of_several(&self, store: &Store) -> bool {
        let mut members = self.members.iter();
        members.all(|member| store.has_spare_replicas(&member.service.spec))
    }

    /// Returns the firmest affinity; `VolumeAffinity::None` if no service needs the volumes.
    pub(crate) fn affinity(&self) -> VolumeAffinity {
        self.members
            .iter()
            .map(|member| member.affinity)
            .fold(VolumeAffinity::None, Ord::max)
    }
}

impl<'a> Member<'a> {
    pub(crate) fn placed(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks
            .iter()
            .copied()
            .filter(|task| task.node_id.is_some())
    }

    pub(crate) fn waiting(&self) -> Option<&'a Arc<Task>> {
        self.leading().filter(|task| task.node_id.is_none())
    }

    /// Returns the task with whose spec the slot goes on after a move; `None` if the slot is idle.
    pub(crate) fn leading(&self) -> Option<&'a Arc<Task>> {
        let wanted = self.tasks.iter().copied().filter(|task| task.is_runnable());
        wanted.max_by_key(|task| (task.node_id.is_none(), task.status.state, task.spec_version))
    }
}

/// The name of a service, which may have been removed, and the number of a slot.
type User<'a> = (&'a str, u64);

#[derive(Default)]
struct Graph<'a> {
    users: BTreeMap<VolumeId, Vec<User<'a>>>,
    volumes: BTreeMap<User<'a>, Vec<&'a Arc<Volume>>>,
    tasks: BTreeMap<User<'a>, Vec<&'a Arc<Task>>>,
    outsiders: BTreeMap<VolumeId, Vec<&'a Arc<Task>>>,
}

impl<'a> Graph<'a> {
    fn link(&mut self, volume: &'a Arc<Volume>, user: User<'a>) {
        self.users.entry(volume.id).or_default().push(user);
        self.volumes.entry(user).or_default().push(volume);
    }

    fn add_volume(&mut self, store: &'a Store, volume: &'a Arc<Volume>) {
        self.users.insert(volume.id, Vec::new());
        if volume.storage == Storage::Shared || volume.kind == VolumeKind::Bind {
            return;
        }

        // The volumes of a removed service stay together for its return, unless other services use them now.
        let is_orphan = store.slots_of_volume(volume).next().is_none();
        let is_tied =
            |service: &Arc<Service>| store.volume_affinity(&service.spec) != VolumeAffinity::None;
        for user in volume.users.iter().filter(|user| user.slot != 0) {
            if !matches!(user.usage, Usage::Left | Usage::Unmounted)
                && store
                    .service_by_name(&user.service)
                    .map_or(is_orphan, is_tied)
            {
                self.link(volume, (&user.service, user.slot));
            }
        }

        // A scheduled job needs its volume before its first run, too.
        for service in services(store, volume)
            .into_iter()
            .filter(|service| is_tied(service))
        {
            let spec = &service.spec;
            let is_new = spec.is_single() && store.volumes_of_service(&spec.name).next().is_none();
            let node = store.node(volume.node);
            if is_new && node.is_some_and(|node| all_match(&spec.task.placement.constraints, node))
            {
                self.link(volume, (&spec.name, 1));
            }
        }
    }

    fn add_task(&mut self, store: &'a Store, node: NodeId, task: &'a Arc<Task>, is_drain: bool) {
        let user = (&*task.service_name, task.slot);
        let ties = store.ties(task);
        let mut tied = ties.volumes;
        // A task that would leave without its bind takes its volumes along at least.
        let is_bind = |volume: &&Arc<Volume>| volume.kind == VolumeKind::Bind;
        // A new constraint releases the bind before the old task has gone.
        let service = store.service(task.service_id).zip(store.node(node));
        let is_sent_away = service
            .is_some_and(|(one, node)| !all_match(&one.spec.task.placement.constraints, node));
        if !is_drain
            || is_sent_away
            || ties.affinity < VolumeAffinity::Follow && !tied.iter().all(is_bind)
        {
            tied.retain(|volume| !is_bind(volume));
        }
        for volume in tied.iter().filter(|volume| volume.node == node) {
            self.link(volume, user);
        }
        if !tied.is_empty() {
            self.tasks.entry(user).or_default().push(task);
        }

        for (name, _) in store.volume_names(task, node) {
            if let Some(volume) = store.volume_at(&name, node)
                && task.node_id.is_some()
                && tied.iter().all(|other| other.id != volume.id)
            {
                self.outsiders.entry(volume.id).or_default().push(task);
            }
        }
    }

    /// Removes all that is connected with a volume. The group is empty if an earlier one has the volume.
    fn take_group(&mut self, store: &'a Store, first: &'a Arc<Volume>) -> Group<'a> {
        let mut group = Group {
            node: first.node,
            volumes: Vec::new(),
            members: Vec::new(),
            outsiders: Vec::new(),
        };
        let mut open = vec![first];
        while let Some(volume) = open.pop() {
            let Some(users) = self.users.remove(&volume.id) else {
                continue;
            };
            group.volumes.push(volume);
            group
                .outsiders
                .extend(self.outsiders.remove(&volume.id).unwrap_or_default());
            for user in users {
                if let Some(volumes) = self.volumes.remove(&user) {
                    open.extend(volumes);
                    group.members.extend(self.take_member(store, user));
                }
            }
        }
        group.members.sort_by_key(|member| member.key);
        group
    }

    fn take_member(&mut self, store: &'a Store, user: User<'a>) -> Option<Member<'a>> {
        let (name, slot) = user;
        let tasks = self.tasks.remove(&user).unwrap_or_default();
        // The tasks of a removed service may still be stopping.
        let service = store
            .service_by_name(name)
            .or_else(|| store.service(tasks.first()?.service_id))?;
        let affinities = tasks.iter().map(|task| store.affinity_of_task(task));
        Some(Member {
            service,
            key: SlotKey {
                service: service.id,
                slot: Slot::Numbered(slot),
            },
            affinity: affinities.fold(store.volume_affinity(&service.spec), Ord::max),
            tasks,
        })
    }
}
