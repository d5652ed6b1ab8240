//! The operations `stop`, `kill`, `pause` and `unpause` on containers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_proto::error::{ErrorKind, Failure};

use super::{transition, wait};
use crate::container::api::StopOptions;
use crate::container::instance::Container;
use crate::container::lifecycle::{GRACE_S, Input, Phase, grace, signal};
use crate::container::{network, tell};
use crate::engine::Inner;
use shoal_runtime::shim::client::Shim;

/// Maximum time that a process may take to exit after SIGKILL.
const AFTER_KILL: Duration = Duration::from_secs(10);
/// Time in which the daemon learns of an exit that has made a signal fail.
const EXIT_NOTICE: Duration = Duration::from_secs(2);

/// The origin of a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopper {
    /// A client that wants the container to stay stopped.
    Person,
    Restart,
    Executor,
}

/// Records that a person wants the container of a task to stay stopped. The container may have exited already, and wait
/// for its restart by a node without a manager.
pub(super) async fn halt(container: &Arc<Container>) {
    let is_news = {
        let mut record = container.record();
        record.internal.task.is_some() && !std::mem::replace(&mut record.state.is_halted, true)
    };
    if is_news {
        container.store().await;
    }
}

/// Stops a container: sends its stop signal, and SIGKILL after the grace period. Fails with
/// `NotModified` if the container does not run.
#[tracing::instrument(level = "debug", skip_all, fields(container = %container.id))]
pub(crate) async fn stop(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: &StopOptions,
    stopper: Stopper,
) -> Result<(), Failure> {
    let config = container.record().config.clone();
    let asked = options.signal.as_deref().filter(|text| !text.is_empty());
    let asked = asked.map(signal::parse).transpose()?;
    let stop_signal = asked.unwrap_or_else(|| stop_signal(&config.stop_signal));
    let grace_s = options.timeout_s.or(config.stop_timeout).unwrap_or(GRACE_S);

    container.boots.store(false, Ordering::Relaxed);
    let is_cancelled = cancel_late_start(container, grace_s).await;
    if stopper == Stopper::Person {
        halt(container).await;
    }
    if is_cancelled {
        return Ok(());
    }
    let Some(shim) = ask_to_stop(inner, container).await? else {
        return Ok(());
    };
    deliver(inner, container, &shim, stop_signal).await;
    if !within(grace(grace_s), container.ended()).await {
        kill_for_good(inner, container, &shim).await?;
    }
    tell(inner, container, "stop", &[]);
    network::freed(inner, container).await;
    Ok(())
}

/// Returns the configured stop signal. It is SIGTERM if there is none, or if an image has brought an invalid one.
fn stop_signal(text: &str) -> i32 {
    signal::parse(text).unwrap_or(signal::TERM)
}

/// Waits for `event`, at most for `limit`. Returns whether the event happened.
async fn within(limit: Option<Duration>, event: impl Future<Output = ()>) -> bool {
    match limit {
        Some(limit) => tokio::time::timeout(limit, event).await.is_ok(),
        None => {
            event.await;
            true
        }
    }
}

/// Waits until a start in progress has finished. Cancels the start if it takes longer than the
/// grace period and [`wait::START_TIMEOUT`]. Returns whether the start was cancelled and the
/// container does not run.
async fn cancel_late_start(container: &Arc<Container>, grace_s: i64) -> bool {
    let Some(over) = container.start_over() else {
        return false;
    };
    let limit = grace(grace_s).map(|limit| limit.max(wait::START_TIMEOUT));
    if within(limit, over.cancelled()).await {
        return false;
    }

    let _no_start = container.refuse_start();
    over.cancelled().await;
    !container.phase().is_running()
}

/// Stops all containers because the daemon exits. As in dockerd, this does not count as a stop by a
/// user, so the restart policies still apply when the daemon starts again. `at_most` limits a container's own
/// stop timeout only if `is_final` is true.
pub(crate) async fn stop_all(inner: &Arc<Inner>, at_most: Option<Duration>, is_final: bool) {
    let all = inner.containers.all();
    let running = all
        .iter()
        .filter(|container| container.phase().has_process());
    futures::future::join_all(running.map(|container| async move {
        if let Err(failure) = stop_for_now(inner, container, at_most, is_final).await {
            tracing::warn!(container = %container.id, error = failure.message, "cannot stop the container");
        }
    }))
    .await;
}

