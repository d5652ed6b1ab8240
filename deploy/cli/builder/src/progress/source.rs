//! Lines of a Dockerfile that an error or a warning names.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use serde_json::Value;
use shoal_buildkit::control::VertexWarning;
use shoal_buildkit::{pb, rpc};

const SOURCE: &str = "github.com/moby/buildkit/errdefs.Source+json";
const RULE: &str = "--------------------\n";

/// Number of lines to show before and after those that are named.
const CONTEXT: usize = 2;

/// Returns the lines of the Dockerfile that an error names in its details. Empty if there are none.
pub fn of_error(error: &tonic::Status) -> String {
    let Ok(status) = rpc::Status::decode(error.details()) else {
        return String::new();
    };
    let sources = status.details.iter();
    let sources = sources.filter(|detail| detail.type_url == SOURCE);
    sources
        .filter_map(|detail| from_json(&detail.value))
        .collect()
}

fn from_json(detail: &[u8]) -> Option<String> {
    let value: Value = serde_json::from_slice(detail).ok()?;
    let info = &value["info"];
    let data = STANDARD.decode(info["data"].as_str()?).ok()?;
    let line = |position: &Value| usize::try_from(position["line"].as_u64()?).ok();
    let ranges = value["ranges"].as_array()?.iter();
    let ranges: Vec<_> = ranges
        .filter_map(|range| Some((line(&range["start"])?, line(&range["end"])?)))
        .collect();
    excerpt(info["filename"].as_str()?, &data, &ranges)
}

/// Returns the lines that a warning names. Empty if there are none.
pub(super) fn of_warning(warning: &VertexWarning) -> String {
    let line = |position: Option<pb::Position>| usize::try_from(position?.line).ok();
    let ranges = warning.ranges.iter();
    let ranges: Vec<_> = ranges
        .filter_map(|range| Some((line(range.start)?, line(range.end)?)))
        .collect();
    let info = warning.info.as_ref();
    info.and_then(|info| excerpt(&info.filename, &info.data, &ranges))
        .unwrap_or_default()
}

/// Returns the lines of `ranges`, which count from 1, and some around them. Returns `None` if the file does not
/// have the lines.
fn excerpt(file: &str, data: &[u8], ranges: &[(usize, usize)]) -> Option<String> {
    let data = String::from_utf8_lossy(data);
    let lines: Vec<_> = data.split('\n').collect();
    let first = ranges.iter().map(|range| range.0).min()?;
    let last = ranges.iter().map(|range| range.1).max()?.min(lines.len());
    if first == 0 || first > last {
        return None;
    }
    let end = (last + CONTEXT).min(lines.len());
    let mut text = format!("{file}:{first}\n{RULE}");
    for number in first.saturating_sub(CONTEXT).max(1)..=end {
        let is_named = ranges
            .iter()
            .any(|range| (range.0..=range.1).contains(&number));
        let mark = if is_named { ">>>" } else { "   " };
        let line = lines[number - 1].trim_end_matches('\r');
        let _ = writeln!(text, " {number:3} | {mark} {line}");
    }
    text.push_str(RULE);
    Some(text)
}
