//! The routes of `shoal advisory` and `shoal image scan`.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::BodyExt;
use shoal_advisory::{Ecosystem, Removal};
use shoal_api_types::AdvisoryChange;
use shoal_proto::error::Failure;

use super::{download, spread};
use crate::body::{RequestBody, cut_short};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

pub(super) type Answer = Result<Response, ApiError>;

pub(crate) async fn scan_image(context: Arc<Context>, request: Request) -> Answer {
    let software = context.engine.software(request.id()).await?;
    json(&context.advisories.report(software).await?)
}

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    json(&context.advisories.sets().await?)
}

/// Lists the ecosystems that the daemon is set to download.
pub(crate) async fn ecosystems(context: Arc<Context>, _: Request) -> Answer {
    let ecosystems = &context.advisories.store.options.ecosystems;
    json(&Vec::from_iter(ecosystems.iter().map(|one| one.as_str())))
}

/// The body is a zip, tar or JSON file. Errors call it `name`.
pub(crate) async fn import(context: Arc<Context>, request: Request) -> Answer {
    let name = name_in(&request);
    let failed = |why: Failure| Failure::new(why.kind, format!("cannot import {name:?}: {why}"));

    let change = context.advisories.store.import(chunks(request.body)).await;
    pass_on(context, change.map_err(failed)?).await
}

pub(crate) async fn update(context: Arc<Context>, request: Request) -> Answer {
    let ecosystem = name_in(&request).parse::<Ecosystem>();
    let change = download::update(&context, ecosystem.map_err(ApiError::invalid)?).await?;
    pass_on(context, change).await
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let name = name_in(&request);
    let missing =
        format!("no advisories match {name:?}: expected an ecosystem without a release, or an ID");
    let removal = match context.node.manager() {
        Some(_) => Removal::Shared,
        None => Removal::Local,
    };

    let store = &context.advisories.store;
    let change = store
        .write(move |database| database.remove(&name, removal))
        .await?;
    if change.changed == 0 {
        return Err(ApiError::not_found(missing));
    }
    pass_on(context, change).await
}

/// Returns the parameter `name`, which is also the object in the audit log.
fn name_in(request: &Request) -> String {
    let name = request.query.text("name");
    request.record.name_object(name);
    name.to_owned()
}

async fn pass_on(context: Arc<Context>, mut change: AdvisoryChange) -> Answer {
    change.warnings = spread::after_change(context).await;
    json(&change)
}

pub(super) fn chunks(body: RequestBody) -> impl Stream<Item = Result<Bytes, Failure>> {
    body.into_data_stream().map_err(|error| cut_short(&error))
}
