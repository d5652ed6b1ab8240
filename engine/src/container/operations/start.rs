//! Starting a container.
//!
//! A start first creates the network namespace and prepares the disk, both at the same time. Then
//! it connects the networks and spawns the shim, again at the same time. Finally, the shim executes
//! the container's program.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::time::Timestamp;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{dependencies, end, sidecars, transition};
use crate::checkpoint;
use crate::container::instance::Container;
use crate::container::launch::{self, LaunchError};
use crate::container::lifecycle::{self, Input, Phase};
use crate::container::network::{self, files};
use crate::container::{record, streams};
use crate::engine::Inner;
use crate::health;
use crate::metrics::{Metrics, Step};
use shoal_runtime::shim::client::Shim;
use shoal_runtime::shim::config::Restore;

/// Who starts a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Starter {
    User,
    /// The restart policy, after an exit.
    Policy,
    /// The restart policy, together with the daemon. The count of restarts begins again.
    Boot,
}

/// Starts a container.
#[tracing::instrument(level = "debug", skip_all, fields(container = %container.id))]
pub(crate) async fn start(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    by: Starter,
) -> Result<(), Failure> {
    start_from(inner, container, None, by).await
}

/// Checkpoint from which the container's processes are restored.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) checkpoint: String,
    /// Folder of the checkpoint; empty selects the container's own folder.
    pub(crate) folder: String,
}

/// Starts a container, or restores its processes from a checkpoint.
#[tracing::instrument(level = "debug", skip_all, fields(container = %container.id))]
pub(crate) async fn start_from(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    from: Option<Origin>,
    by: Starter,
) -> Result<(), Failure> {
    let _locks = lock_for_start(container).await;
    let phase = container.phase();
    may_start(container, phase, by)?;

    // Look up the checkpoint only now that the operation lock is held. While this start waited for
    // the lock, another operation may have created the checkpoint and ended the container.
    let checkpoint = match from {
        None => None,
        Some(from) => {
            let container = Arc::clone(container);
            let found = tokio::task::spawn_blocking(move || {
                checkpoint::restore(&container, &from.checkpoint, &from.folder)
            });
            Some(found.await.map_err(|error| Failure::internal(&error))??)
        }
    };

    let _keeps_addresses = network::hold(inner, container);
    container.set_restart_timer(None);
    let starting = container.begin_start();
    match run(inner, container, checkpoint, starting.given_up()).await {
        Ok((shim, at)) => {
            started(inner, container, &shim, at, by).await;
            Ok(())
        }
        Err(error) => {
            // A user who tries early, as with `compose up` at boot, must not end the policy's attempts.
            let is_of_policy = by != Starter::User || phase == Phase::Restarting;
            failed(inner, container, &error, is_of_policy).await;
            Err(error.failure)
        }
    }
}

/// Cleans up after a failed start and records the error.
async fn failed(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    error: &LaunchError,
    is_of_policy: bool,
) {
    tracing::debug!(container = %container.id, error = error.failure.message, "start failed");
    clean_up(inner, container).await;

    let input = Input::LaunchFailed {
        exit_code: error.exit_code,
        error: error.failure.message.clone(),
        at: inner.now(),
        may_retry: error.may_pass && is_of_policy,
        is_counted: error.failure.kind != ErrorKind::Unavailable,
    };
    if let Err(refusal) = transition::apply(inner, container, input).await {
        tracing::error!(container = %container.id, %refusal, "cannot record the failed start");
    }
    streams::drop_waiting(container);
}

/// Locks that a start holds: the write lock on the container's files, and the operation lock. The
/// write lock is `None` if the container is already running.
type StartLocks<'a> = (
    Option<tokio::sync::RwLockWriteGuard<'a, ()>>,
    tokio::sync::MutexGuard<'a, ()>,
);

/// Acquires the locks for a start. First waits until no other operation has the container's root
/// file system mounted, because it must not be mounted twice. Then waits for the operation lock. In
/// this order, a user can stop or remove the container while the start waits for the files.
pub(super) async fn lock_for_start(container: &Arc<Container>) -> StartLocks<'_> {
    loop {
        let files = match container.phase().has_process() {
            true => None,
            false => Some(container.file_access.write().await),
        };
        let operation = container.operation.lock().await;
        if files.is_some() || container.phase().has_process() {
            return (files, operation);
        }
    }
}

