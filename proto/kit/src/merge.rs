//! Merges several streams, each of them in order of time, into one stream in order of time.
//!
//! ## Design notes
//! - The merge holds one item of each source, and passes on the oldest. So it needs an item of every
//!   source, and has to wait for the slower ones.
//! - A source first delivers the items that already exist, and reports when it has [caught
//!   up](Piece::CaughtUp). Until then, the others wait for it, at most for [`BEHIND`].
//! - A source that has caught up may stay silent for ever. The others wait for its next item at most for
//!   [`LIVE`] after its last one. So items that arrive at nearly the same time are put in order, and a
//!   silent source delays nothing.
//! - Nobody waits for a source that reports the end of its old items. A source that cannot tell reports that first,
//!   and is awaited from the time at which it was added. So the waits for many sources do not add up.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{BoxStream, FuturesUnordered, StreamFuture};
use futures::{FutureExt, Stream, StreamExt};
use tokio::time::Instant;

/// Longest wait for the next item of a source that has not caught up.
const BEHIND: Duration = Duration::from_secs(3);
/// Longest wait for the next item of a source that has caught up.
const LIVE: Duration = Duration::from_millis(100);

/// An element of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece<T> {
    /// An item and its time.
    At(i64, T),
    /// An item without a time, which is passed on at once.
    Now(T),
    /// The source has delivered all items that existed when it was opened.
    CaughtUp,
}

/// An element of the merged stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merged<T> {
    Item(T),
    /// All sources have caught up. Comes once.
    CaughtUp,
}

/// The merged stream. More sources can be added at any time.
pub struct Merge<T> {
    /// Sources whose next piece is not here yet.
    sources: FuturesUnordered<StreamFuture<Source<T>>>,
    /// The next item of each other source, the oldest on top.
    heads: BinaryHeap<Reverse<Head<T>>>,
    /// Sources for whose next piece the others wait, ordered by the end of this wait.
    awaited: BTreeSet<(Instant, u64)>,
    /// Numbers of the sources that have not caught up.
    behind: BTreeSet<u64>,
    added: u64,
    has_told: bool,
}

struct Source<T> {
    number: u64,
    /// Time from which an item proves that the source has caught up.
    asked_at: i64,
    /// End of the wait after the source has caught up.
    settled_at: Instant,
    /// End of the wait for the next piece.
    deadline: Instant,
    pieces: BoxStream<'static, Piece<T>>,
}

impl<T> Stream for Source<T> {
    type Item = Piece<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece<T>>> {
        self.pieces.poll_next_unpin(cx)
    }
}

struct Head<T> {
    time: i64,
    item: T,
    source: Source<T>,
}

impl<T> Head<T> {
    /// Items with the same time come in the order in which their sources were added.
    fn key(&self) -> (i64, u64) {
        (self.time, self.source.number)
    }
}

impl<T> PartialEq for Head<T> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<T> Eq for Head<T> {}

impl<T> PartialOrd for Head<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Head<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

impl<T> Default for Merge<T> {
    fn default() -> Self {
        Self {
            sources: FuturesUnordered::new(),
            heads: BinaryHeap::new(),
            awaited: BTreeSet::new(),
            behind: BTreeSet::new(),
            added: 0,
            has_told: false,
        }
    }
}

impl<T> Merge<T> {
    /// Adds a source. `asked_at` is the present time: items from then on are no longer old ones, also if the
    /// source never reports that it has caught up, as in older versions.
    pub fn add(&mut self, pieces: BoxStream<'static, Piece<T>>, asked_at: i64) {
        let number = self.added;
        self.added += 1;
        self.behind.insert(number);
        self.await_next(Source {
            number,
            asked_at,
            settled_at: Instant::now() + LIVE,
            deadline: Instant::now(),
            pieces,
        });
    }

    /// Returns whether all sources have ended and all items were passed on.
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty() && self.heads.is_empty()
    }

    /// Returns the next element, or `None` if there is no source. The caller may drop the future without
    /// losing an element.
    pub async fn next(&mut self) -> Option<Merged<T>> {
        loop {
            while let Some(Some((piece, source))) = self.sources.next().now_or_never() {
                if let Some(item) = self.accept(piece, source) {
                    return Some(Merged::Item(item));
                }
            }
            self.give_up_waiting();
            if !self.has_told && self.behind.is_empty() && self.added > 0 {
                self.has_told = true;
                return Some(Merged::CaughtUp);
            }
            if self.awaited.is_empty()
                && let Some(Reverse(head)) = self.heads.pop()
            {
                self.await_next(head.source);
                return Some(Merged::Item(head.item));
            }
            if self.sources.is_empty() {
                return None;
            }

            let deadline = self.awaited.first().map(|(deadline, _)| *deadline);
            let next = tokio::select! {
                next = self.sources.next() => next,
                () = until(deadline) => continue,
            };
            if let Some((piece, source)) = next
                && let Some(item) = self.accept(piece, source)
            {
                return Some(Merged::Item(item));
            }
        }
    }

    fn await_next(&mut self, source: Source<T>) {
        let time_limit = match self.behind.contains(&source.number) {
            true => BEHIND,
            false => LIVE,
        };
        self.await_until(Instant::now() + time_limit, source);
    }

    fn await_until(&mut self, deadline: Instant, mut source: Source<T>) {
        source.deadline = deadline;
        self.awaited.insert((source.deadline, source.number));
        self.sources.push(source.into_future());
    }

    /// Takes the next piece of a source, or its end. Returns the item if it must be passed on at once.
    fn accept(&mut self, piece: Option<Piece<T>>, mut source: Source<T>) -> Option<T> {
        self.awaited.remove(&(source.deadline, source.number));
        match piece {
            Some(Piece::At(time, item)) => {
                if time >= source.asked_at {
                    self.behind.remove(&source.number);
                }
                source.settled_at = Instant::now();
                self.heads.push(Reverse(Head { time, item, source }));
                None
            }
            Some(Piece::Now(item)) => {
                self.await_next(source);
                Some(item)
            }
            Some(Piece::CaughtUp) => {
                self.behind.remove(&source.number);
                self.await_until(source.settled_at, source);
                None
            }
            None => {
                self.behind.remove(&source.number);
                None
            }
        }
    }

    /// Continues without the sources that have been silent for too long.
    fn give_up_waiting(&mut self) {
        let now = Instant::now();
        while let Some((deadline, number)) = self.awaited.first().copied()
            && deadline <= now
        {
            self.awaited.pop_first();
            self.behind.remove(&number);
        }
    }
}

