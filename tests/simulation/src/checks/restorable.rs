//! While no trouble is listed for the vault, the loss of its node and the manual's command bring back the rows up to
//! the stated time, and all volumes are from one moment.

use std::sync::Arc;

use shoal_manager::duty::backups::snapshot;
use shoal_manager_core::data::backups::{restore_choice, soundness};
use shoal_manager_core::report::trouble::{self, Outside, Trouble};
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::points::promotion;
use shoal_proto::id::NodeId;
use shoal_proto::object::Volume;
use shoal_proto::time::Timestamp;

use super::Violation;
use crate::volumes::{Ledger, PROTECTED, Rows};
use crate::workload::duties::{VAULT, vault_volumes};
use crate::world::World;

/// The times up to which the cluster says that the rows come back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stated {
    /// `None` before the first backup.
    pub(crate) backup: Option<Timestamp>,
    /// `None` before the first standby copy.
    pub(crate) standby: Option<(NodeId, Timestamp)>,
}

impl Stated {
    pub(crate) fn of(store: &Store) -> Self {
        let volumes = vault_volumes(store);
        let saved_at = |volume: &Arc<Volume>| soundness::of_volume(store, volume).ok()?;
        let offered = |volume| promotion(store, volume, None).ok();
        let standby = volumes.first().and_then(offered);
        Self {
            backup: volumes.iter().filter_map(saved_at).max(),
            standby: standby.map(|found| (found.node, found.at)),
        }
    }
}

/// Returns the listed troubles of the vault and its volumes.
pub(crate) fn vault_troubles(store: &Store, now: Timestamp) -> Vec<Trouble> {
    let mut all = trouble::find(store, &Outside::default(), now);
    all.retain(|one| one.subject == VAULT || PROTECTED.contains(&one.subject.as_str()));
    all
}

/// Checks the rows that the vault has gone on with.
pub(crate) fn check_recovered(ledger: &Ledger, stated: Timestamp) -> Result<(), Violation> {
    let opened = ledger.promoted.lock().clone();
    let rows = opened.into_iter().map(|(name, one)| (name, one.writes));
    check_rows(ledger, "the recovery", stated, Ok(rows.collect()))
}

/// Checks the rows that the commands would find in the target and on the standby's disk. No trouble is listed.
pub(crate) fn check_restorable(
    world: &World,
    store: &Store,
    now: Timestamp,
) -> Result<(), Violation> {
    let Stated { backup, standby } = Stated::of(store);
    if let Some(at) = backup {
        check_rows(world.ledger(), "a restore", at, saved(world, store, now))?;
    }
    if let Some((node, at)) = standby {
        check_rows(world.ledger(), "a promotion", at, copied(world, node))?;
    }
    Ok(())
}

fn saved(world: &World, store: &Store, now: Timestamp) -> Result<Rows, String> {
    let repository = &world.outside().repository;
    let all = repository.backups.iter();
    let all = Vec::from_iter(all.filter_map(|one| snapshot(&one.saved)));
    let newest = restore_choice::newest(store, all.iter(), &vault_volumes(store), now);
    let rows = repository.read(&newest.ok_or("there is no backup")?.id);
    rows.map_err(|failure| failure.message)
}

/// Returns the most rows that the spare copies of a node have for all volumes.
fn copied(world: &World, node: NodeId) -> Result<Rows, String> {
    let host = world.host_of(node).ok_or("the standby is off")?;
    let volumes = host.containers().volumes();
    if let Some(name) = PROTECTED.iter().find(|one| volumes.visible(one).is_some()) {
        return Err(format!("{} has another volume {name}", host.name()));
    }

    let copies = volumes.copies.lock();
    let spares = || copies.iter().filter(|copy| copy.spare.is_some());
    let has =
        |name: &str, writes| spares().any(|one| one.report.name == name && one.writes == writes);
    let counts = spares().map(|copy| copy.writes);
    let whole = counts.filter(|writes| PROTECTED.iter().all(|name| has(name, *writes)));
    let writes = whole.max().ok_or("the standby has no whole point")?;
    Ok(PROTECTED.map(|name| (name.to_owned(), writes)).into())
}

/// The vault writes to all its volumes in step, so they have equal numbers of rows at each moment.
fn check_rows(
    ledger: &Ledger,
    way: &str,
    stated: Timestamp,
    found: Result<Rows, String>,
) -> Result<(), Violation> {
    let due = ledger.acknowledged_at.lock().get(&stated).copied();
    let is_enough = |rows: &Rows| {
        let counts = PROTECTED.map(|name| rows.get(name).copied());
        due.is_some() && counts[0] >= due && counts.iter().all(|count| *count == counts[0])
    };
    if found.as_ref().is_ok_and(is_enough) {
        return Ok(());
    }

    let text = format!(
        "no trouble is listed, but {way} brings {found:?} for the {due:?} rows of {stated}"
    );
    Err(Violation::new("restorable", text))
}
