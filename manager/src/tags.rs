//! Decides what a tag means in the cluster if no registry does.
//!
//! ## Design notes
//! - The manager on which the tag was given last decides, so the answer is the same through every manager.
//! - The older tags of the other managers are retired then. If the newest one is pruned later, they do not bring
//!   an old image back.
//! - Workers are not asked. A worker could otherwise have its own image run on all nodes, with the secrets of
//!   the service.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::wire::{RetireTagRequest, TagOrigin, TagRequest, TaggedImage};
use tonic::Code;

use crate::handle::ManagerHandle;
use crate::inner::Inner;
use crate::peers::{Lane, PeerClient};

/// Time limit for the answer of another manager.
const ANSWER: Duration = Duration::from_secs(2);

/// Knows the images of a node. The node on which a manager runs implements this.
pub trait LocalTags: Send + Sync {
    /// Returns how a tag came to this node; `None` if the node has no image under it.
    fn origin(&self, tag: &str) -> Option<TagOrigin>;

    /// Forgets the age of a tag that is at least `age` old.
    fn retire<'a>(&'a self, tag: &'a str, age: Duration) -> BoxFuture<'a, Result<(), Failure>>;

    /// Returns the digest and the platform under which other nodes can load the image with a tag.
    fn describe<'a>(&'a self, tag: &'a str) -> BoxFuture<'a, Result<TaggedImage, Failure>>;
}

/// What the managers know of a tag.
#[derive(Debug, Clone, PartialEq)]
pub struct TagSearch {
    /// The manager on which the tag was given last; `None` if no manager has the tag.
    pub latest: Option<(NodeId, TagOrigin)>,
    /// Whether all managers have answered.
    pub is_complete: bool,
}

/// Returns the node on which a tag was given last. Among copies, the newest image wins.
fn latest(holders: impl Iterator<Item = (NodeId, TagOrigin)>) -> Option<(NodeId, TagOrigin)> {
    holders.max_by_key(|(node, origin)| {
        let recency = origin.age_millis.map(Reverse);
        (recency, origin.is_own, origin.created, *node)
    })
}

impl Inner {
    pub(crate) fn origin_of_tag(&self, tag: &str) -> Option<TagOrigin> {
        self.options.tags.as_ref()?.origin(tag)
    }

    pub(crate) async fn describe_tag_here(&self, tag: &str) -> Result<TaggedImage, Failure> {
        match &self.options.tags {
            Some(tags) => tags.describe(tag).await,
            None => Err(Failure::not_found(format!("No such image: {tag}"))),
        }
    }

    pub(crate) async fn retire_tag_here(&self, request: &RetireTagRequest) {
        let age = Duration::from_millis(request.age_millis);
        if let Some(tags) = &self.options.tags
            && let Err(failure) = tags.retire(&request.tag, age).await
        {
            tracing::warn!(tag = request.tag, %failure, "cannot note that a tag is outdated");
        }
    }

    /// Retires a tag on these managers. One that does not answer is told after the next search.
    async fn retire_tag(&self, nodes: &[NodeId], request: RetireTagRequest) {
        if nodes.contains(&self.node_id()) {
            self.retire_tag_here(&request).await;
        }
        let others = self.other_managers().into_iter();
        let clients = others.filter_map(|(node, client)| client.filter(|_| nodes.contains(&node)));
        let calls = clients.map(|mut client| {
            let request = request.clone();
            async move { tokio::time::timeout(ANSWER, client.retire_tag(request)).await }
        });
        join_all(calls).await;
    }

    /// Returns a client for each other manager, if one can be made.
    pub(crate) fn other_managers(&self) -> Vec<(NodeId, Option<PeerClient>)> {
        let members = self.raft.view().members().into_iter();
        let others = members.filter(|(id, _)| *id != self.raft.id());
        let clients = others.map(|(_, member)| {
            let client = self
                .peers
                .client(member.node_id, member.addr, Lane::Requests);
            (member.node_id, client.ok())
        });
        clients.collect()
    }
}

impl ManagerHandle {
    /// Asks all managers for a tag, and retires it on all but the one where it was given last.
    pub async fn find_tag(&self, tag: &str) -> TagSearch {
        let own = (self.node_id(), self.inner.origin_of_tag(tag));
        let others = self.inner.other_managers().into_iter();
        let answers = others.map(|(node, client)| async move {
            let request = TagRequest {
                tag: tag.to_owned(),
            };
            let answer = tokio::time::timeout(ANSWER, client?.find_tag(request)).await;
            match answer.ok()? {
                Ok(answer) => Some((node, answer.into_inner().origin)),
                Err(status) if status.code() == Code::Unimplemented => Some((node, None)),
                Err(_) => None,
            }
        });
        let answers = join_all(answers).await;
        let is_complete = answers.iter().all(Option::is_some);
        let answers = answers.into_iter().flatten().chain([own]);
        let holders = answers.filter_map(|(node, origin)| Some((node, origin?)));
        let holders: Vec<_> = holders.collect();
        let latest = latest(holders.iter().copied());

        if let Some((winner, origin)) = latest
            && let Some(age_millis) = origin.age_millis
        {
            let older = holders
                .iter()
                .filter(|(node, origin)| *node != winner && origin.age_millis.is_some());
            let older: Vec<_> = older.map(|(node, _)| *node).collect();
            let tag = tag.to_owned();
            let request = RetireTagRequest { tag, age_millis };
            self.inner.retire_tag(&older, request).await;
        }
        TagSearch {
            latest,
            is_complete,
        }
    }

    /// Returns the image that the manager `node` has under a tag. Packing a large image takes long.
    ///
    /// # Errors
    /// Fails if that manager cannot be reached, or no longer has the tag.
    pub async fn describe_tag(&self, node: NodeId, tag: &str) -> Result<TaggedImage, Failure> {
        if node == self.node_id() {
            return self.inner.describe_tag_here(tag).await;
        }
        let failed = |reason: &str| {
            Failure::unavailable(format!("cannot ask the manager {node} for {tag}: {reason}"))
        };
        let mut others = self.inner.other_managers().into_iter();
        let client = others.find_map(|(other, client)| client.filter(|_| other == node));
        let mut client = client.ok_or_else(|| failed("it is no manager any more"))?;
        let request = TagRequest {
            tag: tag.to_owned(),
        };
        match client.describe_tag(request).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(failed(status.message())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_that_was_given_last_wins_over_newer_images_and_copies() {
        let holder = |node, age_millis, created| {
            let origin = TagOrigin {
                age_millis,
                is_own: age_millis.is_some(),
                created,
            };
            (NodeId::from_bits(node), origin)
        };
        let rollback = holder(1, Some(5), 10);
        let build = holder(2, Some(900), 20);
        let copy = holder(3, None, 30);
        let old_copy = holder(4, None, 5);
        assert_eq!(latest([build, rollback, copy].into_iter()), Some(rollback));
        assert_eq!(latest([copy, build].into_iter()), Some(build));
        assert_eq!(latest([copy, old_copy].into_iter()), Some(copy));
    }
}
