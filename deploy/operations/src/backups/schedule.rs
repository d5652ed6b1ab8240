//! The leader's loop, which begins the runs that are due.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager::ManagerHandle;
use shoal_manager_core::data::backups::{Data, Subject, due, review};
use shoal_proto::backup::{BackupRequest, Chore};
use tokio_util::task::AbortOnDropHandle;

use super::Backups;
use super::call::{Nodes, Reporter};
use super::run::perform;

const PERIOD: Duration = Duration::from_secs(1);
/// Largest number of runs of one chore, on one node and in all.
const ON_A_NODE: usize = 2;
const IN_ALL: usize = 16;

struct Running {
    subject: Subject,
    task: AbortOnDropHandle<()>,
}

fn is_same(one: &Subject, other: &Subject) -> bool {
    (one.chore, one.service_name(), &one.part) == (other.chore, other.service_name(), &other.part)
}

fn shares_shadow(one: &Subject, other: &Subject) -> bool {
    let mut volumes = one.volumes().iter();
    volumes.any(|volume| other.volumes().iter().any(|theirs| theirs.id == volume.id))
}

fn may_begin<'a>(subject: &Subject, running: impl Iterator<Item = &'a Subject> + Clone) -> bool {
    let mut of_target = running
        .clone()
        .filter(|one| one.chore != Chore::Copy && one.target == subject.target);
    let alike = running.clone().filter(|one| one.chore == subject.chore);
    let is_free = match subject.data {
        // A prune locks the whole repository, and one state after all volumes is enough.
        Data::Repository | Data::State => of_target.next().is_none(),
        Data::Volumes(_) | Data::Output(_) => of_target.all(|one| one.chore != Chore::Prune),
    };
    is_free
        && running
            .into_iter()
            .all(|one| !is_same(one, subject) && !shares_shadow(one, subject))
        && alike
            .clone()
            .filter(|one| one.node() == subject.node())
            .count()
            < ON_A_NODE
        && alike.count() < IN_ALL
}

impl Backups {
    /// Runs until the caller drops the future.
    pub async fn keep_schedules(self: Arc<Self>) {
        let mut running = Vec::new();
        loop {
            tokio::time::sleep(PERIOD).await;
            match self
                .admission
                .node
                .manager()
                .filter(ManagerHandle::is_leader)
            {
                Some(manager) => turn(self.nodes(&manager), &mut running).await,
                None => running.clear(),
            }
        }
    }
}

async fn turn(nodes: Nodes, running: &mut Vec<Running>) {
    // A run has stored its note before it ends, so the state that is read next has that note.
    running.retain(|one| !one.task.is_finished());
    let manager = &nodes.manager;
    let store = manager.local();
    if !review(&store, manager.now()).is_empty()
        && let Err(failure) = nodes.request(BackupRequest::Review).await
    {
        tracing::debug!(%failure, "cannot update the records of backups");
    }

    let is_new = |subject: &Subject| running.iter().all(|one| !is_same(&one.subject, subject));
    if store.protections().next().is_none() || !due::due(&store, manager.now()).iter().any(is_new) {
        return;
    }
    // A deposed leader must give no order.
    let Ok(store) = manager.read().await else {
        return;
    };
    let mut subjects = due::due(&store, manager.now());
    // No run waits for ever behind others that are always due.
    subjects.sort_by_cached_key(|subject| {
        let is_last = matches!(subject.data, Data::State | Data::Repository);
        (
            is_last,
            subject.chore,
            due::next_run(&store, subject, manager.now()),
        )
    });
    for subject in subjects {
        if may_begin(&subject, running.iter().map(|one| &one.subject)) {
            let (nodes, store, own) = (nodes.clone(), store.clone(), subject.clone());
            let task = AbortOnDropHandle::new(tokio::spawn(async move {
                let is_first = own.runs(&store).is_none_or(|runs| runs.failure.is_none());
                if let Err(failure) = perform(&nodes, &store, &own, &Reporter::default()).await
                    && is_first
                {
                    let (of, chore) = (own.name(), own.chore);
                    tracing::warn!(of, ?chore, %failure, "a scheduled run has failed; trying again");
                }
            }));
            running.push(Running { subject, task });
        }
    }
}
