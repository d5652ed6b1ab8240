//! Derives from the changes of the store which objects the planners have to check.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::{NodeId, StackId};
use shoal_proto::object::{
    Halt, Network, Node, NodeState, Service, Slot, Task, TaskState, Volume, VolumeKind,
};
use shoal_proto::spec::{Availability, ResourceAmount, ServiceMode, VolumeAffinity};

use super::Dirty;
use crate::network::{allocator, encryption};
use crate::services::rollout::rebalance::separation;
use crate::services::update;
use crate::slot::drain;
use crate::slot::restart::is_gone;
use crate::slot::wait::is_unplaced;
use crate::store::change::{Object, ObjectKey};
use crate::store::plan::{Due, SlotKey};
use crate::store::{Event, Store, host_ports, stack_name};
use crate::volumes::moves::is_drained;

impl Dirty {
    /// Returns the objects that the planners have to check after these events.
    pub fn of(store: &Store, events: &[&Event]) -> Self {
        let mut dirty = Self {
            stacks: stacks_of(store, events),
            encryption: may_allow_encryption(store, events),
            ..Self::default()
        };
        for event in events {
            match (&event.before, &event.after) {
                // Planners use only the settings of the cluster, not its tokens or removed nodes.
                (Some(Object::Cluster(before)), Some(Object::Cluster(after)))
                    if before.spec == after.spec
                        && before.recovery == after.recovery
                        && before.port_guards == after.port_guards
                        && before.level == after.level => {}
                (_, Some(Object::Cluster(_))) => dirty.everything = true,
                (before, Some(Object::Node(after))) => {
                    let before = before.as_ref().and_then(as_node);
                    dirty.node(store, before, Some(after));
                }
                (Some(Object::Node(before)), None) => dirty.node(store, Some(before), None),
                (before, Some(Object::Service(after))) => {
                    let before = match before {
                        Some(Object::Service(before)) => Some(&**before),
                        _ => None,
                    };
                    dirty.service(before, after);
                    if before.is_none_or(|old| old.spec != after.spec || after.pending_delete) {
                        dirty.volumes_of(store, before, after);
                    }
                }
                (before, Some(Object::Task(after))) => {
                    let before = before.as_ref().and_then(as_task);
                    dirty.task(store, before, after);
                    dirty.spread(store, before, Some(after));
                }
                (Some(Object::Task(before)), None) => {
                    dirty.deleted_task(store, before);
                    dirty.spread(store, Some(before), None);
                }
                (_, Some(Object::Network(network))) => dirty.network(store, network),
                (Some(Object::Service(_)), None) => dirty.capacity = true,
                (Some(Object::Network(_)), None) => {
                    dirty.capacity = true;

                    // A network that is waiting for a subnet may get the subnet of the deleted
                    // network.
                    let waiting = store
                        .networks()
                        .filter(|network| network.allocation.is_none());
                    dirty.networks.extend(waiting.map(|network| network.id));
                }

                // The released address may be given to a waiting task.
                (Some(Object::Attachment(_)), None) => dirty.capacity = true,
                (_, Some(Object::Volume(_))) | (Some(Object::Volume(_)), None) => {
                    for object in event.before.iter().chain(&event.after) {
                        if let Object::Volume(volume) = object {
                            dirty.volume(store, volume);
                        }
                    }
                }
                _ => {}
            }
        }

        dirty
    }

    /// Adds the object of an expired timer.
    pub fn add(&mut self, due: Due) {
        match due {
            Due::Service(id) => {
                self.services.insert(id);
            }
            Due::Slot(key) => {
                self.slots.insert(key);
            }
            Due::Node(id) => {
                self.nodes.insert(id);
            }
            Due::Placement => self.capacity = true,
            Due::Stack(id) => {
                self.stacks.insert(id);
            }
        }
    }

    /// Returns whether the next pass will check the object of this timer.
    pub(super) fn covers(&self, due: Due) -> bool {
        match due {
            Due::Service(id) => self.services.contains(&id),
            Due::Slot(key) => self.slots.contains(&key) || self.services.contains(&key.service),
            Due::Node(id) => self.nodes.contains(&id),
            Due::Placement => self.capacity,
            Due::Stack(id) => self.stacks.contains(&id),
        }
    }