fn may_start(container: &Arc<Container>, phase: Phase, by: Starter) -> Result<(), Failure> {
    match phase {
        Phase::Running => Err(Failure::new(
            ErrorKind::NotModified,
            "container already started",
        )),
        Phase::Paused => Err(Failure::conflict(
            "cannot start a paused container, try unpause instead",
        )),
        Phase::Removing | Phase::Dead => Err(Failure::conflict(
            "container is marked for removal and cannot be started",
        )),
        // A user has stopped the container after its restart timer fired.
        Phase::Created | Phase::Exited if by == Starter::Policy => Err(Failure::new(
            ErrorKind::NotModified,
            format!("container {} was stopped before its restart", container.id),
        )),
        // A periodic `compose up` must not hide a crash loop. After a failed launch, dockerd would have given up,
        // so a user who has mended the cause need not wait.
        Phase::Restarting if by == Starter::User && container.record().state.error.is_empty() => {
            Err(Failure::new(
                ErrorKind::NotModified,
                "container already started",
            ))
        }
        Phase::Created | Phase::Exited | Phase::Restarting => Ok(()),
    }
}

/// Starts the container's program in a new shim. Also returns the time of the start. After an error the
/// caller has to call [`clean_up`].
async fn run(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    checkpoint: Option<Restore>,
    given_up: &CancellationToken,
) -> Result<(Shim, Timestamp), LaunchError> {
    let restores = checkpoint.is_some();
    let record = container.record().clone();

    // Create the network namespace and prepare the disk. Both steps first remove the remains of an
    // earlier run.
    let (namespace, disk) = {
        let prepared = {
            let inner = Arc::clone(inner);
            let container = Arc::clone(container);
            tokio::task::spawn_blocking(move || launch::prepare_disk(&inner, &container))
        };
        let namespace = inner
            .metrics
            .stepped(Step::Namespace, network::namespace(inner, &record));
        tokio::join!(namespace, inner.metrics.stepped(Step::Disk, prepared))
    };
    let namespace = namespace?;
    let disk = disk.map_err(|error| LaunchError::from(Failure::internal(&error)))??;

    // Without the boxes, a debug build has several copies of these large futures on its stack.
    let attach = Box::pin(network::attach(inner, container));
    let attach = async {
        inner.metrics.stepped(Step::Network, attach).await?;
        let (of_thread, container) = (Arc::clone(inner), Arc::clone(container));
        let filled = tokio::task::spawn_blocking(move || files::fill(&of_thread, &container));
        let filled = inner.metrics.stepped(Step::Files, filled).await;
        Ok::<_, LaunchError>(filled.map_err(|error| Failure::internal(&error))??)
    };
    let spawn = Box::pin(launch::spawn(
        inner, container, &record, namespace, disk, checkpoint, given_up,
    ));
    let spawn = inner.metrics.stepped(Step::Shim, spawn);
    let (attached, spawned) = match network::sysctls_order(&record.host_config) {
        None => tokio::join!(attach, spawn),
        Some(network::Sysctls::AfterLinks) => (attach.await, spawn.await),
        Some(network::Sysctls::BeforeLinks) => {
            let spawned = spawn.await;
            (attach.await, spawned)
        }
    };
    // Store the shim before returning an error of another step, because `clean_up` ends only a
    // stored shim.
    let shim = match spawned {
        Ok(shim) => shim,
        Err(error) => {
            attached?;
            return Err(error);
        }
    };
    note_parts(&inner.metrics, &shim);
    container.set_shim(Some(shim.clone()));
    attached?;

    let connected = streams::connect_waiting(container, &shim)
        .instrument(tracing::debug_span!("connect_clients"));
    connected.await.map_err(LaunchError::from)?;

    // Clients ask for the log since this time, so it must precede the program's first line.
    let at = inner.now();
    let executed = shim
        .start_unless(given_up)
        .instrument(tracing::debug_span!("execute"));
    inner
        .metrics
        .stepped(Step::Program, executed)
        .await
        .map_err(LaunchError::from)?;
    if !restores {
        return Ok((shim, at));
    }

    // The process id of a restored process is known only after the restore, so ask the shim again.
    let found = Shim::connect(shim.dir()).await?;
    container.set_shim(Some(found.clone()));
    Ok((found, at))
}

