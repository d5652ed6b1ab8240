//! The caller's means to steer and watch a pass.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// Both sides must name the same kind of pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// The source may change, so the copy need not be consistent.
    Early,
    /// Nothing writes to the source, and the copy is verified.
    Last,
    /// As `Last`, but further passes will follow, and no task waits for this one.
    Repeated,
}

impl Pass {
    pub(crate) fn is_verified(self) -> bool {
        self != Self::Early
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Includes the data that the receiver already had.
    pub done_bytes: u64,
    /// Size of the source's files without their holes. Zero until the first list has arrived.
    pub total_bytes: u64,
}

/// A handle for one side, which may serve several passes in turn.
#[derive(Debug, Clone, Default)]
pub struct Control {
    pub(crate) token: CancellationToken,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    /// Zero if there is no limit.
    bytes_per_second: AtomicU64,
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    steps: AtomicU64,
}

impl Control {
    pub fn cancelled_by(token: CancellationToken) -> Self {
        Self {
            token,
            counters: Arc::default(),
        }
    }

    /// Fails this pass and all later ones. Once the call of the pass has returned, nothing touches its folder.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Limits the bytes that this side sends, from now on.
    pub fn limit(&self, bytes_per_second: Option<u64>) {
        let limit = bytes_per_second.unwrap_or(0);
        self.counters.bytes_per_second.store(limit, Relaxed);
    }

    /// Returns the progress of the receiver's current pass.
    pub fn progress(&self) -> Progress {
        let total_bytes = self.counters.total_bytes.load(Relaxed);
        Progress {
            done_bytes: self.counters.done_bytes.load(Relaxed).min(total_bytes),
            total_bytes,
        }
    }

    /// Returns a number that grows with each name and each block, also while the progress in bytes stands still.
    pub fn steps(&self) -> u64 {
        self.counters.steps.load(Relaxed)
    }

    /// Returns a handle whose cancellation ends only one pass.
    pub(crate) fn child(&self) -> Self {
        Self {
            token: self.token.child_token(),
            counters: self.counters.clone(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.counters.steps.fetch_add(1, Relaxed);
        if self.token.is_cancelled() {
            return Err(Error::Cancelled);
        }
        Ok(())
    }

    /// Returns the time that so many bytes take under the limit.
    pub(crate) fn time_for(&self, bytes: usize) -> Duration {
        match self.counters.bytes_per_second.load(Relaxed) {
            0 => Duration::ZERO,
            limit => Duration::from_secs_f64(bytes as f64 / limit as f64),
        }
    }

    pub(crate) fn begin(&self, start: Progress) {
        self.counters.done_bytes.store(start.done_bytes, Relaxed);
        self.counters.total_bytes.store(start.total_bytes, Relaxed);
    }

    pub(crate) fn advance(&self, bytes: u64) {
        self.counters.steps.fetch_add(1, Relaxed);
        self.counters.done_bytes.fetch_add(bytes, Relaxed);
    }
}
