//! The units of work: each is saved or copied as a whole, at one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::backup::check::{Checks, Extent, PARTS};
use shoal_proto::object::backup::{Chore, Contents, Runs, Target};
use shoal_proto::object::{Service, Task, TaskState, Usage, Volume, VolumeKind, saved_name};
use shoal_proto::spec::{BackupSpec, Cover};

use super::soundness::is_in;
use crate::store::Store;
use crate::volumes::points::together;

#[derive(Debug, Clone)]
pub struct Subject {
    pub chore: Chore,
    /// `None` for the cluster itself.
    pub service: Option<Arc<Service>>,
    /// Key in the service's `Protection`.
    pub part: String,
    /// Empty for standby copies.
    pub target: String,
    pub data: Data,
}

#[derive(Debug, Clone)]
pub enum Data {
    /// At least one, all on one node, ordered by name. A bind is alone, so that its failure concerns no volume.
    Volumes(Vec<Arc<Volume>>),
    /// The output of the service's command in this task.
    Output(Arc<Task>),
    State,
    /// The backups of the target.
    Repository,
    /// The data of the target that a check reads.
    Packs(Extent),
}

/// Returns the key of the runs that save a volume for a slot.
pub(super) fn part_with(slot: u64, volume: &Volume) -> String {
    let part = part_of(slot, Some(volume.node));
    match volume.kind {
        VolumeKind::Bind => format!("{part}.{}", saved_name(&volume.name)),
        _ => part,
    }
}

fn part_of(slot: u64, node: Option<NodeId>) -> String {
    match (slot, node) {
        (0, Some(node)) => node.to_string(),
        _ => slot.to_string(),
    }
}

impl Subject {
    /// The backups of services come first.
    pub fn all(store: &Store) -> Vec<Self> {
        let services = store.services().filter(|service| !service.pending_delete);
        let protected =
            Vec::from_iter(services.filter(|one| store.cover_of(&one.spec) != Cover::default()));
        let mut all = Vec::new();
        for service in &protected {
            all.extend(Self::backups_of(store, service));
        }
        for service in &protected {
            all.extend(Self::copies_of(store, service));
        }

        for (name, target) in store
            .backup_targets()
            .filter(|(_, one)| one.node_key.is_some())
        {
            let of_cluster = |chore, data| Self {
                chore,
                service: None,
                part: name.clone(),
                target: name.clone(),
                data,
            };
            all.extend(
                target
                    .has_state
                    .then(|| of_cluster(Chore::Backup, Data::State)),
            );
            all.extend(
                (!target.is_append_only).then(|| of_cluster(Chore::Prune, Data::Repository)),
            );
            let extent = next_extent(store, target);
            all.extend(extent.map(|extent| of_cluster(Chore::Check, Data::Packs(extent))));
        }
        all
    }

    pub fn backups_of(store: &Store, service: &Arc<Service>) -> Vec<Self> {
        let Some(target) = store.target_of(&service.spec) else {
            return Vec::new();
        };
        let has_command = service.spec.backup.command.is_some();
        let is_saved = |volume: &Volume| {
            (volume.kind == VolumeKind::Bind || !has_command)
                && store.target_for(service, volume).is_some()
        };
        let mut parts = Vec::new();
        if has_command {
            parts.extend(tasks(store, service).map(|(part, task)| (part, Data::Output(task))));
        }
        parts.extend(slots(store, service, is_saved).map(|(part, all)| (part, Data::Volumes(all))));

        let subject = |(part, data)| Self {
            chore: Chore::Backup,
            service: Some(Arc::clone(service)),
            part,
            target: target.to_owned(),
            data,
        };
        parts.into_iter().map(subject).collect()
    }

    /// Volumes that tasks connect can only fail over together. The service that asks for the most copies of them has
    /// the subject.
    fn copies_of(store: &Store, service: &Arc<Service>) -> Vec<Self> {
        if service.spec.backup.copies == 0 {
            return Vec::new();
        }

        let mut subjects = Vec::new();
        let mut seen = BTreeSet::new();
        for (part, own) in slots(store, service, Volume::can_be_saved) {
            // One volume can connect all slots, and each search for its group would visit them all.
            if seen.contains(&own[0].id) {
                continue;
            }
            let group = together(store, &own[0]);
            seen.extend(group.iter().map(|volume| volume.id));
            let users = group
                .iter()
                .flat_map(|volume| store.slots_of_volume(volume));
            let owner = users
                .map(|(user, _)| user)
                .max_by_key(|user| (user.spec.backup.copies, user.id));
            if owner.is_some_and(|owner| owner.id == service.id) {
                subjects.push(Self {
                    chore: Chore::Copy,
                    service: Some(Arc::clone(service)),
                    part,
                    target: String::new(),
                    data: Data::Volumes(group),
                });
            }
        }
        subjects
    }

    /// Empty for the cluster itself.
    pub fn service_name(&self) -> &str {
        self.service
            .as_ref()
            .map_or("", |service| &service.spec.name)
    }

    /// Returns the name for users, which is also restic's host. No service can have the name of the cluster's.
    pub fn name(&self) -> String {
        match &self.service {
            Some(service) => format!("{}.{}", service.spec.name, self.part),
            None => "cluster".to_owned(),
        }
    }

    pub fn spec(&self) -> BackupSpec {
        let service = self.service.as_ref();
        service
            .map(|service| service.spec.backup.clone())
            .unwrap_or_default()
    }

