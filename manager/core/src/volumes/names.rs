//! Notices that a changed name gives a service an empty volume in the place of its data.
//!
//! The store marks the volume of an updated service when the task starts without it (`store/volumes/users.rs`).

use std::sync::Arc;

use shoal_proto::object::{Service, Usage, Volume};
use shoal_proto::spec::{Mount, ServiceSpec};

use crate::store::Store;
use crate::store::change::Change;

/// Returns a warning for each volume whose path gets another one.
pub(crate) fn warnings(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let pairs = old.task.container.displaced_by(&new.task.container);
    let warning = |[old, new]: [&Mount; 2]| {
        format!(
            "the volume {} takes the place of {} at {}, and gets none of its data",
            new.source, old.source, old.target
        )
    };
    pairs.map(warning).collect()
}

/// Returns a warning and the marks for the volumes of a removed service, if a new one takes its place under another
/// name, and may not find them.
pub(crate) fn of_renamed(
    store: &Store,
    removed: &Service,
    created: &[&ServiceSpec],
) -> Option<(String, Vec<Change>)> {
    let old = &removed.spec;
    let mounts = || old.task.container.local_volumes();
    let heir = created.iter().find(|new| {
        let mut own = new.task.container.local_volumes();
        own.any(|own| mounts().any(|mount| mount.target == own.target))
    })?;

    let is_found = |volume: &Volume| {
        let mut own = heir.task.container.named_volumes();
        heir.is_single() && own.any(|own| own.source == volume.name)
    };
    let is_left = |volume: &&Arc<Volume>| {
        let mut users = volume.users.iter();
        !is_found(volume)
            && users.any(|user| *user.service == *old.name && user.usage == Usage::Using)
    };
    let left = Vec::from_iter(store.volumes_of_service(&old.name).filter(is_left));

    let warning = format!(
        "service {} takes the place of {}, and may start without the data in the volume {}",
        heir.name,
        old.name,
        left.first()?.name
    );
    let mark = |volume: &Arc<Volume>| {
        Change::update(Volume {
            is_displaced: true,
            ..Volume::clone(volume)
        })
    };
    Some((warning, left.into_iter().map(mark).collect()))
}
