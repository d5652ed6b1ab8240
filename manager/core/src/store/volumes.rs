//! The volumes of the store.
//!
//! ## Design notes
//! The store creates a volume while it applies the placement of a task, and keeps its [`users`] as tasks start and end.
//! So no task reaches a node before its volume does, and the entries of a deployment carry nothing extra. Unnamed
//! volumes and binds get their entries when a node has [`found`] data in them. [`data`] tells what a task writes.

mod data;
mod found;
mod index;
mod ties;
mod users;

use std::sync::Arc;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, OtherCopy, Standing, Task, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::spec::VolumeAffinity;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Origin, Storage};

pub(crate) use self::data::{Data, Place};
pub(super) use self::index::VolumeIndex;
pub(crate) use self::index::nodes_of;
pub use self::ties::Ties;
pub(crate) use self::ties::attracts;
use super::Store;
use super::migrate::since;
use crate::store::change::{ApplyError, ObjectKey};

/// Returns the volume with another copy as its current one.
pub(crate) fn handed_over(volume: &Volume, copy: OtherCopy) -> Volume {
    let mut next = Volume {
        node: copy.node,
        epoch: copy.epoch,
        origin: Origin::Copy { epoch: copy.epoch },
        is_missing: false,
        substitute: None,
        moving: None,
        move_failure: None,
        awaits_restore: false,
        ..volume.clone()
    };
    next.copies.retain(|other| other.node != copy.node);
    next.retired.take_if(|other| other.node == copy.node);
    next.standbys.retain(|other| other.node != copy.node);
    next.former_standbys.retain(|other| other.node != copy.node);
    next
}

/// Returns whether both tasks of a slot write to one local volume.
pub(crate) fn shares_volume(old: &Task, new: &Task) -> bool {
    let is_written = |name: &str| {
        new.spec
            .container
            .local_volumes()
            .any(|one| one.source == name)
    };
    old.node_id == new.node_id
        && old
            .spec
            .container
            .local_volumes()
            .any(|one| is_written(&one.source))
}

impl Store {
    pub fn volume(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.find(id)
    }

    /// All volumes, ordered by id.
    pub fn volumes(&self) -> impl ExactSizeIterator<Item = &Arc<Volume>> {
        self.all()
    }

    /// Returns whether a node reports its volumes, and gets their records.
    pub fn knows_volumes_of(&self, node: NodeId) -> bool {
        self.node(node)
            .is_some_and(|node| node.description.is_some())
    }

    /// Returns whether the current copy of a volume is known to be whole, and its node answers.
    pub fn has_current_copy(&self, volume: &Volume) -> bool {
        let node = self.node(volume.node);
        volume.is_confirmed() && node.is_some_and(|node| node.status.is_responsive())
    }

    /// Returns whether a volume can come to a node. It replaces a namesake that the node has never reported.
    pub(crate) fn has_place_for(&self, name: &str, node: NodeId) -> bool {
        self.volume_at(name, node)
            .is_none_or(|other| other.origin == Origin::New)
    }

    /// Returns whether the release of a node can give a volume to its task.
    pub(crate) fn can_hold(&self, node: NodeId, volume: &Volume) -> bool {
        let is_recent = |node: &Arc<Node>| node.supports(Feature::Data);
        volume.kind == VolumeKind::Named || self.node(node).is_some_and(is_recent)
    }

    pub(super) fn put_volume(&mut self, now: Timestamp, volume: &Volume) -> Result<(), ApplyError> {
        let namesake = self.volume_at(&volume.name, volume.node);
        let replaces = matches!(volume.origin, Origin::Copy { .. } | Origin::Point { .. })
            && self.has_place_for(&volume.name, volume.node);
        if !replaces && namesake.is_some_and(|other| other.id != volume.id) {
            return Err(ApplyError::NameTaken {
                kind: "volume".into(),
                name: volume.name.clone(),
            });
        }

        self.set_volume(now, volume.clone());
        Ok(())
    }

    fn set_volume(&mut self, now: Timestamp, mut after: Volume) {
        let namesake = self.volume_at(&after.name, after.node).cloned();
        if let Some(replaced) = namesake.filter(|other| other.id != after.id) {
            for user in &replaced.users {
                after.set_usage(&user.service, user.slot, Some(user.usage));
            }
            self.delete_volume(replaced.id);
        }
        if self.is_needless(&after) {
            self.delete_volume(after.id);
            return;
        }

        let before = self.volume(after.id).cloned();
        let order = |volume: &Volume| (volume.node, volume.epoch, volume.origin);
        let same = before.as_ref().filter(|old| order(old) == order(&after));
        after.ordered_in = same.map_or(self.version, |old| old.ordered_in);
        let uses = |user: &VolumeUser| user.slot != 0 && user.usage == Usage::Using;
        let used = before.as_ref().filter(|old| old.users.iter().any(uses));
        after.used_since = used.map_or(self.version, |old| old.used_since);
        if self.node(after.node).is_some() {
            after.node_name = self.node_name(after.node).into();
        }

        self.write(now, after.into());
    }

    /// Returns whether the entry of a volume is of no use, and no report would ever delete it.
    fn is_needless(&self, volume: &Volume) -> bool {
        if self.node(volume.node).is_none() {
            return !self.is_awaited(volume) && volume.former_standbys.is_empty();
        }
        let known = self
            .node(volume.node)
            .and_then(|node| node.description.as_ref());
        let is_reported = known.is_some_and(|known| known.level >= since::VOLUMES);
        volume.users.is_empty() && !(volume.is_reported() && is_reported)
    }

    /// Returns whether the cluster has to remember a volume that is gone, because a slot would start empty otherwise.
    pub(crate) fn is_awaited(&self, volume: &Volume) -> bool {
        let awaits = |user: &VolumeUser| {
            let service = self.service_by_name(&user.service);
            let chosen = service.and_then(|service| service.spec.volume_affinity);
            user.slot != 0 && user.usage != Usage::Unmounted && chosen != Some(VolumeAffinity::None)
        };
        volume.storage != Storage::Shared && volume.users.iter().any(awaits)
            || !volume.copies.is_empty()
            || volume.awaits_restore
            || volume.is_displaced
    }

    fn delete_volume(&mut self, id: VolumeId) {
        if let Some(before) = self.remove(ObjectKey::Volume(id)) {
            self.record(Some(before), None);
        }
    }

    /// Passes the volumes of a removed node on, if its machine has joined again.
    pub(super) fn release_volumes(&mut self, now: Timestamp, node: NodeId) {
        for mut volume in Vec::from_iter(self.volumes_involving(node).map(|one| Volume::clone(one)))
        {
            volume.copies.retain(|copy| copy.node != node);
            volume.retired.take_if(|copy| copy.node == node);
            volume.standbys.retain(|copy| copy.node != node);
            volume.former_standbys.retain(|copy| copy.node != node);
            let heirs = Vec::from_iter(
                volume
                    .copies
                    .iter()
                    .filter(|copy| copy.epoch >= volume.epoch),
            );
            if let [heir] = heirs[..]
                && volume.node == node
                && volume.standing != Standing::InDoubt
                && self.has_place_for(&volume.name, heir.node)
            {
                volume = handed_over(&volume, *heir);
            }
            self.set_volume(now, volume);
        }
    }
}
