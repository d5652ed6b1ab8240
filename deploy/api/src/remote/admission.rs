//! Tells a manager about volumes, for its admission of a service.

use std::sync::Arc;

use shoal_operations::admission::{look_up_volumes, volumes_of_image};

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};

pub(super) async fn volumes(context: Arc<Context>, mut request: Request) -> Answer {
    json(&look_up_volumes(&context.engine, request.json().await?).await?)
}

pub(super) async fn image_volumes(context: Arc<Context>, request: Request) -> Answer {
    json(&volumes_of_image(
        &context.engine,
        request.query.text("image"),
    ))
}
