//! Requests about backups and standby copies.

use shoal_proto::error::Failure;
use shoal_proto::object::Cluster;
use shoal_proto::object::backup::{
    BackupRequest, DefaultTarget, Hidden, Location, PasswordStep, Target,
};
use shoal_proto::spec::BackupSpec;
use shoal_proto::time::Timestamp;

use super::{name_conflict, service};
use crate::data::backups::{self, cover, findings, records};
use crate::services::validate;
use crate::store::change::Change;
use crate::store::{Store, no_target};
use crate::volumes::points;

pub(super) fn plan(
    store: &Store,
    request: &BackupRequest,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    match request {
        BackupRequest::PutTarget { name, target } => put_target(store, name, target),
        BackupRequest::RemoveTarget(name) => remove_target(store, name),
        BackupRequest::SetDefault(chosen) => set_default(store, chosen.as_ref()),
        BackupRequest::RelocateTarget { name, location } => Ok(change_cluster(store, |cluster| {
            if let Some(target) = cluster.backup_targets.get_mut(name) {
                target.location = location.clone();
            }
        })),
        BackupRequest::Password {
            name,
            password,
            step,
        } => note_password(store, name, password, *step),
        BackupRequest::Promote { id, node, at } => points::promote(store, *id, *node, *at, now),
        BackupRequest::Switch { volumes, node, at } => {
            points::restore(store, volumes, *node, *at, now)
        }
        BackupRequest::Note(note) => Ok(Vec::from_iter(records::note(store, note, now))),
        BackupRequest::Finding {
            repository_id,
            finding,
        } => Ok(findings::plan(store, repository_id, finding, now)),
        BackupRequest::Accept { service, only } => {
            Ok(cover::accept(store, service::find(store, *service)?, *only))
        }
        BackupRequest::Review => Ok(backups::review(store, now)),
        BackupRequest::Confirm if !store.is_unconfirmed() => Ok(Vec::new()),
        BackupRequest::Confirm => Ok(change_cluster(store, |cluster| {
            if let Some(recovery) = &mut cluster.recovery {
                recovery.is_unconfirmed = false;
            }
        })),
    }
}

fn change_cluster(store: &Store, change: impl FnOnce(&mut Cluster)) -> Vec<Change> {
    let changed = store.cluster().map(|cluster| {
        let mut next = Cluster::clone(cluster);
        change(&mut next);
        Change::update(next)
    });
    Vec::from_iter(changed)
}

fn put_target(store: &Store, name: &str, target: &Target) -> Result<Vec<Change>, Failure> {
    backups::check_confirmed(store)?;
    validate::dns_name(name)?;
    if name == BackupSpec::NO_TARGET {
        return Err(Failure::invalid(
            "`--backup none` means no target: choose another name",
        ));
    }
    backups::calendar(&target.schedule, target, "--schedule")?.check_comes("--schedule")?;
    if store.backup_target(name).is_some() {
        return Err(name_conflict("backup target", name));
    }

    // The retentions of two targets would remove each other's backups.
    let place = |location: &Location| (location.to_string(), location.node());
    let mut others = store.backup_targets().filter(|(other, _)| *other != name);
    if let Some((other, _)) =
        others.find(|(_, one)| place(&one.location) == place(&target.location))
    {
        return Err(Failure::conflict(format!(
            "the backup target {other} already uses {}",
            target.location
        )));
    }

    Ok(change_cluster(store, |cluster| {
        cluster
            .backup_targets
            .insert(name.to_owned(), target.clone());
    }))
}

fn set_default(store: &Store, chosen: Option<&DefaultTarget>) -> Result<Vec<Change>, Failure> {
    let mut changes = change_cluster(store, |cluster| cluster.default_target = chosen.cloned());
    match chosen {
        Some(DefaultTarget { name, .. }) if store.backup_target(name).is_none() => {
            return Err(no_target(name));
        }
        Some(_) => {}
        None => changes.extend(cover::without_default(store)),
    }
    Ok(changes)
}

/// A former password stays in the store until its key is gone, so any manager can finish a change.
fn note_password(
    store: &Store,
    name: &str,
    password: &Hidden,
    step: PasswordStep,
) -> Result<Vec<Change>, Failure> {
    let stored = store.backup_target(name);
    let mut target = stored.ok_or_else(|| no_target(name))?.clone();
    if target.password == *password {
        return Ok(Vec::new());
    }

    target.former_passwords.retain(|former| former != password);
    if step == PasswordStep::Added {
        let former = std::mem::replace(&mut target.password, password.clone());
        target.former_passwords.push(former);
    }
    Ok(change_cluster(store, |cluster| {
        cluster.backup_targets.insert(name.to_owned(), target);
    }))
}

/// Services may keep the name, so that a target can get new keys or another place. Their backups fail meanwhile.
fn remove_target(store: &Store, name: &str) -> Result<Vec<Change>, Failure> {
    if store.backup_targets().all(|(known, _)| known != name) {
        return Err(no_target(name));
    }
    let mut changes = findings::release(store, name);
    changes.extend(change_cluster(store, |cluster| {
        cluster.backup_targets.remove(name);
    }));
    Ok(changes)
}
