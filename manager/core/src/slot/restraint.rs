//! Decides whether a node that boots without a manager may start a task.
//!
//! ## Design notes
//! The node cannot ask at that moment, so it gets the answer with the task. No store has it: it follows from the
//! [`Terms`] of the service and from [`of_volume`], so the hub has to watch only these two for changes.

use shoal_proto::flaw::Flaw;
use shoal_proto::object::alone::{Obstacle, Restraint};
use shoal_proto::object::{Task, Volume};
use shoal_proto::spec::{ServiceMode, ServiceSpec, VolumeAffinity};
use shoal_proto::volume::Origin;

use crate::store::Store;

/// The parts of a service's spec on which restraints depend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    is_job: bool,
    has_opted_out: bool,
    has_standbys: bool,
    /// Whether a single replica may start on another node while its own one is away.
    is_loose: bool,
}

impl Terms {
    pub(crate) fn of(store: &Store, spec: &ServiceSpec) -> Self {
        let is_one = matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 });
        Self {
            is_job: spec.mode.is_job(),
            has_opted_out: spec.needs_manager_to_boot,
            has_standbys: spec.backup.copies > 0,
            is_loose: is_one && store.chosen_affinity(spec) < VolumeAffinity::Follow,
        }
    }
}

/// Returns `None` if the managers let the task's node boot it alone.
pub(crate) fn restraint(store: &Store, task: &Task) -> Option<Restraint> {
    let spec = &store.service(task.service_id)?.spec;
    if spec.mode.is_job() {
        Some(Restraint::Job)
    } else if spec.needs_manager_to_boot {
        Some(Restraint::Setting)
    } else {
        let ignored = Flaw::BootsBesideStandby
            .is_planted()
            .then_some(Obstacle::StandbyCopy);
        let found = of_volumes(store, task).filter(|found| Some(*found) != ignored);
        found.map(|_| Restraint::Volume)
    }
}

/// Returns the reason why the cluster could start another writer of a task's data.
pub(crate) fn of_volumes(store: &Store, task: &Task) -> Option<Obstacle> {
    task.spec.container.local_volumes().next()?;
    let node = task.node_id?;
    let terms = Terms::of(store, &store.service(task.service_id)?.spec);
    if terms.has_standbys {
        return Some(Obstacle::StandbyCopy);
    }
    if terms.is_loose {
        return Some(Obstacle::LooseVolume);
    }

    let mut names = store.volume_names(task, node).into_iter();
    names.find_map(|(name, mount)| match store.volume_at(&name, node) {
        Some(volume) => of_volume(store, volume),
        // The store knows each volume that a placed task writes, so this one is on another node by now.
        None => (!mount.read_only).then_some(Obstacle::MovingVolume),
    })
}

/// Returns the reason why another copy of a volume could be opened.
pub(crate) fn of_volume(store: &Store, volume: &Volume) -> Option<Obstacle> {
    let mut users = store.slots_of_volume(volume);
    if volume.spare_copies().next().is_some() || users.any(|(user, _)| user.spec.backup.copies > 0)
    {
        return Some(Obstacle::StandbyCopy);
    }

    let is_replaced = matches!(volume.origin, Origin::Point { .. }) || volume.awaits_restore;
    (is_replaced || volume.moving.is_some()).then_some(Obstacle::MovingVolume)
}
