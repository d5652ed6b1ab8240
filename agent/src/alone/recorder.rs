//! Writes the assignments to the node's disk in the background, and removes the markers of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::blocking;
use shoal_proto::assignment::{AssignmentItem, AssignmentSet};
use shoal_proto::error::chain;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::spec::RegistryAuth;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::LoneState;
use super::folder::{self, Stored};
use super::local::Local;
use super::roster::Standing;
use crate::executor::Executor;
use crate::options::{AgentOptions, Storage};
use crate::session_info::{Autonomy, SessionInfo};

/// The level that has introduced the present format of the stored set.
const FORMAT: u32 = 5;

/// Period in which a node shows that it is running.
const RENEWAL: Duration = Duration::from_mins(10);
/// Pause after a failed write, and the longest one after a slow write.
const RETRY: Duration = Duration::from_secs(10);
/// A write is followed by a pause of this many times its duration, so a large node lags.
const PAUSE_FACTOR: u32 = 20;
/// A disk that hangs must not keep the cluster from replacing this node's tasks.
const REMOVAL_LIMIT: Duration = Duration::from_secs(10);

/// How soon a change has to be on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Haste {
    /// The stored state permits or reveals too much. It is removed if it cannot be replaced.
    Urgent,
    /// A task has begun to run.
    Soon,
    Later,
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The time of the next write, and whether it is urgent.
    due: Mutex<(Option<Instant>, bool)>,
    changed: Notify,
    /// The tasks that may have a marker; `None` until the folder is listed.
    marked: tokio::sync::Mutex<Option<BTreeSet<TaskId>>>,
}

impl Recorder {
    pub(crate) fn note(&self, haste: Haste) {
        let delay_ms = match haste {
            Haste::Urgent => 0,
            Haste::Soon => 700,
            Haste::Later => 3000,
        };
        let at = Instant::now() + Duration::from_millis(delay_ms);
        let mut due = self.due.lock();
        let next = (
            Some(due.0.map_or(at, |earlier| earlier.min(at))),
            due.1 || haste == Haste::Urgent,
        );
        if std::mem::replace(&mut *due, next) != next {
            self.changed.notify_one();
        }
    }
}

/// Runs a function of [`folder`].
pub(super) async fn in_folder<T: Send + 'static>(
    storage: &Storage,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let path = storage.folder.clone();
    blocking::run(move || work(&path)).await?
}

impl Local {
    /// Makes sure that a task which the roster does not let restart has no marker on the disk.
    pub(crate) async fn unmark(&self, task: TaskId) {
        let Some(storage) = &self.storage else { return };
        let removal = self.remove_markers(storage, Some(task));
        let removed = timeout(REMOVAL_LIMIT, removal).await;
        if let Err(error) = removed.unwrap_or_else(|late| Err(late.into())) {
            tracing::warn!(%task, %error, "cannot store that a task must not start after a reboot");
        }
    }

    /// Removes all outdated markers with one flush, unless the `needed` one is gone already.
    async fn remove_markers(&self, storage: &Storage, needed: Option<TaskId>) -> io::Result<()> {
        let mut guard = self.recorder.marked.lock().await;
        let marked = match &mut *guard {
            Some(marked) => marked,
            unknown => unknown.insert(in_folder(storage, folder::markers).await?),
        };
        if needed.is_some_and(|task| !marked.contains(&task)) || Flaw::RevivedTask.is_planted() {
            return Ok(());
        }

        let is_outdated = |task: &TaskId| !self.roster.lock().may_restart(*task);
        let outdated = Vec::from_iter(marked.iter().copied().filter(is_outdated));
        if !outdated.is_empty() {
            let tasks = outdated.clone();
            in_folder(storage, move |path| folder::unmark(path, &tasks)).await?;
            for task in &outdated {
                marked.remove(task);
            }
        }
        Ok(())
    }

