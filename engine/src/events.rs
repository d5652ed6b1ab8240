//! Events of the engine, as in `docker events`: a bounded history and live subscriptions.
//!
//! ## Design notes
//! - Publishing never blocks. A subscriber that falls behind by more than the queue's length loses
//!   events, and learns their number from [`Delivery::Lost`].
//! - A subscription reads the history and joins the live events under one lock. With `since`, it
//!   therefore neither misses nor repeats an event.

mod observers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use futures::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;
use shoal_image::reference::Reference;
use shoal_kit::clock::Clock;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use tokio::sync::broadcast;

pub use self::observers::Observer;
use self::observers::Observers;
use crate::hold::Holds;
use shoal_model::{Actor, Event, Filters};

/// Number of past events that are kept for `since`. dockerd keeps 256.
const HISTORY: usize = 1_000;
/// Number of events that a subscriber may fall behind.
const QUEUE: usize = 1_024;

/// Item that a subscriber receives: an event, or the number of lost events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    Event(Event),
    /// Number of events that were lost because the subscriber was too slow.
    Lost(u64),
}

/// Stream of a subscription's events. It ends at the subscription's `until` time, if there is one.
pub type EventStream = BoxStream<'static, Delivery>;

/// Publishes events and manages subscriptions. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Events {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    clock: Arc<dyn Clock>,
    history: Mutex<VecDeque<Arc<Event>>>,
    live: broadcast::Sender<Arc<Event>>,
    listeners: AtomicUsize,
    published: AtomicU64,
    observers: Observers,
}

struct ListenerCount(Arc<Inner>);

