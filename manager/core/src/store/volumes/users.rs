//! Records which slots use each volume. The tasks cannot tell that, because their history is short.

use std::sync::Arc;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::level::Feature;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{
    Service, Standing, Task, TaskState, Usage, Volume, VolumeKind, VolumeUser,
};
use shoal_proto::spec::{Mount, VolumeAffinity};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Origin, Storage, is_random_name};

use super::ties::names_plugin;
use crate::store::Store;
use crate::store::fate::{has_run, may_have_written};
use crate::store::kinds::Kind;
use crate::store::migrate::since;

/// Number of users from which a volume drops those of removed services, and takes no further slots of a job.
const MANY_USERS: usize = 64;

impl Store {
    /// Returns the service of a slot that still belongs to its volume.
    pub(super) fn service_of_user(&self, user: &VolumeUser) -> Option<&Arc<Service>> {
        let service = self.service_by_name(&user.service)?;
        let is_over = matches!(user.usage, Usage::Left | Usage::Unmounted);
        (!is_over && service.spec.mode.is_global() == (user.slot == 0)).then_some(service)
    }

    /// The slots of existing services that belong to a volume. A large job has more slots than these.
    pub fn slots_of_volume<'a>(
        &'a self,
        volume: &'a Volume,
    ) -> impl Iterator<Item = (&'a Arc<Service>, &'a VolumeUser)> {
        volume
            .users
            .iter()
            .filter_map(|user| Some((self.service_of_user(user)?, user)))
    }

    /// The tasks that mount a volume, and have not terminated.
    pub fn tasks_of_volume<'a>(
        &'a self,
        volume: &'a Volume,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks_of_node(volume.node).filter(|task| {
            let has_found = || volume.kind != VolumeKind::Named && self.has_found(task, volume);
            !task.status.state.is_terminal()
                && (self.mount_of(task, volume).is_some() || has_found())
        })
    }

    /// Returns whether an existing service needs a volume, may need it, or has left data in it. The node deletes
    /// an unnamed volume a week after that has ended.
    pub fn is_volume_needed(&self, volume: &Volume) -> bool {
        let is_unnamed = volume.kind != VolumeKind::Named;
        let needs = |user: &VolumeUser| match (user.usage, self.service_by_name(&user.service)) {
            (Usage::Left, _) if is_unnamed => true,
            (Usage::Unmounted, _) | (_, None) => false,
            (Usage::Vacated(_), Some(service)) if is_unnamed => service.spec.mode.is_stopped(),
            (_, Some(_)) => true,
        };
        let is_named = self.services_mounting(&volume.name).next().is_some();
        // The node has kept the data of a slot that this store does not know, as after the restore of a backup.
        let is_stray = !is_unnamed && volume.users.is_empty() && is_random_name(&volume.name);
        (is_named || is_stray && self.allows(Feature::Data))
            && volume.standing != Standing::Forgotten
            || volume.is_displaced
            || volume.users.iter().any(needs)
    }

    /// Prefers a writable mount.
    fn mount_of<'a>(&self, task: &'a Task, volume: &Volume) -> Option<&'a Mount> {
        let mounts = task.spec.container.named_volumes();
        mounts
            .filter(|mount| self.leads_to(task, mount, volume))
            .min_by_key(|mount| mount.read_only)
    }

    /// Updates the volumes of a changed task, and marks a task that is placed away from its data.
    pub(in crate::store) fn track_volumes(
        &mut self,
        now: Timestamp,
        before: Option<&Task>,
        after: &mut Task,
    ) {
        let has_volumes = after.spec.container.named_volumes().next().is_some();
        if !has_volumes && after.status.found.is_empty() && self.tables[Volume::ROW].is_empty() {
            return;
        }

        let becomes = |task: &Task, is: fn(&Task) -> bool| is(task) && !before.is_some_and(is);
        // A replaced task on a node that was lost may report its start late. The slot has moved on by then.
        let is_current = after.is_runnable() || after.is_on_standby;
        let starts = is_current && becomes(after, has_run);
        let is_removed =
            after.desired_state == TaskState::Remove && before.is_some_and(Task::is_runnable);
        if self.allows(Feature::Data) {
            self.track_found(now, before, after, starts);
            if is_removed {
                let found = self.found_of(after).into_iter();
                let found = found.map(|(volume, usage)| (Volume::clone(volume), usage));
                self.vacate(now, after, found.collect());
            }
        }
        if starts {
            self.leave_others(now, after);
        }
        if !has_volumes {
            return;
        }

        if starts {
            self.enter(now, after, Usage::Using);
        } else if becomes(after, |task| task.status.state.is_terminal()) {
            self.end_arrival(now, after, may_have_written(before, after));
        } else if becomes(after, |task| task.is_placed()) {
            self.note_departure(now, after);
            self.enter(now, after, Usage::Arriving);
        }
        if becomes(after, |task| task.status.has_shared_volumes)
            || becomes(after, |task| !task.status.shared_mounts.is_empty())
        {
            self.note_shared(now, after);
        }
        if is_removed {
            self.vacate(now, after, self.entries_of(after));
        }
    }

    /// Returns the volume of this name on a node, or a new one.
    pub(in crate::store) fn volume_for(
        &self,
        task: &Task,
        mount: &Mount,
        name: String,
        node: NodeId,
    ) -> Volume {
        if let Some(known) = self.volume_at(&name, node) {
            return Volume::clone(known);
        }
        Volume {
            id: VolumeId::of(&format!("{name} {node} {} {}", self.version, task.id)),
            name,
            node,
            epoch: 1,
            is_of_plugin: names_plugin(mount),
            standing: Standing::Blank,
            ..Volume::default()
        }
    }

    /// Makes a slot a user of the volumes on the node of its task.
    pub(in crate::store) fn enter(&mut self, now: Timestamp, task: &Task, usage: Usage) {
        let Some(node) = task.node_id else { return };
        for (name, mount) in self.volume_names(task, node) {
            if !self.counts_for(task, mount) {
                continue;
            }

            let volume = self.volume_for(task, mount, name, node);
            let usage = match volume.usage(&task.service_name, task.slot) {
                None | Some(Usage::Arriving) => usage,
                Some(Usage::Left) if usage == Usage::Arriving => Usage::Left,
                Some(_) => Usage::Using,
            };
            self.set_usage(now, volume, task, Some(usage));
        }
    }

    pub(in crate::store) fn set_usage(
        &mut self,
        now: Timestamp,
        mut volume: Volume,
        task: &Task,
        usage: Option<Usage>,
    ) {
        let former = volume.usage(&task.service_name, task.slot);
        if former == usage {
            return;
        }

        if former.is_none() && volume.users.len() >= MANY_USERS {
            let is_job = self
                .service(task.service_id)
                .is_some_and(|one| one.spec.mode.is_job());
            if is_job
                && volume
                    .users
                    .iter()
                    .any(|user| user.service == task.service_name)
            {
                return;
            }
            volume
                .users
                .retain(|user| self.service_by_name(&user.service).is_some());
        }
        volume.standing = match (volume.standing, usage) {
            (Standing::Blank | Standing::Forgotten, Some(Usage::Using | Usage::Vacated(_)))
            | (Standing::Chosen, Some(Usage::Left)) => Standing::Ordinary,
            (standing, _) => standing,
        };
        volume.is_displaced &= usage != Some(Usage::Using);
        let service = self.service(task.service_id);
        let stack = service.and_then(|service| service.spec.labels.get(NAMESPACE_LABEL));
        let owner = stack.filter(|stack| {
            matches!(volume.kind, VolumeKind::Unnamed(_))
                || volume.name.starts_with(&format!("{stack}_"))
        });
        volume.stack = volume.stack.max(owner.cloned());
        volume.set_usage(&task.service_name, task.slot, usage);
        self.set_volume(now, volume);
    }

    /// Returns the named volumes that have the slot of a task, each with the usage.
    fn entries_of(&self, task: &Task) -> Vec<(Volume, Usage)> {
        let entry = |volume: &Arc<Volume>| {
            let usage = volume.usage(&task.service_name, task.slot)?;
            (volume.kind == VolumeKind::Named).then(|| (Volume::clone(volume), usage))
        };
        let mut of_slot = self
            .volumes_of_slot(&task.service_name, task.slot)
            .peekable();
        match task.slot().node().filter(|_| of_slot.peek().is_some()) {
            // All slots of a global service have one number.
            Some(node) => self.volumes_on(node).filter_map(entry).collect(),
            None => of_slot.filter_map(entry).collect(),
        }
    }

    /// A slot may pass a volume by before it has ever used it. That data is left, too.
    fn note_departure(&mut self, now: Timestamp, task: &mut Task) {
        let sought = self.seek(task).volumes.into_iter();
        let passed = sought.filter(|volume| {
            Some(volume.node) != task.node_id
                && volume.standing != Standing::Blank
                && volume.kind == VolumeKind::Named
        });
        for volume in Vec::from_iter(passed.map(|volume| Volume::clone(volume))) {
            task.data_left_on = Some(Arc::clone(&volume.node_name));
            self.set_usage(now, volume, task, Some(Usage::Using));
        }
    }

    /// Takes a slot from the volumes that its started task does not have.
    fn leave_others(&mut self, now: Timestamp, task: &Task) {
        for (mut volume, usage) in self.entries_of(task) {
            let is_data = volume.storage != Storage::Shared
                && self.affinity_of_task(task) != VolumeAffinity::None;
            let next = match self.mount_of(task, &volume) {
                _ if matches!(usage, Usage::Left | Usage::Arriving) => continue,
                Some(_) if Some(volume.node) == task.node_id => continue,
                Some(mount) => (is_data && !mount.read_only).then_some(Usage::Left),
                None => Some(Usage::Unmounted),
            };
            if next == Some(Usage::Left) && self.is_single(task) {
                let is_own =
                    |user: &VolumeUser| user.service == task.service_name && user.slot == task.slot;
                volume
                    .users
                    .retain(|user| is_own(user) || !self.goes_with_writer(user));
            }
            if next == Some(Usage::Unmounted) && usage != Usage::Unmounted {
                volume.is_displaced |= self.displaces(task, &volume);
            }
            self.set_usage(now, volume, task, next);
        }
    }

    /// Returns whether a task has another volume at the path at which its slot had this one.
    fn displaces(&self, task: &Task, volume: &Volume) -> bool {
        let service = self.service(task.service_id);
        let previous = service.and_then(|service| service.previous_spec.as_ref());
        let earlier = self.tasks_of_slot(task.service_id, task.slot);
        let specs = earlier
            .map(|earlier| &earlier.spec)
            .chain(previous.map(|spec| &spec.task));
        let mut pairs = specs.flat_map(|spec| spec.container.displaced_by(&task.spec.container));
        self.level() >= since::DISPLACED_VOLUMES
            && volume.storage != Storage::Shared
            && pairs.any(|[old, _]| self.leads_to(task, old, volume))
    }

    /// Returns whether a user looks for the current volume again when the writer has left. A backup job would
    /// otherwise save the old data for ever.
    fn goes_with_writer(&self, user: &VolumeUser) -> bool {
        let service = self.service_by_name(&user.service);
        user.usage != Usage::Left && service.is_none_or(|service| service.spec.mode.is_job())
    }

    /// Keeps a slot with a new volume only if its task may have written data, so that a broken node holds no slot.
    fn end_arrival(&mut self, now: Timestamp, task: &Task, has_written: bool) {
        let Some(node) = task.node_id else { return };
        for (volume, usage) in self.entries_of(task) {
            let is_arrival = usage == Usage::Arriving && volume.node == node;
            let Some(mount) = self.mount_of(task, &volume).filter(|_| is_arrival) else {
                continue;
            };
            let is_successor = |other: &Arc<Task>| {
                other.slot == task.slot && other.id != task.id && !other.status.state.is_terminal()
            };
            let is_own = || {
                task.slot == 0
                    || self
                        .own_volume(task, mount)
                        .is_some_and(|own| own.id == volume.id)
            };
            if has_written && is_own() {
                self.set_usage(now, volume, task, Some(Usage::Using));
            } else if !self
                .tasks_of_service_on(task.service_id, node)
                .any(is_successor)
            {
                self.set_usage(now, volume, task, None);
            }
        }
    }

    /// Only the status of a task tells the storage of a volume that no node reports.
    pub(in crate::store) fn note_shared(&mut self, now: Timestamp, task: &Task) {
        // Statuses of level 3 tell only whether all volumes are shared.
        let shared = task.status.shared_mounts;
        let is_shared = |position| shared.is_empty() || shared.contains(position);
        for (mut volume, _) in self.entries_of(task) {
            let is_unknown =
                !matches!(volume.origin, Origin::Copy { .. }) && volume.storage != Storage::Shared;
            let mut mounts = task.spec.container.named_volumes();
            if is_unknown
                && Some(volume.node) == task.node_id
                && mounts
                    .position(|mount| self.leads_to(task, mount, &volume))
                    .is_some_and(is_shared)
            {
                volume.storage = Storage::Shared;
                self.set_volume(now, volume);
            }
        }
    }

    fn vacate(&mut self, now: Timestamp, task: &Task, entries: Vec<(Volume, Usage)>) {
        for (volume, usage) in entries {
            if usage == Usage::Using {
                self.set_usage(now, volume, task, Some(Usage::Vacated(self.version)));
            }
        }
    }
}
