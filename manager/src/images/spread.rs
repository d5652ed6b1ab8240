//! Tells nodes that need an image which other nodes can send it, so that the cluster loads an image
//! from its source only once.
//!
//! ## Design notes
//! - The leader decides. The nodes that ask for the same image form a tree in the order of their
//!   questions: the first one loads the image from a node that has it, or else from the registry.
//!   Each other node loads it from an earlier one, while the image still arrives there. Each node
//!   sends the image to at most two others.
//! - A node loads the layers from two earlier nodes at the same time: from its parent in the tree, and from
//!   the other child of its grandparent. So a slow or failed node delays the others less.
//! - All nodes load the layers in the same order. If each began with the rarest one, nodes would wait for
//!   layers that their sender has not begun to load, and the image could not stream through the tree.
//! - A node always loads from earlier ones, or from holders, which never make it wait. So no two nodes can wait
//!   for each other. If a sender fails, the node continues with the next one in its list, and at last with the
//!   registry.
//! - A sender asks its manager whether the other node may have the image ([`Inner::allows_image`]).
//!   Signed permits in the answer of the leader would save this question. But they would stay valid
//!   after a task or a node was removed.
//! - The leader keeps this in memory only. After a change of the leader, the tree begins again with
//!   the nodes that have the whole image.
//! - A node offers only images that a manager has asked for, or that it loads for a task itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use shoal_manager_core::cluster::images::may_load;
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeState;
use shoal_proto::wire::{
    FindImageRequest, FindImageResponse, ImageHoldersRequest, ImageSender, PeerFindImageRequest,
};
use tokio::time::Instant;
use tonic::Status;

use crate::inner::{Inner, ManagerHandle};
use crate::raft::peers::Lane;

/// Time after the last question for an image for which the leader remembers who has asked.
const TREE_LIFE: Duration = Duration::from_secs(600);
/// Time after which the leader asks the cluster again which nodes have an image.
const HOLDERS_LIFE: Duration = Duration::from_secs(5);
/// Maximum number of senders that a node is told.
const SENDERS: usize = 4;
/// Time limit for the answer of another manager.
const ANSWER: Duration = Duration::from_secs(2);

/// The images that nodes have asked for recently.
#[derive(Debug, Default)]
pub(crate) struct Spread(Mutex<HashMap<String, (Instant, Arc<Tree>)>>);

/// The nodes that have an image or load it.
#[derive(Debug, Default)]
struct Tree {
    /// Nodes that have the whole image, and the time when the cluster was asked for them.
    holders: tokio::sync::Mutex<Option<(Instant, Vec<NodeId>)>>,
    /// Nodes that have asked for the image since, in the order of their questions.
    askers: Mutex<Vec<NodeId>>,
}

impl Spread {
    /// Returns the tree of an image, and notes that a node has asked for the image.
    fn tree(&self, image: &str) -> Arc<Tree> {
        let mut trees = self.0.lock();
        trees.retain(|_, (asked, _)| asked.elapsed() < TREE_LIFE);
        let (asked, tree) = trees
            .entry(image.to_owned())
            .or_insert_with(|| (Instant::now(), Arc::default()));
        *asked = Instant::now();
        Arc::clone(tree)
    }
}

impl Tree {
    /// Returns the nodes that asked before `node`. Adds the node if it is new.
    fn earlier(&self, node: NodeId) -> Vec<NodeId> {
        let mut askers = self.askers.lock();
        let earlier: Vec<_> = askers
            .iter()
            .take_while(|id| **id != node)
            .copied()
            .collect();
        if earlier.len() == askers.len() {
            askers.push(node);
        }
        earlier
    }
}

/// Returns the nodes to ask for an image, in this order, and the number of them that send layers at the same
/// time. `earlier` are the nodes that asked for it before, and `holders` have all of it.
fn senders(earlier: &[NodeId], holders: &[NodeId]) -> (Vec<NodeId>, usize) {
    let mut chosen = Vec::new();
    let mut position = earlier.len();
    let mut at_once = if earlier.is_empty() { SENDERS } else { 1 };
    // The node at position n has the children 2n + 1 and 2n + 2.
    while position > 0 && chosen.len() + 1 < SENDERS {
        position = (position - 1) / 2;
        chosen.push(earlier[position]);
        if chosen.len() == 1 && position > 0 {
            let sibling = if position % 2 == 1 {
                position + 1
            } else {
                position - 1
            };
            chosen.push(earlier[sibling]);
            at_once = 2;
        }
    }
    let others = holders.iter().filter(|holder| !chosen.contains(holder));
    let others: Vec<_> = others.copied().collect();
    chosen.extend(others);
    chosen.truncate(SENDERS);
    (chosen, at_once)
}

impl Inner {
    /// Returns the nodes that can send an image to `node`, which needs it for a task or keeps a copy.
    pub(crate) async fn find_image(
        &self,
        node: NodeId,
        request: FindImageRequest,
    ) -> Result<FindImageResponse, Status> {
        if self.raft.leading().is_some() {
            return self.find_image_here(node, &request.image).await;
        }
        let mut leader = self
            .leader_client(Lane::Requests)
            .ok_or_else(|| Status::unavailable("no leader is elected"))?;
        let request = PeerFindImageRequest {
            image: request.image,
            node_id: node.to_string(),
        };
        Ok(leader.find_image(request).await?.into_inner())
    }

