//! Removal of containers' network namespaces in the background.
//!
//! ## Design notes
//! The kernel needs tens of milliseconds to remove a network link. A container's exit is therefore
//! reported before its namespace is removed. Only operations that need the released resources wait
//! for the removal: the next start of the same container, a start whose port or address is still in
//! use, the stop or removal of a container with published ports, and the removal of a network.
//! Each operation waits only for removals that began before the operation.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::error::Failure;
use tokio::sync::watch;

use crate::engine::Inner;

/// Ids of the containers whose network namespaces are being removed.
#[derive(Debug)]
pub(crate) struct Teardowns {
    under_way: watch::Sender<BTreeSet<String>>,
}

impl Default for Teardowns {
    fn default() -> Self {
        Self {
            under_way: watch::Sender::new(BTreeSet::new()),
        }
    }
}

impl Teardowns {
    /// Spawns a background task that removes a container's network namespace and logs a failure.
    pub(crate) fn begin(inner: &Arc<Inner>, id: &str) {
        Self::begin_after(inner, id, std::future::ready(()));
    }

    /// As [`Self::begin`], but the namespace stays until `last_use` has ended.
    pub(crate) fn begin_after(
        inner: &Arc<Inner>,
        id: &str,
        last_use: impl Future<Output = ()> + Send + 'static,
    ) {
        let id = id.to_owned();
        inner
            .teardowns
            .under_way
            .send_if_modified(|under_way| under_way.insert(id.clone()));
        let inner = Arc::clone(inner);
        let tracker = inner.tasks.clone();
        let pending = inner.pending.token();
        tracker.spawn(async move {
            let _pending = pending;
            last_use.await;
            if is_shared(&inner, &id) {
                inner.networks.unplug(&id).await;
            }
            if let Err(failure) = inner.networks.destroy_sandbox(&id).await {
                tracing::warn!(
                    container = id,
                    error = failure.message,
                    "cannot remove the container's network namespace"
                );
            }
            inner
                .teardowns
                .under_way
                .send_if_modified(|under_way| under_way.remove(&id));
            inner.cluster.poke();
        });
    }

    /// Returns whether the container's network namespace is being removed.
    pub(crate) fn is_under_way(&self, id: &str) -> bool {
        self.under_way.borrow().contains(id)
    }

    /// Waits until the container's network namespace is removed.
    pub(crate) async fn of(&self, id: &str) {
        let mut changes = self.under_way.subscribe();
        // Waiting fails only if the channel closes, which cannot happen while `self` owns the
        // sender.
        let _never_closed = changes
            .wait_for(|under_way| !under_way.contains(id))
            .await
            .is_ok();
    }

    /// Calls `attempt`, which may need an address or a port of a container that has just exited. If
    /// the call fails while network namespaces are being removed, waits for these removals and
    /// calls `attempt` again.
    pub(crate) async fn patiently<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let begun = self.under_way.borrow().len();
        match attempt().await {
            Err(failure) if begun > 0 => {
                tracing::debug!(
                    error = failure.message,
                    "waiting for the removal of network namespaces before the second attempt"
                );
                self.all().await;
                attempt().await
            }
            result => result,
        }
    }

    /// Waits for all removals of network namespaces that are in progress at the time of the call.
    pub(crate) async fn all(&self) {
        let mut changes = self.under_way.subscribe();
        let begun = changes.borrow_and_update().clone();
        let _never_closed = changes
            .wait_for(|under_way| begun.is_disjoint(under_way))
            .await
            .is_ok();
    }
}

/// Returns whether another container may keep the network namespace of this one alive.
fn is_shared(inner: &Inner, id: &str) -> bool {
    inner.containers.all().iter().any(|other| {
        let record = other.record();
        record.host_config.network_mode.strip_prefix("container:") == Some(id)
    })
}
