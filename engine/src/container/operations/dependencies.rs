//! Lets a container that its restart policy starts wait for the containers that it needs: those whose
//! namespaces it shares, and the targets of its links. After a reboot, all of them start at the same time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::network::{self, links};
use crate::engine::Inner;

/// Longest wait for another container. The start then fails, and names that container.
const LIMIT: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the container can start: for the cluster if it joins one of its networks, and for other
/// containers that are going to start.
pub(crate) async fn ready(inner: &Arc<Inner>, container: &Arc<Container>) {
    let needed = coming(inner, container);
    let mut all = needed.iter().chain([container]);
    if all.any(|one| network::joins_cluster(inner, &one.record().clone())) {
        inner.cluster.ready().await;
    }

    let started = async {
        while needed.iter().any(|one| is_coming(one)) {
            sleep(INTERVAL).await;
        }
    };
    let _ = timeout(LIMIT, started).await;
}

/// Returns the containers that are going to start and that this one needs, also through others.
fn coming(inner: &Inner, container: &Container) -> Vec<Arc<Container>> {
    let mut found: Vec<Arc<Container>> = Vec::new();
    let mut unchecked = needed(inner, container);
    while let Some(one) = unchecked.pop() {
        let is_new = one.id != container.id && found.iter().all(|known| known.id != one.id);
        if is_new && is_coming(&one) {
            unchecked.extend(needed(inner, &one));
            found.push(one);
        }
    }
    found
}

fn needed(inner: &Inner, container: &Container) -> Vec<Arc<Container>> {
    let host = container.record().host_config.clone();
    let modes = [&host.network_mode, &host.pid_mode, &host.ipc_mode];
    let shared = modes.map(|mode| mode.strip_prefix("container:").map(str::to_owned));
    let names = shared.into_iter().flatten().chain(links::needed(&host));
    names
        .flat_map(|name| inner.containers.find(&name))
        .collect()
}

fn is_coming(container: &Container) -> bool {
    match container.phase() {
        Phase::Restarting => true,
        Phase::Exited => container.boots.load(Ordering::Relaxed),
        _ => false,
    }
}
