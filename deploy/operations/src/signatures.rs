//! Finds the signatures of images on nodes and in registries.
//!
//! ## Design notes
//! - Clients sign. The daemon tells them the digest (`subject.rs`), and stores the result (`publish.rs`).
//! - Signatures stay out of raft, and live beside their images. A manager sends a new one to all nodes, because some
//!   may have the image already. Later copies of the image take the signature along.

mod publish;
mod subject;

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_api_types::ImageSignatures;
use shoal_engine::Engine;
use shoal_engine::image::Digest;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::store::sent;
use shoal_engine::registry::Credentials;
use shoal_manager::ManagerHandle;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use shoal_signature::{PublicKey, Signature};

use crate::remote::fetch;
use crate::tags::{REGISTRY_TIMEOUT, tag_name};

pub use publish::add;

/// Returns the digest and the signatures of `image`. The search ends with a signature of the public `key`.
pub async fn search(
    engine: &Engine,
    node: &dyn NodeControl,
    image: &str,
    login: Credentials,
    key: &PublicKey,
) -> Result<ImageSignatures, Failure> {
    let name = subject::resolve(engine, node, image, login.clone()).await?;

    let image = name.familiar();
    let digest = exact(&image)?.1.to_string();
    let is_enough = |all: &[Signature]| all.iter().any(|one| one.is_valid(key, &digest));
    let (signatures, error) = match find(engine, node, &image, login, &is_enough).await {
        Ok(signatures) => (signatures, None),
        Err(failure) => (Vec::new(), Some(failure.message)),
    };
    Ok(ImageSignatures {
        repository: name.familiar_name(),
        digest,
        signatures,
        error,
    })
}

/// Returns unverified signatures of `NAME@DIGEST`. Asks this node, then the other managers, then the registry, until
/// the signatures are enough. Fails if they are not, and the registry has not answered.
pub(crate) async fn find(
    engine: &Engine,
    node: &dyn NodeControl,
    image: &str,
    login: Credentials,
    is_enough: &(dyn Fn(&[Signature]) -> bool + Sync),
) -> Result<Vec<Signature>, Failure> {
    let (name, digest) = exact(image)?;
    let images = engine.images();
    let mut found = images.signatures(digest).await?;
    if is_enough(&found) {
        return Ok(found);
    }

    if let Some(manager) = node.manager() {
        ask_managers(&manager, digest, &mut found, is_enough).await;
    }
    if !is_enough(&found) && has_registry(&name) {
        let registry = engine.registry();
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

async fn ask_managers(
    manager: &ManagerHandle,
    digest: Digest,
    found: &mut Vec<Signature>,
    is_enough: &(dyn Fn(&[Signature]) -> bool + Sync),
) {
    let path = format!("/signatures/{digest}");
    let managers = other_nodes(manager, manager.local().manager_nodes());
    let ask = |node| fetch::<Vec<Signature>>(manager, node, &path);
    let mut answers = FuturesUnordered::from_iter(managers.into_iter().map(ask));

    while !is_enough(found)
        && let Some(answer) = answers.next().await
    {
        match answer {
            Ok(mut more) => {
                more.retain(|signature| !found.contains(signature));
                found.extend(more);
            }
            Err(failure) => tracing::info!(%digest, %failure, "cannot ask for signatures"),
        }
    }
}

/// Returns the nodes that can answer requests about signatures, without this one.
fn other_nodes<'a>(
    manager: &ManagerHandle,
    nodes: impl Iterator<Item = &'a Arc<Node>>,
) -> Vec<NodeId> {
    nodes
        .filter(|node| node.id != manager.node_id())
        .filter(|node| node.status.is_responsive())
        .map(|node| node.id)
        .collect()
}

/// Returns whether a registry may hold signatures for a name. Nobody can push to one without a registry and an owner.
fn has_registry(name: &Reference) -> bool {
    !tag_name(name).is_plain() && !sent::is_sent(name)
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
