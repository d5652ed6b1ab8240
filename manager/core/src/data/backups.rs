//! Decides when backups and standby copies are due, where the copies lie, and which backups stay.
//!
//! ## Design notes
//! `manager/src/duty/backups.rs` carries these decisions out on the leader, and notes each result in the store.
//! A run is due until such a note exists, so a change of the leader loses none.

pub mod cover;
pub mod due;
pub(crate) mod findings;
pub(crate) mod records;
pub mod restore_choice;
pub mod retention;
pub mod soundness;
mod standbys;
mod subject;
pub mod turns;

use shoal_proto::error::Failure;
use shoal_proto::object::backup::Target;
use shoal_proto::time::Timestamp;

pub use self::subject::{Data, Subject};
use crate::store::Store;
use crate::store::calendar::Calendar;
use crate::store::change::Change;
use crate::volumes::census;

/// Returns the changes that keep the records, the standby nodes and the copies that a recovery has missed up to
/// date; none if they are.
pub fn review(store: &Store, now: Timestamp) -> Vec<Change> {
    let subjects = Subject::all(store);
    let mut changes = records::review(store, &subjects, now);
    let standbys = standbys::wanted(store, &subjects, now);
    for volume in store.volumes() {
        if let Some(following) = census::follow(store, volume, now) {
            changes.extend(following);
            continue;
        }
        let placed = standbys::placed(store, volume, standbys.get(&volume.id));
        let next = cover::noted(store, placed.as_ref().unwrap_or(volume)).or(placed);
        changes.extend(next.map(Change::update));
    }
    changes
}

/// Fails while the cluster must change no backup.
pub fn check_confirmed(store: &Store) -> Result<(), Failure> {
    if store.is_unconfirmed() {
        return Err(Failure::conflict(
            "this cluster was restored, and changes no backup until `shoal swarm restore --confirm` says that it is \
             no rehearsal",
        ));
    }
    Ok(())
}

pub(crate) fn calendar(cron: &str, target: &Target, setting: &str) -> Result<Calendar, Failure> {
    let zone = target
        .time_zone
        .as_deref()
        .map(|zone| (zone, "--time-zone"));
    Calendar::new((cron, setting), zone)
}
