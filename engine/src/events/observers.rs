//! Subscribers that inspect a container when they hear of its exit.
//!
//! ## Design notes
//! Compose decides by that inspection whether the container restarts, and some of its versions crash if the container
//! is gone. With dockerd, the next step after an exit is slow enough. Here the removal of a container and its restart by
//! policy wait for the observers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use shoal_model::{Event, Filters};
use tokio::sync::watch;

/// Longest wait for the observers of an exit.
const PATIENCE: Duration = Duration::from_secs(6);

/// Ids of containers, each with the time of a `die` event.
type Exits = BTreeSet<(String, i64)>;

/// A subscriber for which containers wait after their exit, until it is dropped.
#[derive(Debug)]
pub struct Observer {
    filters: Filters,
    unseen: watch::Sender<Exits>,
}

impl Observer {
    /// Lets the container of a `die` event go on.
    pub fn has_seen(&self, exit: &Event) {
        self.unseen
            .send_if_modified(|unseen| unseen.remove(&key(exit)));
    }

    /// Lets all containers go on, because their events were lost.
    pub fn has_lost_events(&self) {
        self.unseen.send_modify(Exits::clear);
    }
}

fn key(exit: &Event) -> (String, i64) {
    (exit.actor.id.clone(), exit.time_nano)
}

#[derive(Debug, Default)]
pub(super) struct Observers(Mutex<Vec<Weak<Observer>>>);

impl Observers {
    fn list(&self) -> MutexGuard<'_, Vec<Weak<Observer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all(&self) -> Vec<Arc<Observer>> {
        self.list().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn add(&self, filters: Filters) -> Arc<Observer> {
        let unseen = watch::Sender::default();
        let observer = Arc::new(Observer { filters, unseen });
        let mut list = self.list();
        list.retain(|other| other.strong_count() > 0);
        list.push(Arc::downgrade(&observer));
        observer
    }

    /// Notes which observers will receive a `die` event.
    pub(super) fn expect(&self, exit: &Event) {
        for observer in self.all() {
            if super::passes(exit, &observer.filters) {
                observer
                    .unseen
                    .send_if_modified(|unseen| unseen.insert(key(exit)));
            }
        }
    }

    pub(super) async fn until_seen(&self, id: &str) {
        let own = (id.to_owned(), i64::MIN)..=(id.to_owned(), i64::MAX);
        let waits = Vec::from_iter(self.all().iter().map(|one| one.unseen.subscribe()));
        let all = async {
            for mut unseen in waits {
                let _has_left = unseen
                    .wait_for(|unseen| unseen.range(own.clone()).next().is_none())
                    .await
                    .is_err();
            }
        };
        let _too_slow = tokio::time::timeout(PATIENCE, all).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn exit(id: &str) -> Event {
        let mut event = Event {
            kind: "container".to_owned(),
            ..Event::default()
        };
        id.clone_into(&mut event.actor.id);
        event
    }

    #[tokio::test(start_paused = true)]
    async fn an_exit_waits_for_its_own_observers_but_not_for_ever() {
        let observers = Observers::default();
        let waits = |id| observers.until_seen(id).now_or_never().is_none();
        let filters = Filters::parse(r#"{"container":["a"]}"#).unwrap();
        let (first, second) = (observers.add(filters.clone()), observers.add(filters));
        observers.expect(&exit("a"));
        observers.expect(&exit("b"));
        assert!(waits("a") && !waits("b"));
        observers.until_seen("a").await;

        first.has_seen(&exit("a"));
        let mut waiting = Box::pin(observers.until_seen("a"));
        assert!((&mut waiting).now_or_never().is_none());
        drop(second);
        assert!(waiting.now_or_never().is_some());

        observers.expect(&exit("a"));
        first.has_lost_events();
        assert!(!waits("a"));
    }
}
