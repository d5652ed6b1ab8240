//! Routes of images.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt};
use http::StatusCode;
use http_body_util::BodyStream;
use serde::Serialize;
use serde_json::json as value;
use shoal_engine::container::ListOptions;
use shoal_engine::image::oci::platform::Platform;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::{ByteStream, ImageRemoveOptions, ImportRequest};
use shoal_engine::model::{ImageListOptions, ImageSummary, ProgressMessage};
use shoal_engine::registry::{
    Credentials, ListRequest, PullRequest, PushRequest, SearchRequest, VerifyRequest,
};
use shoal_operations::policy;
use shoal_proto::error::{ErrorKind, Failure};

use crate::body::{RequestBody, cut_short};
use crate::context::Context;
use crate::error::ApiError;
use crate::gate;
use crate::request::Request;
use crate::response::{self, Answer, Response, empty, json};

pub(super) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let mut filters = query.filters()?;
    if let Some(reference) = query
        .non_empty("filter")
        .filter(|_| !request.version.at_least(41))
    {
        filters = filters.with("reference", reference);
    }
    let options = ImageListOptions {
        all: query.flag("all"),
        folds_platforms: true,
        filters,
        shared_size: query.flag("shared-size") && request.version.at_least(42),
        packed_size: false,
        manifests: query.flag("manifests") && request.version.at_least(47),
    };
    let mut images = context.engine.images().list(&options)?;
    if request.version.at_least(51) {
        count_users(&context, &mut images).await?;
    }
    json(&gate::shown::images(images, request.version)?)
}

/// Sets the number of containers that use each image.
pub(super) async fn count_users(
    context: &Context,
    images: &mut [ImageSummary],
) -> Result<(), ApiError> {
    let containers = context
        .engine
        .containers()
        .list(ListOptions {
            all: true,
            ..ListOptions::default()
        })
        .await?;
    let mut users: HashMap<&str, i64> = HashMap::new();
    for container in &containers {
        *users.entry(container.image_id.as_str()).or_default() += 1;
    }
    for image in images {
        image.containers = users.get(image.id.as_str()).copied().unwrap_or(0);
    }
    Ok(())
}

fn parse_platform(text: &str) -> Result<Platform, ApiError> {
    shoal_engine::model::go_json::from_slice(text.as_bytes())
        .map_err(|error| ApiError::invalid(format!("failed to parse platform: {error}")))
}

/// Returns the platform that a request selects with the parameter `platform`, which its route has
/// since API 1.`since`.
fn wanted_platform(request: &Request, since: u32) -> Result<Option<Platform>, ApiError> {
    let given = request.query.non_empty("platform");
    let given = given.filter(|_| request.version.at_least(since));
    given.map(|text| parse_platform(&text)).transpose()
}

/// Returns the platform like [`wanted_platform`], for routes that refuse several platforms.
fn single_platform(request: &Request, since: u32) -> Result<Option<Platform>, ApiError> {
    if request.version.at_least(since) && request.query.all("platform").len() > 1 {
        return Err(ApiError::invalid(
            "multiple platform parameters not supported",
        ));
    }
    wanted_platform(request, since)
}

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let manifests = request.query.flag("manifests") && request.version.at_least(48);
    let platform = wanted_platform(&request, 49)?;
    if manifests && platform.is_some() {
        return Err(ApiError::invalid(
            "conflicting options: manifests and platform options cannot both be set",
        ));
    }
    let images = context.engine.images();
    let image = images.inspect_with(request.id(), platform.as_ref(), manifests)?;
    json(&gate::shown::image(&image, request.version)?)
}

pub(super) async fn history(context: Arc<Context>, request: Request) -> Answer {
    let platform = wanted_platform(&request, 48)?;
    let images = context.engine.images();
    json(&images.history(request.id(), platform.as_ref())?)
}

pub(super) async fn tag(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    context
        .engine
        .images()
        .tag(request.id(), query.text("repo"), query.text("tag"))
        .await?;
    Ok(empty(StatusCode::CREATED))
}