    /// Replaces the flag `everything` by the lists of all objects.
    pub(super) fn widen(&mut self, store: &Store) {
        self.services = store.services().map(|service| service.id).collect();
        if self.all_specs {
            self.specs.clone_from(&self.services);
        }
        self.nodes = store.nodes().map(|node| node.id).collect();

        // Removed nodes may still have tasks, so they have to be checked, too.
        self.nodes.extend(
            store
                .tasks()
                .filter(|task| !task.status.state.is_terminal())
                .filter_map(|task| task.node_id),
        );
        self.networks = store.networks().map(|network| network.id).collect();
        self.stacks = store.stacks().map(|stack| stack.id()).collect();
        self.sources = store.volumes_moving().map(|volume| volume.node).collect();
        self.slots.clear();
        self.capacity = true;
    }

    fn node(&mut self, store: &Store, before: Option<&Node>, after: Option<&Node>) {
        let Some(id) = before.or(after).map(|node| node.id) else {
            return;
        };
        let unchanged = before.zip(after).filter(|(old, new)| !matters(old, new));
        if unchanged.is_some_and(|(old, new)| !flaps(old, new)) {
            return;
        }

        let is_flap = unchanged.is_some_and(|(_, new)| {
            new.status.state == NodeState::Ready && new.spec.availability != Availability::Drain
        });
        match is_flap {
            true => self.flapping.insert(id),
            false => self.nodes.insert(id),
        };
        self.capacity = true;
        // The reaper has spared a task of each slot while the disk was full.
        if before.is_some_and(Node::has_disk_pressure) {
            self.slots
                .extend(store.tasks_of_node(id).map(|task| SlotKey::of(task)));
        }

        // With the last node, the drains of the other nodes stop waiting for replacements.
        let was_open = before.is_some_and(|old| old.spec.availability != Availability::Drain);
        self.everything |= was_open && drain::is_total(store);

        // After a change of its placement, a service keeps the tasks whose nodes satisfy the new
        // placement. The changed node may not satisfy it any more, so these services are checked.
        // An update also watches the nodes of its new tasks.
        let outdated = concerned_tasks(store, id, is_flap)
            .into_iter()
            .filter(|task| {
                store.service(task.service_id).is_some_and(|service| {
                    service.spec_version != task.spec_version && !service.spec.mode.is_job()
                        || update::is_of_update(service, task)
                })
            });
        self.services.extend(outdated.map(|task| task.service_id));
    }

    fn service(&mut self, before: Option<&Service>, after: &Service) {
        self.services.insert(after.id);
        self.groups.insert(after.id);
        // A repeated update clears the status, and then begins again.
        if after.update_status.is_none() {
            self.specs.insert(after.id);
        }

        // The service may have released addresses or ports that others are waiting for.
        self.capacity |= before.is_some_and(|before| before.endpoint != after.endpoint);
        // The last route releases the ports 80 and 443.
        let is_routed =
            |service: &Service| !service.pending_delete && !service.spec.routes.is_empty();
        self.capacity |= before.is_some_and(is_routed) && !is_routed(after);
    }

    /// A spec decides whether the volumes of its service have to move, and whether their tasks wait for that.
    fn volumes_of(&mut self, store: &Store, before: Option<&Service>, after: &Service) {
        let spec = &after.spec;
        let affinity = store.volume_affinity(spec);
        let has_changed = before.is_some_and(|old| store.volume_affinity(&old.spec) != affinity);
        if affinity == VolumeAffinity::None && !has_changed {
            return;
        }

        let named = spec
            .task
            .container
            .named_volumes()
            .filter_map(|mount| store.volumes_named(&mount.source).next());
        let nodes = store
            .volumes_of_service(&spec.name)
            .chain(named)
            .map(|volume| volume.node);
        if has_changed || after.pending_delete {
            self.nodes.extend(nodes);
        } else {
            self.sources.extend(nodes);
        }
    }

    fn volume(&mut self, store: &Store, volume: &Volume) {
        self.capacity = true;
        self.sources.insert(volume.node);
        // New data changes the order of an update or a move, and may be missing in a prepared task.
        if volume.kind != VolumeKind::Named {
            for (service, user) in store.slots_of_volume(volume) {
                let slot = match user.slot {
                    0 => Slot::OnNode(volume.node),
                    number => Slot::Numbered(number),
                };
                self.slots.insert(SlotKey {
                    service: service.id,
                    slot,
                });
                if update::is_running(service) {
                    self.services.insert(service.id);
                }
            }
        }
        if volume.moving.is_some()
            || volume.move_failure.is_some()
            || is_drained(store, volume.node)
        {
            self.nodes.insert(volume.node);
        }
    }

