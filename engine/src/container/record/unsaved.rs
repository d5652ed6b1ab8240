//! Saves the records of containers whose last change could not be saved, as on a full disk.
//!
//! A container stops or exits also while the disk is full. Without a later attempt, the next daemon would read the
//! older record, and start a container that the user has stopped.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::Inner;

/// Pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Calls [`save_all`] regularly until the engine stops.
pub(crate) async fn keep_saving(inner: Arc<Inner>) {
    loop {
        tokio::select! {
            () = inner.stopping.cancelled() => return,
            () = tokio::time::sleep(RETRY_DELAY) => save_all(&inner).await,
        }
    }
}

/// Tries once to save each unsaved record.
pub(crate) async fn save_all(inner: &Inner) {
    for container in inner.containers.all() {
        // The lock keeps a removal from deleting the record meanwhile. A busy container has its turn next time.
        if container.is_unsaved()
            && let Ok(_turn) = container.operation.try_lock()
            && container.is_unsaved()
        {
            container.store().await;
        }
    }
}