/// Stops a container without suspending its restart policy.
pub(crate) async fn stop_for_now(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    at_most: Option<Duration>,
    is_final: bool,
) -> Result<(), Failure> {
    let Some(shim) = container.shim() else {
        return Ok(());
    };
    let config = container.record().config.clone();
    deliver(inner, container, &shim, stop_signal(&config.stop_signal)).await;

    let limit = match config.stop_timeout {
        Some(seconds) if !is_final => {
            if !(0..=GRACE_S).contains(&seconds) {
                tracing::info!(container = %container.id, seconds, "waiting for the container to stop");
            }
            grace(seconds)
        }
        own => grace(own.unwrap_or(GRACE_S))
            .into_iter()
            .chain(at_most)
            .min(),
    };
    if within(limit, container.ended()).await {
        Ok(())
    } else {
        kill_for_good(inner, container, &shim).await
    }
}

/// Records that a user wants the container to stop, and returns the shim that must receive the stop
/// signal. Returns `None` if the container had no process: it was waiting for its restart, which is
/// now cancelled, or it has just exited.
async fn ask_to_stop(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
) -> Result<Option<Shim>, Failure> {
    let phase = transition::apply(inner, container, Input::StopAsked)
        .await
        .map_err(|_| {
            Failure::new(
                ErrorKind::NotModified,
                format!("container {} is not running", container.id),
            )
        })?;
    if phase.has_process() {
        return Ok(container.shim());
    }
    tell(inner, container, "stop", &[]);
    Ok(None)
}

/// Publishes the event for a signal. It has to precede the signal: clients take an exit without this event
/// for a crash.
fn announce(inner: &Arc<Inner>, container: &Arc<Container>, number: i32) {
    tell(inner, container, "kill", &[("signal", &number.to_string())]);
}

/// Sends a signal, and thaws a paused container, because frozen processes do not receive signals.
async fn deliver(inner: &Arc<Inner>, container: &Arc<Container>, shim: &Shim, number: i32) {
    announce(inner, container, number);
    if let Err(error) = shim.signal(number, false).await {
        tracing::debug!(container = %container.id, %error, "the process exited before the signal");
    }
    if container.phase() == Phase::Paused
        && let Err(error) = shim.resume().await
    {
        tracing::debug!(container = %container.id, %error, "cannot thaw the container to stop it");
    }
}

/// Sends SIGKILL and waits for the container's exit.
pub(crate) async fn kill_for_good(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    shim: &Shim,
) -> Result<(), Failure> {
    deliver(inner, container, shim, signal::KILL).await;
    if tokio::time::timeout(AFTER_KILL, container.ended())
        .await
        .is_ok()
    {
        return Ok(());
    }
    // Kill every process in the cgroup, because processes in other PID namespaces can delay the
    // exit.
    if let Err(error) = shim.signal(signal::KILL, true).await {
        tracing::warn!(container = %container.id, %error, "cannot kill all processes of the container");
    }
    tokio::time::timeout(AFTER_KILL, container.ended())
        .await
        .map_err(|_| {
            Failure::new(
                ErrorKind::Internal,
                format!(
                    "tried to kill container {}, but did not receive an exit event",
                    container.id
                ),
            )
        })
}

