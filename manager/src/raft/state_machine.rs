//! The state machine of raft: applies committed entries to the state, and writes and restores
//! snapshots.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use shoal_kit::blocking;
use shoal_manager_core::store::Restore;
use shoal_proto::codec;

use super::storage::snapshot_file::{SnapshotFile, SnapshotFolder};
use crate::raft::state::{Requests, State, StateCell};
use crate::raft::types::{
    Batch, LogId, Outcome, RequestMark, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::work_thread::WorkThread;

type CurrentSnapshot = Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>;

pub struct StateMachine {
    state: State,
    cell: Arc<StateCell>,
    folder: SnapshotFolder,
    snapshot: CurrentSnapshot,
    thread: WorkThread,
}

impl std::fmt::Debug for StateMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMachine")
            .field("applied", &self.state.applied)
            .finish_non_exhaustive()
    }
}

impl StateMachine {
    /// Starts from the newest usable snapshot. Fails if there are snapshots but none is usable,
    /// because starting without them would lose data.
    pub fn open(folder: SnapshotFolder, cell: Arc<StateCell>) -> io::Result<Self> {
        let files = folder.list()?;
        let mut damage = None;
        for file in files {
            match restore(&file) {
                Ok((meta, state)) => {
                    cell.publish(&state);
                    let snapshot = Arc::new(Mutex::new(Some((meta, file))));
                    return Ok(Self {
                        state,
                        cell,
                        folder,
                        snapshot,
                        thread: WorkThread::default(),
                    });
                }
                Err(error) => {
                    tracing::error!(%error, "cannot use a snapshot; trying an older one");
                    damage = Some(error);
                }
            }
        }

        match damage {
            Some(error) => Err(error),
            None => Ok(Self {
                state: State::default(),
                cell,
                folder,
                snapshot: CurrentSnapshot::default(),
                thread: WorkThread::default(),
            }),
        }
    }
}

fn restore(file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
    let invalid = |error: Box<dyn std::error::Error + Send + Sync>| {
        io::Error::new(io::ErrorKind::InvalidData, error)
    };
    let (meta, mut records) = file.records()?;
    let requests = match records.next() {
        None => Requests::default(),
        Some(record) => {
            let marks: Vec<RequestMark> =
                codec::decode(&record?).map_err(|error| invalid(error.into()))?;
            Requests::from_marks(&marks)
        }
    };
    let mut restoring = Restore::new();
    for record in records {
        restoring
            .push(&record?)
            .map_err(|error| invalid(error.into()))?;
    }

    let store = restoring.finish().map_err(|error| invalid(error.into()))?;
    let state = State {
        store,
        applied: meta.last_log_id,
        membership: meta.last_membership.clone(),
        requests,
    };
    Ok((meta, state))
}

/// Size from which an entry is applied on a thread of its own, because the runtime has to read heartbeats meanwhile.
const LARGE_BYTES: usize = 64 << 10;

impl StateMachine {
    async fn apply_batch(&mut self, log_id: LogId, batch: &Batch) -> io::Result<Outcome> {
        let term = log_id.committed_leader_id().term;
        if batch.encoded_len() < LARGE_BYTES {
            return Ok(self.state.apply(term, log_id.index, batch.body()));
        }

        let mut state = self.state.clone();
        let batch = batch.clone();
        let applying = self
            .thread
            .run(move || (state.apply(term, log_id.index, batch.body()), state));
        let (outcome, state) = applying.await?;
        self.state = state;
        Ok(outcome)
    }
}

/// Writes a snapshot of the state at the time when the builder was created.
#[derive(Debug)]
pub struct SnapshotBuilder {
    state: State,
    folder: SnapshotFolder,
    snapshot: CurrentSnapshot,
    cell: Arc<StateCell>,
    /// Size of the entries that no earlier snapshot contains, in bytes.
    bytes: u64,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(
        &mut self,
    ) -> Result<openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let meta = SnapshotMeta {
            last_log_id: self.state.applied,
            last_membership: self.state.membership.clone(),
        };
        let state = self.state.clone();
        let folder = self.folder.clone();
        let covered = meta.clone();
        let file = blocking::run(move || {
            let requests = codec::encode(&state.requests.to_marks());
            folder.write(
                &covered,
                std::iter::once(requests).chain(state.store.snapshot()),
            )
        })
        .await
        .map_err(io::Error::other)??;

        // The leader may have sent a newer snapshot in the meantime.
        let mut current = self.snapshot.lock();
        if current
            .as_ref()
            .is_none_or(|(newest, _)| newest.last_log_id <= meta.last_log_id)
        {
            *current = Some((meta.clone(), file.clone()));
            self.cell.saved(self.bytes);
        }
        drop(current);

        Ok(Snapshot {
            meta,
            snapshot: file,
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.state.applied, self.state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // The responses are sent after the new state is published, so that each client can read its
        // own write.
        let mut answers = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let log_id = entry.log_id;
            let outcome = match &entry.payload {
                EntryPayload::Blank => Outcome::Nothing,
                EntryPayload::Membership(membership) => {
                    self.state.membership = StoredMembership::new(Some(log_id), membership.clone());
                    Outcome::Nothing
                }
                EntryPayload::Normal(batch) => {
                    self.cell.add_unsaved(batch.encoded_len() as u64);
                    self.apply_batch(log_id, batch).await?
                }
            };
            self.state.applied = Some(log_id);
            self.cell.digests.note(&self.state);
            if let Some(responder) = responder {
                answers.push((responder, outcome));
            }
        }

        self.cell.publish(&self.state);
        for (responder, outcome) in answers {
            responder.send(outcome);
        }

        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            state: self.state.clone(),
            folder: self.folder.clone(),
            snapshot: Arc::clone(&self.snapshot),
            cell: Arc::clone(&self.cell),
            bytes: self.cell.unsaved_bytes(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        let folder = self.folder.clone();
        let meta = meta.clone();
        let (file, meta, mut state) = blocking::run(move || {
            let (_, state) = restore(&snapshot)?;
            let unlock_key = state
                .store
                .cluster()
                .map_or("", |cluster| cluster.unlock_key.as_str());
            let snapshot = folder.reseal(snapshot, unlock_key)?;
            let file = folder.adopt(&snapshot, &meta)?;
            io::Result::Ok((file, meta, state))
        })
        .await
        .map_err(io::Error::other)??;
        state.applied = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        self.state = state;
        self.cell.publish(&self.state);
        self.cell.saved(u64::MAX);
        *self.snapshot.lock() = Some((meta, file));
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        let current = self.snapshot.lock().clone();
        Ok(current.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
