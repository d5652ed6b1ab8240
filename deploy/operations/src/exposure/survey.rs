//! [`Survey`], the answers of the nodes about the images that their tasks run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, stream};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use shoal_api_types::ScannedImage;
use shoal_engine::sbom::Software;
use shoal_manager::ManagerHandle;
use shoal_proto::id::{NodeId, TaskId};

use super::not_checked;
use super::running::{ImageKey, PlacedTask, Running};
use crate::remote;

/// Number of tries for each question, at different nodes if possible.
const ATTEMPTS: usize = 3;
const NODES_AT_ONCE: usize = 128;
const LISTS_AT_ONCE: usize = 8;

pub(super) trait Nodes: Sync {
    /// Returns the answer to a `GET` request, or a reason that names the node.
    fn ask<T: DeserializeOwned + Send>(
        &self,
        node: NodeId,
        path: &str,
    ) -> impl Future<Output = Result<T, String>> + Send;
}

impl Nodes for ManagerHandle {
    async fn ask<T: DeserializeOwned + Send>(&self, node: NodeId, path: &str) -> Result<T, String> {
        let answer = remote::fetch(self, node, path).await;
        answer.map_err(|error| error.message)
    }
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    ids: BTreeMap<ImageKey, String>,
    /// The software by the id of its image.
    lists: BTreeMap<String, Result<Arc<Software>, String>>,
    /// The nodes that were asked for the images of their tasks, or cannot be asked.
    asked: BTreeMap<NodeId, Result<(), String>>,
}

impl Survey {
    /// Returns the survey for other tasks. Asks only the questions that this one does not answer.
    pub(super) async fn renew(&self, running: &Running, nodes: &impl Nodes) -> Self {
        let mut next = Self::default();
        for (node, reason) in &running.absent {
            next.asked.insert(*node, Err(reason.clone()));
        }
        for key in running.tasks.keys() {
            if let Some(id) = self.ids.get(key) {
                next.ids.insert(key.clone(), id.clone());
            }
        }
        for _ in 0..ATTEMPTS {
            next.identify(running, nodes).await;
        }

        let list = |(id, holders): (String, BTreeSet<NodeId>)| async move {
            let software = match self.software(&id) {
                Some(known) => Ok(Arc::clone(known)),
                None => fetch_software(nodes, &id, holders).await,
            };
            (id, software)
        };
        let lists = stream::iter(next.holders(running)).map(list);
        next.lists = lists.buffer_unordered(LISTS_AT_ONCE).collect().await;
        next
    }

    pub(super) fn software(&self, id: &str) -> Option<&Arc<Software>> {
        self.lists.get(id)?.as_ref().ok()
    }

    /// Returns the images, still without reports, and an entry for each reason why tasks were not checked.
    pub(super) fn images(&self, running: &Running) -> Vec<ScannedImage> {
        let mut images = BTreeMap::new();
        for (key, tasks) in &running.tasks {
            let id = self.ids.get(key).map(String::as_str);
            let listed = id.filter(|id| self.software(id).is_some());
            for task in tasks {
                for outcome in listed
                    .map(Ok)
                    .into_iter()
                    .chain(self.obstacle(id, task).map(Err))
                {
                    let image = images.entry(outcome).or_insert_with(|| entry(outcome));
                    image.names.insert(key.name().to_owned());
                    let nodes = image.services.entry(task.service.to_string()).or_default();
                    nodes.extend(running.node_names.get(&task.node).cloned());
                }
            }
        }

        let mut images = Vec::from_iter(images.into_values());
        images.sort_by(|one, other| one.services.cmp(&other.services));
        images
    }

    /// Returns why the task with this image was not checked.
    fn obstacle(&self, id: Option<&str>, task: &PlacedTask) -> Option<&str> {
        let list = id.and_then(|id| self.lists.get(id));
        match (self.asked.get(&task.node), list) {
            (Some(Err(reason)), _) | (_, Some(Err(reason))) => Some(reason),
            (_, Some(Ok(_))) => None,
            (_, None) => Some("a task was starting or ending, or its node was not reached"),
        }
    }

    /// Asks one further node for each image whose id is unknown.
    async fn identify(&mut self, running: &Running, nodes: &impl Nodes) {
        let ask = |node: NodeId| async move {
            (
                node,
                nodes
                    .ask::<Vec<(TaskId, String)>>(node, "/tasks/images")
                    .await,
            )
        };
        let mut answers = stream::iter(self.next_nodes(running))
            .map(ask)
            .buffer_unordered(NODES_AT_ONCE);

        let mut images = BTreeMap::new();
        while let Some((node, answer)) = answers.next().await {
            // A node speaks only for its own tasks.
            let own = |(task, id)| ((node, task), id);
            let outcome = answer.map(|tasks| images.extend(tasks.into_iter().map(own)));
            self.asked.insert(node, outcome);
        }
        for (key, tasks) in &running.tasks {
            if let Some(id) = tasks
                .iter()
                .find_map(|task| images.remove(&(task.node, task.id)))
            {
                self.ids.entry(key.clone()).or_insert(id);
            }
        }
    }

    fn next_nodes(&self, running: &Running) -> BTreeSet<NodeId> {
        running
            .tasks
            .iter()
            .filter(|(key, _)| !self.ids.contains_key(key))
            .filter_map(|(_, tasks)| {
                tasks
                    .iter()
                    .find(|task| !self.asked.contains_key(&task.node))
            })
            .map(|task| task.node)
            .collect()
    }

    /// Returns for each image the nodes that run it and have not failed.
    fn holders(&self, running: &Running) -> BTreeMap<String, BTreeSet<NodeId>> {
        let answers = |node: &NodeId| self.asked.get(node).is_none_or(Result::is_ok);
        let mut holders: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (key, tasks) in &running.tasks {
            if let Some(id) = self.ids.get(key) {
                let nodes = tasks.iter().map(|task| task.node).filter(answers);
                holders.entry(id.clone()).or_default().extend(nodes);
            }
        }
        holders
    }
}

/// A node keeps reading a large image after a timeout, so asking the same node again helps.
async fn fetch_software(
    nodes: &impl Nodes,
    id: &str,
    holders: BTreeSet<NodeId>,
) -> Result<Arc<Software>, String> {
    let image = utf8_percent_encode(id, NON_ALPHANUMERIC);
    let path = format!("/images/software?image={image}");
    let mut answer = Err("no node with the image answers".to_owned());
    for node in holders.iter().cycle().take(ATTEMPTS) {
        answer = nodes.ask(*node, &path).await;
        if answer.is_ok() {
            break;
        }
    }
    answer
}

fn entry(outcome: Result<&str, &str>) -> ScannedImage {
    let mut image = ScannedImage::default();
    match outcome {
        Ok(id) => image.id = id.to_owned(),
        Err(reason) => image.report = not_checked(reason),
    }
    image
}
