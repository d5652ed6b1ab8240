//! Keeps the entries of the data that only nodes see: unnamed volumes that a task has changed, and binds.
//!
//! ## Design notes
//! The findings come with the status of a task. So the entry that ends a task also has its data, and no plan places the
//! replacement without it.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Node, Service, Standing, Task, TaskState, Usage, Volume, VolumeKind};
use shoal_proto::spec::{Mount, VolumeAffinity};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Found, FoundKind, MAX_FOUND, Origin, Storage};

use crate::store::Store;
use crate::store::fate::has_run;
use crate::store::kinds::Kind;

/// Returns whether the next task of a slot needs the volume.
pub(super) const fn is_live(usage: Usage) -> bool {
    matches!(usage, Usage::Using | Usage::Vacated(_))
}

fn names(all: &[Found], volume: &Volume) -> bool {
    all.iter()
        .any(|one| one.kind == FoundKind::Unnamed && one.source == volume.name)
}

impl Store {
    /// The unnamed volumes and binds that these slots use or have used.
    pub(super) fn found_volumes<'a>(
        &'a self,
        service: &str,
        slots: RangeInclusive<u64>,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let has_any = !self.tables[Volume::ROW].is_empty();
        let all = has_any.then(|| self.volumes_of_slots(service, slots));
        let all = all.into_iter().flatten();
        all.filter(|volume| volume.kind != VolumeKind::Named)
    }

    /// The same for the slot of a task, each with its usage.
    pub(crate) fn found_of(&self, task: &Task) -> Vec<(&Arc<Volume>, Usage)> {
        let mut all = self.found_volumes(&task.service_name, task.slot..=task.slot);
        let entry = |volume| {
            let volume: &Arc<Volume> = volume;
            let usage = volume.usage(&task.service_name, task.slot)?;
            let is_own = volume.kind != VolumeKind::Named && !self.is_foreign(task, volume);
            is_own.then_some((volume, usage))
        };
        match task.slot().node() {
            // All slots of a global service have one number.
            Some(node) if all.next().is_some() => self.volumes_on(node).filter_map(entry).collect(),
            _ => all.filter_map(entry).collect(),
        }
    }

    /// Returns whether an unnamed volume belongs to an earlier service of the same name in another stack.
    fn is_foreign(&self, task: &Task, volume: &Volume) -> bool {
        let service = self.service(task.service_id);
        volume.kind != VolumeKind::Bind
            && service.is_some_and(|service| {
                service.spec.labels.get(NAMESPACE_LABEL) != volume.stack.as_ref()
                    && volume.meta.created_at < service.meta.created_at
            })
    }

    /// Those of them that a task needs on its node.
    pub(super) fn needed_by(&self, task: &Task) -> Vec<&Arc<Volume>> {
        let found = self.found_of(task).into_iter();
        let needed = found.filter(|(volume, usage)| {
            is_live(*usage)
                && volume.storage != Storage::Shared
                && (volume.kind != VolumeKind::Bind || self.binds(task, volume))
                && !self.is_untied(task)
        });
        needed.map(|(volume, _)| volume).collect()
    }

    /// Returns whether the data of a slot has appeared after this task was placed without it.
    pub(crate) fn has_missed_data(&self, task: &Task) -> bool {
        let is_missed = |volume: &&Arc<Volume>| match Some(volume.node) == task.node_id {
            true => volume.kind != VolumeKind::Bind && !self.has_found(task, volume),
            false => task.data_left_on.is_none() && !self.is_on_same_machine(task, volume),
        };
        task.is_on_node() && self.needed_by(task).iter().any(is_missed)
    }

    /// Returns whether a task mounts an unnamed volume or a bind, if it runs on its node.
    pub(super) fn has_found(&self, task: &Task, volume: &Volume) -> bool {
        let is_current = || {
            let usage = volume.usage(&task.service_name, task.slot);
            usage.is_some_and(is_live)
        };
        match volume.kind {
            VolumeKind::Bind => self.binds(task, volume),
            _ => {
                names(&task.status.found, volume)
                    || names(&task.slot_volumes, volume) && is_current()
            }
        }
    }

    fn binds(&self, task: &Task, volume: &Volume) -> bool {
        let mut mounts = task.spec.container.mounts.iter();
        mounts.any(|mount| mount.is_written_bind() && self.leads_to(task, mount, volume))
    }

    fn is_untied(&self, task: &Task) -> bool {
        let service = self.service(task.service_id);
        service.is_none_or(|one| one.spec.volume_affinity == Some(VolumeAffinity::None))
    }

    /// Returns the node that has the folder of a bind. A machine that has joined again is another node with the same
    /// name, and so is a restored manager, whose old entry is still a member.
    pub(crate) fn machine_of(&self, volume: &Volume) -> Option<NodeId> {
        let recovery = self.cluster().and_then(|cluster| cluster.recovery.as_ref());
        let old = self.node(volume.node);
        let is_replaced = old.is_none_or(|old| {
            let was_manager = recovery.is_some_and(|one| one.former_managers.contains_key(&old.id));
            was_manager && !old.status.is_responsive()
        });
        let is_heir = |node: &&Arc<Node>| {
            node.id != volume.node
                && (old.is_none() || node.manager.is_some())
                && self.node_name(node.id) == *volume.node_name
        };
        let heir =
            (is_replaced && volume.kind == VolumeKind::Bind).then(|| self.nodes().find(is_heir));
        heir.flatten().or(old).map(|node| node.id)
    }

    fn is_on_same_machine(&self, task: &Task, volume: &Volume) -> bool {
        task.node_id != Some(volume.node) && task.node_id == self.machine_of(volume)
    }

    /// Keeps the unnamed volumes of a service whose tasks will get fresh ones from now on, until a user gives them up.
    pub(in crate::store) fn note_untied(&mut self, now: Timestamp, old: &Service, new: &Service) {
        let is_untied = |one: &Service| one.spec.volume_affinity == Some(VolumeAffinity::None);
        if is_untied(old) || !is_untied(new) {
            return;
        }
        let found = self.found_volumes(&new.spec.name, 0..=u64::MAX);
        let used = found.filter(|one| {
            one.kind != VolumeKind::Bind && one.users.iter().any(|user| is_live(user.usage))
        });
        for mut volume in Vec::from_iter(used.map(|volume| Volume::clone(volume))) {
            volume.is_displaced = true;
            self.set_volume(now, volume);
        }
    }

    /// Updates the entries for a changed task. With `starts`, the task has just begun to run in its slot.
    pub(super) fn track_found(
        &mut self,
        now: Timestamp,
        before: Option<&Task>,
        after: &mut Task,
        starts: bool,
    ) {
        // The node must not delete what a slot that has come back is waiting for.
        if before.is_none() && after.is_runnable() {
            let needed = self.needed_by(after).into_iter();
            for volume in Vec::from_iter(needed.map(|volume| Volume::clone(volume))) {
                self.set_usage(now, volume, after, Some(Usage::Using));
            }
        }
        let Some(node) = after.node_id.filter(|_| !Flaw::ForgottenData.is_planted()) else {
            return;
        };
        if after.is_placed() && !before.is_some_and(Task::is_placed) {
            self.offer(after, node);
        }

        let known = before.map_or(&[][..], |old| &old.status.found);
        let mut news = Vec::from_iter(after.status.found.iter().filter(|one| !known.contains(one)));
        news.sort_by_key(|one| one.kind != FoundKind::Renewed);
        for found in news {
            self.note_found(now, after, node, found);
        }
        if starts {
            self.leave_found(now, after);
        }
    }

    /// Gives a task the unnamed volumes of its slot, and marks it if its data stays on another node.
    fn offer(&self, task: &mut Task, node: NodeId) {
        let mut left = self.needed_by(task).into_iter();
        if let Some(left) = left.find(|one| one.node != node && !self.is_on_same_machine(task, one))
        {
            task.data_left_on = Some(Arc::clone(&left.node_name));
        }

        let mut own = self.found_of(task);
        own.retain(|(one, usage)| {
            one.node == node && *usage != Usage::Left && !self.is_untied(task)
        });
        own.sort_by_key(|(volume, usage)| (!is_live(*usage), Reverse(volume.meta.version)));
        let offers = own
            .into_iter()
            .filter_map(|(volume, _)| match &volume.kind {
                VolumeKind::Unnamed(path) => Some(Found {
                    kind: FoundKind::Unnamed,
                    source: volume.name.clone(),
                    target: path.clone(),
                }),
                VolumeKind::Named | VolumeKind::Bind => None,
            });
        task.slot_volumes = offers.take(MAX_FOUND).collect();
    }

    fn note_found(&mut self, now: Timestamp, task: &Task, node: NodeId, found: &Found) {
        let mut volume = self.volume_for(task, &Mount::default(), found.source.clone(), node);
        let is_known = self.volume(volume.id).is_some();
        match found.kind {
            FoundKind::Renewed => {
                if volume.usage(&task.service_name, task.slot).is_some() {
                    self.set_usage(now, volume, task, Some(Usage::Unmounted));
                }
                return;
            }
            // The volume has moved since.
            FoundKind::Unnamed
                if !is_known && self.volumes_named(&volume.name).next().is_some() =>
            {
                return;
            }
            FoundKind::Unnamed => {
                volume.kind = VolumeKind::Unnamed(found.target.clone());
                if !is_known {
                    volume.origin = Origin::Unmarked;
                }
            }
            FoundKind::Bind => (volume.kind, volume.storage) = (VolumeKind::Bind, Storage::Mounted),
            FoundKind::SharedBind => {
                (volume.kind, volume.storage) = (VolumeKind::Bind, Storage::Shared);
            }
        }
        if !is_known {
            volume.standing = Standing::Ordinary;
        } else if self.volume(volume.id).is_some_and(|old| **old != volume) {
            self.set_volume(now, volume.clone());
        }

        // A slot has one current volume at each path.
        let rivals = self.found_of(task).into_iter().filter(|(other, usage)| {
            let is_rival = other.kind == volume.kind && other.id != volume.id;
            is_rival && other.kind != VolumeKind::Bind && is_live(*usage)
        });
        let rivals = Vec::from_iter(rivals.map(|(other, _)| Volume::clone(other)));
        if self.is_superseded(task, &volume) || !rivals.is_empty() && !task.is_runnable() {
            return self.leave(now, volume, task);
        }

        for rival in rivals {
            self.leave(now, rival, task);
        }
        let usage = match task.desired_state {
            TaskState::Remove => Usage::Vacated(self.version),
            _ => Usage::Using,
        };
        self.set_usage(now, volume, task, Some(usage));
    }

    /// Returns whether a later task of the slot has run without the data that this one reports.
    fn is_superseded(&self, task: &Task, volume: &Volume) -> bool {
        let is_heir = |other: &Arc<Task>| {
            let has_it = other.node_id == task.node_id && self.has_found(other, volume);
            // A former leader's clock may have been ahead.
            let is_later = other.meta.created_at > task.meta.created_at
                || other.is_runnable() && !task.is_runnable();
            other.slot == task.slot
                && is_later
                && has_run(other)
                && (other.is_alive() || !task.is_runnable())
                && !has_it
        };
        match task.slot().node() {
            Some(node) => self.tasks_of_service_on(task.service_id, node).any(is_heir),
            None => self.tasks_of_slot(task.service_id, task.slot).any(is_heir),
        }
    }

    /// Notes that the slot of a task goes on without a volume.
    fn leave(&mut self, now: Timestamp, volume: Volume, task: &Task) {
        let is_meant = self.is_untied(task)
            || volume.storage == Storage::Shared
            || self.is_on_same_machine(task, &volume);
        let usage = match volume.kind {
            _ if !is_meant => Some(Usage::Left),
            VolumeKind::Bind => None,
            _ => Some(Usage::Unmounted),
        };
        self.set_usage(now, volume, task, usage);
    }

    /// Takes a slot from the unnamed volumes and binds that its started task does not have.
    fn leave_found(&mut self, now: Timestamp, task: &Task) {
        let live = self.found_of(task).into_iter().filter(|one| is_live(one.1));
        for mut volume in Vec::from_iter(live.map(|(one, _)| Volume::clone(one))) {
            let is_here = Some(volume.node) == task.node_id;
            match volume.kind {
                VolumeKind::Bind if !self.binds(task, &volume) => {
                    self.set_usage(now, volume, task, None);
                }
                VolumeKind::Bind if is_here => {}
                _ if names(&task.status.found, &volume) => {}
                // The task has another kind of mount at that path, or none.
                _ if is_here && names(&task.slot_volumes, &volume) => {
                    volume.is_displaced = true;
                    self.set_usage(now, volume, task, Some(Usage::Unmounted));
                }
                _ => self.leave(now, volume, task),
            }
        }
    }
}
