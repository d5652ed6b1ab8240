//! The times of a build's steps as a trace of OpenTelemetry, which `docker buildx history trace` shows.
//!
//! The format is that of BuildKit's records: one JSON object for each span.

use serde_json::{Value, json};
use shoal_buildkit::control::Vertex;
use shoal_image::Digest;
use shoal_proto::time::Timestamp;

use crate::progress::from_timestamp;

/// Codes of a span's status.
const UNSET: u8 = 0;
const ERROR: u8 = 1;

/// Kinds of spans.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;

/// A part of the trace.
struct Span<'a> {
    name: &'a str,
    id: String,
    kind: u8,
    times: (Timestamp, Timestamp),
    vertex: Option<&'a str>,
    error: &'a str,
}

/// Returns the trace of the build `id`: one span for the build, and one within it for each step that has worked.
pub(super) fn trace(
    id: &str,
    times: (Timestamp, Timestamp),
    steps: &[Vertex],
    error: &str,
) -> String {
    let trace = Digest::of(id.as_bytes()).hex()[..32].to_owned();
    let root = Span {
        name: "moby.buildkit.v1.Control/Solve",
        id: span_id(id),
        kind: SERVER,
        times,
        vertex: None,
        error,
    };
    let mut text = format!("{}\n", root.json(&trace, ""));
    for step in steps {
        let (Some(started), Some(completed)) = (&step.started, &step.completed) else {
            continue;
        };
        let span = Span {
            name: &step.name,
            id: span_id(&step.digest),
            kind: INTERNAL,
            times: (from_timestamp(started), from_timestamp(completed)),
            vertex: Some(&step.digest),
            error: &step.error,
        };
        text.push_str(&format!("{}\n", span.json(&trace, &root.id)));
    }
    text
}

/// Returns 8 bytes in hexadecimal that are equal for equal names.
fn span_id(name: &str) -> String {
    Digest::of(name.as_bytes()).hex()[..16].to_owned()
}

impl Span<'_> {
    fn json(&self, trace: &str, parent: &str) -> Value {
        let context = |span: &str| {
            json!({
                "TraceID": if span.is_empty() { "0".repeat(32) } else { trace.to_owned() },
                "SpanID": if span.is_empty() { "0".repeat(16) } else { span.to_owned() },
                "TraceFlags": "01",
                "TraceState": "",
                "Remote": false,
            })
        };
        let text = |name: &str, value: &str| json!({ "Key": name, "Value": { "Type": "STRING", "Value": value } });
        let attributes: Vec<_> = self
            .vertex
            .map(|digest| text("vertex", digest))
            .into_iter()
            .collect();
        json!({
            "Name": self.name,
            "SpanContext": context(&self.id),
            "Parent": context(parent),
            "SpanKind": self.kind,
            "StartTime": self.times.0.to_string(),
            "EndTime": self.times.1.to_string(),
            "Attributes": attributes,
            "Events": null,
            "Links": null,
            "Status": {
                "Code": if self.error.is_empty() { UNSET } else { ERROR },
                "Description": self.error,
            },
            "DroppedAttributes": 0,
            "DroppedEvents": 0,
            "DroppedLinks": 0,
            "ChildSpanCount": 0,
            "Resource": [text("service.name", "shoal")],
            "InstrumentationLibrary": { "Name": "shoal", "Version": "", "SchemaURL": "" },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::timestamp;

    #[test]
    fn each_step_is_a_span_of_the_build() {
        let at = Timestamp::from_seconds;
        let step = Vertex {
            digest: "sha256:ab".to_owned(),
            name: "RUN make".to_owned(),
            started: Some(timestamp(at(10))),
            completed: Some(timestamp(at(12))),
            error: "exit code: 2".to_owned(),
            ..Vertex::default()
        };
        let skipped = Vertex::default();
        let text = trace("one", (at(9), at(13)), &[step, skipped], "exit code: 2");
        let spans: Vec<Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(spans.len(), 2);
        assert_eq!(spans[1]["Name"], "RUN make");
        assert_eq!(spans[1]["Parent"], spans[0]["SpanContext"]);
        assert_eq!(spans[1]["StartTime"], "1970-01-01T00:00:10Z");
        assert_eq!(spans[1]["EndTime"], "1970-01-01T00:00:12Z");
        assert_eq!(spans[1]["Attributes"][0]["Value"]["Value"], "sha256:ab");
        assert_eq!(spans[1]["Status"]["Description"], "exit code: 2");
        assert_eq!(spans[0]["Parent"]["SpanID"], "0000000000000000");
    }
}
