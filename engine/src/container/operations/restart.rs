//! The operation `restart`: a stop and a start that clients see as one step. Also the reset of a task's container between
//! two runs.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure};
use tokio::sync::RwLock;

use super::{create, start, stop};
use crate::container::api::StopOptions;
use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::{network, tell};
use crate::engine::Inner;

/// Locks of the restarts that clients have asked for.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    /// Each restart holds a read lock from its stop to the end of its start.
    in_progress: RwLock<()>,
    /// A stop holds a read lock and a start the write lock. So a restart never cancels the start of another
    /// one, but its short grace period still ends the long one of another.
    turn: RwLock<()>,
}

/// Stops the container if it runs, and starts it again. Restarts whose stops overlap share one start.
pub(crate) async fn restart(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: &StopOptions,
) -> Result<(), Failure> {
    let restarts = &container.restarts;
    let _in_progress = restarts.in_progress.read().await;
    // The container starts again right after this stop. Therefore the stop must neither remove a
    // container with `--rm` nor release the container's addresses.
    let hold = container.holds.for_operation();
    let _keeps_addresses = network::hold(inner, container);

    let stopping = restarts.turn.read().await;
    unless_done(stop::stop(inner, container, options, stop::Stopper::Restart).await)?;
    drop(stopping);

    let _starting = restarts.turn.write().await;
    drop(hold);
    unless_done(start::start(inner, container, start::Starter::User).await)?;
    tell(inner, container, "restart", &[]);
    Ok(())
}

/// Replaces the root file system of an exited container by a new one. A second call completes an interrupted one.
pub(crate) async fn reset(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<(), Failure> {
    let _locks = start::lock_for_start(container).await;
    // A copy that uses the files may be waiting for these locks.
    let users = container.file_users.try_write().ok();
    if users.is_none() || container.phase() != Phase::Exited {
        return Err(Failure::conflict(format!(
            "container {} is in use",
            container.id
        )));
    }

    let inner = Arc::clone(inner);
    let record = container.record().clone();
    blocking::try_run(move || {
        // The old file system may be the last user of the layers.
        let layers = inner.images.layers();
        let _pins = Vec::from_iter(record.layers.iter().map(|layer| layers.pin(layer)));
        inner.snapshots.remove(&record.id)?;
        create::prepare_snapshots(&inner, &record)
    })
    .await
}

/// Ignores the failure of a step that somebody else has already taken.
fn unless_done(step: Result<(), Failure>) -> Result<(), Failure> {
    match step {
        Err(failure) if failure.kind == ErrorKind::NotModified => Ok(()),
        step => step,
    }
}

/// Waits for a short time if the container is between the stop and the start of a [`restart`]. Compose inspects a
/// container after each `die` event, and ends an attached `up` if it does not run.
pub(crate) async fn await_restart(container: &Container) {
    const LONGEST: Duration = Duration::from_secs(5);

    drop(tokio::time::timeout(LONGEST, container.restarts.in_progress.write()).await);
}
