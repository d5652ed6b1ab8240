//! The troubles with backups and standby copies. The health, the diagnosis, the doctor and the metrics share them.

use std::sync::Arc;

use shoal_proto::backup::{Chore, Protection, Runs};
use shoal_proto::object::{Node, Service, Volume};
use shoal_proto::task_state::TaskState;
use shoal_proto::volume::Storage;

use super::{Condition, Health};
use crate::data::backups::Subject;
use crate::store::Store;
use crate::store::no_target;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupFault {
    Failed,
    Late,
    /// The loss of the volume's node would lose its backups, too.
    OnOwnNode,
    /// Standby copies have failed, are late, or lack nodes.
    Standby,
    Unconfirmed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupTrouble {
    /// Empty for the cluster itself.
    pub service: String,
    pub fault: BackupFault,
    pub message: String,
    /// The next step.
    pub command: String,
}

impl BackupTrouble {
    pub fn all(store: &Store) -> Vec<Self> {
        let mut all = Self::of_cluster(store);
        for service in store.services() {
            all.extend(Self::of_service(store, service));
        }
        all
    }

    /// Lists have no row for the cluster, so each manager shows its troubles.
    pub(super) fn of_node(store: &Store, node: &Node) -> Option<Self> {
        node.manager.as_ref()?;
        Self::of_cluster(store).into_iter().next()
    }

    fn of_cluster(store: &Store) -> Vec<Self> {
        if store.is_unconfirmed() {
            return vec![Self {
                service: String::new(),
                fault: BackupFault::Unconfirmed,
                message: "the cluster was restored, and runs no jobs and no backups, because this may be a rehearsal"
                    .to_owned(),
                command: "shoal swarm restore --confirm".to_owned(),
            }];
        }
        let record = store.protection("");
        record.map_or_else(Vec::new, |record| Self::of_record(record))
    }

    pub(crate) fn of_service(store: &Store, service: &Service) -> Vec<Self> {
        let spec = &service.spec;
        if spec.backup.is_default() || store.is_unconfirmed() || service.pending_delete {
            return Vec::new();
        }

        let record = store.protection(&spec.name);
        let mut all = record.map_or_else(Vec::new, |record| Self::of_record(record));
        all.extend(
            store
                .service(service.id)
                .and_then(|stored| Self::of_target(store, stored)),
        );
        // Standbys are chosen together with the beginning of their record.
        let mut parts = record.iter().flat_map(|record| record.parts.values());
        if parts.any(|part| part.runs.contains_key(&Chore::Copy)) {
            all.extend(Self::of_standbys(store, service));
        }
        all
    }

    fn of_target(store: &Store, service: &Arc<Service>) -> Option<Self> {
        const ADD: &str = "shoal backup target add --help";
        let own = &service.spec.name;
        let name = service.spec.backup.target.as_ref()?;
        let trouble = |fault, message, command: &str| Self {
            service: own.clone(),
            fault,
            message,
            command: command.to_owned(),
        };
        let Some(target) = store.backup_target(name) else {
            return Some(trouble(BackupFault::Failed, no_target(name).message, ADD));
        };

        let subjects = Subject::backups_of(store, service);
        let mut tasks = store.tasks_of_service(service.id);
        if subjects.is_empty() && tasks.any(|task| task.status.state == TaskState::Running) {
            let message = format!(
                "the backups of {own} save nothing, because its volumes are on shared storage, or read-only in \
                 several tasks"
            );
            return Some(trouble(
                BackupFault::Failed,
                message,
                "shoal volume ls --cluster",
            ));
        }

        let node = target.location.node()?;
        let subject = subjects.iter().find(|one| one.node() == Some(node))?;
        let node = store.node_name(node);
        let message = format!("the data of {own} and its backups in {name} are both on {node}");
        let volume = subject.volumes().first();
        let command = volume.map_or(ADD.to_owned(), |one| {
            format!("shoal volume move {} NODE", one.name)
        });
        Some(trouble(BackupFault::OnOwnNode, message, &command))
    }

    fn of_standbys(store: &Store, service: &Service) -> Option<Self> {
        let spec = &service.spec;
        let wanted = usize::from(spec.backup.copies);
        let lacks = |volume: &&Arc<Volume>| {
            volume.standbys.len() < wanted
                && store.has_current_copy(volume)
                && store.tasks_of_volume(volume).next().is_some()
                && volume.storage != Storage::Shared
        };
        let volume = store.volumes_of_service(&spec.name).find(lacks)?;
        Some(Self {
            service: spec.name.clone(),
            fault: BackupFault::Standby,
            message: format!(
                "the volume {} has {} of {wanted} standby copies: a standby needs another active node that matches \
                 the constraints and has no volume of this name, and a volume without a plugin or options",
                volume.name,
                volume.standbys.len()
            ),
            command: "shoal node ls".to_owned(),
        })
    }

    fn of_record(record: &Protection) -> Vec<Self> {
        let parts = record.parts.iter();
        let all = parts.flat_map(|(key, part)| part.runs.iter().map(move |runs| (key, runs)));
        all.filter_map(|(key, (chore, runs))| Self::of_runs(&record.service, key, *chore, runs))
            .collect()
    }

    fn of_runs(service: &str, part: &str, chore: Chore, runs: &Runs) -> Option<Self> {
        let target = &runs.target;
        let (work, command) = match (chore, service) {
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
        let (fault, fact) = match &runs.failure {
            Some(failure) => (
                BackupFault::Failed,
                format!("has failed: {}", failure.reason),
            ),
            None if runs.is_late => (BackupFault::Late, "is late".to_owned()),
            None => return None,
        };
        let last = match (runs.succeeded_at, chore) {
            (_, Chore::Prune) => String::new(),
            (Some(at), _) => format!(" (the last good one is of {})", at.whole_seconds()),
            (None, _) => " (there is no good one yet)".to_owned(),
        };
        Some(Self {
            service: service.to_owned(),
            fault: if chore == Chore::Copy {
                BackupFault::Standby
            } else {
                fault
            },
            message: format!("{work} {fact}{last}"),
            command,
        })
    }

    pub(super) fn health(self) -> Health {
        let condition = match self.fault {
            BackupFault::Unconfirmed => Condition::Unconfirmed,
            _ => Condition::Unprotected,
        };
        condition.because(format!("{}; next: `{}`", self.message, self.command))
    }
}
