//! Routes of volumes.

use std::sync::Arc;

use http::StatusCode;
use shoal_engine::model::go_json::Tree;
use shoal_engine::model::volume::VolumeCreate;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::{Request, decode_value};
use crate::response::{Answer, json, json_status, no_content};

pub(super) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    json(&context.engine.volumes().list(&filters).await?)
}

pub(super) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    let body: Option<Tree> = request.json_or_default().await?;
    let mut body = body.unwrap_or(Tree::Object(Vec::new()));
    if !body.take("ClusterVolumeSpec").is_null() {
        return Err(ApiError::not_implemented(
            "Shoal does not support cluster volumes: leave ClusterVolumeSpec out",
        ));
    }
    let create: VolumeCreate = decode_value(body)?;
    request.record.name_object(&create.name);

    let volume = context.engine.volumes().create(create).await?;
    request.record.name_object(&volume.name);
    json_status(StatusCode::CREATED, &volume)
}

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    json(&context.engine.volumes().inspect(request.id()).await?)
}

pub(super) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    context
        .engine
        .volumes()
        .remove(request.id(), request.query.flag("force"))
        .await?;
    Ok(no_content())
}

pub(super) async fn prune(context: Arc<Context>, request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    if !request.version.at_least(42) {
        // Before API 1.42, pruning includes volumes that have a name.
        filters = filters.with("all", "true");
    }
    json(&context.engine.volumes().prune(&filters).await?)
}
