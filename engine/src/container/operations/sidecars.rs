//! Restarts the containers that share the network of another container, when that one has started again.
//!
//! ## Design notes
//! Each start gets a new network namespace, and no process can be moved into it from outside. Using the old namespace
//! again would spare the restart. But it has the links, routes and packet filter rules of the last run, at which VPN
//! clients fail, and no restart would clear them any more.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::time::Timestamp;

use super::{stop, transition};
use crate::container::instance::Container;
use crate::container::lifecycle::{Input, Phase};
use crate::container::network::former::is_one_off;
use crate::container::network::{self, Mode};
use crate::engine::Inner;

/// `compose restart` restarts the sidecars itself, right after their owner. Many programs take a second stop signal as
/// the order to quit without saving.
const CLIENTS_TURN: Duration = Duration::from_secs(1);

/// Records which containers are left in the former network of `owner`, and returns them. Has to
/// precede the record of the owner's start, because a sidecar can join the new network from then on.
pub(crate) async fn mark(inner: &Arc<Inner>, owner: &Container) -> Vec<Arc<Container>> {
    let had_namespace = {
        let record = owner.record();
        record.state.started_at != Timestamp::ZERO && matches!(network::mode(&record), Mode::Own(_))
    };
    if !had_namespace {
        return Vec::new();
    }

    let mut marked = Vec::new();
    for other in inner.containers.all() {
        let shares = {
            let record = other.record();
            // A command of `compose run` would begin again.
            record.host_config.network_mode.starts_with("container:") && !is_one_off(&record)
        };
        if !shares || network::owner(inner, &other).id != owner.id {
            continue;
        }
        if transition::apply(inner, &other, Input::NetworkReplaced)
            .await
            .is_ok()
        {
            marked.push(other);
        }
    }
    marked
}

/// Ends the run of a marked container in the background. Its exit then leads to the next start.
pub(crate) fn restart(inner: &Arc<Inner>, sidecar: Arc<Container>) {
    let work = end_run(Arc::clone(inner), sidecar);
    let stopping = inner.stopping.clone();
    inner.tasks.spawn(stopping.run_until_cancelled_owned(work));
}

async fn end_run(inner: Arc<Inner>, sidecar: Arc<Container>) {
    tokio::time::sleep(CLIENTS_TURN).await;

    // A stop would thaw a container that a user has paused.
    let mut progress = sidecar.progress();
    let thawed = progress.wait_for(|now| now.phase != Phase::Paused);
    let _never_closed = thawed.await.is_ok();

    let state = sidecar.record().state.clone();
    if !state.rejoins_network || state.stopped_by_user || !state.phase.has_process() {
        return;
    }

    let name = sidecar.name();
    tracing::info!(
        container = name,
        "restarting the container, because the owner of its network has restarted"
    );
    if let Err(failure) = stop::stop_for_now(&inner, &sidecar, None, false).await {
        tracing::warn!(
            container = name,
            error = failure.message,
            "cannot stop the container"
        );
    }
}
