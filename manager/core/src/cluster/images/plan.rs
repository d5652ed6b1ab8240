//! Chooses the nodes that keep an image, and deletes the records that no service needs.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::id::{ImageNameId, NodeId};
use shoal_proto::level::Feature;
use shoal_proto::object::image::{CopyState, KeptImage};
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::{Availability, NodeRole, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::{holders, in_use, is_ready};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};
use crate::store::constraint::{all_match, platform_fits};

const COPIES: usize = 3;
/// Maximum number of ready nodes that try to keep an image. A lost image would otherwise occupy every node.
const ATTEMPTS: usize = 2 * COPIES;
/// Shortest life of a tag whose image no service has.
const TAG_LIFE: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of images, and of tags, that one plan changes. The next plan continues.
const BATCH: usize = 64;

pub fn plan(store: &Store, now: Timestamp) -> Vec<Change> {
    let used = LazyCell::new(|| in_use(store));
    let candidates = LazyCell::new(|| candidates(store));
    let mut load = BTreeMap::<NodeId, usize>::new();
    for node in store.kept_images().flat_map(|kept| kept.copies.keys()) {
        *load.entry(*node).or_default() += 1;
    }

    let images = store.kept_images().filter_map(|kept| {
        let name = kept.image.name.as_str();
        let Some(specs) = used.get(name) else {
            let deletion = Change::delete(ObjectKey::KeptImage(ImageNameId::of(name)));
            return (!stands_in_for_tag(store, kept)).then_some(deletion);
        };
        let mut updated = KeptImage::clone(kept);
        let is_private = kept.image.needs_login;
        let suits = |node: NodeId| !is_private || may_run(store, node, specs);
        release(store, &mut updated, &suits);
        for _ in 0..missing(store, &updated, &suits) {
            let free = candidates
                .iter()
                .filter(|node| !updated.copies.contains_key(&node.id))
                .filter(|node| suits(node.id) && (!is_private || has_room(node)));
            let Some(node) =
                free.min_by_key(|node| (rank(node, specs), load.get(&node.id).copied()))
            else {
                break;
            };
            updated.copies.insert(node.id, CopyState::Loading);
            *load.entry(node.id).or_default() += 1;
        }
        (updated != **kept).then(|| Change::update(updated))
    });

    let digests = LazyCell::new(|| {
        let kept = store
            .kept_images()
            .filter_map(|kept| kept.digest.as_deref());
        BTreeSet::from_iter(
            used.keys()
                .filter_map(|name| name.split('@').nth(1))
                .chain(kept),
        )
    });
    let old = store
        .tags()
        .filter(|tag| now.since(tag.meta.updated_at) > TAG_LIFE);
    let unused = old.filter(|tag| !digests.contains(tag.image.digest.as_str()));
    let tags = unused.map(|tag| Change::delete(ObjectKey::Tag(ImageNameId::of(&tag.name))));
    images.take(BATCH).chain(tags.take(BATCH)).collect()
}

/// Returns whether the copies are all that is left of a tag, because its manager is lost. A removed service is often
/// created again.
fn stands_in_for_tag(store: &Store, kept: &KeptImage) -> bool {
    store
        .tags()
        .any(|tag| kept.digest.as_ref() == Some(&tag.image.digest) && !is_ready(store, tag.node))
}

fn candidates(store: &Store) -> Vec<&Node> {
    let ready = store
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready);
    ready.map(AsRef::as_ref).collect()
}

/// Returns whether a node could get a task of one of the specs. No other node needs a private image: the registry
/// has it, too.
fn may_run(store: &Store, node: NodeId, specs: &[&ServiceSpec]) -> bool {
    let Some(node) = store.node(node) else {
        return false;
    };
    let mut placements = specs.iter().map(|spec| &spec.task.placement);
    node.supports(Feature::PrivateImages)
        && node.spec.availability != Availability::Drain
        && placements
            .any(|one| platform_fits(&one.platforms, node) && all_match(&one.constraints, node))
}

/// A node without room keeps its copies. It would otherwise remove a copy, get it again, and so on.
fn has_room(node: &Node) -> bool {
    node.description.is_some() && !node.has_disk_pressure()
}

/// Orders nodes, the best first. Managers know all secrets, so a copy on one of them reveals the least.
fn rank(node: &Node, specs: &[&ServiceSpec]) -> [bool; 3] {
    [
        !specs
            .iter()
            .any(|spec| platform_fits(&spec.task.placement.platforms, node)),
        node.spec.availability == Availability::Drain,
        node.spec.role != NodeRole::Manager,
    ]
}

/// Releases needless copies. The copy on a lost node stays until enough others are confirmed, and that on an
/// unsuitable node until one other is.
fn release(store: &Store, kept: &mut KeptImage, suits: &impl Fn(NodeId) -> bool) {
    let mut holders = holders(store, kept);
    holders.retain(|node| suits(*node));
    holders.sort_by_key(|node| *node != kept.source);
    kept.copies
        .retain(|node, state| match holders.get(..COPIES) {
            Some(enough) => enough.contains(node),
            None if *state == CopyState::Present => {
                store.node(*node).is_some() && (holders.is_empty() || suits(*node))
            }
            None => is_ready(store, *node) && suits(*node),
        });
}

/// Returns the number of further nodes that have to load the image.
fn missing(store: &Store, kept: &KeptImage, suits: &impl Fn(NodeId) -> bool) -> usize {
    if kept.digest.is_none() {
        return 0;
    }
    let ready = || {
        kept.copies
            .iter()
            .filter(|(node, _)| is_ready(store, **node) && suits(**node))
    };
    let expected = ready()
        .filter(|(_, state)| **state != CopyState::Failed)
        .count();
    COPIES
        .saturating_sub(expected)
        .min(ATTEMPTS.saturating_sub(ready().count()))
}
