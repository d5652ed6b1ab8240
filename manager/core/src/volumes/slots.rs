//! Ranks the slots of a service by their data, so that scaling never swaps it.

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_proto::object::{Service, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::spec::{ServiceMode, VolumeAffinity};

use crate::store::{Store, attracts};

/// Returns the numbers of the slots that have volumes on some node. The slot that was removed last has the newest
/// data, so it comes first.
pub(crate) fn slots_with_data(store: &Store, service: &Service) -> Vec<u64> {
    if store.volume_affinity(&service.spec) == VolumeAffinity::None {
        return Vec::new();
    }

    let mut slots = Vec::new();
    let name = service.spec.name.as_str();
    let mounts = &service.spec.task.container.mounts;
    // A removed service of the same name may have had other volumes.
    let is_mounted = |name: &str| {
        mounts
            .iter()
            .any(|one| one.source == name || one.source.contains("{{"))
    };
    let volumes = store
        .volumes_of_service(name)
        .filter(|volume| volume.kind != VolumeKind::Named || is_mounted(&volume.name));
    for user in volumes.flat_map(|volume| &volume.users) {
        match user.usage {
            _ if *user.service != *name || user.slot == 0 => {}
            Usage::Using => slots.push((None, user.slot)),
            Usage::Vacated(version) => slots.push((Some(Reverse(version)), user.slot)),
            Usage::Arriving | Usage::Unmounted | Usage::Left => {}
        }
    }
    slots.sort_unstable();
    slots.into_iter().map(|(_, number)| number).collect()
}

/// Returns the slot whose data has been in use longest; `None` unless a single replica would wait for that data.
pub(crate) fn eldest_slot(
    store: &Store,
    service: &Service,
    slots: impl Iterator<Item = u64>,
) -> Option<u64> {
    let spec = &service.spec;
    if store.volume_affinity(spec) == VolumeAffinity::None
        || store.chosen_affinity(spec) != VolumeAffinity::Follow
    {
        return None;
    }

    let ages = slots.flat_map(|slot| {
        store
            .volumes_of_slot(&spec.name, slot)
            .filter(move |volume| {
                attracts(volume) && volume.usage(&spec.name, slot) == Some(Usage::Using)
            })
            .map(move |volume| (volume.used_since, slot))
    });
    ages.min().map(|(_, slot)| slot)
}

/// Returns whether only further replicas would use a volume again.
pub(crate) fn is_surplus(store: &Store, volume: &Volume) -> bool {
    let is_further =
        |(service, user): (&Arc<Service>, &VolumeUser)| match (&service.spec.mode, user.usage) {
            (ServiceMode::Replicated { replicas }, Usage::Vacated(_)) => {
                *replicas > 0
                    || slots_with_data(store, service)
                        .first()
                        .is_some_and(|first| *first != user.slot)
            }
            _ => false,
        };
    let mut slots = store
        .slots_of_volume(volume)
        .filter(|(_, user)| user.slot != 0)
        .peekable();
    slots.peek().is_some() && slots.all(is_further)
}
