//! Fetches the figures by which the leader judges canaries and sites, and scales services.

use std::collections::BTreeMap;

use shoal_engine::model::Stats;
use shoal_engine::usage::Usage;
use shoal_manager::ManagerHandle;
use shoal_manager_core::services::decisions::{Answers, ProcessorTime, Questions};
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::network::requests::NodeCounts;
use shoal_proto::time::Timestamp;

use crate::{remote, requests};

pub(super) async fn read(manager: &ManagerHandle, questions: &Questions) -> Answers {
    let (requests, sites, processors) = tokio::join!(
        count_requests(manager, questions),
        count_sites(manager, questions),
        read_processors(manager, questions)
    );
    Answers {
        requests,
        sites,
        processors,
    }
}

async fn count_requests(
    manager: &ManagerHandle,
    questions: &Questions,
) -> BTreeMap<NodeId, Option<NodeCounts>> {
    if questions.requests.is_empty() {
        return BTreeMap::new();
    }

    let services = Vec::from_iter(questions.requests.iter().copied());
    let answers = requests::collect(manager, &manager.local(), &services).await;
    BTreeMap::from_iter(answers.into_iter().map(|(node, one)| (node, one.ok())))
}

async fn count_sites(
    manager: &ManagerHandle,
    questions: &Questions,
) -> BTreeMap<NodeId, Option<NodeCounts>> {
    if !questions.watches_sites {
        return BTreeMap::new();
    }

    let nodes = requests::serving_nodes(&manager.local());
    let answers = remote::from_each(manager, nodes, "/requests?brief=1").await;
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
