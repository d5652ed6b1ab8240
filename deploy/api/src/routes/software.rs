//! The software in an image of this node, which the parameter `image` names.

use std::sync::Arc;

use shoal_operations::policy::software_of_platforms;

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
    json(&software_of_platforms(&context.engine, request.query.text("image")).await?)
}
