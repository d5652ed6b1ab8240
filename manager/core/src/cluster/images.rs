//! Keeps copies of the images that services need and that are in no registry or need a login.
//!
//! ## Design notes
//! - Only a node knows that it has built or loaded an image, so each kept image begins with a [`report`].
//! - Copies are stored by digest, also if the service has none. A copy under a tag would hide later builds.
//! - A login does not tell whether an image is private, because clients send theirs for public images, too. So the
//!   node of a task asks the registry without a login, and reports the image if it is refused.

pub mod needs;
pub mod plan;
pub mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use shoal_proto::id::NodeId;
use shoal_proto::object::NodeState;
use shoal_proto::object::image::{CopyState, KeptImage};
use shoal_proto::spec::{DigestSource, NodeRole, ServiceSpec};

use crate::store::Store;

/// Returns the images of all services and of their rollbacks, each with the specs that name it.
pub fn in_use(store: &Store) -> BTreeMap<&str, Vec<&ServiceSpec>> {
    let mut images = BTreeMap::<_, Vec<_>>::new();
    for service in store.services().filter(|service| !service.pending_delete) {
        let last_good = service.last_good().map(|former| &former.spec);
        let rollbacks = service
            .previous_spec
            .as_deref()
            .into_iter()
            .chain(last_good)
            .chain(service.proven.as_ref().map(|proven| &proven.spec));
        for spec in std::iter::once(&service.spec).chain(rollbacks) {
            images
                .entry(spec.task.container.image.as_str())
                .or_default()
                .push(spec);
        }
    }

    for (_, target) in store.backup_targets() {
        let image = target.restic.task.container.image.as_str();
        images.entry(image).or_default().push(&target.restic);
    }

    // A stack also needs the images of services that wait for their turn, or that only its rollback has.
    for stack in store.stacks() {
        let revisions = std::iter::once(&stack.revision).chain(stack.last_good());
        for spec in revisions.flat_map(|revision| revision.spec.service_specs()) {
            images
                .entry(spec.task.container.image.as_str())
                .or_default()
                .push(spec);
        }
    }
    images
}

fn is_ready(store: &Store, node: NodeId) -> bool {
    store
        .node(node)
        .is_some_and(|node| node.status.state == NodeState::Ready)
}

/// Returns the ready nodes that have confirmed their copy.
fn holders(store: &Store, kept: &KeptImage) -> Vec<NodeId> {
    let present = kept
        .copies
        .iter()
        .filter(|(_, state)| **state == CopyState::Present);
    present
        .map(|(node, _)| *node)
        .filter(|node| is_ready(store, *node))
        .collect()
}

/// Returns whether a ready node has confirmed its copy of an image.
pub fn has_copy(store: &Store, name: &str) -> bool {
    let kept = store.kept_image(name);
    kept.is_some_and(|kept| !holders(store, kept).is_empty())
}

/// Returns whether a node may load an image from other nodes that it keeps, or needs for moves or backups of volumes.
pub fn may_load(store: &Store, node: NodeId, exact_name: &str) -> bool {
    let mut moves = store
        .volumes_moving()
        .filter_map(|volume| volume.moving.as_ref());
    let mut targets = store.backup_targets();
    if targets.any(|(_, target)| target.restic.task.container.image == exact_name)
        || moves.any(|moving| {
            moving.to == node && moving.images.iter().any(|image| image.name == exact_name)
        })
    {
        return store.node(node).is_some();
    }

    let (Some((name, _)), Some(known)) = (exact_name.split_once('@'), store.node(node)) else {
        return false;
    };
    let named = [exact_name, name]
        .into_iter()
        .filter_map(|name| store.kept_image(name));
    named
        .filter(|kept| kept.exact_name().as_deref() == Some(exact_name))
        .any(|kept| {
            // A worker must not get a private image by claiming to have it.
            let is_trusted = kept.source != node || known.spec.role == NodeRole::Manager;
            let mut tasks = store.tasks_of_node(node);
            is_trusted
                && (kept.copies.contains_key(&node)
                    || tasks.any(|task| task.spec.container.image == kept.image.name))
        })
}

/// An image that a restored cluster can get from no registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededImage {
    pub name: String,
    pub services: Vec<String>,
    /// Host names of the ready nodes that keep the image.
    pub nodes: Vec<String>,
}

/// Returns the images of services and of their rollbacks that are in no registry.
pub fn needed(store: &Store) -> Vec<NeededImage> {
    let mut needed = Vec::new();
    for (name, specs) in in_use(store) {
        let kept = store.kept_image(name);
        if !store.is_own_image(name)
            && specs
                .iter()
                .all(|spec| spec.digest_source != DigestSource::ClusterTag)
        {
            continue;
        }

        let mut services = Vec::from_iter(specs.iter().map(|spec| spec.name.clone()));
        services.sort();
        services.dedup();
        let nodes = kept.into_iter().flat_map(|kept| holders(store, kept));
        let mut nodes = Vec::from_iter(nodes.map(|node| store.node_name(node)));
        nodes.sort();
        needed.push(NeededImage {
            name: name.to_owned(),
            services,
            nodes,
        });
    }
    needed
}
