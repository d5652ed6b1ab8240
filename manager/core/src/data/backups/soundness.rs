//! Answers whether a target holds a sound backup. Restores, lists of volumes and the list of problems all ask here.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::object::backup::check::Damage;
use shoal_proto::object::backup::{Chore, Omission, Runs};
use shoal_proto::object::{Service, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::time::Timestamp;

use super::Subject;
use super::retention::Snapshot;
use super::subject::part_with;
use crate::store::{Store, no_target};
use crate::volumes::Reason;

/// The reason why a restore could fail, or bring less than the last run has saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Doubt<'a> {
    NoTarget(&'a str),
    /// The node with the target's folder is down or removed.
    FolderLost(&'a str, Reason),
    Damaged(&'a str, &'a Damage),
    /// The repository was replaced or repaired, or has lost snapshots.
    Missing(&'a str),
    /// The last backup has left out the volume of this name.
    Emptied(&'a str),
}

impl fmt::Display for Doubt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget(name) => f.write_str(&no_target(name).message),
            Self::FolderLost(name, reason) => {
                write!(
                    f,
                    "the folder of the target {name} is out of reach: {reason}"
                )
            }
            Self::Damaged(name, Damage { at, reason, .. }) => {
                let at = at.whole_seconds();
                write!(f, "the target {name} was found damaged at {at}: {reason}")
            }
            Self::Missing(name) => write!(
                f,
                "the repository of {name} was replaced, repaired or emptied, and has no newer backup yet"
            ),
            Self::Emptied(volume) => write!(
                f,
                "the volume {volume} has become empty, so its last backup with data stays the newest"
            ),
        }
    }
}

/// Fails if the backups in a target cannot be trusted, whatever they hold.
pub fn of_target<'a>(store: &'a Store, name: &'a str) -> Result<(), Doubt<'a>> {
    let target = store.backup_target(name).ok_or(Doubt::NoTarget(name))?;
    let node = target.location.node();
    if let Some(reason) = node.and_then(|node| Reason::of_absence(store, node)) {
        return Err(Doubt::FolderLost(name, reason));
    }

    let damage = store
        .damage(target)
        .filter(|_| !Flaw::IgnoredDamage.is_planted());
    damage.map_or(Ok(()), |damage| Err(Doubt::Damaged(name, damage)))
}

/// Returns whether runs belong to the present repository of the target of this name.
pub(super) fn is_in(store: &Store, runs: &Runs, name: &str) -> bool {
    match store.backup_target(name) {
        Some(target) if !runs.repository_id.is_empty() => {
            runs.repository_id == target.repository_id
        }
        _ => runs.target == name,
    }
}

/// Returns the runs that have saved a slot, or the cluster's state, to a target; `None` before the first backup.
pub fn of_part<'a>(
    store: &'a Store,
    service: &str,
    part: &str,
    target: &'a str,
) -> Result<Option<&'a Runs>, Doubt<'a>> {
    of_target(store, target)?;
    match store.runs(service, part, Chore::Backup) {
        Some(runs) if runs.is_missing => Err(Doubt::Missing(target)),
        Some(runs) if runs.succeeded_at.is_none() => Ok(None),
        Some(runs) if !is_in(store, runs, target) => Err(Doubt::Missing(target)),
        runs => Ok(runs),
    }
}

/// Returns the time up to which a restore brings the data of a volume, or a dump of it, back. It is `None` before the
/// first backup of its present data, and without a target.
pub fn of_volume<'a>(store: &'a Store, volume: &'a Volume) -> Result<Option<Timestamp>, Doubt<'a>> {
    let of_user = |(service, user): (&'a Arc<Service>, &VolumeUser)| {
        let part = part_with(user.slot, volume);
        let runs = of_part(
            store,
            &service.spec.name,
            &part,
            store.target_for(service, volume)?,
        );
        Some(runs.and_then(|runs| runs.map_or(Ok(None), |runs| saved_at(runs, volume))))
    };
    let answers = store.slots_of_volume(volume).filter_map(of_user);
    let best = answers.max_by_key(|answer| (answer.clone().ok().flatten(), answer.is_err()));
    best.unwrap_or(Ok(None))
}

/// Returns the volumes without a backup, each with one of its services. Without a target, the cluster has none.
pub fn omissions(store: &Store) -> impl Iterator<Item = (&Arc<Volume>, &Arc<Service>, Omission)> {
    let has_targets = store.backup_targets().next().is_some();
    let volumes = store.volumes().filter(move |_| has_targets);
    volumes.filter_map(|volume| {
        let slots = store.slots_of_volume(volume);
        let users = slots.filter(|(_, user)| user.usage == Usage::Using);
        let users = Vec::from_iter(users.map(|(service, _)| service));
        if let Some(service) = users
            .iter()
            .find(|one| store.target_for(one, volume).is_some())
        {
            return (of_volume(store, volume) == Ok(None)).then_some((
                volume,
                *service,
                Omission::NotYet,
            ));
        }

        let is_settled = |one: &&Arc<Service>| {
            let has_target = store.target_of(&one.spec).is_some();
            store.declines_backups(&one.spec)
                || has_target
                    && (volume.kind == VolumeKind::Bind || one.spec.backup.command.is_some())
        };
        let service = *users.first().filter(|_| !users.iter().any(is_settled))?;
        let omission = match store.target_of(&service.spec) {
            _ if !volume.fits_shadow() => Omission::NoShadow,
            None => Omission::NoTarget,
            Some(_) => Omission::NoRoom,
        };
        Some((volume, service, omission))
    })
}

fn saved_at<'a>(runs: &Runs, volume: &'a Volume) -> Result<Option<Timestamp>, Doubt<'a>> {
    let contents = &runs.contents;
    if contents.emptied.contains(&volume.name) {
        return Err(Doubt::Emptied(&volume.name));
    }

    // A slot may have got the volume after its last backup. Release 0.4 has not noted the volumes.
    let is_saved = contents.epochs.is_empty() || contents.epochs.contains_key(&volume.id);
    Ok(runs
        .succeeded_at
        .filter(|_| is_saved && !contents.is_replaced(volume)))
}

/// Returns whether the listed snapshots of a target lack the last backup of a slot, or of the cluster's state.
pub fn lacks_backups(store: &Store, name: &str, listed: &[Snapshot]) -> bool {
    let mut newest = BTreeMap::new();
    for one in listed.iter().filter(|one| !one.is_repaired) {
        let at = newest.entry((&*one.service, &*one.part)).or_insert(one.at);
        *at = one.at.max(*at);
    }

    let lacks = |subject: &Subject| {
        let saved_at = subject.runs(store).and_then(|runs| runs.succeeded_at);
        let listed_at = newest.get(&(subject.service_name(), &*subject.part));
        listed_at.map(|at| at.whole_seconds()) < saved_at.map(Timestamp::whole_seconds)
    };
    let mut all = Subject::all(store).into_iter();
    all.any(|one| one.chore == Chore::Backup && one.target == name && lacks(&one))
}
