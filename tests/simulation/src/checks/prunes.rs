//! A prune keeps the newest good backup of each slot, and of the cluster's state.

use std::collections::BTreeMap;

use shoal_proto::object::backup::order::Saved;

use super::Violation;
use crate::volumes::Rows;

/// A backup in the target, with the facts that no clock and no tag can falsify.
#[derive(Debug)]
pub(crate) struct Backup {
    /// The slot, or `cluster`.
    pub(crate) origin: String,
    /// Whether it has data, and lacks no part.
    pub(crate) is_good: bool,
    /// Empty for the cluster's state, and after a repair has dropped the files.
    pub(crate) rows: Rows,
    pub(crate) saved: Saved,
}

/// `backups` are in the order of their arrival.
pub(crate) fn check_prune(backups: &[Backup], forgotten: &[String]) -> Result<(), Violation> {
    let good = backups.iter().filter(|one| one.is_good);
    let newest = BTreeMap::from_iter(good.map(|one| (&one.origin, &one.saved)));
    match newest.iter().find(|(_, one)| forgotten.contains(&one.id)) {
        Some((origin, saved)) => {
            let text = format!(
                "the newest good backup of {origin}, of {}, is removed",
                saved.time
            );
            Err(Violation::new("prunes", text))
        }
        None => Ok(()),
    }
}
