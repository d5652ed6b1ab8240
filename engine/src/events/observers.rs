//! Subscribers that inspect a container when they hear of its exit.
//!
//! ## Design notes
//! Compose decides by that inspection whether the container restarts, and some of its versions crash if the container
//! is gone. With dockerd, the next step after an exit is slow enough. Here the removal of a container and its restart
//! by policy wait for the observers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_model::{Event, Filters};
use tokio::sync::watch;

use crate::hold::{Hold, Holds};

/// Time after an exit for which its container waits at most.
const HOLD_TIMEOUT: Duration = Duration::from_secs(6);

/// A subscriber for which containers wait after their exit, until it is dropped.
#[derive(Debug)]
pub struct Observer {
    filters: Filters,
    /// Holds by the id of a container and the time of its `die` event.
    unseen: Mutex<BTreeMap<(String, i64), Hold>>,
}

impl Observer {
    /// Lets the container of a `die` event go on.
    pub fn has_seen(&self, exit: &Event) {
        self.unseen.lock().remove(&key(exit));
    }

    /// Lets all containers go on, because their events were lost.
    pub fn has_lost_events(&self) {
        self.unseen.lock().clear();
    }
}

fn key(exit: &Event) -> (String, i64) {
    (exit.actor.id.clone(), exit.time_nano)
}

#[derive(Debug, Default)]
pub(super) struct Observers(watch::Sender<Vec<Weak<Observer>>>);

impl Observers {
    fn all(&self) -> Vec<Arc<Observer>> {
        self.0.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn add(&self, filters: Filters) -> Arc<Observer> {
        let unseen = Mutex::default();
        let observer = Arc::new(Observer { filters, unseen });
        self.0.send_modify(|list| {
            list.retain(|other| other.strong_count() > 0);
            list.push(Arc::downgrade(&observer));
        });
        observer
    }

    pub(super) async fn until_present(&self, labels: &BTreeMap<String, String>) {
        let cares = |one: Arc<Observer>| one.filters.matches_labels("label", labels);
        let mut list = self.0.subscribe();
        let present = list.wait_for(|list| list.iter().filter_map(Weak::upgrade).any(cares));
        let _never_closed = present.await.is_ok();
    }

    /// Gives a hold to each observer that will receive a `die` event.
    pub(super) fn expect(&self, exit: &Event, holds: &Holds) {
        for observer in self.all() {
            if super::passes(exit, &observer.filters) {
                let mut unseen = observer.unseen.lock();
                unseen.retain(|_, hold| hold.is_active());
                unseen.insert(key(exit), holds.for_client(HOLD_TIMEOUT));
            }
        }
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
        let a = Holds::default();
        let b = Holds::default();
        let waits = |holds: &Holds| holds.wait_for_clients().now_or_never().is_none();
        let filters = Filters::parse(r#"{"container":["a"]}"#).unwrap();
        let (first, second) = (observers.add(filters.clone()), observers.add(filters));
        observers.expect(&exit("a"), &a);
        observers.expect(&exit("b"), &b);
        assert!(waits(&a) && !waits(&b));
        a.wait_for_clients().await;
        assert!(!waits(&a));

        observers.expect(&exit("a"), &a);
        first.has_seen(&exit("a"));
        let mut waiting = Box::pin(a.wait_for_clients());
        assert!((&mut waiting).now_or_never().is_none());
        drop(second);
        assert!(waiting.now_or_never().is_some());

        observers.expect(&exit("a"), &a);
        first.has_lost_events();
        assert!(!waits(&a));
    }

    #[test]
    fn only_an_observer_of_the_same_labels_is_present() {
        let observers = Observers::default();
        let labels = [("project".to_owned(), "a".to_owned())].into();
        let mut present = Box::pin(observers.until_present(&labels));
        let _other = observers.add(Filters::default().with("label", "project=b"));
        assert!((&mut present).now_or_never().is_none());
        let _own = observers.add(Filters::default().with("label", "project=a"));
        assert!(present.now_or_never().is_some());
    }
}
