//! Stores a new signature.

use shoal_api_types::SignatureStored;
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager_core::cluster::tags::is_denied;
use shoal_node::control::NodeControl;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_signature::Signature;

use super::{exact, has_registry, other_nodes};
use crate::remote::post_to_each;
use crate::tags::ask;

/// Stores a signature wherever `image` is: in its registry, and on nodes.
pub async fn add(
    engine: &Engine,
    node: &dyn NodeControl,
    image: &str,
    login: Credentials,
    signature: Signature,
) -> Result<SignatureStored, Failure> {
    let (name, digest) = exact(image)?;
    if !signature.is_about(&digest.to_string()) {
        return Err(Failure::invalid(format!(
            "the body is no signature of {image}"
        )));
    }

    let signatures = vec![signature];
    let mut stored = add_to_registry(engine, node, &name, login, &signatures).await?;

    let images = engine.images();
    stored.nodes = usize::from(images.add_signatures(digest, signatures.clone()).await?);
    if let Some(manager) = node.manager() {
        let nodes = other_nodes(&manager, manager.local().nodes());
        let path = format!("/signatures/{digest}");
        for answer in post_to_each::<bool>(&manager, nodes, &path, &signatures).await? {
            match answer {
                Ok(has_image) => stored.nodes += usize::from(has_image),
                Err(failure) => stored.warnings.push(failure.message),
            }
        }
    }

    if !stored.in_registry && stored.nodes == 0 {
        let text = format!("cannot store the signature: no reachable node has {image}");
        return Err(Failure::not_found(text));
    }
    Ok(stored)
}

/// Publishes signatures if the registry has the image. Only an image that was never pushed can do without its answer.
async fn add_to_registry(
    engine: &Engine,
    node: &dyn NodeControl,
    name: &Reference,
    login: Credentials,
    signatures: &[Signature],
) -> Result<SignatureStored, Failure> {
    let mut stored = SignatureStored::default();
    if !has_registry(name) {
        return Ok(stored);
    }

    match ask(engine, &name.to_string(), login.clone()).await {
        Ok(found) => {
            let registry = engine.registry();
            registry
                .publish_signatures(name, &found.descriptor, login, signatures)
                .await?;
            stored.in_registry = true;
        }
        Err(failure) if failure.kind == ErrorKind::NotFound && !is_denied(&failure) => {}
        Err(failure) if is_own(engine, node, name).await => stored.warnings.push(failure.message),
        Err(failure) => return Err(failure),
    }
    Ok(stored)
}

/// Returns whether `NAME@DIGEST` was built or loaded on this node or on a manager, and not pushed.
async fn is_own(engine: &Engine, node: &dyn NodeControl, name: &Reference) -> bool {
    match node.manager() {
        _ if engine.images().is_pinned(name) => true,
        Some(manager) => manager.find_tag(&name.to_string()).await.has_own_image(),
        None => false,
    }
}
