//! The routes of `shoal advisory` and `shoal image scan`, and two that managers serve to each other.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::BodyExt;
use shoal_api_types::check_advisory_import_size;
use shoal_operations::advisories::Ecosystem;
use shoal_proto::error::Failure;

use crate::body::{RequestBody, cut_short};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};

pub(crate) async fn scan_image(context: Arc<Context>, request: Request) -> Answer {
    let software = context.engine.software(request.id()).await?;
    json(&context.operations.advisories.report(software).await?)
}

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    json(&context.operations.advisories.sets().await?)
}

/// Lists the ecosystems that the daemon is set to download.
pub(crate) async fn ecosystems(context: Arc<Context>, _: Request) -> Answer {
    let ecosystems = context.operations.advisories.ecosystems();
    json(&Vec::from_iter(ecosystems.iter().map(|one| one.into_str())))
}

/// The body is a zip, tar or JSON file. Errors call it `name`.
pub(crate) async fn import(context: Arc<Context>, request: Request) -> Answer {
    let name = name_in(&request);
    let failed = |why: Failure| Failure::new(why.kind, format!("cannot import {name:?}: {why}"));
    if let Ok(size_bytes) = request.header("content-length").parse() {
        check_advisory_import_size(size_bytes).map_err(failed)?;
    }

    let change = context.operations.advisories.import(chunks(request.body));
    json(&change.await.map_err(failed)?)
}

pub(crate) async fn update(context: Arc<Context>, request: Request) -> Answer {
    let ecosystem = name_in(&request).parse::<Ecosystem>();
    let ecosystem = ecosystem.map_err(ApiError::invalid)?;
    json(&context.operations.advisories.update(ecosystem).await?)
}

pub(crate) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let change = context.operations.advisories.remove(name_in(&request));
    json(&change.await?)
}

pub(crate) async fn show_digest(context: Arc<Context>, _: Request) -> Answer {
    json(&context.operations.advisories.digest().await?)
}

pub(crate) async fn receive(context: Arc<Context>, request: Request) -> Answer {
    let change = context.operations.advisories.receive(chunks(request.body));
    json(&change.await?)
}

/// Returns the parameter `name`, which is also the object in the audit log.
fn name_in(request: &Request) -> String {
    let name = request.query.text("name");
    request.record.name_object(name);
    name.to_owned()
}

fn chunks(body: RequestBody) -> impl Stream<Item = Result<Bytes, Failure>> {
    body.into_data_stream().map_err(|error| cut_short(&error))
}