/// Waits until a deadline, or for ever if there is none.
pub async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Sender = mpsc::UnboundedSender<Piece<i64>>;

    fn source(merge: &mut Merge<i64>) -> Sender {
        let (sender, pieces) = mpsc::unbounded_channel();
        merge.add(UnboundedReceiverStream::new(pieces).boxed(), i64::MAX);
        sender
    }

    fn send(sender: &Sender, times: &[i64]) {
        for time in times {
            sender.send(Piece::At(*time, *time)).expect("open");
        }
    }

    async fn items(merge: &mut Merge<i64>, count: usize) -> Vec<i64> {
        let mut items = Vec::new();
        while items.len() < count {
            match merge.next().await.expect("an item") {
                Merged::Item(item) => items.push(item),
                Merged::CaughtUp => {}
            }
        }
        items
    }

    #[tokio::test(start_paused = true)]
    async fn finite_sources_come_in_order() {
        let mut merge = Merge::default();
        for start in 0..5 {
            let times = (0..100).map(move |number| number * 5 + start);
            merge.add(
                stream::iter(times.map(|time| Piece::At(time, time))).boxed(),
                i64::MAX,
            );
        }
        let all = items(&mut merge, 500).await;
        assert_eq!(all, (0..500).collect::<Vec<_>>());
        assert_eq!(merge.next().await, Some(Merged::CaughtUp));
        assert_eq!(merge.next().await, None);
        assert!(merge.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn old_items_of_a_slow_source_are_awaited() {
        let mut merge = Merge::default();
        let fast = source(&mut merge);
        let slow = source(&mut merge);
        send(&fast, &[2, 4]);
        tokio::spawn(async move {
            tokio::time::sleep(BEHIND / 2).await;
            send(&slow, &[1, 3]);
        });
        assert_eq!(items(&mut merge, 3).await, [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_that_does_not_answer_is_left_behind() {
        let mut merge = Merge::default();
        let fast = source(&mut merge);
        let _stuck = source(&mut merge);
        send(&fast, &[2, 4]);
        let start = Instant::now();
        assert_eq!(items(&mut merge, 2).await, [2, 4]);
        assert!((BEHIND..BEHIND + LIVE).contains(&start.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn live_items_do_not_wait_for_silent_sources() {
        let mut merge = Merge::default();
        let busy = source(&mut merge);
        let silent = source(&mut merge);
        for sender in [&busy, &silent] {
            sender.send(Piece::CaughtUp).expect("open");
        }
        assert_eq!(merge.next().await, Some(Merged::CaughtUp));
        tokio::time::sleep(LIVE).await;

        let start = Instant::now();
        send(&busy, &(0..1000).collect::<Vec<_>>());
        assert_eq!(items(&mut merge, 1000).await.len(), 1000);
        assert_eq!(start.elapsed(), Duration::ZERO);

        // Items that come at nearly the same time are put in order.
        send(&silent, &[2001]);
        tokio::spawn(async move {
            tokio::time::sleep(LIVE / 2).await;
            send(&busy, &[2000]);
            busy
        });
        assert_eq!(items(&mut merge, 2).await, [2000, 2001]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_for_quiet_sources_do_not_add_up() {
        let mut merge = Merge::default();
        let senders = Vec::from_iter((0..50).map(|_| source(&mut merge)));
        for (time, sender) in (0..).zip(&senders) {
            send(sender, &[time]);
            sender.send(Piece::CaughtUp).expect("open");
        }
        let start = Instant::now();
        assert_eq!(items(&mut merge, 50).await, Vec::from_iter(0..50));
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn items_without_a_time_come_at_once() {
        let mut merge = Merge::default();
        let first = source(&mut merge);
        let _second = source(&mut merge);
        send(&first, &[1]);
        first.send(Piece::Now(-1)).expect("open");
        let third = source(&mut merge);
        third.send(Piece::Now(-3)).expect("open");
        assert_eq!(merge.next().await, Some(Merged::Item(-3)));
        assert_eq!(items(&mut merge, 2).await, [1, -1]);
    }
}
