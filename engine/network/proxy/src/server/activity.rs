//! Notices that a connection has been idle for too long, with one timer for all its requests.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::limits;
use crate::meter::micros;

/// A time that can be changed without a lock.
pub(crate) struct Stamp {
    base: Instant,
    offset_us: AtomicU64,
}

impl Stamp {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            base: now,
            offset_us: AtomicU64::new(0),
        }
    }

    pub(crate) fn set(&self, now: Instant) {
        self.offset_us.store(micros(now - self.base), Relaxed);
    }

    pub(crate) fn get(&self) -> Instant {
        self.base + Duration::from_micros(self.offset_us.load(Relaxed))
    }
}

/// Only whole heads and the data of bodies count as activity. A client cannot keep a connection
/// with single bytes of a head, or with pings.
pub(crate) struct Activity {
    last: Stamp,
    open_requests: AtomicUsize,
    has_had_request: AtomicBool,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last: Stamp::new(now),
            open_requests: AtomicUsize::new(0),
            has_had_request: AtomicBool::new(false),
        }
    }

    pub(crate) fn note_request(&self, now: Instant) {
        self.has_had_request.store(true, Relaxed);
        self.last.set(now);
    }

    pub(crate) fn note_data(&self, now: Instant) {
        self.last.set(now);
    }

    pub(super) fn open_requests(&self) -> usize {
        self.open_requests.load(Relaxed)
    }

    pub(super) fn open(&self) {
        self.open_requests.fetch_add(1, Relaxed);
    }

    pub(super) fn close(&self) {
        self.open_requests.fetch_sub(1, Relaxed);
        self.last.set(Instant::now());
    }

    /// Returns when the connection has had no request for the time `idle`, or when its open
    /// requests have been quiet for too long.
    pub(crate) async fn expired(&self, idle: Duration) {
        loop {
            let limit = match self.open_requests.load(Relaxed) {
                0 if self.has_had_request.load(Relaxed) => idle,
                0 => idle.min(limits::FIRST_REQUEST),
                _ => limits::QUIET,
            };
            let deadline = self.last.get() + limit;
            let now = Instant::now();
            if deadline <= now {
                return;
            }
            // The last request can end at any time, and nothing wakes this timer then.
            sleep_until(deadline.min(now + idle)).await;
        }
    }
}