/// Sends a signal to the container's main process.
pub(crate) async fn kill(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    number: i32,
) -> Result<(), Failure> {
    let not_running = |_| {
        Failure::conflict(format!(
            "cannot kill container: {}: container {} is not running",
            container.name(),
            container.id
        ))
    };
    let configured_stop_signal = container.record().config.stop_signal.clone();
    let stop_signal = stop_signal(&configured_stop_signal);
    if number != signal::KILL {
        wait::for_start(container).await;
    } else if cancel_late_start(container, 0).await {
        halt(container).await;
        return Ok(());
    }
    let ends = number == signal::KILL || number == stop_signal;
    if ends && container.phase() == Phase::Restarting {
        // The container has no process, unless it has been restarted in this moment.
        let restarted = ask_to_stop(inner, container).await.map_err(not_running)?;
        if restarted.is_none() {
            return Ok(());
        }
    }

    let shim = container.running_shim().map_err(not_running)?;
    if ends {
        halt(container).await;
        // As in dockerd, the restart policy does not restart a container that a user kills.
        ask_to_stop(inner, container).await.map_err(not_running)?;
    }

    if number == signal::KILL {
        deliver(inner, container, &shim, number).await;
        // As in dockerd, the request returns after the exit if the signal is SIGKILL.
        return tokio::time::timeout(AFTER_KILL, container.ended())
            .await
            .map_err(|_| {
                Failure::new(
                    ErrorKind::Internal,
                    format!("container {} does not exit after SIGKILL", container.id),
                )
            });
    }
    announce(inner, container, number);
    if let Err(error) = shim.signal(number, false).await {
        // The process may have exited in this moment.
        let failure = Failure::internal(&error);
        return Err(
            match tokio::time::timeout(EXIT_NOTICE, container.ended()).await {
                Ok(()) => not_running(failure),
                Err(_) => failure,
            },
        );
    }

    // As in dockerd, a paused container is thawed by its stop signal, or by every signal if the
    // container has no configured stop signal.
    let thaws = configured_stop_signal.is_empty() || number == stop_signal;
    if thaws && container.phase() == Phase::Paused {
        // Ignore a conflict. It means that the container has exited or that another client has
        // thawed it, and the signal was sent in both cases.
        match unpause(inner, container).await {
            Err(failure) if failure.kind != ErrorKind::Conflict => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}

/// Parses the name or number of the signal for `docker kill`; the default is SIGKILL.
pub(crate) fn killing(text: Option<&str>) -> Result<i32, Failure> {
    text.filter(|text| !text.is_empty())
        .map_or(Ok(signal::KILL), signal::parse)
}

/// Why a container is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    ByUser,
    ForCommit,
}

/// Freezes the container's processes.
pub(crate) async fn pause(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    reason: Pause,
) -> Result<(), Failure> {
    let _operation = container.operation.lock().await;
    match container.phase() {
        Phase::Paused => {
            return Err(Failure::conflict(format!(
                "container {} is already paused",
                container.id
            )));
        }
        Phase::Restarting => {
            return Err(Failure::conflict(format!(
                "container {} is restarting, wait until the container is running",
                container.id
            )));
        }
        _ => {}
    }
    let shim = container.running_shim()?;
    // The reason is stored first, because the daemon may end right after the freeze.
    let for_commit = reason == Pause::ForCommit;
    let earlier = std::mem::replace(&mut container.record().thaws_at_start, for_commit);
    if earlier != for_commit {
        container.store().await;
    }
    shim.pause()
        .await
        .map_err(|error| Failure::internal(&error))?;
    record_change(inner, container, Input::Paused, "pause").await;
    Ok(())
}

/// Thaws the container's processes.
pub(crate) async fn unpause(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<(), Failure> {
    let _operation = container.operation.lock().await;
    if container.phase() != Phase::Paused {
        return Err(Failure::conflict(format!(
            "container {} is not paused",
            container.id
        )));
    }
    let shim = container.running_shim()?;
    shim.resume()
        .await
        .map_err(|error| Failure::internal(&error))?;
    container.record().thaws_at_start = false;
    record_change(inner, container, Input::Resumed, "unpause").await;
    Ok(())
}

/// Records that the container was paused or thawed, and publishes the event.
async fn record_change(inner: &Arc<Inner>, container: &Arc<Container>, input: Input, event: &str) {
    match transition::apply(inner, container, input).await {
        Ok(_) => tell(inner, container, event, &[]),
        Err(refusal) => {
            tracing::error!(container = %container.id, %refusal, event, "cannot record the new state");
        }
    }
}
