//! Finds the troubles with backups and standby copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::backup::{Chore, Protection, Runs};
use shoal_proto::object::{Service, Volume};
use shoal_proto::spec::Cover;
use shoal_proto::volume::Storage;

use super::{Kind, Trouble};
use crate::data::backups::soundness::{self, Doubt};
use crate::data::backups::{Subject, cover};
use crate::store::Store;
use crate::volumes::points::{Promotion, promotion};

const ADD: &str = "shoal backup target add --help";

pub fn all(store: &Store) -> Vec<Trouble> {
    let mut all = of_cluster(store);
    all.extend(store.services().flat_map(|one| of_service(store, one)));
    all
}

pub(crate) fn of_cluster(store: &Store) -> Vec<Trouble> {
    if store.is_unconfirmed() {
        let detail = "the cluster was restored, and runs no jobs and no backups, because this may be a rehearsal";
        let cure = "shoal swarm restore --confirm";
        return vec![about("", Kind::Unconfirmed, detail, cure)];
    }
    let mut all = Vec::new();
    for (name, _) in store
        .backup_targets()
        .filter(|(_, one)| one.node_key.is_some())
    {
        let doubt = soundness::of_part(store, "", name, name).err();
        all.extend(doubt.map(|doubt| of_doubt("", &doubt)));
    }
    let record = store.protection("");
    all.extend(record.into_iter().flat_map(|one| of_record(one)));
    all
}

pub(super) fn of_service(store: &Store, service: &Service) -> Vec<Trouble> {
    let spec = &service.spec;
    let stored = store.service(service.id);
    let Some(service) = stored.filter(|one| !store.is_unconfirmed() && !one.pending_delete) else {
        return Vec::new();
    };
    let ended = cover::ended(store, service);
    let mut all = Vec::from_iter(ended.map(|(volume, lost)| of_cover(&spec.name, volume, lost)));
    if store.cover_of(spec) == Cover::default() {
        return all;
    }

    let record = store.protection(&spec.name);
    all.extend(record.into_iter().flat_map(|one| of_record(one)));
    all.extend(record.into_iter().flat_map(|one| of_anonymous(one)));
    all.extend(record.and_then(|one| of_pipe(one)));
    let binds = cover::unsaved_binds(store, service).into_iter();
    all.extend(binds.map(|path| of_bind(&spec.name, path)));
    all.extend(of_target(store, service));
    // Standbys are chosen together with the beginning of their record.
    let parts = record.iter().flat_map(|record| record.parts.values());
    let copies = Vec::from_iter(parts.filter_map(|part| part.runs.get(&Chore::Copy)));
    if !copies.is_empty() {
        let has_copied = copies.iter().any(|runs| runs.succeeded_at.is_some());
        let unusable = || of_promotion(store, service).filter(|_| has_copied);
        all.extend(of_standbys(store, service).or_else(unusable));
    }
    all
}

/// Returns the details of all troubles that `backup accept` would end.
pub fn acceptable(store: &Store, id: ServiceId) -> BTreeSet<String> {
    let Some(service) = store.service(id) else {
        return BTreeSet::new();
    };
    let volumes = store.volumes_of_service(&service.spec.name);
    let lost = volumes.filter_map(|volume| super::data::lost(store, volume));
    let all = of_service(store, service).into_iter().chain(lost);
    let is_acceptable = |one: &Trouble| {
        matches!(
            one.kind,
            Kind::ProtectionEnded | Kind::BackupGap | Kind::WritesLost
        )
    };
    all.filter(is_acceptable).map(|one| one.detail).collect()
}

fn of_cover(name: &str, volume: &Volume, lost: &str) -> Trouble {
    let detail = format!("the volume {} no longer gets {lost}", volume.name);
    let trouble = about(name, Kind::ProtectionEnded, &detail, &why(name));
    trouble.with_advice(format!(
        "turn them on again with --backup or --volume-copies of `shoal service update`, or confirm their end with \
         `shoal backup accept {name}`"
    ))
}

fn of_anonymous(record: &Protection) -> Vec<Trouble> {
    let all = record.parts.values().flat_map(|part| part.runs.values());
    let paths = BTreeSet::from_iter(all.flat_map(|runs| runs.contents.anonymous.iter().cloned()));
    let name = &record.service;
    let trouble = |path| {
        let detail = format!("the data at {path:?} is in an anonymous volume, which is not saved");
        about(name, Kind::BackupGap, &detail, &why(name)).with_advice(format!(
            "copy the data into a named volume and mount that at this path, or leave it out with \
             `shoal backup accept {name}`"
        ))
    };
    paths
        .difference(&record.accepted_paths)
        .map(trouble)
        .collect()
}

