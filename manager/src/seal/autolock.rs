//! Keeps the files of this manager locked with the unlock key in the store.
//!
//! ## Design notes
//! A manager that replays its log or catches up passes through earlier keys, and through the time before
//! autolock. So it changes its files only after a leader has confirmed that its store is current.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::blocking;
use shoal_kit::unlock_key::UnlockKey;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::{Change, Object};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;

use crate::inner::{Inner, ManagerHandle, ManagerOptions};
use crate::seal::KeyFiles;

/// Time that a request for the key waits until the files have the key.
const LOCKING: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum LockState {
    #[default]
    Starting,
    /// All files have this key, or none.
    Complete(Option<UnlockKey>),
    /// The last change failed for this reason, and is tried again.
    Failed(String),
}

/// Returns the unlock key of a cluster; `None` without autolock.
pub(crate) fn key_of(store: &Store) -> Option<UnlockKey> {
    UnlockKey::new(&store.cluster()?.unlock_key)
}

/// Gives this key to the cluster that the changes write. `None` turns autolock off.
pub(crate) fn keep_key(changes: &mut [Change], key: Option<&UnlockKey>) {
    let text = key.map_or("", UnlockKey::as_str);
    for change in changes {
        if let Change::Put {
            object: Object::Cluster(cluster),
            ..
        } = change
        {
            let cluster = Arc::make_mut(cluster);
            if cluster.unlock_key != text {
                tracing::warn!(
                    autolock = key.is_some(),
                    "the recovered state has another unlock key: keeping the setting and the key of this manager"
                );
            }
            cluster.spec.auto_lock_managers = key.is_some();
            text.clone_into(&mut cluster.unlock_key);
        }
    }
}

impl ManagerOptions {
    pub(crate) fn key_files(&self) -> KeyFiles {
        KeyFiles {
            folder: self.data_dir.clone(),
            identity: Arc::clone(&self.identity),
            entropy: self.entropy.clone(),
        }
    }

    /// Returns the key that the manager needs for its next start.
    pub(crate) fn unlock_key(&self) -> Option<UnlockKey> {
        self.identity.storage().unlock_key()
    }

    /// Moves the manager's files to this key, or to none.
    pub(crate) async fn relock(&self, key: Option<UnlockKey>) -> Result<(), Failure> {
        let files = self.key_files();
        let locked = blocking::run(move || files.relock(key.as_ref())).await;
        let locked = locked.map_err(|error| Failure::internal(&error))?;
        locked.map_err(|error| Failure::internal(&error))
    }
}

impl ManagerHandle {
    /// Returns the cluster's unlock key; `None` without autolock. Unless the disk fails or stalls, the files of
    /// this manager have the key by then.
    pub async fn unlock_key(&self) -> Result<Option<UnlockKey>, Failure> {
        let key = key_of(&self.read().await?);

        // The operator needs the key in any case, because other managers may have it already.
        let complete = LockState::Complete(key.clone());
        let mut states = self.inner.lock_state.subscribe();
        let locked = async { states.wait_for(|state| *state == complete).await.is_ok() };
        let _ = tokio::time::timeout(LOCKING, locked).await;
        Ok(key)
    }

    /// Turns autolock on or off, and keeps the other settings. `rotates` replaces an existing key.
    pub async fn set_autolock(&self, is_on: bool, rotates: bool) -> Result<(), Failure> {
        let store = self.read().await?;
        let cluster = store
            .cluster()
            .ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))?;
        let mut spec = Box::new(cluster.spec.clone());
        spec.auto_lock_managers = is_on;
        let request = ControlRequest::UpdateCluster {
            version: cluster.meta.version,
            spec,
            rotate_worker_token: false,
            rotate_manager_token: false,
            rotate_unlock_key: rotates,
            root: None,
        };
        self.control(request).await.map(drop)
    }

    /// Returns why the files of this manager cannot get the cluster's unlock key; `None` if nothing has failed.
    pub fn lock_failure(&self) -> Option<String> {
        match &*self.inner.lock_state.borrow() {
            LockState::Failed(reason) => Some(reason.clone()),
            LockState::Starting | LockState::Complete(_) => None,
        }
    }
}

impl Inner {
    /// Runs until the manager stops. A stop waits for a change of the files, which may be renamed afterwards.
    pub(crate) async fn run_autolock(self: Arc<Self>) {
        let mut backoff = Backoff::new(
            Duration::from_millis(100),
            Duration::from_secs(10),
            self.entropy(),
        );

        // The first round completes a change that a crash has interrupted.
        let mut key = self.options.unlock_key();
        loop {
            let is_complete = self.lock_with(key.clone()).await;
            let next = async {
                if is_complete {
                    backoff.reset();
                    self.wait_for_other_key(key.as_ref()).await;
                } else {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                while self.linearize().await.is_err() || self.store().cluster().is_none() {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            if self.stop.run_until_cancelled(next).await.is_none() {
                return;
            }
            key = key_of(&self.store());
        }
    }

    async fn wait_for_other_key(&self, key: Option<&UnlockKey>) {
        let text = key.map_or("", UnlockKey::as_str);
        let cell = self.raft.cell();
        let mut changes = cell.subscribe_to_cluster();
        let is_same = || {
            cell.load()
                .store
                .cluster()
                .is_none_or(|cluster| cluster.unlock_key == text)
        };
        while is_same() && changes.changed().await.is_ok() {}
    }

    /// Changes the files and reports the result. Returns whether all of them have the key.
    async fn lock_with(&self, key: Option<UnlockKey>) -> bool {
        let state = match self.options.relock(key.clone()).await {
            Ok(()) => LockState::Complete(key),
            Err(failure) => LockState::Failed(format!(
                "cannot change the unlock key of this manager: {failure}"
            )),
        };

        let before = self.lock_state.send_replace(state.clone());
        match &state {
            _ if state == before => {}
            LockState::Failed(reason) => tracing::error!("{reason}"),
            _ if before == LockState::Starting => {}
            LockState::Complete(None) => {
                tracing::info!("this manager starts without an unlock key now")
            }
            _ => tracing::info!("this manager needs the cluster's new unlock key after a restart"),
        }
        matches!(state, LockState::Complete(_))
    }
}
