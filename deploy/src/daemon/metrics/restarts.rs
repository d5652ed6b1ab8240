//! Counts the restarts of each service. The store keeps only the last few tasks of a slot, so it has no counter.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_manager::{ManagerHandle, Watched};
use shoal_manager_core::report::incident::{Incident, RestartReason, incidents};
use shoal_node::Node;
use shoal_proto::id::ServiceId;
use strum::IntoEnumIterator;

/// Interval at which a worker checks whether it has become a manager.
const ROLE_CHECK: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Restarts(Mutex<HashMap<(ServiceId, RestartReason), u64>>);

impl Restarts {
    /// Returns the count of every reason. Prometheus would miss the first restart of a series that began at 1.
    pub(super) fn of(&self, service: ServiceId) -> Vec<(&'static str, u64)> {
        let counts = self.0.lock();
        let count = |reason| counts.get(&(service, reason)).copied().unwrap_or(0);
        Vec::from_iter(RestartReason::iter().map(|reason| (reason.into_str(), count(reason))))
    }

    /// Counts whenever the node is a manager. Never returns.
    pub(super) async fn follow(self: Arc<Self>, node: Node) {
        loop {
            if let Some(manager) = node.running_manager() {
                tokio::select! {
                    () = self.count(&manager) => {}
                    () = manager.stopped() => {}
                }
            }
            tokio::time::sleep(ROLE_CHECK).await;
        }
    }

    async fn count(&self, manager: &ManagerHandle) {
        let mut watch = manager.watch(manager.local().version());
        while let Some((watched, store)) = watch.next().await {
            // A former leader's series goes on when it leads again. With the restarts of the time in between, the
            // sum over all managers would count them twice.
            let (Watched::Events(events), true) = (watched, manager.is_leader()) else {
                continue;
            };

            let mut counts = self.0.lock();
            let known = counts.len();
            for incident in events.iter().flat_map(incidents) {
                if let Incident::TaskRestarted(task, reason) = incident {
                    *counts.entry((task.service_id, reason)).or_default() += 1;
                }
            }
            if counts.len() > known {
                counts.retain(|(service, _), _| store.service(*service).is_some());
            }
        }
    }
}
