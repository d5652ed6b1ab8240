//! Paces the events of Compose by the streams of containers' output that clients are reading.
//!
//! ## Design notes
//! `docker compose up` stops reading a container's output at the event `die`, and relies on dockerd sending that event
//! late. Its events therefore wait for the end of the streams, and the container waits for it in turn, see
//! [`Observer`](shoal_engine::events::Observer). Other clients get their events at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use shoal_engine::Engine;
use shoal_engine::events::{Delivery, EventStream};
use shoal_engine::model::Filters;
use shoal_proto::time::Timestamp;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// Longest wait for clients that read slowly.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a client to read what is left in its socket.
const GRACE: Duration = Duration::from_millis(150);
/// Time for Compose to inspect a container after the event `die`.
const INSPECTION: Duration = Duration::from_millis(200);
/// Longest wait for Compose to subscribe to events, which can take a new SSH connection.
const SUBSCRIPTION: Duration = Duration::from_secs(2);

/// The container as the client has named it, and a number of the stream. Compose uses the full id.
type Key = (String, u64);

#[derive(Debug, Clone, Default)]
pub(crate) struct Outputs(Arc<Mutex<BTreeMap<Key, CancellationToken>>>);

/// An entry of [`Outputs`], which ends when this value is dropped.
struct Open(Outputs, Key);

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(ended) = self.0.all().remove(&self.1) {
            ended.cancel();
        }
    }
}

impl Outputs {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Key, CancellationToken>> {
        self.0.lock()
    }

    /// Counts `output` as a stream of `container` until it ends or is dropped.
    pub(crate) fn track<T: Send + 'static>(
        &self,
        container: &str,
        output: impl Stream<Item = T> + Send + 'static,
    ) -> BoxStream<'static, T> {
        let mut all = self.all();
        let last = all.range(keys_of(container)).next_back();
        let key = (
            container.to_owned(),
            last.map_or(0, |((_, number), _)| number + 1),
        );
        all.insert(key.clone(), CancellationToken::new());
        let open = Open(self.clone(), key);
        let end = stream::once(async move { drop(open) }).filter_map(|()| async { None });
        output.chain(end).boxed()
    }

    /// Returns the ends of the open streams of a container.
    fn open(&self, container: &str) -> Vec<CancellationToken> {
        let all = self.all();
        let streams = all.range(keys_of(container));
        streams.map(|(_, ended)| ended.clone()).collect()
    }

    /// Waits until clients have had the time to read the output of a container that has exited `age` ago.
    async fn until_read(&self, container: &str, age: Duration) {
        // The waits for containers that exit together must not add up.
        let deadline = Instant::now() + SLOW_CLIENT_TIMEOUT.saturating_sub(age);
        let mut open = self.open(container);
        if open.is_empty() {
            // After a restart, Compose opens a new stream. A short run has ended before that.
            sleep(GRACE.saturating_sub(age)).await;
            open = self.open(container);
        }

        if !open.is_empty() && age < SLOW_CLIENT_TIMEOUT {
            let ends = futures::future::join_all(open.iter().map(CancellationToken::cancelled));
            let _too_slow = timeout_at(deadline, ends).await;
            sleep(GRACE).await;
        }
    }
}

fn keys_of(container: &str) -> std::ops::RangeInclusive<Key> {
    (container.to_owned(), 0)..=(container.to_owned(), u64::MAX)
}

/// Returns whether the filters of events are those of Compose.
pub(crate) fn is_compose(filters: &Filters) -> bool {
    filters
        .get("label")
        .any(|label| label.starts_with("com.docker.compose.project="))
}

/// Delays the start of a container to which `compose up` is attached until it has subscribed to events. It does both
/// at once, and would wait for ever for an exit that it has missed.
pub(crate) async fn await_subscription(engine: &Engine, outputs: &Outputs, container: &str) {
    if outputs.open(container).is_empty() {
        return;
    }
    let Ok(found) = engine.containers().inspect(container, false).await else {
        return;
    };
    let labels = found.config.labels;
    // `compose run` needs no events.
    if labels
        .get("com.docker.compose.oneoff")
        .is_some_and(|is_run| is_run == "False")
    {
        let subscribed = engine.events().until_observer(&labels);
        let _too_slow = tokio::time::timeout(SUBSCRIPTION, subscribed).await;
    }
}

/// Delays the exits among the events of Compose, which has subscribed with `filters`.
pub(crate) fn paced(
    engine: Engine,
    outputs: Arc<Outputs>,
    filters: Filters,
    events: EventStream,
) -> EventStream {
    let observer = engine.events().observe(filters);
    let pace = move |delivery| {
        let engine = engine.clone();
        let outputs = Arc::clone(&outputs);
        let observer = Arc::clone(&observer);
        async move {
            match &delivery {
                Delivery::Event(exit) if exit.action == "die" => {
                    let now = engine.options().clock.now();
                    let age = now.since(Timestamp(exit.time_nano));
                    outputs.until_read(&exit.actor.id, age).await;
                    let exit = exit.clone();
                    tokio::spawn(async move {
                        sleep(INSPECTION).await;
                        observer.has_seen(&exit);
                    });
                }
                Delivery::Event(_) => {}
                Delivery::Lost(_) => observer.has_lost_events(),
            }
            delivery
        }
    };
    events.then(pace).boxed()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_exit_waits_for_a_stream_that_is_opened_just_after_it() {
        let outputs = Outputs::default();
        let mut waiting = Box::pin(outputs.until_read("a", Duration::ZERO));
        assert!((&mut waiting).now_or_never().is_none());

        let late = outputs.track("a", stream::pending::<u8>());
        assert!(tokio::time::timeout(GRACE * 4, &mut waiting).await.is_err());
        drop(late);
        assert!(tokio::time::timeout(GRACE * 2, waiting).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_exit_waits_for_the_streams_of_its_container_but_not_for_ever() {
        let outputs = Outputs::default();
        let mut own = outputs.track("a", stream::iter([1]));
        let stuck = outputs.track("b", stream::pending::<u8>());
        let mut waiting = Box::pin(outputs.until_read("a", Duration::ZERO));
        assert!(
            tokio::time::timeout(SLOW_CLIENT_TIMEOUT / 2, &mut waiting)
                .await
                .is_err()
        );

        assert_eq!((own.next().await, own.next().await), (Some(1), None));
        assert!((&mut waiting).now_or_never().is_none());
        tokio::time::timeout(GRACE * 2, waiting)
            .await
            .expect("the end");

        outputs.until_read("b", Duration::ZERO).await;
        drop(stuck);
        assert!(outputs.all().is_empty());
    }
}
