//! The last hour of a service, for charts.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_api_types::{ServiceUsage, UsagePoint};
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::time::Timestamp;
use tokio::time::{Instant, MissedTickBehavior};

use super::history::{History, INTERVAL, POINTS, add};
use crate::remote;
use crate::tasks::is_live;

/// The store forgets the tasks that scaling removes, but their nodes have the history. So a cluster up to this size
/// asks all its nodes.
const ALL_NODES_UP_TO: usize = 64;

#[derive(Default)]
pub struct Recorder(Mutex<History>);

impl Recorder {
    /// Samples the tasks of this node. Never returns.
    pub async fn run(self: Arc<Self>, engine: Engine) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = Instant::now();
        loop {
            ticks.tick().await;
            let tasks = engine.task_usage().await;
            let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
            self.0.lock().record(&tasks, elapsed);
        }
    }

    /// Returns this node's share: points without times, the newest first.
    pub fn share(&self, service: ServiceId) -> Vec<UsagePoint> {
        self.0.lock().of(service)
    }
}

pub async fn collect(manager: &ManagerHandle, store: &Store, service: ServiceId) -> ServiceUsage {
    let path = format!("/services/{service}/usage");
    let has_tasks = |node| {
        store
            .tasks_of_service_on(service, node)
            .any(|task| is_live(store, task))
    };

    let mut shares = Vec::new();
    let mut warnings = Vec::new();
    for (node, answer) in remote::from_each(manager, nodes_to_ask(store, service), &path).await {
        match answer {
            Ok(share) => shares.push(share),
            Err(error) if has_tasks(node) => warnings.push(error.message),
            Err(_) => {}
        }
    }

    ServiceUsage {
        interval_seconds: INTERVAL.as_secs(),
        points: sum(&shares, manager.now()),
        warnings,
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
fn sum(shares: &[Vec<UsagePoint>], now: Timestamp) -> Vec<UsagePoint> {
    let count = shares.iter().map(Vec::len).max().unwrap_or(0).min(POINTS);
    let mut time = now.since(Timestamp::ZERO).as_secs().cast_signed();
    let mut points = vec![UsagePoint::default(); count];
    for (age, sum) in points.iter_mut().rev().enumerate() {
        for point in shares.iter().filter_map(|share| share.get(age)) {
            add(sum, point);
        }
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
        let points = sum(&shares, Timestamp::from_seconds(1000));
        let seen: Vec<_> = points
            .iter()
            .map(|point| (point.time, point.tasks))
            .collect();
        assert_eq!(seen, [(985, 2), (1000, 11)]);
    }
}
