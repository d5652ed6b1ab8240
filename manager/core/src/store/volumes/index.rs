//! Finds volumes by name, node and user.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::id::{NodeId, ServiceId, VolumeId};
use shoal_proto::object::{Service, Volume};
use shoal_proto::spec::MountKind;

use crate::store::Store;
use crate::store::change::Object;

const FIRST: VolumeId = VolumeId::from_bits(0);
const LAST: VolumeId = VolumeId::from_bits(u128::MAX);

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct VolumeIndex {
    by_name: OrdMap<(String, NodeId), VolumeId>,
    by_node: OrdSet<(NodeId, VolumeId)>,
    by_slot: OrdSet<(Arc<str>, u64, VolumeId)>,
    moving: OrdSet<VolumeId>,
    /// Services by the sources of their mounts.
    mounts: OrdSet<(String, ServiceId)>,
}

/// Returns the nodes that have a copy of a volume, or are getting one.
pub(crate) fn nodes_of(volume: &Volume) -> impl Iterator<Item = NodeId> {
    let target = volume.moving.as_ref().map(|moving| moving.to);
    volume
        .copies
        .iter()
        .chain(&volume.retired)
        .map(|copy| copy.node)
        .chain(volume.spare_copies().map(|standby| standby.node))
        .chain(target)
        .chain([volume.node])
}

/// Replaces the keys of the former state of an object by those of its new state.
fn rekey<T, K: Ord + Clone>(
    index: &mut OrdSet<K>,
    states: [Option<&T>; 2],
    keys: impl Fn(&T) -> BTreeSet<K>,
) {
    let [old, new] = states.map(|state| state.map(&keys).unwrap_or_default());
    for key in old.difference(&new) {
        index.remove(key);
    }
    index.extend(new.difference(&old).cloned());
}

impl VolumeIndex {
    pub(crate) fn track(&mut self, before: Option<&Object>, after: Option<&Object>) {
        let mut volumes = [None; 2];
        let mut services = [None; 2];
        for (at, object) in [before, after].into_iter().enumerate() {
            match object {
                Some(Object::Volume(volume)) => volumes[at] = Some(&**volume),
                Some(Object::Service(service)) => services[at] = Some(&**service),
                Some(_) => return,
                None => {}
            }
        }

        rekey(&mut self.mounts, services, mount_keys);
        rekey(&mut self.by_slot, volumes, slot_keys);
        rekey(&mut self.by_node, volumes, |volume| {
            nodes_of(volume).map(|node| (node, volume.id)).collect()
        });
        if let Some(old) = volumes[0] {
            self.by_name.remove(&(old.name.clone(), old.node));
            self.moving.remove(&old.id);
        }
        if let Some(new) = volumes[1] {
            self.by_name.insert((new.name.clone(), new.node), new.id);
            if new.moving.is_some() || new.move_failure.is_some() {
                self.moving.insert(new.id);
            }
        }
    }
}

fn mount_keys(service: &Service) -> BTreeSet<(String, ServiceId)> {
    let mounts = service.spec.task.container.mounts.iter();
    let volumes = mounts.filter(|mount| mount.kind == MountKind::Volume && !service.pending_delete);
    volumes
        .map(|mount| (mount.source.clone(), service.id))
        .collect()
}

fn slot_keys(volume: &Volume) -> BTreeSet<(Arc<str>, u64, VolumeId)> {
    let users = volume.users.iter();
    users
        .map(|user| (Arc::clone(&user.service), user.slot, volume.id))
        .collect()
}

impl Store {
    pub fn volume_at(&self, name: &str, node: NodeId) -> Option<&Arc<Volume>> {
        self.volume(*self.volume_index.by_name.get(&(name.to_owned(), node))?)
    }

    /// The namesakes on all nodes, ordered by node.
    pub fn volumes_named<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let key = |bits| (name.to_owned(), NodeId::from_bits(bits));
        let found = self.volume_index.by_name.range(key(0)..=key(u128::MAX));
        found.filter_map(|(_, id)| self.volume(*id))
    }

    /// The volumes whose current copy is on a node.
    pub fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes_involving(node)
            .filter(move |volume| volume.node == node)
    }

    /// The volumes of which a node has any copy, or is getting one.
    pub fn volumes_involving(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        let found = self
            .volume_index
            .by_node
            .range((node, FIRST)..=(node, LAST));
        found.filter_map(|(_, id)| self.volume(*id))
    }

    /// The volumes with a move, or with the failure of one.
    pub fn volumes_moving(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.volume_index
            .moving
            .iter()
            .filter_map(|id| self.volume(*id))
    }

    /// The volumes that the service of this name uses or has used.
    pub fn volumes_of_service<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let mut seen = BTreeSet::new();
        self.volumes_of_slots(service, 0..=u64::MAX)
            .filter(move |volume| seen.insert(volume.id))
    }

    /// The volumes that a slot uses or has used.
    pub fn volumes_of_slot<'a>(
        &'a self,
        service: &str,
        slot: u64,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        self.volumes_of_slots(service, slot..=slot)
    }

    pub(super) fn volumes_of_slots<'a>(
        &'a self,
        service: &str,
        slots: RangeInclusive<u64>,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let name: Arc<str> = service.into();
        let range = (Arc::clone(&name), *slots.start(), FIRST)..=(name, *slots.end(), LAST);
        self.volume_index
            .by_slot
            .range(range)
            .filter_map(|(.., id)| self.volume(*id))
    }

    /// Services whose current spec mounts a volume by this name or template. Ignores services whose removal was
    /// requested.
    pub fn services_mounting<'a>(
        &'a self,
        source: &str,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let key = |bits| (source.to_owned(), ServiceId::from_bits(bits));
        let found = self.volume_index.mounts.range(key(0)..=key(u128::MAX));
        found.filter_map(|(_, id)| self.service(*id))
    }
}
