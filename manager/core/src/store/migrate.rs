//! Opens the data of all earlier levels. No planner sees a store below
//! [`OLDEST_LEVEL`](shoal_proto::level::OLDEST_LEVEL).
//!
//! ## Design notes
//! A log has to give the store that it gave its writer. So `apply` follows the rules of the level at which an entry
//! was written, and the leader then [`raise`]s the level in one entry.

pub(super) mod first_release;
pub(super) mod former_homes;
mod guards;
pub(super) mod homes;
mod inert;
mod raise;
#[cfg(test)]
mod tests;
mod volumes;

use shoal_proto::time::Timestamp;

pub use self::raise::raise;
use super::Store;

/// The level from which `apply` follows each rule.
pub(super) mod since {
    pub(crate) const DRAINS: u32 = 3;
    pub(crate) const HOMES: u32 = 3;
    pub(crate) const STOP_DELAYS: u32 = 4;
    pub(crate) const VOLUMES: u32 = 4;
    pub(crate) const DISPLACED_VOLUMES: u32 = 5;
    pub(crate) const GUARDED_PAYLOADS: u32 = 5;
    pub(crate) const RETENTION_FLOORS: u32 = 5;
    pub(crate) const NEW_IMAGES: u32 = 6;
}

impl Store {
    /// Derives the state that a risen level adds.
    pub(super) fn migrate(&mut self, now: Timestamp, former_level: u32) {
        let risen = former_level + 1..=self.level();
        if risen.contains(&since::HOMES) {
            self.find_homes();
        }
        if risen.contains(&since::VOLUMES) {
            self.migrate_homes(now);
        }
    }
}