/// Copies the shim's time measurements into the metrics.
fn note_parts(metrics: &Metrics, shim: &Shim) {
    let Some(timings) = shim.timings() else {
        return;
    };
    for (step, nanos) in [
        (Step::Clone, timings.clone_ns),
        (Step::Specification, timings.specification_ns),
        (Step::Cgroup, timings.cgroup_ns),
        (Step::Mounts, timings.mounts_ns),
        (Step::User, timings.user_ns),
    ] {
        metrics.step(step).observe(Duration::from_nanos(nanos));
    }
}

async fn started(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    shim: &Shim,
    at: Timestamp,
    by: Starter,
) {
    // Begin the health checks before the container is reported as running, so that no client sees a
    // running container without its health status. If the container exits now, the exit is handled
    // after this start has released the operation lock.
    end::watch(inner, container, shim.clone());
    health::begin(inner, container, at);
    let left_behind = sidecars::mark(inner, container).await;

    let launched = Input::Launched {
        pid: shim.pid(),
        at,
        by_user: by != Starter::Policy,
    };
    let recorded = transition::apply(inner, container, launched);
    if let Err(refusal) = inner.metrics.stepped(Step::Record, recorded).await {
        tracing::error!(container = %container.id, %refusal, "cannot record the start");
    }
    crate::oom::watch(inner, container);
    inner.reserve.review();
    for sidecar in left_behind {
        sidecars::restart(inner, sidecar);
    }
}

/// Removes everything that was created to run the container: processes, network, mounts and the
/// shim's folder. Logs errors and continues.
pub(crate) async fn clean_up(inner: &Arc<Inner>, container: &Arc<Container>) {
    if let Some(shim) = container.shim() {
        launch::destroy(&shim).await;
    }
    container.set_shim(None);
    let released = {
        let inner = Arc::clone(inner);
        let container = Arc::clone(container);
        tokio::task::spawn_blocking(move || {
            launch::release_disk(&inner, &container);
            record::remove_folder(&inner.shim_folder(&container.id));
        })
    };
    network::detach(inner, container);
    // After a failed start, the caller may use the container's addresses and ports again at once.
    // Therefore wait until the network sandbox is removed.
    let ((), released) = tokio::join!(inner.teardowns.of(&container.id), released);
    if let Err(error) = released {
        tracing::error!(container = %container.id, %error, "cannot clean up after the container");
    }
}

/// Starts a container again after a delay, unless the restart is cancelled in the meantime.
pub(crate) fn restart_after(inner: &Arc<Inner>, container: &Arc<Container>, delay: Duration) {
    let timer = CancellationToken::new();
    container.set_restart_timer(Some(timer.clone()));
    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        let due = async {
            tokio::time::sleep(delay).await;
            container.holds.wait_for_clients().await;
            dependencies::ready(&inner, &container).await;
        };
        tokio::select! {
            () = inner.stopping.cancelled() => return,
            () = inner.ending.cancelled() => return,
            () = timer.cancelled() => return,
            () = due => {}
        }
        match start(&inner, &container, Starter::Policy).await {
            Err(failure) if failure.kind == ErrorKind::NotModified => {}
            Err(failure) => {
                tracing::warn!(container = %container.id, error = failure.message, "cannot restart the container");
            }
            Ok(()) => {}
        }
    });
}

/// Starts a container after the daemon has started, as the container's restart policy demands.
pub(crate) fn start_with_daemon(inner: &Arc<Inner>, container: &Arc<Container>) {
    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let tracker = inner.tasks.clone();
    let is_local = !network::joins_cluster(&inner, &container.record().clone());
    let awaited = is_local.then(|| inner.boots.token());
    tracker.spawn(async move {
        let _awaited = awaited;
        tokio::select! {
            () = inner.stopping.cancelled() => return,
            () = inner.ending.cancelled() => return,
            () = dependencies::ready(&inner, &container) => {}
        }
        if container.boots.load(Ordering::Relaxed)
            && is_wanted(&container)
            && let Err(failure) = start(&inner, &container, Starter::Boot).await
        {
            tracing::warn!(
                container = %container.id, error = failure.message,
                "cannot start the container together with the daemon"
            );
        }
        container.boots.store(false, Ordering::Relaxed);
    });
}

fn is_wanted(container: &Container) -> bool {
    let record = container.record();
    lifecycle::wants_boot(&record.host_config.restart_policy, &record.state)
}
