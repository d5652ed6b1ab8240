//! The software in an image of this node, which the parameter `image` names.

use std::sync::Arc;

use shoal_engine::sbom::Software;
use shoal_proto::error::Failure;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    json(&context.engine.software(request.query.text("image")).await?)
}

pub(crate) async fn document(
    context: Arc<Context>,
    request: Request,
) -> Result<Response, ApiError> {
    let image = request.query.text("image");
    json(&context.engine.software_document(image).await?)
}

pub(crate) async fn list_platforms(
    context: Arc<Context>,
    request: Request,
) -> Result<Response, ApiError> {
    json(&of_platforms(&context, request.query.text("image")).await?)
}

/// Returns the software for each platform of an image that was built or loaded on this node.
pub(crate) async fn of_platforms(
    context: &Context,
    image: &str,
) -> Result<Vec<Arc<Software>>, Failure> {
    let engine = &context.engine;
    let mut lists = Vec::new();
    for platform in engine.registry().describe_own(image).await?.platforms {
        let id = engine.images().resolve_for(image, &platform)?.id;
        lists.push(engine.software(&id.to_string()).await?);
    }
    Ok(lists)
}
