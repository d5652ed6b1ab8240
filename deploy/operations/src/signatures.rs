//! Finds the signatures of images on nodes and in registries.
//!
//! ## Design notes
//! - Clients sign. The daemon tells them the digest (`subject.rs`), and stores the result (`routes.rs`).
//! - Signatures stay out of raft, and live beside their images. A manager sends a new one to all nodes, because some
//!   may have the image already. Later copies of the image take the signature along.

pub(crate) mod routes;
mod subject;

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_engine::image::Digest;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager::ManagerHandle;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::Node;
use shoal_signature::Signature;

use crate::context::Context;
use crate::remote::fetch;
use crate::tags::tag_name;

const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns unverified signatures of `NAME@DIGEST`. Asks this node, then the other managers, then the registry, until
/// the signatures are enough. Fails if they are not, and the registry has not answered.
pub(crate) async fn find(
    context: &Context,
    image: &str,
    login: Credentials,
    is_enough: &(dyn Fn(&[Signature]) -> bool + Sync),
) -> Result<Vec<Signature>, Failure> {
    let (name, digest) = exact(image)?;
    let images = context.engine.images();
    let mut found = images.signatures(digest).await?;
    if is_enough(&found) {
        return Ok(found);
    }

    if let Some(manager) = context.node.manager() {
        ask_managers(&manager, digest, &mut found, is_enough).await;
    }
    if !is_enough(&found) && has_registry(&name) {
        let registry = context.engine.registry();
        let search = registry.find_signatures(&name, &digest, login, &mut found, is_enough);
        let silence = format!(
            "{} has not answered within {REGISTRY_TIMEOUT:?}",
            name.domain()
        );
        let answer = tokio::time::timeout(REGISTRY_TIMEOUT, search).await;
        answer.map_err(|_| Failure::unavailable(silence))??;
    }
    Ok(found)
}

/// Returns each `NAME@DIGEST` whose manifest or index is proven to lead to an image of this node.
pub(crate) async fn digests_of(context: &Context, image_id: &str) -> Vec<String> {
    let images = context.engine.images();
    let id = images.id_of(image_id);
    let names = id.iter().flat_map(|id| images.digests_of(id));
    names.map(|name| name.familiar()).collect()
}

async fn ask_managers(
    manager: &ManagerHandle,
    digest: Digest,
    found: &mut Vec<Signature>,
    is_enough: &(dyn Fn(&[Signature]) -> bool + Sync),
) {
    let path = format!("/signatures/{digest}");
    let managers = other_nodes(manager, |node| node.manager.is_some());
    let ask = |node| fetch::<Vec<Signature>>(manager, node, &path);
    let mut answers = FuturesUnordered::from_iter(managers.into_iter().map(ask));

    while !is_enough(found)
        && let Some(answer) = answers.next().await
    {
        match answer.map_err(Failure::from) {
            Ok(mut more) => {
                more.retain(|signature| !found.contains(signature));
                found.extend(more);
            }
            Err(failure) => tracing::info!(%digest, %failure, "cannot ask for signatures"),
        }
    }
}

/// Returns the wanted nodes that can answer requests about signatures, without this one.
fn other_nodes(manager: &ManagerHandle, is_wanted: fn(&Node) -> bool) -> Vec<NodeId> {
    let store = manager.local();
    store
        .nodes()
        .filter(|node| node.id != manager.node_id() && is_wanted(node))
        .filter(|node| node.status.is_responsive() && node.supports(Feature::ImagePolicy))
        .map(|node| node.id)
        .collect()
}

/// Returns whether a registry may hold signatures for a name. Nobody can push to one without a registry and an owner.
fn has_registry(name: &Reference) -> bool {
    !tag_name(name).is_plain()
}

fn parse(image: &str) -> Result<Reference, Failure> {
    let name = Reference::parse(image).map_err(|error| Failure::invalid(error.to_string()))?;
    Ok(name.for_lookup())
}

pub(crate) fn exact(image: &str) -> Result<(Reference, Digest), Failure> {
    let name = parse(image)?;
    match name.digest().copied() {
        Some(digest) => Ok((name, digest)),
        None => Err(Failure::invalid(format!("{image} has no digest"))),
    }
}