impl Drop for ListenerCount {
    fn drop(&mut self) {
        self.0.listeners.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Events {
    /// Creates an empty event history.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (live, _) = broadcast::channel(QUEUE);
        let inner = Inner {
            clock,
            history: Mutex::new(VecDeque::with_capacity(HISTORY)),
            live,
            listeners: AtomicUsize::new(0),
            published: AtomicU64::new(0),
            observers: Observers::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Number of current subscriptions.
    pub fn listeners(&self) -> usize {
        self.inner.listeners.load(Ordering::Relaxed)
    }

    /// Number of events published since the engine was opened.
    pub fn published(&self) -> u64 {
        self.inner.published.load(Ordering::Relaxed)
    }

    /// Publishes an event with the scope `local`.
    pub fn publish(
        &self,
        kind: &str,
        action: &str,
        id: &str,
        attributes: BTreeMap<String, String>,
    ) {
        self.publish_scoped("local", kind, action, id, attributes);
    }

    /// Publishes an event. The scope is `local` for events of this node, and `swarm` for events of
    /// the cluster.
    pub fn publish_scoped(
        &self,
        scope: &str,
        kind: &str,
        action: &str,
        id: &str,
        attributes: BTreeMap<String, String>,
    ) {
        self.append(|now| event(scope, kind, action, id, attributes, now));
    }

    /// Publishes the `die` event of a container. Observers hold the container until they have seen
    /// the event.
    pub(crate) fn publish_exit(
        &self,
        id: &str,
        attributes: BTreeMap<String, String>,
        holds: &Holds,
    ) {
        self.append(|now| {
            let exit = event("local", "container", "die", id, attributes, now);
            self.inner.observers.expect(&exit, holds);
            exit
        });
    }

    /// Reads the clock under the lock of the history, so that events are ordered by their times.
    fn append(&self, event_at: impl FnOnce(Timestamp) -> Event) {
        let mut history = self.inner.history.lock();
        let event = Arc::new(event_at(self.inner.clock.now()));
        if history.len() == HISTORY {
            history.pop_front();
        }
        history.push_back(Arc::clone(&event));
        self.inner.published.fetch_add(1, Ordering::Relaxed);
        let _nobody_listens = self.inner.live.send(event);
    }

    /// Lets containers wait after their exit for a subscriber with these filters. Subscribe first, so that it gets
    /// every event that a container waits for.
    pub fn observe(&self, filters: Filters) -> Arc<Observer> {
        self.inner.observers.add(filters)
    }

    /// Waits until there is an observer for containers with these labels.
    pub async fn until_observer(&self, labels: &BTreeMap<String, String>) {
        self.inner.observers.until_present(labels).await;
    }

    /// Returns all events that match the filters: past events from `since` on, followed by live
    /// events up to `until`. With only `until`, all past events count.
    pub fn subscribe(
        &self,
        since: Option<Timestamp>,
        until: Option<Timestamp>,
        filters: Filters,
    ) -> Result<EventStream, Failure> {
        filters.check(&[
            "config",
            "container",
            "daemon",
            "event",
            "image",
            "label",
            "network",
            "node",
            "plugin",
            "scope",
            "secret",
            "service",
            "type",
            "volume",
        ])?;
        let (past, live) = {
            let history = self.inner.history.lock();
            let past: Vec<_> = match since {
                Some(since) => history
                    .iter()
                    .filter(|event| event.time_nano >= since.0)
                    .cloned()
                    .collect(),
                None if until.is_some() => history.iter().cloned().collect(),
                None => Vec::new(),
            };
            (past, self.inner.live.subscribe())
        };
        self.inner.listeners.fetch_add(1, Ordering::Relaxed);
        let count = ListenerCount(Arc::clone(&self.inner));
        let now = self.inner.clock.now();
        let upto = until.map_or(i64::MAX, |until| until.0);
        let past: Vec<_> = past
            .into_iter()
            .filter(|event| event.time_nano <= upto && passes(event, &filters))
            .map(|event| Delivery::Event((*event).clone()))
            .collect();
        let deadline = until.map(|until| tokio::time::Instant::now() + until.since(now));
        let live = futures::stream::unfold(
            (live, filters, count),
            move |(mut live, filters, count)| async move {
                let delivery = next(&mut live, &filters, deadline).await?;
                Some((delivery, (live, filters, count)))
            },
        );
        Ok(futures::stream::iter(past).chain(live).boxed())
    }
}

async fn next(
    live: &mut broadcast::Receiver<Arc<Event>>,
    filters: &Filters,
    deadline: Option<tokio::time::Instant>,
) -> Option<Delivery> {
    loop {
        let received = match deadline {
            Some(deadline) => tokio::time::timeout_at(deadline, live.recv()).await.ok()?,
            None => live.recv().await,
        };
        match received {
            Ok(event) if passes(&event, filters) => return Some(Delivery::Event((*event).clone())),
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(lost)) => return Some(Delivery::Lost(lost)),
            Err(broadcast::error::RecvError::Closed) => return None,
        }
    }
}

/// Creates an event without publishing it.
pub fn event(
    scope: &str,
    kind: &str,
    action: &str,
    id: &str,
    attributes: BTreeMap<String, String>,
    now: Timestamp,
) -> Event {
    let mut event = Event {
        kind: kind.to_owned(),
        action: action.to_owned(),
        scope: scope.to_owned(),
        time: now.0.div_euclid(1_000_000_000),
        time_nano: now.0,
        ..Event::default()
    };
    // dockerd sets these fields for clients older than API 1.22.
    if kind == "container" || kind == "image" {
        event.status = action.to_owned();
        event.id = id.to_owned();
    }
    if kind == "container" {
        event.from = attributes.get("image").cloned().unwrap_or_default();
    }
    event.actor = Actor {
        id: id.to_owned(),
        attributes,
    };
    event
}

/// Returns whether an event matches the filters. The filter `event=exec_start` also matches actions
/// with details after a colon, such as `exec_start: ls`.
pub fn passes(event: &Event, filters: &Filters) -> bool {
    let action_matches = !filters.contains("event")
        || filters.get("event").any(|wanted| {
            event.action == wanted
                || event
                    .action
                    .strip_prefix(wanted)
                    .is_some_and(|rest| rest.starts_with(':'))
        });
    action_matches
        && filters.matches_exactly("type", &event.kind)
        && filters.matches_exactly("scope", &event.scope)
        && filters.matches_labels("label", &event.actor.attributes)
        && [
            "container",
            "plugin",
            "volume",
            "network",
            "node",
            "service",
            "secret",
            "config",
            "daemon",
        ]
        .into_iter()
        .all(|kind| is_of(event, kind, filters))
        && image_passes(event, filters)
}

fn is_of(event: &Event, kind: &str, filters: &Filters) -> bool {
    if !filters.contains(kind) {
        return true;
    }
    let attribute = |key: &str| event.actor.attributes.get(key).map_or("", String::as_str);
    let (id, name) = match (event.kind.as_str(), kind) {
        ("task", "service") => (attribute("service.id"), attribute("service")),
        ("task", "node") => (attribute("node.id"), attribute("node")),
        (own, _) if own == kind => (event.actor.id.as_str(), attribute("name")),
        _ => return false,
    };
    filters
        .get(kind)
        .any(|wanted| id.starts_with(wanted) || name == wanted.trim_start_matches('/'))
}

fn image_passes(event: &Event, filters: &Filters) -> bool {
    if !filters.contains("image") {
        return true;
    }
    let name = match event.kind.as_str() {
        "image" => event.actor.attributes.get("name"),
        _ => event.actor.attributes.get("image"),
    };
    let name = name.map_or("", String::as_str);
    let bare = Reference::parse(name).map_or_else(|_| name.to_owned(), |name| name.familiar_name());
    filters.get("image").any(|wanted| {
        wanted == name || wanted == bare || (event.kind == "image" && wanted == event.actor.id)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_kit::clock::ManualClock;

    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn events() -> (Events, ManualClock) {
        let clock = ManualClock::at(Timestamp::from_seconds(100));
        (Events::new(Arc::new(clock.clone())), clock)
    }

    #[tokio::test]
    async fn history_then_live_without_gap_or_repeat() {
        let (events, clock) = events();
        events.publish("container", "create", "a", attributes(&[("image", "bb")]));
        clock.advance(Duration::from_secs(1));
        events.publish("container", "start", "a", attributes(&[("image", "bb")]));
        let mut stream = events
            .subscribe(Some(Timestamp::from_seconds(101)), None, Filters::default())
            .unwrap();
        events.publish("container", "die", "a", attributes(&[("image", "bb")]));
        for expected in ["start", "die"] {
            let Some(Delivery::Event(event)) = stream.next().await else {
                panic!("no event")
            };
            assert_eq!(
                (event.action.as_str(), event.from.as_str()),
                (expected, "bb")
            );
        }
        assert_eq!(events.listeners(), 1);
        drop(stream);
        assert_eq!(events.listeners(), 0);
    }

    #[tokio::test]
    async fn until_in_the_past_ends_the_stream() {
        let (events, _) = events();
        events.publish("volume", "create", "v", BTreeMap::new());
        let until = Some(Timestamp::from_seconds(100));
        let all: Vec<_> = events
            .subscribe(None, until, Filters::default())
            .unwrap()
            .collect()
            .await;
        assert_eq!(all.len(), 1);
    }

    #[tokio::test]
    async fn until_in_the_future_also_shows_the_past() {
        let (events, _) = events();
        events.publish("volume", "create", "v", BTreeMap::new());
        let until = Some(Timestamp::from_seconds(1000));
        let mut stream = events.subscribe(None, until, Filters::default()).unwrap();
        assert!(futures::FutureExt::now_or_never(stream.next()).is_some());
    }

    #[tokio::test]
    async fn the_slow_are_told_what_they_lost() {
        let (events, _) = events();
        let mut stream = events.subscribe(None, None, Filters::default()).unwrap();
        for _ in 0..QUEUE + 5 {
            events.publish("volume", "create", "v", BTreeMap::new());
        }
        assert_eq!(stream.next().await, Some(Delivery::Lost(5)));
    }

    #[test]
    fn filters_choose() {
        let event = event(
            "local",
            "container",
            "exec_start: ls",
            "abcdef",
            attributes(&[("name", "web"), ("image", "bb:latest"), ("tier", "front")]),
            Timestamp::ZERO,
        );
        let yes = |filters: Filters| assert!(passes(&event, &filters), "{filters:?}");
        let no = |filters: Filters| assert!(!passes(&event, &filters), "{filters:?}");
        yes(Filters::default()
            .with("event", "exec_start")
            .with("type", "container"));
        yes(Filters::default().with("container", "abc"));
        yes(Filters::default().with("container", "web"));
        yes(Filters::default().with("image", "bb"));
        yes(Filters::default().with("label", "tier=front"));
        no(Filters::default().with("event", "exec"));
        no(Filters::default().with("container", "we"));
        no(Filters::default().with("type", "image"));
        no(Filters::default().with("volume", "abc"));
    }

    #[test]
    fn unknown_filters_are_refused() {
        let (events, _) = events();
        assert!(
            events
                .subscribe(None, None, Filters::default().with("colour", "red"))
                .is_err()
        );
    }
}
