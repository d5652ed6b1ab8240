//! One pass between two nodes, of a move or of a point for a standby or a backup.
//!
//! The target connects to the source's image port, and names the pass. The source compares the request with its own
//! record, and describes the volume. The connection then belongs to the copier.

mod greeting;
mod order;
mod point;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use shoal_backup::Worker;
use shoal_copier::{Control, Error, Pass};
use shoal_engine::remap::IdMap;
use shoal_engine::volume::VolumeStore;
use shoal_proto::error::{Failure, chain};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::greeting::FIRST_BYTE;
pub(crate) use self::order::Order;

/// Number of early passes, and of last ones, that a node sends at a time. The agent limits those that it receives.
const SENT_AT_ONCE: usize = 4;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

#[derive(Debug)]
pub(crate) struct Transfers {
    pub(super) store: VolumeStore,
    /// Has the points; `None` if the node offers none.
    worker: Option<Arc<Worker>>,
    /// `None` without `userns-remap`.
    id_map: Option<IdMap>,
    tracker: TaskTracker,
    early_turns: Semaphore,
    /// Stopped tasks do not wait behind the long first pass of another volume.
    last_turns: Semaphore,
    /// Number of passes that share the bandwidth.
    senders: watch::Sender<u64>,
}

impl Transfers {
    pub(crate) fn new(
        store: VolumeStore,
        worker: Option<Arc<Worker>>,
        id_map: Option<IdMap>,
        tracker: TaskTracker,
    ) -> Arc<Self> {
        Arc::new(Self {
            store,
            worker,
            id_map,
            tracker,
            early_turns: Semaphore::new(SENT_AT_ONCE),
            last_turns: Semaphore::new(SENT_AT_ONCE),
            senders: watch::Sender::new(0),
        })
    }

    /// Runs a pass on its own thread, so that its encryption delays no heartbeat. The pass may block. It is cancelled
    /// when `interruption` ends or the caller is dropped, and keeps its folder until the copier has stopped.
    async fn run<T: Send + 'static>(
        &self,
        pass: impl Future<Output = Result<T, Failure>> + Send + 'static,
        control: &Control,
        interruption: impl Future<Output = ()>,
    ) -> Result<T, Failure> {
        let _cancel = CancelOnDrop(control);
        let mut thread = self
            .tracker
            .spawn_blocking(|| Handle::current().block_on(pass));
        let ended = tokio::select! {
            ended = &mut thread => ended,
            () = interruption => {
                control.cancel();
                thread.await
            }
        };
        ended.map_err(|error| Failure::internal(&error))?
    }
}

struct CancelOnDrop<'a>(&'a Control);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    store: &VolumeStore,
    work: impl FnOnce(&VolumeStore) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let store = store.clone();
    let ended = tokio::task::spawn_blocking(move || work(&store)).await;
    ended.map_err(|error| Failure::internal(&error))?
}

pub(super) async fn unless_cancelled<T>(
    cancel: &CancellationToken,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let ended = cancel.run_until_cancelled(work).await;
    ended.ok_or_else(|| failure(Error::Cancelled))?
}

fn kind_of_pass(is_last_pass: bool) -> Pass {
    if is_last_pass {
        Pass::Last
    } else {
        Pass::Early
    }
}

/// The agent tries again only after the kind `Unavailable`.
fn failure(error: Error) -> Failure {
    match error {
        Error::Space { .. } => Failure::conflict(format!(
            "{error} (`shoal volume prune --copies` removes the copies that earlier moves have left)"
        )),
        Error::Cancelled => Failure::unavailable(error.to_string()),
        _ if error.is_transient() => Failure::unavailable(chain(&error)),
        _ => Failure::internal(&error),
    }
}
