//! Errors of builds as gRPC statuses. The details are those of BuildKit's `errdefs`, from which clients print the
//! lines of the Dockerfile.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_types::Any;
use serde_json::{Value, json};
use shoal_buildkit::{pb, rpc};
use shoal_proto::error::{ErrorKind, Failure};
use tonic::{Code, Status};

use super::{BuildError, SourceLocation};

const SOURCE: &str = "github.com/moby/buildkit/errdefs.Source+json";
const VERTEX: &str = "github.com/moby/buildkit/errdefs.Vertex+json";
const EXIT: &str = "github.com/moby/buildkit/gatewayapi.ExitMessage+json";

/// Text by which clients recognise cancelled builds in the history.
const CANCELLED: &str = "context canceled";

/// An error of another frontend.
pub type Origin = Arc<rpc::Status>;

/// Returns the error as BuildKit's messages have it.
pub fn to_rpc(error: &BuildError) -> rpc::Status {
    if let Some(origin) = &error.origin {
        return rpc::Status::clone(origin);
    }
    let mut details: Vec<Any> = error
        .locations
        .iter()
        .map(|location| detail(SOURCE, &source_json(location)))
        .collect();
    if let Some(vertex) = &error.vertex {
        details.push(detail(VERTEX, &json!({ "digest": vertex.to_string() })));
    }
    if let Some(code) = error.exit_code {
        details.push(detail(EXIT, &json!({ "Code": code })));
    }
    let mut message = error.failure.message.clone();
    if error.is_cancelled && !message.contains(CANCELLED) {
        message = format!("{CANCELLED}: {message}");
    }
    rpc::Status {
        code: code_of(error) as i32,
        message,
        details,
    }
}

/// Returns the error that a client or another frontend has sent.
pub fn from_rpc(status: rpc::Status) -> BuildError {
    let is_cancelled = status.code == Code::Cancelled as i32;
    BuildError {
        is_cancelled,
        vertex: status.details.iter().find_map(vertex_of),
        origin: Some(Arc::new(status.clone())),
        ..Failure::new(ErrorKind::Internal, status.message).into()
    }
}

impl From<BuildError> for Status {
    fn from(error: BuildError) -> Self {
        let status = to_rpc(&error);
        let bytes = status.encode_to_vec();
        Self::with_details(Code::from(status.code), status.message, bytes.into())
    }
}

/// Clients print the code in front of the message, except for `Unknown`. BuildKit therefore uses others only
/// where a program needs them.
fn code_of(error: &BuildError) -> Code {
    if error.is_cancelled {
        return Code::Cancelled;
    }
    match error.failure.kind {
        // A missing file in a step is the user's matter and not that of the client.
        ErrorKind::NotFound if error.vertex.is_none() => Code::NotFound,
        _ => Code::Unknown,
    }
}

pub(crate) fn detail(kind: &str, value: &Value) -> Any {
    Any {
        type_url: kind.to_owned(),
        value: value.to_string().into_bytes(),
    }
}

fn vertex_of(detail: &Any) -> Option<shoal_image::Digest> {
    if detail.type_url != VERTEX {
        return None;
    }
    let value: Value = serde_json::from_slice(&detail.value).ok()?;
    value["digest"].as_str()?.parse().ok()
}

fn source_json(location: &SourceLocation) -> Value {
    let ranges: Vec<Value> = location.ranges.iter().map(range_json).collect();
    json!({
        "info": {
            "filename": location.info.filename,
            "data": STANDARD.encode(&location.info.data),
            "language": location.info.language,
        },
        "ranges": ranges,
    })
}

fn range_json(range: &pb::Range) -> Value {
    json!({ "start": position_json(range.start), "end": position_json(range.end) })
}

fn position_json(position: Option<pb::Position>) -> Value {
    let position = position.unwrap_or_default();
    json!({ "line": position.line, "character": position.character })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_print_no_code_for_a_failed_step() {
        let missing = || BuildError::from(Failure::not_found("\"/a\": not found"));
        assert_eq!(to_rpc(&missing()).code, Code::NotFound as i32);
        let of_step = missing().at(shoal_image::Digest::of(b"step"));
        assert_eq!(to_rpc(&of_step).code, Code::Unknown as i32);
    }
}