    async fn add_markers(&self, storage: &Storage) -> io::Result<()> {
        let mut guard = self.recorder.marked.lock().await;
        let Some(marked) = &mut *guard else {
            return Ok(());
        };
        let new = {
            let roster = self.roster.lock();
            let is_new = |task: &TaskId| roster.may_restart(*task) && !marked.contains(task);
            Vec::from_iter(roster.tasks.keys().copied().filter(is_new))
        };

        // After a failure, only the folder knows which of the markers exist.
        let mut known = guard.take().unwrap_or_default();
        known.extend(&new);
        in_folder(storage, move |path| folder::mark(path, &new)).await?;
        *guard = Some(known);
        Ok(())
    }

    async fn write(
        &self,
        storage: &Storage,
        executor: Arc<impl Executor>,
        options: &AgentOptions,
        has_secrets: bool,
    ) -> io::Result<()> {
        self.remove_markers(storage, None).await?;
        self.add_markers(storage).await?;

        let assignments = self.assignments.lock().clone();
        let mut standings = self.roster.lock().tasks.clone();
        if Flaw::RevivedTask.is_planted() {
            for standing in standings.values_mut() {
                standing.state = LoneState::Running;
                standing.run.get_or_insert_default();
            }
        }
        let others = self.roster.lock().others.clone();
        let left_down = others.into_iter().filter_map(|task| match task.state {
            LoneState::Down(reason) => Some((task.name, reason)),
            _ => None,
        });
        let (addr, _) = (storage.address)();
        let written_at = options.clock.now();
        let credentials = options.identity.current();
        let entropy = options.entropy.clone();
        let write = move |path: &Path| {
            let runs = standings
                .iter()
                .filter_map(|(id, one)| Some((*id, one.run?)));
            let stored = Stored {
                format: FORMAT,
                written_at,
                addr,
                has_secrets,
                set: storable(assignments.into_items(), &standings, has_secrets),
                runs: runs.collect(),
                left_down: left_down.collect(),
                tunnel_keys: executor.tunnel_keys(),
            };
            folder::write(path, &stored, &credentials, &entropy)
        };
        in_folder(storage, write).await
    }
}

/// Leaves out everything that a boot does not need, and the secrets that must not reach this disk.
fn storable(
    items: Vec<AssignmentItem>,
    standings: &BTreeMap<TaskId, Standing>,
    has_secrets: bool,
) -> AssignmentSet {
    let mut needed = BTreeSet::new();
    for item in &items {
        if let AssignmentItem::Task(task) = item
            && task.restraint.is_none()
            && standings.get(&task.id).is_some_and(|one| one.run.is_some())
        {
            needed.extend(task.spec.container.secrets.iter().map(|secret| secret.id));
        }
    }

    let put = items.into_iter().filter_map(|mut item| {
        match &mut item {
            AssignmentItem::Task(task) => *task = storable_task(task, standings.get(&task.id)?)?,
            AssignmentItem::Secret(secret) if !has_secrets || !needed.contains(&secret.id) => {
                return None;
            }
            AssignmentItem::Certificate(_) if !has_secrets => return None,
            AssignmentItem::Proxy(record) if !has_secrets => Arc::make_mut(record).hop = None,
            AssignmentItem::Route(record) if !has_secrets => {
                Arc::make_mut(record).forget_passwords()
            }
            AssignmentItem::Volume(_) | AssignmentItem::Tunnel(_) => return None,
            _ => {}
        }
        Some(item)
    });
    AssignmentSet {
        complete: true,
        put: put.collect(),
        ..AssignmentSet::default()
    }
}

fn storable_task(task: &Task, standing: &Standing) -> Option<Arc<Task>> {
    if standing.has_ended() || !task.is_alive() {
        return None;
    }

    let mut task = task.clone();
    task.status.restarts = standing.restarts;
    // A boot pulls no image.
    if !task.spec.container.registry_auth.is_empty() {
        Arc::make_mut(&mut task.spec).container.registry_auth = RegistryAuth::default();
    }
    Some(Arc::new(task))
}

/// Returns `None` until the node knows what to store.
fn autonomy(info: &SessionInfo) -> Option<Autonomy> {
    match info.is_removed {
        true => Some(Autonomy::default()),
        false => info.autonomy,
    }
}

