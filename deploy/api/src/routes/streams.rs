//! Container routes that answer with a stream: wait, stats, logs and attach.

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use shoal_engine::container::{AttachOptions, LogOptions, WaitCondition};
use shoal_proto::error::Failure;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;

use crate::client::Adaptation;
use crate::context::Context;
use crate::error::ApiError;
use crate::hijack::{self, channel, content_type};
use crate::query::Query;
use crate::request::Request;
use crate::response::{self, Answer, Response, json};
use crate::stdcopy::{self, Channel};
use crate::websocket;

/// Waits until a container meets the condition that the request names, such as `next-exit`. The
/// head of the response is sent at once, so that the client knows that the wait has begun. The body
/// follows when the wait ends.
pub(super) async fn wait(context: Arc<Context>, request: Request) -> Answer {
    let condition = match request.version.at_least(30) {
        true => WaitCondition::parse(request.query.text("condition"))?,
        false => WaitCondition::NotRunning,
    };
    let containers = context.engine.containers();
    let waiting = match request.wants(Adaptation::DockerWait) {
        true => containers.begin_cli_wait(request.id(), condition),
        false => containers.begin_wait(request.id(), condition),
    }?;
    if !request.version.at_least(30) {
        return json(&waiting.await);
    }
    let body = futures::stream::once(async move { json_line(&waiting.await) });
    Ok(response::stream("application/json", body))
}

/// Encodes a value as one line of JSON.
pub(super) fn json_line<T: serde::Serialize>(value: &T) -> Result<Bytes, Failure> {
    let mut text = serde_json::to_vec(value).map_err(|error| Failure::internal(&error))?;
    text.push(b'\n');
    Ok(Bytes::from(text))
}

pub(super) async fn stats(context: Arc<Context>, request: Request) -> Answer {
    let containers = context.engine.containers();
    let one_shot = request.query.flag("one-shot") && request.version.at_least(41);
    if !request.query.flag_or("stream", true) {
        return json(&containers.stats(request.id(), one_shot).await?);
    }
    if one_shot {
        return Err(ApiError::invalid(
            "cannot have stream=true and one-shot=true",
        ));
    }
    let samples = containers.stats_stream(request.id()).await?;
    Ok(response::stream(
        "application/json",
        samples.map(|sample| json_line(&sample)),
    ))
}

/// Reads the options that the logs of containers, services and tasks share.
pub(crate) fn log_options(query: &Query) -> Result<LogOptions, ApiError> {
    let options = LogOptions {
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        follow: query.flag("follow"),
        since: query.instant("since")?,
        until: query.instant("until")?,
        tail: match query.text("tail") {
            "" | "all" => None,
            // As in dockerd, a value that is not a number means all lines.
            number => number.parse().ok(),
        },
        marks_end: false,
    };
    if !options.stdout && !options.stderr {
        return Err(ApiError::invalid(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    Ok(options)
}

pub(super) async fn logs(context: Arc<Context>, request: Request) -> Answer {
    let options = log_options(&request.query)?;
    let timestamps = request.query.flag("timestamps");
    let details = request.query.flag("details");
    let containers = context.engine.containers();
    let tty = containers.inspect(request.id(), false).await?.config.tty;
    let lines = containers.logs(request.id(), options).await?;
    let lines = context.outputs.track(request.id(), lines);
    // As in dockerd, each part of a long line begins with the time. Collectors rely on this.
    let body = lines.map(move |line| match line {
        Ok(line) => stdcopy::frame_if(!tty, channel(line.output), line.render(timestamps, details)),
        // The response's status was already sent, so only the stream can report the failure.
        Err(failure) => stdcopy::frame_if(!tty, Channel::SystemError, hijack::error_line(&failure)),
    });
    Ok(log_response(&request, tty, body))
}

pub(crate) fn log_response(
    request: &Request,
    tty: bool,
    lines: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let lines_per_chunk = match request.wants(Adaptation::JoinedLines) {
        true => 256,
        false => 1,
    };
    let chunks = lines.ready_chunks(lines_per_chunk);
    let body = chunks.map(|lines| Ok(lines.concat().into()));
    response::stream(content_type(request.version, tty), body)
}

fn attach_options(query: &Query) -> AttachOptions {
    AttachOptions {
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        logs: query.flag("logs"),
        stream: query.flag("stream"),
        detach_keys: query.text("detachKeys").to_owned(),
    }
}

pub(super) async fn attach_websocket(context: Arc<Context>, mut request: Request) -> Answer {
    let mut options = attach_options(&request.query);
    if !request.version.at_least(42) {
        // Before API 1.42, the stream always includes stdin, stdout and stderr.
        (options.stdin, options.stdout, options.stderr) = (true, true, true);
    }
    let streams = context
        .engine
        .containers()
        .attach(request.id(), options)
        .await?;
    // Before API 1.28, output comes in text frames even if it is not text.
    let kind = if request.version.at_least(28) {
        Data::Binary
    } else {
        Data::Text
    };
    websocket::respond(&request.headers, request.upgrade.take(), streams, kind)
}

pub(super) async fn attach(context: Arc<Context>, mut request: Request) -> Answer {
    let options = attach_options(&request.query);
    let mut streams = context
        .engine
        .containers()
        .attach(request.id(), options)
        .await?;
    streams.output = context.outputs.track(request.id(), streams.output);
    Ok(hijack::respond(
        request.version,
        request.upgrade.take(),
        streams,
    ))
}