    fn task(&mut self, store: &Store, before: Option<&Task>, after: &Task) {
        if store.may_be_tied(after) {
            self.sources
                .extend(store.ties(after).volumes.iter().map(|volume| volume.node));
        }

        let ended = after.status.state.is_terminal();
        let same = before.is_some_and(|old| {
            old.desired_state == after.desired_state
                && old.status.state.is_terminal() == ended
                && old.node_id == after.node_id
                && old.spec_version == after.spec_version
        });
        if before.is_none_or(|old| old.node_id != after.node_id) || !after.is_placed() {
            self.groups.insert(after.service_id);
        }

        let node = after.node_id.map(|id| store.node(id).map(AsRef::as_ref));
        let drained = node
            .flatten()
            .filter(|node| node.spec.availability == Availability::Drain);

        // A new task, or one that was just placed on a node, needs no check of its slot.
        let well = !ended
            && after.desired_state == TaskState::Running
            && before.is_none_or(|old| old.desired_state == after.desired_state)
            && !node.is_some_and(is_gone);
        let moved = before.is_none_or(|old| old.status.state != after.status.state);
        let service = store.service(after.service_id);
        // The global tasks of a drained node wait for the others.
        self.nodes
            .extend(drained.filter(|_| moved).map(|node| node.id));

        // An update stops the old task of a slot as soon as the new one is running or prepared, and a task
        // on standby waits for a prepared one. So the slot is checked at this moment.
        let is_prepared =
            after.status.state == TaskState::Ready && after.desired_state == TaskState::Ready;
        let takes_over = moved
            && (is_prepared
                || after.status.state == TaskState::Running
                    && service.is_some_and(|service| service.update_status.is_some()));
        // A job starts a retry when it is assigned. In a global job, the task has had its node before.
        let may_start = moved
            && after.desired_state == TaskState::Ready
            && service.is_some_and(|service| service.spec.mode.is_job());
        // On a full disk, the reaper has spared the predecessor until now.
        let has_stayed = moved && node.flatten().is_some_and(Node::has_disk_pressure);
        if (!same && !well) || may_start || takes_over || has_stayed {
            self.slots.insert(SlotKey::of(after));
        }

        self.capacity |= ended && !same;
        // A full network waits for the address of a stopping task, and takes that of a task that was given up.
        let wish = |task: &Task| (!task.is_runnable(), task.is_on_standby);
        self.capacity |=
            !after.networks.is_empty() && before.is_some_and(|old| wish(old) != wish(after));
        let waits_for_task = |service: &Service| {
            update::is_running(service)
                || service.pending_delete
                // The first task that runs lets a global service leave the nodes that it excludes.
                || service.spec.mode.is_global() && takes_over && has_failures(service)
                // An update also fills a slot whose outdated task is not restarted.
                || (service.spec_version != after.spec_version
                    && (!after.is_runnable() || allocator::has_former_address(store, service)))
        };
        let is_moving = after.by_move.is_some() && before.is_none_or(|old| !old.status.can_serve())
            || service.is_some_and(|service| service.is_rebalancing());
        // An update leaves a new task of an older spec alone until the scheduler has judged it.
        let is_refused = is_unplaced(after) && before.is_none_or(|old| !is_unplaced(old));
        let conduct = |task: &Task| (task.status.restarts, task.status.is_out_of_service);
        let is_news_for_update = before.is_some_and(|old| conduct(old) != conduct(after))
            && service.is_some_and(|service| service.update_status.is_some());
        // The check of a single slot could delete a resumed task before the slot is filled.
        let is_resumed = after.status.halt == Some(Halt::Resumed)
            && before.is_some_and(|old| old.status.halt != after.status.halt);
        if is_moving
            || is_resumed
            || is_news_for_update
            || (moved || !same || is_refused)
                && service.is_some_and(|service| waits_for_task(service))
        {
            self.services.insert(after.service_id);
        }
    }

    /// A task that begins to run or goes away may allow the separation of its own service, or make room for another.
    fn spread(&mut self, store: &Store, before: Option<&Task>, after: Option<&Task>) {
        let Some(old) = before.filter(|_| store.separates_replicas()) else {
            return;
        };
        let phase = |task: &Task| {
            let has_ended = task.status.state.is_terminal();
            (task.is_serving(), task.is_runnable(), has_ended)
        };
        if after.is_some_and(|new| phase(new) == phase(old)) {
            return;
        }

        let service = store.service(old.service_id);
        if service.is_some_and(|service| separation::source(store, service).is_some()) {
            self.crowded.insert(old.service_id);
        }

        let has_held_room = !old.status.state.is_terminal()
            && (old.spec.resources.reservations != ResourceAmount::default()
                || host_ports(&old.ports).next().is_some());
        if has_held_room && !after.is_some_and(Task::is_serving) {
            self.vacated.extend(old.node_id);
        }
    }