    pub(crate) async fn find_image_here(
        &self,
        node: NodeId,
        image: &str,
    ) -> Result<FindImageResponse, Status> {
        // A follower can apply a new task, and assign it, before the leader has applied it.
        let current = self.is_current().await;
        current.map_err(|failure| Status::unavailable(failure.message))?;
        let store = self.store();
        // The repair of an image knows its digest, but not the tag that tasks have beside it.
        let digest = image.rfind('@').map(|at| &image[at..]);
        let needed = store
            .tasks_of_node(node)
            .map(|task| task.spec.container.image.as_str())
            .filter(|name| *name == image || digest.is_some_and(|digest| name.ends_with(digest)));
        let image = needed
            .min_by_key(|name| *name != image)
            .or_else(|| may_load(&store, node, image).then_some(image))
            .ok_or_else(|| Status::permission_denied("no task on this node needs this image"))?;

        let tree = self.spread.tree(image);
        let earlier = tree.earlier(node);
        let mut holders = self.holders(&tree, image).await;
        holders.retain(|id| *id != node);
        let (senders, at_once) = senders(&earlier, &holders);
        let senders = senders.into_iter().enumerate();
        let senders = senders.filter_map(|(position, id)| {
            let node = store.node(id)?;
            let addr = node.status.addr?;
            (node.status.state == NodeState::Ready).then(|| ImageSender {
                node_id: id.to_string(),
                addr: addr.to_string(),
                at_once: position < at_once,
            })
        });
        Ok(FindImageResponse {
            senders: senders.collect(),
            kept_as: store.kept_image(image).and_then(|kept| kept.exact_name()),
        })
    }

    /// Returns whether `node` may load an image from other nodes: it belongs to the cluster, and keeps the
    /// image or has a task with it. `images` are the references by which tasks name the image.
    pub(crate) async fn allows_image(
        &self,
        node: NodeId,
        images: &[String],
    ) -> Result<bool, Status> {
        // The task may have been created a moment ago, and the node may have been removed.
        let current = self.is_current().await;
        current.map_err(|failure| Status::unavailable(failure.message))?;
        let store = self.store();
        let mut tasks = store.tasks_of_node(node);
        let is_needed = tasks.any(|task| images.contains(&task.spec.container.image));
        let is_kept = images.iter().any(|image| may_load(&store, node, image));
        Ok(is_kept || is_needed && store.node(node).is_some())
    }

    /// Returns the nodes that have an image. Asks the cluster if the last answers are too old.
    async fn holders(&self, tree: &Tree, image: &str) -> Vec<NodeId> {
        let mut known = tree.holders.lock().await;
        if let Some((asked, holders)) = &*known
            && asked.elapsed() < HOLDERS_LIFE
        {
            return holders.clone();
        }
        let holders = self.ask_all(image).await;
        *known = Some((Instant::now(), holders.clone()));
        holders
    }

    /// Asks all nodes of the cluster for an image, through the managers that hold their sessions.
    async fn ask_all(&self, image: &str) -> Vec<NodeId> {
        let others = self.other_managers().into_iter();
        let answers = others.map(|(_, client)| async move {
            let request = ImageHoldersRequest {
                image: image.to_owned(),
            };
            let answer = tokio::time::timeout(ANSWER, client?.image_holders(request)).await;
            Some(answer.ok()?.ok()?.into_inner().node_ids)
        });
        let (mut holders, others) =
            tokio::join!(self.dispatcher.image_holders(image), join_all(answers));
        let others = others.into_iter().flatten().flatten();
        holders.extend(others.filter_map(|id| id.parse::<NodeId>().ok()));
        holders
    }
}

impl ManagerHandle {
    /// Returns whether a node says that it has an image. A busy node can miss one question, so a second one follows.
    pub async fn is_image_on_a_node(&self, image: &str) -> bool {
        !self.inner.ask_all(image).await.is_empty() || !self.inner.ask_all(image).await.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u64) -> Vec<NodeId> {
        let numbers = 1..=u128::from(count);
        numbers.map(NodeId::from_bits).collect()
    }

    #[test]
    fn each_node_sends_an_image_to_at_most_two_others() {
        let all = nodes(50);
        let (holder, askers) = all.split_first().unwrap();
        // Halves of the image that each node sends.
        let mut halves = HashMap::new();
        for position in 0..askers.len() {
            let (chosen, at_once) = senders(&askers[..position], &[*holder]);
            assert!(chosen.len() <= SENDERS && !chosen.contains(&askers[position]));
            let at_once = at_once.min(chosen.len());
            for sender in &chosen[..at_once] {
                *halves.entry(*sender).or_insert(0) += 2 / at_once;
            }
        }
        assert_eq!(halves[holder], 2, "the source sends the image once");
        assert!(halves.values().all(|count| *count <= 4), "{halves:?}");
    }

    #[test]
    fn without_a_holder_only_the_first_node_asks_the_registry() {
        let askers = nodes(3);
        assert!(senders(&[], &[]).0.is_empty());
        assert_eq!(senders(&askers[..1], &[]), (vec![askers[0]], 1));
        assert_eq!(
            senders(&askers, &[]),
            (vec![askers[1], askers[2], askers[0]], 2)
        );
    }
}