pub(super) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let options = ImageRemoveOptions {
        force: request.query.flag("force"),
        no_prune: request.query.flag("noprune"),
    };
    let mut platforms = Vec::new();
    if request.version.at_least(50) {
        let given = request.query.all("platforms");
        for text in given.iter().filter(|text| !text.is_empty()) {
            platforms.push(parse_platform(text)?);
        }
    }
    let images = context.engine.images();
    json(
        &images
            .remove_platforms(request.id(), options, &platforms)
            .await?,
    )
}

pub(super) async fn prune(context: Arc<Context>, request: Request) -> Answer {
    json(
        &context
            .engine
            .images()
            .prune(&request.query.filters()?)
            .await?,
    )
}

/// Imports an archive if the request has `fromSrc`, else pulls `fromImage`.
pub(super) async fn create(context: Arc<Context>, request: Request) -> Answer {
    if let Some(name) = request.query.non_empty("fromImage") {
        request.record.name_object(&name);
        return pull(context, &request).await;
    }
    if request.query.text("fromSrc").is_empty() {
        return Err(ApiError::invalid("neither fromImage nor fromSrc was given"));
    }
    request.record.name_object(request.query.text("repo"));
    import(&context, request).await
}

async fn import(context: &Context, request: Request) -> Answer {
    let query = &request.query;
    let import = ImportRequest {
        repository: query.text("repo").to_owned(),
        tag: query.text("tag").to_owned(),
        changes: query.all("changes"),
        message: query.text("message").to_owned(),
        platform: query.text("platform").to_owned(),
    };
    let source = query.text("fromSrc");
    if source != "-" {
        let messages = context.engine.registry().import(source, import).await?;
        return Ok(progress(messages).await);
    }
    let id = context
        .engine
        .images()
        .import(byte_stream(request.body), import)
        .await?;
    let done = ProgressMessage::status(id.to_string());
    Ok(progress(futures::stream::iter([done])).await)
}

/// Returns the registry's credentials that the client has sent.
pub(super) fn credentials(request: &Request) -> Credentials {
    Credentials::from_header(request.header("x-registry-auth"))
}

async fn pull(context: Arc<Context>, request: &Request) -> Answer {
    let query = &request.query;
    let name = query.text("fromImage");
    let tag = query.text("tag");
    let platform = query
        .non_empty("platform")
        .filter(|_| request.version.at_least(32))
        .map(|text| Platform::parse_request(&text).map_err(ApiError::invalid))
        .transpose()?;
    let pull = PullRequest {
        peers: Vec::new(),
        is_for_task: false,
        name: name.to_owned(),
        tag: tag.to_owned(),
        // As in dockerd, a name without a tag means all tags. The CLI adds the tag `latest`.
        all_tags: tag.is_empty()
            && Reference::parse(name).is_ok_and(|reference| reference.is_name_only()),
        platform,
        credentials: credentials(request),
    };
    let messages = policy::containers::pull(context.operations.policy.clone(), pull).await?;
    Ok(progress(messages).await)
}

pub(super) async fn push(context: Arc<Context>, request: Request) -> Answer {
    let platform = match request.query.non_empty("platform") {
        Some(text) if request.version.at_least(46) => Some(parse_platform(&text)?),
        _ => None,
    };
    let push = PushRequest {
        name: request.id().to_owned(),
        tag: request.query.text("tag").to_owned(),
        platform,
        credentials: credentials(&request),
        ..PushRequest::default()
    };
    let messages = context.engine.registry().push(push).await?;
    Ok(progress(messages).await)
}

/// Pushes a list of images for several platforms. dockerd has no such route, because the docker CLI asks
/// the registry itself.
pub(super) async fn push_list(context: Arc<Context>, mut request: Request) -> Answer {
    let list = ListRequest {
        images: request.json().await?,
        name: request.id().to_owned(),
        credentials: credentials(&request),
    };
    let messages = context.engine.registry().push_list(list)?;
    Ok(progress(messages).await)
}

