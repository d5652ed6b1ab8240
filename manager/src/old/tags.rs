//! Below level 3, the store has no tags. The other managers retire their tags instead, so that they bring no old image
//! back when the newest tag is pruned.

use std::time::Duration;

use futures::future::join_all;
use shoal_manager_core::cluster::tags::TagSearch;
use shoal_proto::level::Feature;
use shoal_proto::wire::RetireTagRequest;

use crate::inner::Inner;
use crate::tags::ANSWER;

impl Inner {
    pub(crate) async fn retire_tag_here(&self, request: &RetireTagRequest) {
        let age = Duration::from_millis(request.age_millis);
        if let Some(tags) = &self.options.tags
            && let Err(failure) = tags.retire(&request.tag, age).await
        {
            tracing::warn!(tag = request.tag, %failure, "cannot note that a tag is outdated");
        }
    }

    /// Returns false, and does nothing, if the store can have the tag.
    pub(crate) async fn retire_instead_of_storing(&self, tag: &str, search: &TagSearch) -> bool {
        if self.store().allows(Feature::ClusterImages) {
            return false;
        }
        self.retire_older(tag, search).await;
        true
    }

    /// Retires a tag on all managers but the one where it was given last.
    async fn retire_older(&self, tag: &str, search: &TagSearch) {
        let answers = search.answers.iter();
        let ages = answers.filter_map(|(node, origin)| Some((*node, (*origin)?.age_millis?)));
        let winner = search.latest().map(|latest| latest.node);
        let (newest, older): (Vec<_>, Vec<_>) = ages.partition(|(node, _)| Some(*node) == winner);
        let Some(&(_, age_millis)) = newest.first() else {
            return;
        };

        let nodes = Vec::from_iter(older.into_iter().map(|(node, _)| node));
        let request = RetireTagRequest {
            tag: tag.to_owned(),
            age_millis,
        };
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
}
