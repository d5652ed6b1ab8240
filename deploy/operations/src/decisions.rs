//! The leader's loop that judges canaries and scales services. It only fetches figures: the manager's core decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_engine::model::Stats;
use shoal_engine::usage::Usage;
use shoal_manager::ManagerHandle;
use shoal_manager_core::services::decisions::{
    Answers, Observer, PERIOD, ProcessorTime, Questions,
};
use shoal_manager_core::store::Store;
use shoal_node::control::NodeControl;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::requests::NodeCounts;
use shoal_proto::time::Timestamp;
use tokio::time::MissedTickBehavior;

use crate::admission::send_own;
use crate::{remote, requests};

/// Runs until the caller drops the future.
pub async fn run(node: Arc<dyn NodeControl>) {
    let mut observer = Observer::default();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match node.manager().filter(ManagerHandle::is_leader) {
            Some(manager) => round(&manager, &mut observer).await,
            None => observer = Observer::default(),
        }
    }
}

async fn round(manager: &ManagerHandle, observer: &mut Observer) {
    let store = manager.local();
    let now = manager.now();
    let questions = observer.questions(&store, now);
    let (requests, processors) = tokio::join!(
        count_requests(manager, &store, &questions),
        read_processors(manager, &questions)
    );

    let answers = Answers {
        requests,
        processors,
    };
    for request in observer.decide(&store, &answers, now) {
        // A deposed leader would forward its decision to the new one, which has figures of its own.
        if !manager.is_leader() {
            return;
        }
        if let Err(failure) = send_own(manager, request).await {
            tracing::debug!(%failure, "cannot store a decision about a service; trying again");
        }
    }
}

async fn count_requests(
    manager: &ManagerHandle,
    store: &Store,
    questions: &Questions,
) -> BTreeMap<NodeId, Option<NodeCounts>> {
    if questions.requests.is_empty() {
        return BTreeMap::new();
    }

    let services = Vec::from_iter(questions.requests.iter().copied());
    let answers = requests::collect(manager, store, &services).await;
    BTreeMap::from_iter(answers.into_iter().map(|(node, one)| (node, one.ok())))
}

/// The tasks of a node that does not answer are missing, which keeps their service from shrinking.
async fn read_processors(
    manager: &ManagerHandle,
    questions: &Questions,
) -> BTreeMap<TaskId, ProcessorTime> {
    let nodes = Vec::from_iter(questions.task_nodes.iter().copied());
    let mut path = "/stats?".to_owned();
    path.extend(
        questions
            .processors
            .iter()
            .map(|id| format!("service={id}&")),
    );

    let answers = remote::from_each::<BTreeMap<String, Stats>>(manager, nodes, &path).await;
    let tasks = answers
        .into_iter()
        .filter_map(|(_, one)| one.ok())
        .flatten();
    tasks
        .filter_map(|(task, stats)| Some((task.parse().ok()?, processor_time(&stats)?)))
        .collect()
}

/// Returns `None` for the empty sample of a container that has just stopped.
fn processor_time(stats: &Stats) -> Option<ProcessorTime> {
    let at = Timestamp::parse(&stats.read).ok()?;
    let used = Usage::from(stats).cpu;
    (!used.is_zero()).then_some(ProcessorTime { at, used })
}
