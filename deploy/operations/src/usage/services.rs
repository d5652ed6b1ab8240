//! The last hour of a service, for charts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api_types::{ServiceUsage, UsagePoint};
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::time::Timestamp;
use tokio::time::{Instant, MissedTickBehavior};

use super::history::{History, INTERVAL, POINTS, add};
use super::requests::{self, RequestHistory, Share};
use crate::remote;
use crate::requests::{Counters, serving_nodes};
use crate::tasks::is_live;

/// The store forgets the tasks that scaling removes, but their nodes have the history. So a cluster up to this size
/// asks all its nodes.
const ALL_NODES_UP_TO: usize = 64;

/// A proxy that hangs must not stop the samples of tasks.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Recorder {
    tasks: Mutex<History>,
    requests: Mutex<RequestHistory>,
}

impl Recorder {
    /// Samples the tasks and the proxy of this node. Never returns.
    pub async fn run(self: Arc<Self>, engine: Engine, counters: Counters) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = Instant::now();
        loop {
            ticks.tick().await;
            let tasks = engine.task_usage().await;
            let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
            self.tasks.lock().record(&tasks, elapsed);

            let reading = tokio::time::timeout(PROXY_TIMEOUT, counters()).await;
            self.requests
                .lock()
                .record(reading.ok().and_then(Result::ok), elapsed);
        }
    }

    /// Returns this node's share: points without times, the newest first.
    pub fn share(&self, service: ServiceId) -> Vec<UsagePoint> {
        self.tasks.lock().of(service)
    }

    pub fn share_of_requests(&self, service: ServiceId) -> Share {
        self.requests.lock().of(service)
    }
}

pub async fn collect(manager: &ManagerHandle, store: &Store, service: ServiceId) -> ServiceUsage {
    let path = format!("/services/{service}/usage");
    let has_tasks = |node| {
        store
            .tasks_of_service_on(service, node)
            .any(|task| is_live(store, task))
    };

    let path_of_requests = format!("/services/{service}/requests");
    let is_routed = store
        .service(service)
        .is_some_and(|one| !one.spec.routes.is_empty());
    let serving = if is_routed {
        serving_nodes(store)
    } else {
        Vec::new()
    };
    let (of_tasks, of_requests) = tokio::join!(
        remote::from_each(manager, nodes_to_ask(store, service), &path),
        remote::from_each(manager, serving, &path_of_requests),
    );

    let mut shares = Vec::new();
    let mut warnings = BTreeMap::new();
    for (node, answer) in of_tasks {
        match answer {
            Ok(share) => shares.push(share),
            Err(error) if has_tasks(node) => drop(warnings.insert(node, error.message)),
            Err(_) => {}
        }
    }

    let mut routed = Vec::new();
    for (node, answer) in of_requests {
        match answer {
            Ok(share) => routed.push(share),
            Err(error) => drop(warnings.insert(node, error.message)),
        }
    }

    ServiceUsage {
        interval_seconds: INTERVAL.as_secs(),
        points: sum(&shares, &routed, manager.now()),
        warnings: warnings.into_values().collect(),
    }
}

fn nodes_to_ask(store: &Store, service: ServiceId) -> Vec<NodeId> {
    if store.nodes().len() <= ALL_NODES_UP_TO {
        return store.nodes().map(|node| node.id).collect();
    }
    let nodes: BTreeSet<_> = store
        .tasks_of_service(service)
        .filter_map(|task| task.node_id)
        .collect();
    nodes.into_iter().collect()
}

/// Adds the points of the same age, and returns them with times, the oldest first.
fn sum(shares: &[Vec<UsagePoint>], routed: &[Share], now: Timestamp) -> Vec<UsagePoint> {
    let lengths = shares
        .iter()
        .map(Vec::len)
        .chain(routed.iter().map(Share::len));
    let count = lengths.max().unwrap_or(0).min(POINTS);
    let mut time = now.since(Timestamp::ZERO).as_secs().cast_signed();
    let mut points = vec![UsagePoint::default(); count];
    for (age, sum) in points.iter_mut().rev().enumerate() {
        for point in shares.iter().filter_map(|share| share.get(age)) {
            add(sum, point);
        }
        sum.requests = (!routed.is_empty()).then(|| requests::sum(routed, age));
        sum.time = time;
        time -= INTERVAL.as_secs().cast_signed();
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_different_lengths_meet_at_the_present() {
        let point = |tasks| UsagePoint {
            tasks,
            ..UsagePoint::default()
        };
        let shares = [vec![point(1), point(2)], vec![], vec![point(10)]];
        let points = sum(&shares, &[], Timestamp::from_seconds(1000));
        let seen: Vec<_> = points
            .iter()
            .map(|point| (point.time, point.tasks))
            .collect();
        assert_eq!(seen, [(985, 2), (1000, 11)]);
        assert!(points.iter().all(|point| point.requests.is_none()));
    }

    #[test]
    fn requests_have_points_while_no_task_runs() {
        let points = sum(&[], &[Share::from([None, None])], Timestamp::ZERO);
        assert_eq!(points.len(), 2);
        assert!(points.iter().all(|point| point.requests.is_some()));
    }
}