fn of_bind(name: &str, path: &str) -> Trouble {
    let detail = format!("the bound path {path:?} is not saved");
    let cure = format!("shoal service update --backup-binds {name}");
    about(name, Kind::BackupGap, &detail, &cure).with_advice(format!(
        "save it with `{cure}`, or leave it out with `shoal backup accept {name}`"
    ))
}

fn of_pipe(record: &Protection) -> Option<Trouble> {
    let mut all = record.parts.values().flat_map(|part| part.runs.values());
    all.find(|runs| runs.contents.has_blind_pipe)?;
    let name = &record.service;
    let detail = "the backup command has a pipe in a shell that lacks pipefail, so a failed dump counts as good";
    Some(about(name, Kind::BackupGap, detail, &why(name)).with_advice(format!(
        "drop the pipe from --backup-command, because restic compresses, or write it as `bash -o pipefail -c '…'`; \
         then run `shoal backup run {name}`"
    )))
}

fn why(service: &str) -> String {
    format!("shoal service why {service}")
}

/// `service` is empty for the cluster itself.
fn of_doubt(service: &str, doubt: &Doubt<'_>) -> Trouble {
    let (kind, cure) = match doubt {
        Doubt::NoTarget(_) => (Kind::BackupFailed, ADD.to_owned()),
        Doubt::FolderLost(..) => (Kind::BackupMissing, "shoal backup target ls".to_owned()),
        Doubt::Missing(name) => (
            Kind::BackupMissing,
            format!("shoal backup run --target {name}"),
        ),
        Doubt::Damaged(name, _) => (Kind::BackupDamaged, format!("shoal backup repair {name}")),
        Doubt::Emptied(_) => (Kind::BackupGap, why(service)),
    };
    let trouble = about(service, kind, &doubt.to_string(), &cure);
    match doubt {
        Doubt::Emptied(volume) => trouble.with_advice(format!(
            "bring the data back with `shoal backup restore {volume}`, or save the empty volume after \
             `shoal backup accept {service}`"
        )),
        _ => trouble,
    }
}

fn of_target(store: &Store, service: &Arc<Service>) -> Option<Trouble> {
    let own = &service.spec.name;
    let name = store.target_of(&service.spec)?;
    let subjects = Subject::backups_of(store, service);
    if subjects.is_empty() && service.spec.backup.target.is_none() {
        return None;
    }

    let of_subject = |subject: &Subject| {
        let part = soundness::of_part(store, own, &subject.part, name).err();
        let mut volumes = subject.volumes().iter();
        let doubt = part.or_else(|| volumes.find_map(|one| soundness::of_volume(store, one).err()));
        doubt.map(|doubt| of_doubt(own, &doubt))
    };
    let doubt = soundness::of_target(store, name).err();
    let trouble = doubt.map(|doubt| of_doubt(own, &doubt));
    if let Some(trouble) = trouble.or_else(|| subjects.iter().find_map(of_subject)) {
        return Some(trouble);
    }

    if subjects.is_empty() && store.running_tasks(service.id) > 0 {
        let detail = format!(
            "the backups of {own} save nothing, because it has no volume with data, or only on shared storage, or \
             read-only in several tasks"
        );
        let cure = "shoal volume ls --cluster";
        return Some(about(own, Kind::BackupFailed, &detail, cure));
    }

    let node = store.backup_target(name)?.location.node()?;
    let subject = subjects.iter().find(|one| one.node() == Some(node))?;
    let node = store.node_name(node);
    let detail = format!("the data of {own} and its backups in {name} are both on {node}");
    let volume = subject.volumes().first().filter(|one| one.can_be_saved());
    let cure = volume.map_or(ADD.to_owned(), |one| {
        format!("shoal volume move {} NODE", one.name)
    });
    Some(about(own, Kind::BackupOnOwnNode, &detail, &cure))
}

