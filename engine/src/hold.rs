//! Holds, which keep a container in place after its exit.
//!
//! - An operation that stops a container and then restarts or removes it takes a hold without a
//!   deadline. An exit during this hold does not remove a container with `--rm`. The option stays
//!   in the record, so it applies again after a crash of the daemon.
//! - A client that still has to read the container gets a hold with a deadline. The removal and
//!   the restart by policy wait for this hold.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The holds on one container.
#[derive(Debug, Default)]
pub(crate) struct Holds(Mutex<Vec<Lease>>);

/// Holds a container until this value is dropped or its deadline passes.
#[derive(Debug)]
#[must_use = "the hold ends when this value is dropped"]
pub(crate) struct Hold(Lease);

#[derive(Debug, Clone)]
struct Lease {
    /// `None` for the hold of an operation.
    deadline: Option<Instant>,
    released: CancellationToken,
}

impl Lease {
    fn is_active(&self) -> bool {
        !self.released.is_cancelled() && self.deadline.is_none_or(|end| end > Instant::now())
    }
}

impl Hold {
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_active()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.released.cancel();
    }
}

impl Holds {
    pub(crate) fn for_operation(&self) -> Hold {
        self.add(None)
    }

    pub(crate) fn for_client(&self, timeout: Duration) -> Hold {
        self.add(Some(Instant::now() + timeout))
    }

    /// Returns whether an operation holds the container.
    pub(crate) fn has_operation(&self) -> bool {
        self.active().iter().any(|lease| lease.deadline.is_none())
    }

    /// Waits for the end of the holds that clients have now.
    pub(crate) async fn wait_for_clients(&self) {
        for lease in self.active() {
            if let Some(deadline) = lease.deadline {
                let released = lease.released.cancelled();
                let _is_too_slow = tokio::time::timeout_at(deadline, released).await.is_err();
            }
        }
    }

    fn active(&self) -> Vec<Lease> {
        let mut leases = self.0.lock();
        leases.retain(Lease::is_active);
        leases.clone()
    }

    fn add(&self, deadline: Option<Instant>) -> Hold {
        let released = CancellationToken::new();
        let lease = Lease { deadline, released };

        let mut leases = self.0.lock();
        leases.retain(Lease::is_active);
        leases.push(lease.clone());
        Hold(lease)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn operations_hold_until_the_last_one_ends_and_delay_nothing() {
        let holds = Holds::default();
        let first = holds.for_operation();
        let second = holds.for_operation();
        assert!(holds.wait_for_clients().now_or_never().is_some());

        drop(first);
        assert!(holds.has_operation());
        drop(second);
        assert!(!holds.has_operation());
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_with_the_last_hold_of_a_client() {
        let holds = Holds::default();
        let began = Instant::now();
        let [_short, _long, released] =
            [1, 3, 9].map(|seconds| holds.for_client(Duration::from_secs(seconds)));
        assert!(!holds.has_operation());

        drop(released);
        holds.wait_for_clients().await;
        assert_eq!(began.elapsed().as_secs(), 3);
    }
}
