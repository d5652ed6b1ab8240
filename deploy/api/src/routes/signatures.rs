//! The routes for signatures: two for clients, and two that nodes serve to managers.

use std::sync::Arc;

use shoal_engine::image::Digest;
use shoal_engine::registry::Credentials;
use shoal_operations::signatures;
use shoal_signature::PublicKey;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};

pub(crate) async fn search(context: Arc<Context>, request: Request) -> Answer {
    let key = PublicKey::from_base64(request.query.text("key"))
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    let login = Credentials::from_header(request.header("x-registry-auth"));
    let image = request.query.text("image");
    json(&signatures::search(&context.engine, &*context.node, image, login, &key).await?)
}

pub(crate) async fn add(context: Arc<Context>, mut request: Request) -> Answer {
    let signature = request.json().await?;
    let image = request.query.text("image");
    request.record.name_object(image);
    let login = Credentials::from_header(request.header("x-registry-auth"));
    json(&signatures::add(&context.engine, &*context.node, image, login, signature).await?)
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