/// Keeps the folder up to date until the agent stops, and then writes the last changes.
pub(crate) async fn run(
    local: Arc<Local>,
    executor: Arc<impl Executor>,
    options: AgentOptions,
    mut session: watch::Receiver<SessionInfo>,
    shutdown: CancellationToken,
) {
    let Some(storage) = &local.storage else {
        return;
    };
    let recorder = &local.recorder;
    let mut keys = options.identity.generations();
    let mut known = None;
    let mut rests_until = Instant::now();
    let mut renewal = Instant::now() + RENEWAL;
    let mut has_failed = false;
    while !shutdown.is_cancelled() {
        let due = match *recorder.due.lock() {
            (Some(at), true) => at,
            (at, _) => at.unwrap_or(renewal).max(rests_until),
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            Ok(()) = keys.changed() => recorder.note(Haste::Urgent),
            true = async { session.wait_for(|info| autonomy(info) != known).await.is_ok() } => {
                recorder.note(Haste::Urgent);
            }
            () = recorder.changed.notified() => continue,
            () = sleep_until(due) => {}
        }

        known = autonomy(&session.borrow());
        let (_, is_urgent) = std::mem::take(&mut *recorder.due.lock());
        let began = Instant::now();
        let has_assignments = local.roster.lock().has_assignments();
        let result = match known {
            Some(autonomy) if !autonomy.boots => in_folder(storage, folder::remove).await,
            Some(autonomy) if has_assignments => {
                local
                    .write(
                        storage,
                        Arc::clone(&executor),
                        &options,
                        autonomy.stores_secrets,
                    )
                    .await
            }
            // A node that has refused its stored assignments must not make them look recent.
            _ => Ok(()),
        };

        rests_until = Instant::now() + (began.elapsed() * PAUSE_FACTOR).min(RETRY);
        renewal = began + RENEWAL;
        if let Err(error) = &result {
            if !has_failed {
                let error = chain(error);
                tracing::warn!(error, "cannot store the assignments, will try again");
            }
            let is_safe = !is_urgent || in_folder(storage, folder::remove).await.is_ok();
            let mut due = recorder.due.lock();
            if !due.1 {
                *due = (Some(Instant::now() + RETRY), !is_safe);
            }
        }
        has_failed = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::codec;
    use shoal_proto::network::route::{CertificateRecord, KeyPair, ProxyRecord};
    use shoal_proto::object::{Secret, TaskState};
    use shoal_proto::spec::SecretReference;

    use super::*;
    use crate::alone::roster::Run;

    #[test]
    fn secrets_and_keys_are_stored_only_on_request_and_logins_never() {
        let mut secret = Secret::default();
        secret.spec.data = b"secret-data".to_vec();
        let mut task = Task {
            desired_state: TaskState::Running,
            ..Task::default()
        };
        let container = &mut Arc::make_mut(&mut task.spec).container;
        container.registry_auth = RegistryAuth::new("registry-login");
        container.secrets.push(SecretReference::default());
        let standing = Standing {
            state: LoneState::Running,
            restarts: 0,
            run: Some(Run::default()),
        };
        let standings = BTreeMap::from([(task.id, standing)]);
        let pair = |key: &str| KeyPair {
            key: shoal_proto::network::route::Private(key.to_owned()),
            ..KeyPair::default()
        };
        let items = vec![
            AssignmentItem::Task(task.into()),
            AssignmentItem::Secret(secret.into()),
            AssignmentItem::Proxy(Arc::new(ProxyRecord {
                hop: Some(pair("hop-key")),
                ..ProxyRecord::default()
            })),
            AssignmentItem::Certificate(Arc::new(CertificateRecord {
                pair: pair("route-key"),
                ..CertificateRecord::default()
            })),
        ];

        for has_secrets in [false, true] {
            let bytes = codec::encode(&storable(items.clone(), &standings, has_secrets));
            let text = String::from_utf8_lossy(&bytes);
            for word in ["secret-data", "hop-key", "route-key"] {
                assert_eq!(text.contains(word), has_secrets, "{word}");
            }
            assert!(!text.contains("registry-login"));
        }
    }
}
