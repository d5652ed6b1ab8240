//! The routes for signatures: two for clients, and two that nodes serve to managers.

use std::sync::Arc;

use shoal_api_types::{ImageSignatures, SignatureStored};
use shoal_engine::image::Digest;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager_core::tags::is_denied;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_signature::{PublicKey, Signature};

use super::{exact, find, has_registry, other_nodes, subject};
use crate::context::Context;
use crate::error::ApiError;
use crate::remote::post_to_each;
use crate::request::Request;
use crate::response::{Response, json};
use crate::tags::ask;

type Answer = Result<Response, ApiError>;

/// Returns the digest and the signatures of `image`. The search ends with a signature of the public `key`.
pub(crate) async fn search(context: Arc<Context>, request: Request) -> Answer {
    let key = PublicKey::from_base64(request.query.text("key"))
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    let login = Credentials::from_header(request.header("x-registry-auth"));
    let name = subject::resolve(&context, request.query.text("image"), login.clone()).await?;

    let image = name.familiar();
    let digest = exact(&image)?.1.to_string();
    let is_enough = |all: &[Signature]| all.iter().any(|one| one.is_valid(&key, &digest));
    let (signatures, error) = match find(&context, &image, login, &is_enough).await {
        Ok(signatures) => (signatures, None),
        Err(failure) => (Vec::new(), Some(failure.message)),
    };
    json(&ImageSignatures {
        repository: name.familiar_name(),
        digest,
        signatures,
        error,
    })
}

/// Stores a signature wherever `image` is: in its registry, and on nodes.
pub(crate) async fn add(context: Arc<Context>, mut request: Request) -> Answer {
    let signatures = vec![request.json::<Signature>().await?];
    let image = request.query.text("image");
    request.record.name_object(image);
    let (name, digest) = exact(image)?;
    if !signatures[0].is_about(&digest.to_string()) {
        return Err(ApiError::invalid(format!(
            "the body is no signature of {image}"
        )));
    }

    let login = Credentials::from_header(request.header("x-registry-auth"));
    let mut stored = add_to_registry(&context, &name, login, &signatures).await?;

    let images = context.engine.images();
    stored.nodes = usize::from(images.add_signatures(digest, signatures.clone()).await?);
    if let Some(manager) = context.node.manager() {
        let nodes = other_nodes(&manager, |_| true);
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
        return Err(Failure::not_found(text).into());
    }
    json(&stored)
}

/// Publishes signatures if the registry has the image. Only an image that was never pushed can do without its answer.
async fn add_to_registry(
    context: &Context,
    name: &Reference,
    login: Credentials,
    signatures: &[Signature],
) -> Result<SignatureStored, Failure> {
    let mut stored = SignatureStored::default();
    if !has_registry(name) {
        return Ok(stored);
    }

    match ask(context, &name.to_string(), login.clone()).await {
        Ok(found) => {
            let registry = context.engine.registry();
            registry
                .publish_signatures(name, &found.descriptor, login, signatures)
                .await?;
            stored.in_registry = true;
        }
        Err(failure) if failure.kind == ErrorKind::NotFound && !is_denied(&failure) => {}
        Err(failure) if is_own(context, name).await => stored.warnings.push(failure.message),
        Err(failure) => return Err(failure),
    }
    Ok(stored)
}

/// Returns whether `NAME@DIGEST` was built or loaded on this node or on a manager, and not pushed.
async fn is_own(context: &Context, name: &Reference) -> bool {
    match context.node.manager() {
        _ if context.engine.images().is_pinned(name) => true,
        Some(manager) => manager.find_tag(&name.to_string()).await.has_own_image(),
        None => false,
    }
}

pub(crate) async fn list_local(context: Arc<Context>, request: Request) -> Answer {
    let digest = digest_in(&request)?;
    json(&context.engine.images().signatures(digest).await?)
}

/// Stores signatures if this node has their image, and answers whether it has.
pub(crate) async fn add_local(context: Arc<Context>, mut request: Request) -> Answer {
    let digest = digest_in(&request)?;
    let signatures = request.json().await?;
    let images = context.engine.images();
    json(&images.add_signatures(digest, signatures).await?)
}

fn digest_in(request: &Request) -> Result<Digest, ApiError> {
    let digest = request.id().parse::<Digest>();
    digest.map_err(|error| ApiError::invalid(error.to_string()))
}
