//! Applies the reports of a node about its images.

use std::collections::BTreeMap;

use shoal_proto::id::{ImageNameId, NodeId};
use shoal_proto::level::Feature;
use shoal_proto::object::image::{CopyState, ImageReport, KeptImage, OwnImage};
use shoal_proto::spec::NodeRole;

use super::{holders, in_use};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

/// Length of the longest digest, `sha512:` with 128 digits.
const DIGEST_LIMIT_BYTES: usize = 135;

/// Returns the changes for the last report about each image. Ignores outdated and malformed reports.
pub fn changes(store: &Store, node: NodeId, reports: &[ImageReport]) -> Vec<Change> {
    let valid = reports
        .iter()
        .filter(|report| is_digest(&report.image().id))
        .filter(|report| !report.image().needs_login || store.allows(Feature::PrivateImages));
    let last = BTreeMap::from_iter(valid.map(|report| (report.image().name.as_str(), report)));
    let used = std::cell::LazyCell::new(|| in_use(store));
    let change = |(name, report): (&str, &ImageReport)| match (store.kept_image(name), report) {
        (Some(kept), _) => update(store, kept, node, report),
        (None, ImageReport::Own(image)) if used.contains_key(name) => {
            Some(Change::create(first_copy(image, node)))
        }
        (None, _) => None,
    };
    last.into_iter().filter_map(change).collect()
}

fn is_digest(text: &str) -> bool {
    let is_word =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let parts = text.split_once(':');
    text.len() <= DIGEST_LIMIT_BYTES
        && parts.is_some_and(|(kind, hex)| is_word(kind) && is_word(hex))
}

fn first_copy(image: &OwnImage, source: NodeId) -> KeptImage {
    KeptImage {
        image: image.clone(),
        source,
        digest: image
            .name
            .split_once('@')
            .map(|(_, digest)| digest.to_owned()),
        copies: [(source, CopyState::Present)].into(),
        ..KeptImage::default()
    }
}

fn update(store: &Store, kept: &KeptImage, node: NodeId, report: &ImageReport) -> Option<Change> {
    let is_source_of_tag = node == kept.source && !kept.image.name.contains('@');
    let mut updated = kept.clone();
    match report {
        ImageReport::Own(image) if replaces(store, kept, node, image) => {
            updated = first_copy(image, node);
            updated.meta = kept.meta;
        }
        _ if *report.image() != kept.image => return None,
        ImageReport::Packed(_, digest) if is_source_of_tag && is_digest(digest) => {
            updated.digest.get_or_insert_with(|| digest.clone());
        }
        ImageReport::InRegistry(image) if is_source_of_tag => {
            return Some(Change::delete(ObjectKey::KeptImage(ImageNameId::of(
                &image.name,
            ))));
        }
        ImageReport::Copy(_, state) => *updated.copies.get_mut(&node)? = *state,
        ImageReport::Own(_) | ImageReport::Packed(..) | ImageReport::InRegistry(_) => return None,
    }
    (updated != *kept).then(|| Change::update(updated))
}

/// Returns whether the image of `node` is kept from now on. Without a digest, each node may have another image
/// under the name, and the newest one counts.
fn replaces(store: &Store, kept: &KeptImage, node: NodeId, image: &OwnImage) -> bool {
    // Registries also demand a login for repositories that do not exist, so only the builder knows better.
    if image.id == kept.image.id && image.needs_login != kept.image.needs_login {
        return !image.needs_login;
    }

    let is_newer =
        image.id != kept.image.id && (node == kept.source || image.created > kept.image.created);
    let is_stuck = kept.digest.is_none() && holders(store, kept).is_empty();
    // Another worker may have an unrelated image under the same name.
    let is_concerned = node == kept.source
        || store
            .node(node)
            .is_some_and(|node| node.spec.role == NodeRole::Manager)
        || store
            .tasks_of_node(node)
            .any(|task| task.spec.container.image == image.name);
    !image.name.contains('@') && is_concerned && (is_newer || is_stuck)
}
