//! Handles the exit of a container's process: records the exit and releases the resources of the
//! run.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::transition;
use crate::container::instance::Container;
use crate::container::lifecycle::Input;
use crate::container::{launch, network, tell};
use crate::engine::Inner;
use crate::{exec, health};
use shoal_runtime::shim::client::Shim;
use shoal_runtime::shim::config::ExitRecord;

/// Exit status that dockerd reports when the real exit status is unknown.
pub(crate) const UNKNOWN_EXIT: i32 = 255;

/// Spawns a background task that waits for the exit of the container's process and then calls
/// [`ended`].
pub(crate) fn watch(inner: &Arc<Inner>, container: &Arc<Container>, shim: Shim) {
    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        let exit = tokio::select! {
            () = inner.stopping.cancelled() => return,
            exit = shim.wait() => exit,
        };
        let exit = exit.unwrap_or_else(|error| {
            tracing::error!(
                container = %container.id, %error,
                "lost the container's shim; killing the container's processes"
            );
            lost(&inner)
        });
        ended(&inner, &container, &exit).await;
    });
}

/// Returns the exit record of a container whose shim was lost before it reported the exit.
pub(crate) fn lost(inner: &Arc<Inner>) -> ExitRecord {
    ExitRecord {
        code: UNKNOWN_EXIT,
        signal: None,
        oom_killed: false,
        oom_kills: 0,
        is_shortage: false,
        finished_at: inner.now(),
        error: Some("the shim was lost".to_owned()),
    }
}

/// Records the exit of a container's process and releases the resources of the run. Then schedules
/// a restart or removes the container, depending on the user's settings.
#[tracing::instrument(level = "debug", skip_all, fields(container = %container.id, code = exit.code))]
pub(crate) async fn ended(inner: &Arc<Inner>, container: &Arc<Container>, exit: &ExitRecord) {
    let _pending = inner.pending.token();
    // A start in progress holds this lock, so the exit is handled after the start has finished.
    let _operation = container.operation.lock().await;
    let shim_was_lost = exit.error.is_some() && exit.code == UNKNOWN_EXIT;
    if shim_was_lost && container.phase().has_process() {
        launch::destroy_without_shim(inner.shim_folder(&container.id)).await;
    }

    let kills = exit.oom_kills.max(u64::from(exit.oom_killed));
    container.oom_kills.store(kills, Ordering::Relaxed);
    if exit.is_shortage && kills > container.oom_told.load(Ordering::Relaxed) {
        inner.shortages.note_kill(exit.finished_at);
    }
    let input = Input::Ended {
        exit_code: exit.code,
        oom_killed: exit.oom_killed,
        is_shortage: exit.is_shortage,
        at: exit.finished_at,
    };
    if let Err(refusal) = transition::apply(inner, container, input).await {
        tracing::warn!(container = %container.id, %refusal, "ignoring an unexpected exit");
    }
    inner.reserve.review();
}

/// Releases the resources of a run whose process has exited: health checks, execs, shim, network
/// and volumes.
pub(crate) async fn release(inner: &Arc<Inner>, container: &Arc<Container>) {
    health::end(container);
    exec::container_ended(inner, container).await;
    container.set_shim(None);
    network::detach(inner, container);

    if !container.has_volumes() {
        return;
    }
    let released = {
        let inner = Arc::clone(inner);
        let container = Arc::clone(container);
        tokio::task::spawn_blocking(move || launch::release_disk(&inner, &container))
    };
    if let Err(error) = released.await {
        tracing::error!(container = %container.id, %error, "cannot release the container's volumes");
    }
}

/// Publishes the events of the last exit: `oom` for each killed process that was not yet reported, then
/// `die`.
pub(crate) fn announce(inner: &Arc<Inner>, container: &Arc<Container>) {
    let state = container.record().state.clone();
    let told = container.oom_told.swap(0, Ordering::Relaxed);
    for _ in told..container.oom_kills.swap(0, Ordering::Relaxed) {
        tell(inner, container, "oom", &[]);
    }

    let seconds = state.finished_at.since(state.started_at).as_secs();
    let mut attributes = container.record().attributes();
    attributes.insert("execDuration".to_owned(), seconds.to_string());
    attributes.insert("exitCode".to_owned(), state.exit_code.to_string());
    inner
        .events
        .publish_exit(&container.id, attributes, &container.holds);
}
