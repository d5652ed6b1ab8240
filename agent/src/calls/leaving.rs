//! Takes the node's tasks out of service before its machine shuts down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::assignment::EndpointOwner;
use shoal_proto::object::Task;
use tokio::time::{sleep, timeout};

use crate::AgentHandle;
use crate::alone::LoneState;
use crate::assignments::Assignments;

/// Longest time for which a shutdown waits until the managers have stored the ends of its tasks.
const REPORT_LIMIT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(10);

/// The order in which tasks leave. All others stay in service until they stop: an open request may need its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wave {
    /// The tasks whose service also runs on another node.
    Spare,
    /// The last tasks of routed services. New requests wait in the proxies for their replacements, but not for long.
    Last,
}

fn tasks_of(wave: Wave, assignments: &Assignments) -> Vec<Arc<Task>> {
    let view = assignments.network_view();
    let is_own = |owner| matches!(owner, EndpointOwner::Task(id) if assignments.task(id).is_some());
    let endpoints = view
        .networks
        .values()
        .flat_map(|one| one.endpoints.values());
    let elsewhere = endpoints.filter(|endpoint| endpoint.serving && !is_own(endpoint.owner));
    let spread = BTreeSet::from_iter(elsewhere.filter_map(|endpoint| endpoint.service));
    let wave_of = |service| match spread.contains(service) {
        true => Some(Wave::Spare),
        false => view.routes.contains_key(service).then_some(Wave::Last),
    };

    let tasks = assignments.tasks();
    let tasks = tasks.filter(|task| task.is_alive() && wave_of(&task.service_id) == Some(wave));
    tasks.cloned().collect()
}

impl AgentHandle {
    /// Begins to take tasks out of routes, DNS and load balancers, and returns them. Their containers keep running.
    pub fn leave_service(&self, wave: Wave) -> Vec<Arc<Task>> {
        let tasks = tasks_of(wave, &self.local.assignments.lock());
        let ids = tasks.iter().map(|task| task.id);
        self.local
            .leaving
            .send_modify(|leaving| leaving.extend(ids));
        tasks
    }

    /// Waits a moment until the managers know that all containers have stopped. Returns at once without a session.
    pub async fn await_reports(&self) {
        let session = self.session();
        let is_due = || {
            let roster = self.local.roster.lock();
            let mut states = roster.tasks.values().map(|standing| &standing.state);
            states.any(|state| *state == LoneState::Running) || !self.local.reporter.is_empty()
        };
        let reported = async {
            while session.borrow().connected && is_due() {
                sleep(INTERVAL).await;
            }
        };
        let _ = timeout(REPORT_LIMIT, reported).await;
    }
}