/// Finds a volume for which `volume promote` would fail now.
fn of_promotion(store: &Store, service: &Service) -> Option<Trouble> {
    let name = &service.spec.name;
    let mut usable = BTreeSet::new();
    for volume in store.volumes_of_service(name) {
        if volume.standbys.is_empty()
            || store.slots_of_volume(volume).next().is_none()
            || !store.has_current_copy(volume)
            || usable.contains(&volume.id)
        {
            continue;
        }

        match promotion(store, volume, None).and_then(Promotion::if_current) {
            Ok(found) => usable.extend(found.group.iter().map(|one| one.id)),
            Err(reason) => {
                let detail = format!(
                    "a promotion of the volume {} would fail: {reason}",
                    volume.name
                );
                return Some(about(
                    name,
                    Kind::Standby,
                    &detail,
                    "shoal volume ls --cluster",
                ));
            }
        }
    }
    None
}

fn of_standbys(store: &Store, service: &Service) -> Option<Trouble> {
    let spec = &service.spec;
    let wanted = usize::from(spec.backup.copies);
    let lacks = |volume: &&Arc<Volume>| {
        volume.standbys.len() < wanted
            && store.has_current_copy(volume)
            && store.tasks_of_volume(volume).next().is_some()
            && volume.storage != Storage::Shared
    };
    let volume = store.volumes_of_service(&spec.name).find(lacks)?;
    let detail = format!(
        "the volume {} has {} of {wanted} standby copies: a standby needs another active node that matches \
         the constraints and has no volume of this name, and a volume without a plugin or options",
        volume.name,
        volume.standbys.len()
    );
    Some(about(&spec.name, Kind::Standby, &detail, "shoal node ls"))
}

fn of_record(record: &Protection) -> Vec<Trouble> {
    let parts = record.parts.iter();
    let all = parts.flat_map(|(key, part)| part.runs.iter().map(move |runs| (key, runs)));
    all.filter_map(|(key, (chore, runs))| of_runs(&record.service, key, *chore, runs))
        .collect()
}

fn of_runs(service: &str, part: &str, chore: Chore, runs: &Runs) -> Option<Trouble> {
    let (kind, fact) = match &runs.failure {
        Some(failure) => (
            Kind::BackupFailed,
            format!("has failed: {}", failure.reason),
        ),
        None if runs.is_late => (Kind::BackupLate, "is late".to_owned()),
        None => return None,
    };
    let kind = match chore {
        Chore::Copy => Kind::Standby,
        Chore::Backup | Chore::Prune | Chore::Check => kind,
    };

    let target = &runs.target;
    let (work, cure) = match (chore, service) {
        (Chore::Backup, "") => (
            format!("the backup of the cluster's state to {target}"),
            format!("shoal backup run --target {target}"),
        ),
        (Chore::Backup, _) => (
            format!("the backup of {service}.{part} to {target}"),
            format!("shoal backup run {service}"),
        ),
        (Chore::Copy, _) => (
            format!("the standby copy of {service}.{part}"),
            "shoal volume ls --cluster".to_owned(),
        ),
        (Chore::Prune, _) => (
            format!("the removal of old backups from {target}"),
            format!("shoal backup prune {target}"),
        ),
        (Chore::Check, _) => (
            format!("the check of {target}"),
            format!("shoal backup check {target}"),
        ),
    };
    let last = match (runs.succeeded_at, chore) {
        (_, Chore::Prune | Chore::Check) => String::new(),
        _ if runs.is_missing => format!(
            " (if the repository is gone, run `shoal backup target rm --force {target}`, and add the target again)"
        ),
        (Some(at), _) => format!(" (the last good one is of {})", at.whole_seconds()),
        (None, _) => " (there is no good one yet)".to_owned(),
    };
    Some(about(service, kind, &format!("{work} {fact}{last}"), &cure))
}

/// `service` is empty for the cluster itself.
fn about(service: &str, kind: Kind, detail: &str, cure: &str) -> Trouble {
    let owner = match service {
        "" => "the cluster",
        service => service,
    };
    let fact = match kind {
        Kind::BackupLate => "has a backup that is late",
        Kind::BackupDamaged => "has its backups in a damaged target",
        Kind::BackupMissing => "lacks a backup that could be restored",
        Kind::BackupGap => "has data that its backups leave out",
        Kind::ProtectionEnded => "has lost its backups or standby copies",
        Kind::BackupOnOwnNode => "keeps its backups beside its data",
        Kind::Standby => "lacks a fresh standby copy",
        Kind::Unconfirmed => "waits for a confirmation",
        _ => "has a backup that fails",
    };
    Trouble::new(kind, service, format!("{owner} {fact}"), cure)
        .with_detail(detail)
        .with_advice(format!("remove the cause; the next step is `{cure}`"))
}