/// Checks images against their digests, and repairs damaged ones. dockerd has no such route.
pub(super) async fn verify(context: Arc<Context>, request: Request) -> Answer {
    let verify = VerifyRequest {
        names: request.query.all("names"),
        credentials: Credentials::all_from_header(request.header("x-registry-config")),
    };
    let messages = context.engine.registry().verify(verify)?;
    Ok(progress(messages).await)
}

/// Searches a registry for images.
pub(super) async fn search(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let search = SearchRequest {
        term: query.text("term").to_owned(),
        limit: query.number("limit")?.unwrap_or_default(),
        filters: query.filters()?,
        credentials: credentials(&request),
    };
    json(&context.engine.registry().search(search).await?)
}

/// Checks the credentials of `docker login`.
pub(super) async fn login(context: Arc<Context>, mut request: Request) -> Answer {
    let credentials: Credentials = request.json().await?;
    let login = context.engine.registry().login(credentials).await;
    let login = login.map_err(|failure| match failure.kind {
        ErrorKind::PermissionDenied => ApiError::unauthorized(failure.message),
        _ => failure.into(),
    })?;
    json(&value!({ "Status": login.status, "IdentityToken": login.identity_token }))
}

pub(super) async fn load(context: Arc<Context>, request: Request) -> Answer {
    let platform = single_platform(&request, 48)?;
    let quiet = request.query.flag_or("quiet", true);
    let archive = byte_stream(request.body);
    let images = context.engine.images();
    let mut messages = images.load(archive, quiet, platform);
    // A client that closes the connection after the head would cut off its own upload. So the last bar of
    // each layer waits until the whole archive is here.
    let mut held: Vec<ProgressMessage> = Vec::new();
    while let Some(message) = messages.next().await {
        let is_bar = message.progress_detail.is_some();
        held.pop_if(|last| is_bar && last.id == message.id);
        held.push(message);
        if !is_bar {
            break;
        }
    }
    Ok(progress(futures::stream::iter(held).chain(messages)).await)
}

pub(super) async fn save_one(context: Arc<Context>, request: Request) -> Answer {
    save(&context, &request, &[request.id().to_owned()]).await
}

pub(super) async fn save_many(context: Arc<Context>, request: Request) -> Answer {
    let names = request.query.all("names");
    if names.is_empty() {
        return Err(ApiError::invalid(
            "no image was given: set the parameter names",
        ));
    }
    request.record.name_object(&names.join(" "));
    save(&context, &request, &names).await
}

async fn save(context: &Context, request: &Request, names: &[String]) -> Answer {
    let platform = single_platform(request, 48)?;
    let registry = context.engine.registry();
    let layers = registry
        .restore(names, platform.as_ref(), &credentials(request))
        .await;
    let archive = context.engine.images().save(names, platform.as_ref());
    let archive = archive.await?;
    // From now on, the archive protects its layers.
    drop(layers);
    let archive = archive.map_err(|error: io::Error| Failure::internal(&error));
    Ok(response::stream("application/x-tar", archive))
}

pub(crate) fn byte_stream(body: RequestBody) -> ByteStream {
    let pieces = BodyStream::new(body).filter_map(|frame| async move {
        match frame {
            Ok(frame) => frame.into_data().ok().map(Ok),
            Err(error) => Some(Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                cut_short(&error),
            ))),
        }
    });
    Box::pin(pieces)
}

/// Streams progress messages in the form that the CLI reads: one JSON document a line.
///
/// As in dockerd, the response begins with the first message. Some programs look only at the status, and
/// then close the connection, which would stop work that has not reported anything yet.
pub(super) async fn progress<M: Serialize + Send + 'static>(
    messages: impl Stream<Item = M> + Send + 'static,
) -> Response {
    let mut messages = Box::pin(messages);
    let first = futures::stream::iter(messages.next().await);
    let lines = first
        .chain(messages)
        .map(|message| -> Result<Bytes, Failure> {
            let text = serde_json::to_vec(&message).map_err(|error| Failure::internal(&error))?;
            let mut line = BytesMut::from(text.as_slice());
            line.put_slice(b"\r\n");
            Ok(line.freeze())
        });
    response::stream("application/json", lines)
}
