//! The targets of backups, and the records of their runs.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ProtectionId};
use shoal_proto::object::Volume;
use shoal_proto::object::backup::check::{Damage, Inspection};
use shoal_proto::object::backup::{Chore, Protection, Runs, Target};
use shoal_proto::spec::Retention;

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
            .filter_map(|(service, _)| service.spec.backup.target.as_ref());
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
