//! Tells a manager about volumes, for its admission of a service.

use std::sync::Arc;

use shoal_operations::admission::{look_up_volumes, look_up_writers};

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};

pub(super) async fn volumes(context: Arc<Context>, mut request: Request) -> Answer {
    json(&look_up_volumes(&context.engine, request.json().await?).await?)
}

pub(super) async fn writers(context: Arc<Context>, mut request: Request) -> Answer {
    json(&look_up_writers(&context.engine, request.json().await?).await?)
}