    fn deleted_task(&mut self, store: &Store, task: &Task) {
        self.capacity |= !task.status.state.is_terminal();
        self.slots.insert(SlotKey::of(task));
        if store
            .service(task.service_id)
            .is_some_and(|s| s.pending_delete || update::is_running(s))
        {
            self.services.insert(task.service_id);
        }
    }

    fn network(&mut self, store: &Store, network: &Network) {
        self.networks.insert(network.id);
        self.capacity = true;
        self.services.extend(
            store
                .services_on_network(network.id)
                .map(|service| service.id),
        );
        if network.spec.ingress {
            self.services.extend(
                store
                    .services()
                    .filter(|service| crate::network::allocator::needs_mesh(&service.spec))
                    .map(|service| service.id),
            );
        }
    }
}

/// Returns whether the cluster waits to encrypt all networks, and more than its tasks has changed.
fn may_allow_encryption(store: &Store, events: &[&Event]) -> bool {
    let is_other = |event: &&Event| !matches!(event.after, Some(Object::Task(_)));
    encryption::coverage(store).is_pending() && events.iter().any(is_other)
}

fn has_failures(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    status.is_some_and(|status| !status.state.is_completed() || status.failed_slots > 0)
}

/// Returns the stacks that have changed, or whose members or tasks have.
fn stacks_of(store: &Store, events: &[&Event]) -> BTreeSet<StackId> {
    let mut stacks = BTreeSet::new();
    if store.stacks().next().is_none() {
        return stacks;
    }

    let mut services = BTreeSet::new();
    for object in events
        .iter()
        .flat_map(|event| event.before.iter().chain(&event.after))
    {
        match object {
            Object::Task(task) => {
                services.insert(task.service_id);
            }
            Object::Stack(stack) => {
                stacks.insert(stack.id());
            }
            member => stacks.extend(stack_name(member).map(StackId::of)),
        }
    }
    for service in services
        .into_iter()
        .filter_map(|id| store.get(ObjectKey::Service(id)))
    {
        stacks.extend(stack_name(&service).map(StackId::of));
    }
    stacks
}

/// Returns the tasks of a changed node that need a check. A flap leaves those of a settled service where they are.
pub(super) fn concerned_tasks(store: &Store, node: NodeId, is_flap: bool) -> Vec<&Arc<Task>> {
    if !is_flap {
        return store.tasks_of_node(node).collect();
    }

    let unsettled = store.services().filter(|service| {
        !matches!(service.spec.mode, ServiceMode::Replicated { .. })
            || has_failures(service)
            || store.has_changing_tasks(service.id)
    });
    Vec::from_iter(unsettled.flat_map(|service| store.tasks_of_service_on(service.id, node)))
}

/// Returns whether the node has fallen silent, or is heard again.
fn flaps(old: &Node, new: &Node) -> bool {
    old.status.silent != new.status.silent || old.steady != new.steady
}

/// Returns whether a node has changed for the planners, apart from [`flaps`].
fn matters(old: &Node, new: &Node) -> bool {
    let resources = |node: &Node| {
        node.description
            .as_ref()
            .map(|d| (d.resources.clone(), d.platform.clone(), d.level))
    };
    let words = |node: &Node| {
        node.description
            .as_ref()
            .map(|d| (d.hostname.clone(), d.engine_labels.clone()))
    };
    let offers = |node: &Node| {
        node.description
            .as_ref()
            .map(|d| (d.named_resources.clone(), d.plugins.clone()))
    };
    old.status.state != new.status.state
        || old.spec != new.spec
        || old.drain != new.drain
        || old.reported_after != new.reported_after
        || old.status.addr != new.status.addr
        || old.certificate_role != new.certificate_role
        || resources(old) != resources(new)
        || words(old) != words(new)
        || offers(old) != offers(new)
        || crate::network::hosts::lacks_contacts(old) != crate::network::hosts::lacks_contacts(new)
        || old.has_disk_pressure() != new.has_disk_pressure()
        || old.is_unwritable() != new.is_unwritable()
        || (old.ingress_address.is_some() && new.ingress_address.is_none())
}

fn as_node(object: &Object) -> Option<&Node> {
    match object {
        Object::Node(node) => Some(node),
        _ => None,
    }
}

fn as_task(object: &Object) -> Option<&Task> {
    match object {
        Object::Task(task) => Some(task),
        _ => None,
    }
}
