//! Remembers the protection of each volume, so that it ends only on request.
//!
//! ## Design notes
//! The volume has the memory, not the service. So a deployment, a rollback, a rename and another client all look alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::object::backup::Protection;
use shoal_proto::object::{Service, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::spec::Cover;

use super::records;
use crate::store::Store;
use crate::store::change::Change;
use crate::volumes::is_displaced;

/// Returns the protection that the services of a volume give it.
fn present(store: &Store, volume: &Volume) -> Cover {
    let slots = store.slots_of_volume(volume);
    slots.fold(Cover::default(), |all, (service, _)| {
        all.with(Cover {
            backups: store.target_for(service, volume).is_some(),
            ..store.cover_of(&service.spec)
        })
    })
}

/// Returns the protection that a volume should have. To choose no target is a request to end the backups.
fn promised(store: &Store, volume: &Volume) -> Cover {
    let mut slots = store.slots_of_volume(volume);
    volume.cover.without(Cover {
        backups: slots.any(|(service, _)| store.declines_backups(&service.spec)),
        copies: false,
    })
}

/// Returns the volume with its present protection noted; `None` if it has that already.
pub(super) fn noted(store: &Store, volume: &Volume) -> Option<Volume> {
    let cover = promised(store, volume).with(present(store, volume));
    let is_new = cover != volume.cover && volume.can_be_saved();
    is_new.then(|| Volume {
        cover,
        ..volume.clone()
    })
}

/// Returns the changes with which the volumes of the default target lose their backups on request.
pub(crate) fn without_default(store: &Store) -> impl Iterator<Item = Change> {
    let is_of_default = |volume: &&Arc<Volume>| {
        let mut slots = store.slots_of_volume(volume);
        volume.cover.backups && slots.all(|(service, _)| service.spec.backup.target.is_none())
    };
    store.volumes().filter(is_of_default).map(|volume| {
        let mut next = Volume::clone(volume);
        next.cover.backups = false;
        Change::update(next)
    })
}

/// Returns the binds that a service with backups leaves out, although no user has said so. A dump stands for its binds.
pub(crate) fn unsaved_binds<'a>(store: &'a Store, service: &'a Service) -> BTreeSet<&'a str> {
    let spec = &service.spec;
    if store.target_of(spec).is_none()
        || spec.backup.has_binds.is_some()
        || spec.backup.command.is_some()
    {
        return BTreeSet::new();
    }

    let record = store.protection(&spec.name);
    let is_unsaved = |volume: &&Arc<Volume>| {
        let mut slots = store.slots_of_volume(volume);
        volume.kind == VolumeKind::Bind
            && volume.fits_shadow()
            && slots.any(|(user, _)| user.id == service.id)
            && !present(store, volume).backups
            && !record.is_some_and(|record| record.accepted_paths.contains(&volume.name))
    };
    let volumes = store.volumes_of_service(&spec.name).filter(is_unsaved);
    volumes.map(|volume| volume.name.as_str()).collect()
}

/// Returns the volumes of a service that have lost a protection, each with its words. Data that is left behind has a
/// trouble of its own.
pub fn ended<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = (&'a Arc<Volume>, &'static str)> {
    let name = service.spec.name.as_str();
    let is_own = move |user: &VolumeUser| *user.service == *name && user.usage != Usage::Left;
    store.volumes_of_service(name).filter_map(move |volume| {
        volume.cover.name()?;
        let lost = promised(store, volume)
            .without(present(store, volume))
            .name()?;
        let counts = volume.users.iter().any(is_own)
            && !is_displaced(store, volume)
            // The node is about to delete an unnamed volume that nobody needs.
            && (volume.kind == VolumeKind::Named || store.is_volume_needed(volume));
        counts.then_some((volume, lost))
    })
}

/// Accepts the end of one protection, or with `None` all that a service and its volumes lack.
pub(crate) fn accept(store: &Store, service: &Service, only: Option<Cover>) -> Vec<Change> {
    let name = &service.spec.name;
    let mut changes = Vec::new();
    for volume in store.volumes_of_service(name) {
        let ended = only.unwrap_or(Cover::ALL).without(present(store, volume));
        let next = Volume {
            cover: volume.cover.without(ended),
            lost_since: volume.lost_since.filter(|_| only.is_some()),
            ..Volume::clone(volume)
        };
        changes.extend((next != **volume).then(|| Change::update(next)));
    }

    let binds = unsaved_binds(store, service);
    if only.is_none() && (store.protection(name).is_some() || !binds.is_empty()) {
        let mut record = without_gaps(records::of(store, name));
        record
            .accepted_paths
            .extend(binds.into_iter().map(str::to_owned));
        changes.extend(records::change(store, record));
    }
    changes
}

/// A volume that fills and becomes empty again is a new gap, but an anonymous volume stays accepted.
fn without_gaps(mut next: Protection) -> Protection {
    for runs in next
        .parts
        .values_mut()
        .flat_map(|part| part.runs.values_mut())
    {
        let contents = &mut runs.contents;
        next.accepted_paths
            .extend(contents.anonymous.iter().cloned());
        if contents.emptied.is_empty() {
            continue;
        }

        contents.emptied.clear();
        if contents.filled.is_empty() {
            runs.bytes = 0;
            runs.failure = None;
        }
    }
    next
}
