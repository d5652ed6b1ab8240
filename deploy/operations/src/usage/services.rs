//! The last hour of a service, for charts.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api_types::{ServiceUsage, UsagePoint};
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::time::Timestamp;
use tokio::time::{Instant, MissedTickBehavior};

use super::history::{INTERVAL, POINTS, add};
use crate::context::Context;
use crate::error::ApiError;
use crate::remote::{self, target};
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

/// The store forgets the tasks that scaling removes, but their nodes have the history. So a cluster up to this size
/// asks all its nodes.
const ALL_NODES_UP_TO: usize = 64;

/// Samples the tasks of this node. Never returns.
pub(crate) async fn record(context: Arc<Context>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = Instant::now();
    loop {
        ticks.tick().await;
        let tasks = context.engine.task_usage().await;
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        context.usage.lock().record(&tasks, elapsed);
    }
}

/// Answers a manager with this node's share.
pub(crate) async fn recall(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let service = request
        .id()
        .parse()
        .map_err(|_| ApiError::invalid("invalid service id"))?;
    json(&context.usage.lock().of(service))
}

pub(crate) async fn collect(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?.id;
    let path = format!("/services/{service}/usage");
    let has_tasks = |node| {
        cluster
            .tasks_of_service_on(service, node)
            .any(|task| target::is_live(&cluster, task))
    };

    let mut shares = Vec::new();
    let mut warnings = Vec::new();
    for (node, answer) in
        remote::from_each(cluster.manager(), nodes_to_ask(&cluster, service), &path).await
    {
        match answer {
            Ok(share) => shares.push(share),
            Err(error) if has_tasks(node) => warnings.push(error.message().to_owned()),
            Err(_) => {}
        }
    }

    json(&ServiceUsage {
        interval_seconds: INTERVAL.as_secs(),
        points: sum(&shares, cluster.manager().now()),
        warnings,
    })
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
