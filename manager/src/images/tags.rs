//! Gathers the facts from which `shoal_manager_core::cluster::tags` decides what a tag means.
//!
//! ## Design notes
//! - The manager on which the tag was given last decides, so the answer is the same through every manager.
//! - The result is stored. If the newest tag is pruned later, the older ones do not bring an old image back.
//! - Workers are not asked. A worker could otherwise have its own image run on all nodes, with the secrets of
//!   the service.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use shoal_manager_core::cluster::tags::{
    Deployed, Facts, Question, Resolution, TagSearch, decide, exchanges_images,
};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Service;
use shoal_proto::object::image::{ImageDescriptor, ImagePlatform};
use shoal_proto::spec::DigestSource;
use shoal_proto::wire::{TagOrigin, TagRequest, TaggedImage};

use crate::inner::{Inner, ManagerHandle};
use crate::raft::peers::{Lane, PeerClient};

/// Time limit for the answer of another manager.
const ANSWER: Duration = Duration::from_secs(2);

/// Knows the images of a node. The node on which a manager runs implements this.
pub trait LocalTags: Send + Sync {
    /// Returns how a tag came to this node; `None` if the node has no image under it.
    fn origin(&self, tag: &str) -> Option<TagOrigin>;

    /// Returns the digest and the platform under which other nodes can load the image with a tag.
    fn describe<'a>(&'a self, tag: &'a str) -> BoxFuture<'a, Result<TaggedImage, Failure>>;
}

fn descriptor(image: TaggedImage) -> ImageDescriptor {
    let mut platforms = vec![ImagePlatform {
        os: image.os,
        architecture: image.architecture,
        variant: image.variant,
    }];
    for text in &image.other_platforms {
        let mut parts = text.split('/');
        let mut next = || parts.next().unwrap_or_default().to_owned();
        platforms.push(ImagePlatform {
            os: next(),
            architecture: next(),
            variant: next(),
        });
    }
    ImageDescriptor {
        digest: image.digest,
        media_type: image.media_type,
        size: image.size,
        platforms,
    }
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
    /// Returns the image that a tag means for `service`, or else for any service. `None` means that the tag stays
    /// without a digest. `search` saves asking the managers again.
    pub async fn resolve_tag(
        &self,
        question: &Question,
        search: Option<TagSearch>,
        service: Option<&Service>,
    ) -> Result<Option<Resolution>, Failure> {
        let store = self.local();
        let is_alone = store.nodes().len() == 1 && !question.needs_digest;
        if !is_alone && !exchanges_images(&store) {
            return Ok(None);
        }

        let name = &question.tag.full;
        let search = match search {
            Some(made) => made,
            None => self.find_tag(name).await,
        };
        let deployed = match service {
            Some(service) => Deployed::of(&store, service, &question.tag),
            None => Deployed::latest(&store, &question.tag),
        };
        let exact = match deployed.as_ref().filter(|_| search.is_complete) {
            Some(deployed) => self.find_tag(&format!("{name}@{}", deployed.digest)).await,
            None => TagSearch::default(),
        };
        let source = deployed.as_ref().map(|deployed| deployed.source);
        let is_deployed_own = source == Some(DigestSource::ClusterTag) || exact.has_own_image();
        let latest = search.latest();
        let tagged = match latest.filter(|_| !is_alone || deployed.is_some()) {
            Some(latest) => Some(self.adopt_tag(latest.node, name, &search).await),
            None => None,
        };
        let facts = Facts {
            is_alone,
            is_complete: search.is_complete,
            latest,
            tagged,
            is_for_service: service.is_some(),
            deployed,
            is_deployed_own,
            is_successor_gone: search.has_lost_successor_of(&exact),
        };
        decide(question, &facts)
    }

    /// Returns the image of the latest tag, which is that of `node`, and stores it as the cluster's.
    async fn adopt_tag(
        &self,
        node: NodeId,
        name: &str,
        search: &TagSearch,
    ) -> Result<ImageDescriptor, Failure> {
        if let Some(stored) = &search.stored
            && !search.answers.contains_key(&node)
        {
            return Ok(stored.image.clone());
        }

        let image = descriptor(self.describe_tag(node, name).await?);
        if let Some(tag) = search.to_store(name, &image)
            && let Err(failure) = self.control(ControlRequest::StoreTag(Box::new(tag))).await
        {
            // The answer is right all the same, and the next search stores the tag.
            tracing::warn!(tag = name, %failure, "cannot store a tag");
        }
        Ok(image)
    }

    /// Asks all managers for a tag.
    pub async fn find_tag(&self, tag: &str) -> TagSearch {
        // The stored stamps must not be newer than the answers.
        let store = self.local();
        let now = self.now();
        let own = (self.node_id(), self.inner.origin_of_tag(tag));
        let others = self.inner.other_managers().into_iter();
        let answers = others.map(|(node, client)| async move {
            let request = TagRequest {
                tag: tag.to_owned(),
            };
            let answer = tokio::time::timeout(ANSWER, client?.find_tag(request)).await;
            Some((node, answer.ok()?.ok()?.into_inner().origin))
        });
        let answers = join_all(answers).await;
        let is_complete = answers.iter().all(Option::is_some);
        let stored = store.tag(tag).map(|stored| (**stored).clone());
        let mut digests = store
            .kept_images()
            .filter(|kept| kept.copies.len() > 1)
            .filter_map(|kept| kept.digest.as_ref());
        let has_copies = stored
            .as_ref()
            .is_some_and(|stored| digests.any(|digest| *digest == stored.image.digest));
        TagSearch {
            answers: answers.into_iter().flatten().chain([own]).collect(),
            is_complete,
            now,
            stored,
            has_copies,
        }
    }

    /// Returns the image that the manager `node` has under a tag. Packing a large image takes long.
    ///
    /// # Errors
    /// Fails if that manager cannot be reached, or no longer has the tag.
    async fn describe_tag(&self, node: NodeId, tag: &str) -> Result<TaggedImage, Failure> {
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
