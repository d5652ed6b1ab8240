//! The display `rawjson`: each message as one line of JSON, with the fields of
//! `docker buildx build --progress=rawjson`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use shoal_buildkit::control::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use shoal_buildkit::pb;

use super::trace::timestamp;

/// Returns the message as one line. Fields without a value are left out.
pub(super) fn line(message: &StatusResponse) -> String {
    let object = without_empty(json!({
        "vertexes": list(&message.vertexes, vertex),
        "statuses": list(&message.statuses, status),
        "logs": list(&message.logs, log),
        "warnings": list(&message.warnings, warning),
    }));
    format!("{object}\n")
}

fn list<T>(values: &[T], convert: fn(&T) -> Value) -> Vec<Value> {
    values.iter().map(convert).collect()
}

fn vertex(vertex: &Vertex) -> Value {
    let group = vertex.progress_group.as_ref();
    let group = group.map(|group| {
        without_empty(json!({ "id": group.id, "name": group.name, "weak": group.weak }))
    });
    without_empty(json!({
        "digest": vertex.digest,
        "inputs": vertex.inputs,
        "name": vertex.name,
        "started": time(vertex.started.as_ref()),
        "completed": time(vertex.completed.as_ref()),
        "cached": vertex.cached,
        "error": vertex.error,
        "progressGroup": group,
    }))
}

fn status(status: &VertexStatus) -> Value {
    let mut object = without_empty(json!({
        "id": status.id,
        "vertex": status.vertex,
        "name": status.name,
        "total": status.total,
        "timestamp": time(status.timestamp.as_ref()),
        "started": time(status.started.as_ref()),
        "completed": time(status.completed.as_ref()),
    }));
    object["current"] = json!(status.current);
    object
}

fn log(log: &VertexLog) -> Value {
    without_empty(json!({
        "vertex": log.vertex,
        "stream": log.stream,
        "data": STANDARD.encode(&log.msg),
        "timestamp": time(log.timestamp.as_ref()),
    }))
}

fn warning(warning: &VertexWarning) -> Value {
    let details = warning.detail.iter();
    let details: Vec<_> = details.map(|text| STANDARD.encode(text)).collect();
    // The graph that loads the file is left out. It is of no use without the session of the build.
    let source = warning.info.as_ref().map(|info| {
        without_empty(json!({
            "filename": info.filename,
            "data": STANDARD.encode(&info.data),
            "language": info.language,
        }))
    });
    without_empty(json!({
        "vertex": warning.vertex,
        "level": warning.level,
        "short": STANDARD.encode(&warning.short),
        "detail": details,
        "url": warning.url,
        "sourceInfo": source,
        "range": list(&warning.ranges, range),
    }))
}

fn range(range: &pb::Range) -> Value {
    let position = |position: Option<pb::Position>| {
        let position = position.unwrap_or_default();
        without_empty(json!({ "line": position.line, "character": position.character }))
    };
    json!({ "start": position(range.start), "end": position(range.end) })
}

fn time(time: Option<&prost_types::Timestamp>) -> Option<String> {
    time.map(|time| timestamp(time).to_string())
}

/// Removes the fields that Go's encoder leaves out as empty.
fn without_empty(object: Value) -> Value {
    let Value::Object(fields) = object else {
        return object;
    };
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(_) => false,
    };
    let fields = fields.into_iter().filter(|(_, value)| !is_empty(value));
    Value::Object(fields.collect::<Map<_, _>>())
}
