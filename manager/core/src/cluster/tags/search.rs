//! Finds the manager on which a tag was given last.
//!
//! ## Design notes
//! A build writes nothing to the store, so it needs no leader. The next deployment notices the new stamp of the
//! tag, and stores the digest. Ages only order the tags that the store has not seen.

use std::collections::BTreeMap;

use shoal_proto::id::NodeId;
use shoal_proto::object::image::{ImageDescriptor, Tag};
use shoal_proto::time::Timestamp;
use shoal_proto::wire::TagOrigin;

/// The answers of the managers about a tag.
#[derive(Debug, Clone, Default)]
pub struct TagSearch {
    /// The managers that have answered; `None` for those without the tag.
    pub answers: BTreeMap<NodeId, Option<TagOrigin>>,
    /// Whether all managers have answered.
    pub is_complete: bool,
    /// Time of the question.
    pub now: Timestamp,
    /// The result of an earlier search; `None` if the store has none.
    pub stored: Option<Tag>,
    /// Whether nodes keep copies of the stored tag's image.
    pub has_copies: bool,
}

/// The tag that counts among those of the managers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LatestTag {
    pub node: NodeId,
    /// `None` if the tag is a copy, or a newer tag has existed.
    pub given_at: Option<Timestamp>,
    /// Whether the image was built or loaded, and no registry is known to have it.
    pub is_own: bool,
}

impl TagSearch {
    /// Returns `None` if no manager has the tag. Among copies, the newest image wins.
    pub fn latest(&self) -> Option<LatestTag> {
        let holders = self
            .answers
            .iter()
            .filter_map(|(node, origin)| Some((*node, (*origin)?)));
        let ranked = holders.map(|(node, origin)| {
            (
                self.newly_given(node, origin),
                origin.is_own,
                origin.created,
                node,
            )
        });
        let best = ranked.max().map(|(given_at, is_own, _, node)| LatestTag {
            node,
            given_at,
            is_own,
        });
        let new = best.filter(|best| best.given_at.is_some());
        new.or_else(|| self.valid_stored()).or(best)
    }

    /// Returns whether the latest tag has an image that was built or loaded.
    pub fn has_own_image(&self) -> bool {
        self.latest().is_some_and(|latest| latest.is_own)
    }

    /// Returns whether the manager of the stored tag has lost the tag, but still has its own image under the digest
    /// for which `exact` has asked. A digest outlasts its tag only if the tag had moved to another image.
    pub fn has_lost_successor_of(&self, exact: &Self) -> bool {
        self.stored.as_ref().is_some_and(|stored| {
            let former = exact.answers.get(&stored.node).copied().flatten();
            let has_lost_tag = self.answers.get(&stored.node).is_some_and(Option::is_none);
            has_lost_tag && former.is_some_and(|origin| origin.is_own)
        })
    }

    /// Returns the time at which a manager gave the tag, if that was after the stored tag.
    fn newly_given(&self, node: NodeId, origin: TagOrigin) -> Option<Timestamp> {
        let age_nanos = i64::try_from(origin.age_millis?)
            .ok()?
            .saturating_mul(1_000_000);
        let given_at = Timestamp(self.now.0.saturating_sub(age_nanos));
        let is_new = self
            .stored
            .as_ref()
            .is_none_or(|stored| match stored.stamps.get(&node) {
                Some(stamp) => *stamp != origin.stamp,
                None => given_at > stored.given_at,
            });
        is_new.then_some(given_at)
    }

    /// Returns the stored tag, unless its manager has removed it, or is away with the only copy.
    fn valid_stored(&self) -> Option<LatestTag> {
        let stored = self.stored.as_ref()?;
        let is_own = match self.answers.get(&stored.node) {
            Some(origin) => origin.filter(|origin| origin.age_millis.is_some())?.is_own,
            None => self.has_copies.then_some(stored.is_own)?,
        };
        Some(LatestTag {
            node: stored.node,
            given_at: Some(stored.given_at),
            is_own,
        })
    }

    /// Returns the tag to store, given the image of the latest tag; `None` if the store is up to date.
    pub fn to_store(&self, name: &str, image: &ImageDescriptor) -> Option<Tag> {
        let latest = self.latest()?;
        let is_same = self
            .stored
            .as_ref()
            .is_some_and(|stored| stored.image == *image);
        if is_same && self.valid_stored() == Some(latest) {
            return None;
        }

        let stamps = self
            .answers
            .iter()
            .map(|(node, origin)| (*node, origin.map_or(0, |origin| origin.stamp)));
        Some(Tag {
            name: name.to_owned(),
            image: image.clone(),
            node: latest.node,
            given_at: latest.given_at?,
            is_own: latest.is_own,
            stamps: stamps.collect(),
            ..Tag::default()
        })
    }
}
