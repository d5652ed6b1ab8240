//! The level of the cluster, and everything that the previous release does not know.
//!
//! ## Design notes
//! Its managers would drop a new field, and their stores would differ from the others. So [`restrict`] removes the
//! fields of every [`Feature`] from every entry until the level has risen. [`requests`] and [`specs`] refuse what the
//! level lacks, so that no handler has to ask.

mod fields;
pub mod requests;
pub mod specs;

use std::sync::Arc;

use shoal_proto::level::{FIRST_LEVEL, Feature, LEVEL, OLDEST_LEVEL, TooOld};
use shoal_proto::object::stack::Stack;
use shoal_proto::spec::ServiceSpec;

pub use self::fields::Restrict;
use super::Store;
use crate::store::change::{Change, Object};

impl Store {
    /// The level of the cluster. Nobody writes anything that an older level does not know.
    pub fn level(&self) -> u32 {
        let level = self.cluster().map_or(0, |cluster| cluster.level);
        level.max(FIRST_LEVEL)
    }

    /// Returns whether all managers of the cluster support a feature.
    pub fn allows(&self, feature: Feature) -> bool {
        feature.is_in(self.level())
    }

    /// Fails if this release can only raise the level of the cluster.
    pub fn check_level(&self) -> Result<(), TooOld> {
        match self.level() {
            level if level >= OLDEST_LEVEL || self.cluster().is_none() => Ok(()),
            level if self.holds_level() => Err(TooOld::Held(level)),
            level => Err(TooOld::Cluster(level)),
        }
    }

    /// Returns whether the user keeps the level from rising.
    pub fn holds_level(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.spec.holds_level())
    }
}

/// Returns the level of the cluster after an entry.
pub fn level_after(store: &Store, changes: &[Change]) -> u32 {
    let named = changes.iter().filter_map(|change| match change {
        Change::Put {
            object: Object::Cluster(cluster),
            ..
        } => Some(cluster.level),
        _ => None,
    });
    named.fold(store.level(), u32::max)
}

/// Removes the fields that the level of the cluster does not have from the changes of an entry. The entry
/// that raises the level keeps them.
pub fn restrict(store: &Store, changes: &mut [Change]) {
    let level = level_after(store, changes);
    if level < LEVEL {
        changes.iter_mut().for_each(|change| change.restrict(level));
    }
}

/// Returns the specs of the services in all revisions.
pub(super) fn specs_of(stack: &mut Stack) -> impl Iterator<Item = &mut ServiceSpec> {
    let revisions = stack.history.iter_mut().chain([&mut stack.revision]);
    revisions
        .map(|revision| Arc::make_mut(&mut revision.spec))
        .flat_map(|file| file.services.values_mut().chain(file.orphans.values_mut()))
        .map(|service| &mut service.spec)
}

#[cfg(test)]
mod bytes;
