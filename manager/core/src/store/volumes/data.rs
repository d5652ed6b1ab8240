//! Decides what is data. The planners and the views ask [`Store::data`], or one of its short forms here.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::level::Feature;
use shoal_proto::object::{Inherited, Service, Standing, Task, Volume, VolumeKind};
use shoal_proto::spec::{
    Availability, ContainerSpec, Mount, ServiceMode, ServiceSpec, VolumeAffinity,
};
use shoal_proto::volume::Storage;

use super::found::is_live;
use super::ties::names_plugin;
use crate::store::Store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// A volume of a node that the spec names.
    Named,
    /// A volume of a node that one slot owns.
    Unnamed,
    /// A folder or a file of a node.
    Bind,
    /// Storage that several nodes can write.
    Shared,
}

/// Something that tasks write, and that has to outlast them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Data<'a> {
    pub(crate) place: Place,
    /// The source in the spec, the path of a bind, or the path in the container if there is no source.
    pub(crate) name: &'a str,
    /// `None` if only a node has found the data.
    pub(crate) mount: Option<&'a Mount>,
}

impl Store {
    /// Returns the data that a container writes in these slots of a service.
    fn data<'a>(
        &'a self,
        service: &'a str,
        slots: RangeInclusive<u64>,
        container: &'a ContainerSpec,
    ) -> impl Iterator<Item = Data<'a>> {
        let shares = container.mounts.iter().filter(|one| one.is_written_share());
        let own = slots.clone();
        let named = container.local_volumes().map(move |mount| {
            let fits = |one: &&Arc<Volume>| {
                one.kind == VolumeKind::Named
                    && (one.name == mount.source || mount.source.contains("{{"))
            };
            let known = self.volumes_of_slots(service, own.clone()).find(fits);
            match known.or_else(|| self.volumes_named(&mount.source).next()) {
                Some(volume) if volume.storage == Storage::Shared => (Place::Shared, mount),
                _ => (Place::Named, mount),
            }
        });
        let of_spec =
            named
                .chain(shares.map(|mount| (Place::Shared, mount)))
                .map(|(place, mount)| Data {
                    place,
                    name: match mount.source.is_empty() {
                        true => &mount.target,
                        false => &mount.source,
                    },
                    mount: Some(mount),
                });

        let has_binds = container.mounts.iter().any(Mount::is_written_bind);
        let found = self
            .found_volumes(service, slots.clone())
            .filter_map(move |volume| {
                let (place, name) = match (&volume.kind, volume.storage) {
                    (VolumeKind::Unnamed(path), _) => (Place::Unnamed, path),
                    _ if !has_binds => return None,
                    (_, Storage::Shared) => (Place::Shared, &volume.name),
                    _ => (Place::Bind, &volume.name),
                };
                let mut users = volume.users.iter();
                let is_used = users.any(|user| {
                    *user.service == *service && slots.contains(&user.slot) && is_live(user.usage)
                });
                is_used.then_some(Data {
                    place,
                    name,
                    mount: None,
                })
            });
        of_spec.chain(found)
    }

    pub(crate) fn data_of_task<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = Data<'a>> {
        self.data(
            &task.service_name,
            task.slot..=task.slot,
            &task.spec.container,
        )
    }

    pub(crate) fn data_of_service<'a>(
        &'a self,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = Data<'a>> {
        self.data(&spec.name, 0..=u64::MAX, &spec.task.container)
    }

    /// Returns whether a task may write data that its node does not report, because one of them is of release 0.5.
    pub(crate) fn may_hide_data(&self, task: &Task) -> bool {
        let node = self.node_of(task).filter(|_| self.allows(Feature::Data));
        task.spec.container.writes_data() && !node.is_some_and(|one| one.supports(Feature::Data))
    }

    /// Returns the data that keeps the new task of a slot from starting before the old one has stopped.
    pub(crate) fn exclusive_data<'a>(&'a self, spec: &'a ServiceSpec) -> Option<Data<'a>> {
        if !self.allows(Feature::Data) || spec.writes_together() || Flaw::SecondWriter.is_planted()
        {
            return None;
        }

        // The other replicas write to such storage at the same time anyway.
        let mut mounts = spec.task.container.mounts.iter();
        let has_company = !has_one_slot(spec) && mounts.all(|one| !one.source.contains("{{"));
        let has_fresh_volumes = spec.volume_affinity == Some(VolumeAffinity::None);
        self.data_of_service(spec).find(|data| match data.place {
            Place::Named | Place::Bind => true,
            Place::Unnamed => !has_fresh_volumes,
            Place::Shared => !has_company,
        })
    }

    /// Returns the shared storage that a task on a silent node may still write, if its service waits for that task.
    pub(crate) fn unreleased_share<'a>(&'a self, task: &'a Task) -> Option<Data<'a>> {
        let node = self.node_of(task).filter(|node| node.status.silent)?;
        let service = self.service(task.service_id)?;
        let waits = task.is_on_node()
            && node.spec.availability != Availability::Drain
            && self.follows_shares(service)
            && !service.inherited.leaves_shares;
        self.data_of_task(task)
            .find(|data| waits && data.place == Place::Shared)
    }

    fn follows_shares(&self, service: &Service) -> bool {
        self.allows(Feature::Data)
            && has_one_slot(&service.spec)
            && !service.pending_delete
            && self.chosen_affinity(&service.spec) >= VolumeAffinity::Follow
    }

    /// Returns the mounts of the volumes of which each node has its own under one name.
    pub(crate) fn common_names<'a>(
        &'a self,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = &'a Mount> {
        let named = self
            .data_of_service(spec)
            .filter(|data| data.place == Place::Named);
        named.filter_map(|data| data.mount).filter(|mount| {
            // The scope of a plugin is unknown until a task has started with it.
            let mut known = self.volumes_named(&mount.source);
            let is_local = !names_plugin(mount) || known.any(|one| one.standing != Standing::Blank);
            is_local && !mount.source.contains(".Task.") && !mount.source.contains(".Node.")
        })
    }

    /// Returns a volume that several replicas write, unless their spec says what that means.
    pub(crate) fn unstated_volume<'a>(&'a self, spec: &'a ServiceSpec) -> Option<&'a Mount> {
        let is_stated = spec.volume_share.is_some()
            || spec.volume_affinity == Some(VolumeAffinity::None)
            || spec.task.placement.max_replicas == 1;
        let is_open = spec.has_several_replicas() && !is_stated;
        is_open.then(|| self.common_names(spec).next())?
    }

    /// Returns two volumes of one name, both of which slots of a service use.
    pub(crate) fn twins_of(&self, service: &str) -> Option<[&Arc<Volume>; 2]> {
        let mut seen = BTreeMap::new();
        let is_used = |volume: &&Arc<Volume>| {
            let mut users = volume.users.iter();
            (&volume.kind, volume.storage) == (&VolumeKind::Named, Storage::Folder)
                && users.any(|user| *user.service == *service && is_live(user.usage))
        };
        let mut used = self.volumes_of_service(service).filter(is_used);
        used.find_map(|volume| Some([seen.insert(&volume.name, volume)?, volume]))
    }

    /// Returns the behaviour that a service keeps when it comes under the rules of [`Feature::Data`].
    pub(crate) fn inheritance(&self, service: &Service) -> Inherited {
        let spec = &service.spec;
        let container = &spec.task.container;
        let mut specs = service.previous_spec.as_deref().into_iter().chain([spec]);
        let mut volumes = self.volumes_of_service(&spec.name);
        let has_standby = spec.backup.copies > 0 || volumes.any(|one| !one.standbys.is_empty());
        Inherited {
            is_per_node: specs.any(|spec| self.unstated_volume(spec).is_some()),
            // Only the nodes know where plugins and binds keep their data.
            leaves_shares: self.writes_share(spec)
                || container.volume_plugins().next().is_some()
                || container.mounts.iter().any(Mount::is_written_bind),
            promotes_standby: has_standby
                && spec.volume_affinity.is_none()
                && self.volume_affinity(spec) == VolumeAffinity::Preferred,
            omits_binds: spec.backup.target.is_some(),
        }
    }

    fn writes_share(&self, spec: &ServiceSpec) -> bool {
        self.data_of_service(spec)
            .any(|data| data.place == Place::Shared)
    }

    /// Returns whether a service leaves a lost node only because it did so before an upgrade or an import.
    pub fn keeps_failover(&self, service: &Service) -> bool {
        let inherited = service.inherited;
        inherited.promotes_standby && self.default_volume_affinity() == VolumeAffinity::Follow
            || inherited.leaves_shares
                && self.follows_shares(service)
                && self.writes_share(&service.spec)
    }

    /// Returns the name of a volume whose data lies on several nodes, although nobody has said that it may.
    pub fn split_volume(&self, service: &Service) -> Option<&str> {
        self.unstated_volume(&service.spec)?;
        let [volume, _] = self.twins_of(&service.spec.name)?;
        Some(&volume.name)
    }

    /// Returns whether a service other than `reader` writes a volume, or has written it in a job.
    pub(crate) fn is_written(&self, volume: &Volume, reader: &str) -> bool {
        self.slots_of_volume(volume).any(|(service, _)| {
            let spec = &service.spec;
            spec.name != reader && spec.writes_volume(&volume.name)
        })
    }
}

const fn has_one_slot(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 })
}
