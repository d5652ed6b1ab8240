//! Finds the troubles with backups and standby copies.

use std::sync::Arc;

use shoal_proto::backup::{Chore, Protection, Runs};
use shoal_proto::object::{Service, Volume};
use shoal_proto::volume::Storage;

use super::{Kind, Trouble};
use crate::data::backups::Subject;
use crate::store::{Store, no_target};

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
    let record = store.protection("");
    record.map_or_else(Vec::new, |record| of_record(record))
}

pub(super) fn of_service(store: &Store, service: &Service) -> Vec<Trouble> {
    let spec = &service.spec;
    if spec.backup.is_default() || store.is_unconfirmed() || service.pending_delete {
        return Vec::new();
    }

    let record = store.protection(&spec.name);
    let mut all = record.map_or_else(Vec::new, |record| of_record(record));
    let stored = store.service(service.id);
    all.extend(stored.and_then(|stored| of_target(store, stored)));
    // Standbys are chosen together with the beginning of their record.
    let mut parts = record.iter().flat_map(|record| record.parts.values());
    if parts.any(|part| part.runs.contains_key(&Chore::Copy)) {
        all.extend(of_standbys(store, service));
    }
    all
}

fn of_target(store: &Store, service: &Arc<Service>) -> Option<Trouble> {
    const ADD: &str = "shoal backup target add --help";
    let own = &service.spec.name;
    let name = service.spec.backup.target.as_ref()?;
    let Some(target) = store.backup_target(name) else {
        return Some(about(
            own,
            Kind::BackupFailed,
            &no_target(name).message,
            ADD,
        ));
    };

    let subjects = Subject::backups_of(store, service);
    if subjects.is_empty() && store.running_tasks(service.id) > 0 {
        let detail = format!(
            "the backups of {own} save nothing, because its volumes are on shared storage, or read-only in \
             several tasks"
        );
        let cure = "shoal volume ls --cluster";
        return Some(about(own, Kind::BackupFailed, &detail, cure));
    }

    let node = target.location.node()?;
    let subject = subjects.iter().find(|one| one.node() == Some(node))?;
    let node = store.node_name(node);
    let detail = format!("the data of {own} and its backups in {name} are both on {node}");
    let volume = subject.volumes().first();
    let cure = volume.map_or(ADD.to_owned(), |one| {
        format!("shoal volume move {} NODE", one.name)
    });
    Some(about(own, Kind::BackupOnOwnNode, &detail, &cure))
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
        Chore::Backup | Chore::Prune => kind,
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
    };
    let last = match (runs.succeeded_at, chore) {
        (_, Chore::Prune) => String::new(),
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
        Kind::BackupOnOwnNode => "keeps its backups beside its data",
        Kind::Standby => "lacks a fresh standby copy",
        Kind::Unconfirmed => "waits for a confirmation",
        _ => "has a backup that fails",
    };
    Trouble::new(kind, service, format!("{owner} {fact}"), cure)
        .with_detail(detail)
        .with_advice(format!("remove the cause; the next step is `{cure}`"))
}
