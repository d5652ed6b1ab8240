//! The replicated state of this manager, shared with all readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use imbl::{OrdMap, Vector};
use parking_lot::Mutex;
use shoal_manager_core::store::change::Object;
use shoal_manager_core::store::{Event, Store};
use tokio::sync::watch;

use super::agreement::digests::Digests;
use crate::raft::types::{BatchBody, LogId, Outcome, RequestMark, StoredMembership};

/// Number of requests to remember. This is more than can be in progress at the same time, so every
/// repeated request is recognised.
const REQUESTS: usize = 8192;

/// The last applied requests. This list is part of the replicated state.
#[derive(Debug, Clone, Default)]
pub struct Requests {
    marks: OrdMap<u128, Arc<RequestMark>>,
    order: Vector<u128>,
}

impl Requests {
    pub fn get(&self, id: u128) -> Option<&Arc<RequestMark>> {
        self.marks.get(&id)
    }

    fn remember(&mut self, mark: &RequestMark) {
        if self.marks.insert(mark.id, Arc::new(mark.clone())).is_none() {
            self.order.push_back(mark.id);
        }

        while self.order.len() > REQUESTS {
            if let Some(oldest) = self.order.pop_front() {
                self.marks.remove(&oldest);
            }
        }
    }

    /// Returns the list for a snapshot, oldest request first.
    pub(crate) fn to_marks(&self) -> Vec<Arc<RequestMark>> {
        self.order
            .iter()
            .filter_map(|id| self.marks.get(id).cloned())
            .collect()
    }

    pub(crate) fn from_marks(marks: &[RequestMark]) -> Self {
        let mut requests = Self::default();
        for mark in marks {
            requests.remember(mark);
        }

        requests
    }
}

/// The replicated state after a certain log entry. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct State {
    pub store: Store,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The members of the raft group after this entry.
    pub membership: StoredMembership,
    pub requests: Requests,
}

impl State {
    /// Index of the last applied entry; 0 if there is none.
    pub fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// Applies the log entry `index`: a batch of changes that was proposed in `term`.
    pub(crate) fn apply(&mut self, term: u64, index: u64, body: &BatchBody) -> Outcome {
        if body.fence != 0 && body.fence != term {
            return Outcome::Fenced;
        }
        if let Some(mark) = body
            .request
            .as_ref()
            .and_then(|request| self.requests.get(request.id))
        {
            return Outcome::Repeated((**mark).clone());
        }

        match self.store.apply(index, body.time, &body.changes) {
            Err(error) => Outcome::Refused(error),
            Ok(_) => {
                if let Some(mark) = &body.request {
                    self.requests.remember(mark);
                }

                Outcome::Applied { version: index }
            }
        }
    }
}

/// Returns whether a change matters to a watcher.
type Interest = fn(&Event) -> bool;

fn is_of_cluster(event: &Event) -> bool {
    matches!(event.object(), Some(Object::Cluster(_)))
}

/// Returns whether a change can lead to a plan or an assignment. No service uses a secret or config that is new.
pub(crate) fn may_concern_tasks(event: &Event) -> bool {
    event.before.is_some() || !matches!(event.after, Some(Object::Secret(_) | Object::Config(_)))
}

/// Holds the latest state for all readers. The state never moves backwards: after a restart of the
/// raft core, the new state is published only when it is at least as new as the old one.
#[derive(Debug)]
pub struct StateCell {
    current: ArcSwap<State>,
    index: watch::Sender<u64>,
    watchers: Mutex<Vec<(Interest, watch::Sender<()>)>>,
    /// Size of the applied entries that are not part of a snapshot yet, in bytes.
    unsaved_bytes: AtomicU64,
    pub(crate) digests: Digests,
}

impl Default for StateCell {
    fn default() -> Self {
        Self {
            current: ArcSwap::from_pointee(State::default()),
            index: watch::Sender::new(0),
            watchers: Mutex::default(),
            unsaved_bytes: AtomicU64::new(0),
            digests: Digests::default(),
        }
    }
}

impl StateCell {
    pub fn load(&self) -> Arc<State> {
        self.current.load_full()
    }

    pub fn store(&self) -> Store {
        self.current.load().store.clone()
    }

    /// Returns a receiver that is notified of every new state; the value is the index of its last
    /// entry.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// Returns a receiver that is notified of matching changes, and of all that the store's log does not reach.
    pub(crate) fn subscribe_to(&self, interest: Interest) -> watch::Receiver<()> {
        let (sender, receiver) = watch::channel(());
        let mut watchers = self.watchers.lock();
        watchers.retain(|(_, sender)| !sender.is_closed());
        watchers.push((interest, sender));
        receiver
    }

