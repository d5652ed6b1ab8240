//! The targets of backups, and the records of their runs.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ProtectionId};
use shoal_proto::level::Feature;
use shoal_proto::object::backup::check::{Damage, Inspection};
use shoal_proto::object::backup::{Chore, DefaultTarget, Protection, Runs, Target};
use shoal_proto::object::{Service, Volume, VolumeKind};
use shoal_proto::spec::{BackupSpec, Cover, Retention, ServiceSpec};

use super::Store;

pub fn no_target(name: &str) -> Failure {
    Failure::not_found(format!(
        "backup target {name} not found: an admin adds it with `shoal backup target add`"
    ))
}

impl Store {
    /// Includes the targets that have not passed their test.
    pub fn backup_targets(&self) -> impl Iterator<Item = (&String, &Target)> {
        self.cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.backup_targets)
    }

    /// Returns a target that has passed its test.
    pub fn backup_target(&self, name: &str) -> Option<&Target> {
        let target = self.cluster()?.backup_targets.get(name);
        target.filter(|target| target.node_key.is_some())
    }

    /// Returns the target of the services that name none, while it exists.
    pub fn default_target(&self) -> Option<&DefaultTarget> {
        let chosen = self.cluster()?.default_target.as_ref();
        chosen.filter(|chosen| self.backup_target(&chosen.name).is_some())
    }

    /// Returns whether a service has asked for no backups. Up to release 0.5, a target could have that name.
    pub fn declines_backups(&self, spec: &ServiceSpec) -> bool {
        let name = spec.backup.target.as_deref();
        name == Some(BackupSpec::NO_TARGET) && self.backup_target(BackupSpec::NO_TARGET).is_none()
    }

    /// Returns the target that a service names itself.
    pub fn own_target<'a>(&self, spec: &'a ServiceSpec) -> Option<&'a str> {
        let name = spec.backup.target.as_deref();
        name.filter(|_| !self.declines_backups(spec))
    }

    /// Returns the target of a service's backups; `None` if it has none.
    pub fn target_of<'a>(&'a self, spec: &'a ServiceSpec) -> Option<&'a str> {
        match spec.backup.target {
            Some(_) => self.own_target(spec),
            None => self.default_target().map(|chosen| chosen.name.as_str()),
        }
    }

    pub(crate) fn cover_of(&self, spec: &ServiceSpec) -> Cover {
        Cover {
            backups: self.target_of(spec).is_some(),
            copies: spec.backup.copies > 0,
        }
    }

    /// Returns the target that gets the data which a service has in a volume or a bind, or a dump of that data. A service
    /// that names a target is told if a volume cannot be saved; the default target passes over such a volume.
    pub fn target_for<'a>(&'a self, service: &'a Service, volume: &Volume) -> Option<&'a str> {
        let spec = &service.spec.backup;
        let is_named = spec.target.is_some();
        let is_skipped = |chosen: &DefaultTarget| chosen.skipped.contains(&volume.id);
        let is_saved = match volume.kind {
            VolumeKind::Bind => {
                let by_default =
                    is_named && spec.command.is_none() && !service.inherited.omits_binds;
                volume.fits_shadow() && spec.has_binds.unwrap_or(by_default)
            }
            _ if is_named || spec.command.is_some() => volume.can_be_saved(),
            _ => volume.fits_shadow() && !self.default_target().is_some_and(is_skipped),
        };
        self.target_of(&service.spec).filter(|_| is_saved)
    }

    /// Returns whether a node gets the keys of buckets. A worker of release 0.5 has them until the level rises.
    pub fn has_bucket_keys(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| {
            node.manager.is_some()
                || !self.allows(Feature::Backups) && !node.supports(Feature::Backups)
        })
    }

    /// Returns the retention that an admin has set for the service of this name; `None` if that of the target applies.
    pub fn retention_floor(&self, service: &str) -> Option<Retention> {
        let floors = &self.cluster()?.retention_floors;
        floors.get(&service.to_ascii_lowercase()).copied()
    }

    /// Returns the nodes whose folders get the backups of a volume.
    pub(crate) fn backup_nodes<'a>(
        &'a self,
        volume: &'a Volume,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let names = self
            .slots_of_volume(volume)
            .filter_map(|(service, _)| self.target_for(service, volume));
        names.filter_map(|name| self.backup_target(name)?.location.node())
    }

    /// Returns the results of the checks of a target's repository.
    pub fn inspection(&self, target: &Target) -> Option<&Inspection> {
        self.protection("")?.inspections.get(&target.repository_id)
    }

    pub fn damage(&self, target: &Target) -> Option<&Damage> {
        self.inspection(target)?.damage.as_ref()
    }

    /// Returns whether the cluster may be a rehearsal of a restore.
    pub fn is_unconfirmed(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.is_unconfirmed())
    }

    /// The empty name selects the record of the cluster itself.
    pub fn protection(&self, service: &str) -> Option<&Arc<Protection>> {
        self.find(ProtectionId::of(service))
    }

    pub fn protections(&self) -> impl Iterator<Item = &Arc<Protection>> {
        self.all()
    }

    pub fn runs(&self, service: &str, part: &str, chore: Chore) -> Option<&Runs> {
        self.protection(service)?.parts.get(part)?.runs.get(&chore)
    }
}
