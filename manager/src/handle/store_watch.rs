//! Follows the changes of the store from a given version on.

use std::sync::Arc;

use shoal_manager_core::store::{Event, Store};
use tokio::sync::watch;

use crate::raft::state::StateCell;

#[derive(Debug)]
pub enum Watched {
    /// The changes, oldest first.
    Events(Vec<Event>),
    /// The change log does not reach back to the watcher's version, so the watcher has to check all
    /// objects.
    Resync,
}

/// Returns the changes of the store. Watchers have no queues: a slow watcher gets more events at
/// once, or [`Watched::Resync`].
#[derive(Debug)]
pub struct Watch {
    cell: Arc<StateCell>,
    changes: watch::Receiver<u64>,
    version: u64,
}

impl Watch {
    pub(crate) fn new(cell: Arc<StateCell>, version: u64) -> Self {
        let changes = cell.subscribe();
        Self {
            cell,
            changes,
            version,
        }
    }

    /// Returns the version up to which events were returned. Another watch can continue from there.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Waits for the next events. Returns them together with the state of the store after these
    /// events. Returns `None` after the manager has stopped.
    pub async fn next(&mut self) -> Option<(Watched, Store)> {
        loop {
            self.changes.borrow_and_update();
            let store = self.cell.store();
            if store.version() != self.version {
                let watched = match store.changes_since(self.version) {
                    Some(events) => Watched::Events(events.into_iter().cloned().collect()),
                    None => Watched::Resync,
                };
                self.version = store.version();
                if !matches!(&watched, Watched::Events(events) if events.is_empty()) {
                    return Some((watched, store));
                }
            }

            self.changes.changed().await.ok()?;
        }
    }
}