    pub(crate) fn subscribe_to_cluster(&self) -> watch::Receiver<()> {
        self.subscribe_to(is_of_cluster)
    }

    /// Size of the applied entries that are not part of a snapshot yet, in bytes.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.unsaved_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_unsaved(&self, bytes: u64) {
        self.unsaved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts the size of entries that a new snapshot contains.
    pub(crate) fn saved(&self, bytes: u64) {
        let _ = self
            .unsaved_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |unsaved| {
                Some(unsaved.saturating_sub(bytes))
            });
    }

    pub(crate) fn publish(&self, state: &State) {
        if state.index() < self.current.load().index() {
            return;
        }

        self.digests.note(state);
        let before = self.current.swap(Arc::new(state.clone()));
        let events = state.store.changes_since(before.store.version());
        for (interest, sender) in self.watchers.lock().iter() {
            let matches = |events: &Vec<&Event>| events.iter().copied().any(interest);
            if events.as_ref().is_none_or(matches) {
                sender.send_replace(());
            }
        }
        self.index.send_replace(state.index());
    }

    /// Waits until the state contains the entry with this index.
    pub async fn wait_for(&self, index: u64) {
        let mut seen = self.index.subscribe();

        // The sender is a field of this struct, so the channel cannot be closed here.
        let _ = seen.wait_for(|applied| *applied >= index).await;
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::{ApplyError, Change};
    use shoal_proto::id::SecretId;
    use shoal_proto::object::Secret;
    use shoal_proto::spec::SecretSpec;

    use super::*;

    fn body(name: &str, fence: u64, request: Option<u128>) -> BatchBody {
        let spec = SecretSpec {
            name: name.to_owned(),
            ..SecretSpec::default()
        };
        let id = SecretId::from_bits(
            name.bytes()
                .fold(0, |bits, byte| bits * 256 + u128::from(byte)),
        );
        let request = request.map(|id| RequestMark {
            id,
            object: None,
            warnings: Vec::new(),
            revision: None,
        });
        BatchBody {
            fence,
            request,
            changes: vec![Change::create(Secret {
                id,
                spec,
                ..Secret::default()
            })],
            ..BatchBody::default()
        }
    }

    #[test]
    fn watchers_hear_only_of_their_changes() {
        let cell = StateCell::default();
        let interests: [Interest; 3] = [|_| true, is_of_cluster, may_concern_tasks];
        let watchers = interests.map(|interest| cell.subscribe_to(interest));
        let mut state = State::default();
        state.apply(1, 1, &body("a", 0, None));
        cell.publish(&state);
        let woken = watchers.map(|watcher| watcher.has_changed().unwrap());
        assert_eq!(woken, [true, false, false]);
    }

    #[test]
    fn a_deposed_leaders_entry_changes_nothing() {
        let mut state = State::default();
        assert_eq!(state.apply(3, 1, &body("a", 2, Some(1))), Outcome::Fenced);
        assert_eq!(state.store.secrets().len(), 0);
        assert_eq!(
            state.apply(3, 2, &body("a", 3, Some(1))),
            Outcome::Applied { version: 2 }
        );
        assert_eq!(
            state.apply(3, 3, &body("b", 0, None)),
            Outcome::Applied { version: 3 }
        );
    }

    #[test]
    fn a_request_that_is_sent_again_is_applied_once() {
        let mut state = State::default();
        assert_eq!(
            state.apply(1, 1, &body("a", 1, Some(7))),
            Outcome::Applied { version: 1 }
        );
        let repeated = state.apply(2, 2, &body("a", 2, Some(7)));
        assert!(matches!(repeated, Outcome::Repeated(mark) if mark.id == 7));
        assert!(matches!(
            state.apply(2, 3, &body("a", 2, Some(8))),
            Outcome::Refused(ApplyError::Exists { .. } | ApplyError::NameTaken { .. })
        ));
        assert!(
            state.requests.get(8).is_none(),
            "what was refused may be tried again"
        );
    }

    #[test]
    fn only_so_many_requests_are_remembered() {
        let mut requests = Requests::default();
        for id in 0..REQUESTS as u128 + 10 {
            requests.remember(&RequestMark {
                id,
                object: None,
                warnings: Vec::new(),
                revision: None,
            });
        }

        assert!(requests.get(9).is_none() && requests.get(10).is_some());
        assert_eq!(requests.to_marks().len(), REQUESTS);
    }

    #[test]
    fn the_cell_never_goes_back() {
        let cell = StateCell::default();
        let at = |index| State {
            applied: Some(openraft::testing::log_id::<crate::raft::types::TypeConfig>(
                1, 0, index,
            )),
            ..State::default()
        };
        cell.publish(&at(5));
        cell.publish(&at(3));
        assert_eq!(cell.load().index(), 5);
    }
}
