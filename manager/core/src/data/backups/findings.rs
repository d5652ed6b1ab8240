//! Stores what checks, restores and repairs have learned about a repository.

use shoal_proto::object::Cluster;
use shoal_proto::object::backup::check::{Damage, Extent, Finding};
use shoal_proto::object::backup::{Chore, Protection, Runs};
use shoal_proto::time::Timestamp;

use super::records::{self, shortened};
use crate::store::Store;
use crate::store::change::Change;

/// Number of trial restores that the record of a service keeps.
const TRIALS: usize = 32;
/// Stands for the repository of a target that was removed before any run had opened it.
const UNKNOWN: &str = "unknown";

pub(crate) fn plan(store: &Store, id: &str, finding: &Finding, now: Timestamp) -> Vec<Change> {
    match finding {
        Finding::Opened { target, node_key } => opened(store, id, target, node_key.as_ref()),
        Finding::Passed(extent) => passed(store, id, *extent, now),
        Finding::Damaged { extent, reason } => {
            let mut record = records::of(store, "");
            let known = record.inspections.entry(id.to_owned()).or_default();
            let earlier = known.damage.take();
            known.damage = Some(Damage {
                at: earlier.as_ref().map_or(now, |damage| damage.at),
                reason: shortened(reason),
                extent: earlier.map_or(*extent, |damage| damage.extent.with(*extent)),
            });
            Vec::from_iter(records::change(store, record))
        }
        Finding::Lacking => change_backups(store, all(store), |runs| doubt(store, runs, id)),
        Finding::Tried { service, snapshot } => {
            let mut record = records::of(store, service);
            if record.trials.len() >= TRIALS {
                let oldest = record.trials.values().min().copied();
                record.trials.retain(|_, at| Some(*at) != oldest);
            }
            record.trials.insert(snapshot.clone(), now);
            Vec::from_iter(records::change(store, record))
        }
    }
}

/// Any repair, also one by hand, may have cut the last backups. So the end of a damage asks for new ones.
fn passed(store: &Store, id: &str, extent: Extent, now: Timestamp) -> Vec<Change> {
    let mut record = records::of(store, "");
    let known = record.inspections.entry(id.to_owned()).or_default();
    known.passed_at = Some(now);
    if let Extent::Part(number) = extent {
        known.last_part = number;
    }
    let has_healed = known
        .damage
        .take_if(|damage| extent.covers(damage.extent))
        .is_some();

    let services = all(store).filter(|other| !other.service.is_empty());
    change_backups(store, services.chain([record]), |runs| {
        if has_healed {
            doubt(store, runs, id);
        }
    })
}

/// Asks for a new backup if the last one is in this repository.
fn doubt(store: &Store, runs: &mut Runs, id: &str) {
    let target = store.backup_target(&runs.target);
    let present = target.filter(|_| runs.repository_id.is_empty());
    let own = present.map_or(&runs.repository_id, |target| &target.repository_id);
    runs.is_missing |= own == id && runs.succeeded_at.is_some();
}

fn opened(store: &Store, id: &str, name: &str, node_key: Option<&String>) -> Vec<Change> {
    let target = store.backup_target(name);
    let target = target.filter(|one| one.node_key.as_ref() == node_key && one.repository_id != id);
    let (Some(cluster), Some(target)) = (store.cluster(), target) else {
        return Vec::new();
    };

    let mut changes = match target.repository_id.as_str() {
        "" => Vec::new(),
        _ => release(store, name),
    };
    let mut next = Cluster::clone(cluster);
    if let Some(target) = next.backup_targets.get_mut(name) {
        id.clone_into(&mut target.repository_id);
    }
    changes.push(Change::update(next));
    changes
}

/// Ties the runs of release 0.4 to the present repository of a target, before the name gets another one.
pub(crate) fn release(store: &Store, name: &str) -> Vec<Change> {
    let Some(target) = store.backup_target(name) else {
        return Vec::new();
    };
    let id = Some(target.repository_id.as_str()).filter(|id| !id.is_empty());
    change_backups(store, all(store), |runs| {
        if runs.target == name && runs.repository_id.is_empty() {
            id.unwrap_or(UNKNOWN).clone_into(&mut runs.repository_id);
        }
    })
}

fn all(store: &Store) -> impl Iterator<Item = Protection> {
    store.protections().map(|record| Protection::clone(record))
}

fn change_backups(
    store: &Store,
    records: impl Iterator<Item = Protection>,
    change: impl Fn(&mut Runs),
) -> Vec<Change> {
    let changed = records.filter_map(|mut record| {
        let parts = record.parts.values_mut();
        parts
            .filter_map(|part| part.runs.get_mut(&Chore::Backup))
            .for_each(&change);
        records::change(store, record)
    });
    changed.collect()
}