    /// Returns `None` until the leader has begun a record for the present target.
    pub fn runs<'a>(&self, store: &'a Store) -> Option<&'a Runs> {
        let runs = store.runs(self.service_name(), &self.part, self.chore);
        runs.filter(|runs| is_in(store, runs, &self.target))
    }

    /// Sorts the volumes of a point by their `sizes`.
    pub fn contents(&self, store: &Store, sizes: &[u64], total_bytes: u64) -> Contents {
        let last = store.runs(self.service_name(), &self.part, self.chore);
        // A run that was stored below level 5 has only the size of all volumes.
        let had_data = |name: &String, last: &Runs| {
            last.contents.filled.contains(name)
                || last.contents.emptied.contains(name)
                || total_bytes == 0 && last.bytes > 0 && last.contents.epochs.is_empty()
        };

        let mut contents = Contents::default();
        for (index, volume) in self.volumes().iter().enumerate() {
            let name = &volume.name;
            if sizes.get(index).is_some_and(|size| *size > 0) {
                contents.filled.insert(name.clone());
            } else if self.chore == Chore::Backup && last.is_some_and(|last| had_data(name, last)) {
                contents.emptied.insert(name.clone());
            }
        }
        let covered = self.covered(store).into_iter();
        contents.epochs = covered.map(|volume| (volume.id, volume.epoch)).collect();
        contents
    }

    /// Returns the volumes whose data a run saves, itself or as a dump.
    pub fn covered<'a>(&'a self, store: &'a Store) -> Vec<&'a Arc<Volume>> {
        let Data::Output(task) = &self.data else {
            return self.volumes().iter().collect();
        };
        let volumes = store.volumes_of_slot(&task.service_name, task.slot);
        let is_own =
            |one: &&Arc<Volume>| Some(one.node) == task.node_id && one.kind != VolumeKind::Bind;
        volumes.filter(is_own).collect()
    }

    pub fn volumes(&self) -> &[Arc<Volume>] {
        match &self.data {
            Data::Volumes(volumes) => volumes,
            _ => &[],
        }
    }

    /// Returns a volume for which the cluster has chosen another copy since this subject was made.
    pub fn superseded(&self, store: &Store) -> Option<&Arc<Volume>> {
        self.volumes().iter().find(|planned| {
            let present = store.volume(planned.id);
            present.is_some_and(|present| present.epoch > planned.epoch)
        })
    }

    /// Returns the tasks of the service that mount the volumes.
    pub fn tasks(&self, store: &Store) -> Vec<TaskId> {
        let own = self.service.as_ref().map(|service| service.id);
        let all = self
            .volumes()
            .iter()
            .flat_map(|one| store.tasks_of_volume(one));
        let ids = all
            .filter(|task| Some(task.service_id) == own)
            .map(|task| task.id);
        Vec::from_iter(BTreeSet::from_iter(ids))
    }

    /// Returns the node that has the data; `None` if any manager has it, or if the task has no node.
    pub fn node(&self) -> Option<NodeId> {
        match &self.data {
            Data::Volumes(volumes) => Some(volumes[0].node),
            Data::Output(task) => task.node_id,
            Data::State | Data::Repository | Data::Packs(_) => None,
        }
    }
}

/// Returns the extent of a target's next scheduled check; `None` if it has none. A part comes again until it passes.
fn next_extent(store: &Store, target: &Target) -> Option<Extent> {
    let last = store.inspection(target).map_or(0, |known| known.last_part);
    match target.checks {
        Checks::None => None,
        Checks::Structure => Some(Extent::Structure),
        Checks::Data => Some(Extent::Part(last % PARTS + 1)),
    }
}

/// Returns the wanted volumes of each slot. Slots with the same volumes count once.
fn slots(
    store: &Store,
    service: &Service,
    is_wanted: impl Fn(&Volume) -> bool,
) -> impl Iterator<Item = (String, Vec<Arc<Volume>>)> {
    let is_stopped = service.spec.mode.is_stopped();
    let mut slots = BTreeMap::<_, Vec<_>>::new();
    for volume in store.volumes_of_service(&service.spec.name) {
        for user in volume
            .users
            .iter()
            .filter(|user| *user.service == *service.spec.name)
        {
            let has_data =
                user.usage == Usage::Using || is_stopped && matches!(user.usage, Usage::Vacated(_));
            if has_data && is_wanted(volume) {
                slots
                    .entry((user.slot, volume.node, part_with(user.slot, volume)))
                    .or_default()
                    .push(Arc::clone(volume));
            }
        }
    }

    let mut seen = BTreeSet::new();
    slots
        .into_iter()
        .filter_map(move |((.., part), mut volumes)| {
            volumes.sort_by(|one, other| one.name.cmp(&other.name));
            let is_new = seen.insert(Vec::from_iter(volumes.iter().map(|volume| volume.id)));
            is_new.then_some((part, volumes))
        })
}

/// Returns the task of each slot that is furthest on its way to running, or else its last one.
fn tasks(store: &Store, service: &Service) -> impl Iterator<Item = (String, Arc<Task>)> {
    let all = store.tasks_of_service(service.id);
    let mut all = Vec::from_iter(all.filter(|task| task.desired_state < TaskState::Remove));
    all.retain(|task| task.slot != 0 || task.is_runnable());
    all.sort_by_key(|task| (task.is_runnable(), task.status.state == TaskState::Running));
    let keyed = all
        .into_iter()
        .map(|task| (part_of(task.slot, task.node_id), Arc::clone(task)));
    BTreeMap::from_iter(keyed).into_iter()
}
