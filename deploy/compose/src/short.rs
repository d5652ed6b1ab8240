//! The short forms of keys, and texts with a syntax of their own. A short form expands to a mapping
//! of texts, which is then checked like a long form.

mod command;
mod mount;
mod port;

pub(crate) use command::words;
pub(crate) use mount::{device, mount, mount_point, mount_warning};
pub(crate) use port::{address, ports, protocol, published};

use crate::model::Condition;
use crate::node::{Node, Value};
use crate::units;

/// Returns a mapping of the texts that are not empty, with the position of the short form.
fn mapping(origin: &Node, entries: &[(&str, &str)]) -> Node {
    let mut node = origin.with(Value::EMPTY_MAP);
    for &(key, text) in entries.iter().filter(|(_, text)| !text.is_empty()) {
        node.set(&[key], origin.with(text.into()));
    }
    node
}

pub(crate) fn build(text: &str, origin: &Node) -> Result<Node, String> {
    Ok(mapping(origin, &[("context", text)]))
}

pub(crate) fn extends(text: &str, origin: &Node) -> Result<Node, String> {
    Ok(mapping(origin, &[("service", text)]))
}

pub(crate) fn path(text: &str, origin: &Node) -> Result<Node, String> {
    Ok(mapping(origin, &[("path", text)]))
}

pub(crate) fn source(text: &str, origin: &Node) -> Result<Node, String> {
    Ok(mapping(origin, &[("source", text)]))
}

pub(crate) fn all_devices(text: &str, origin: &Node) -> Result<Node, String> {
    Ok(mapping(origin, &[("count", text)]))
}

/// Returns the settings of a dependency that a file only names. They replace those of earlier files.
pub(crate) fn dependency() -> Node {
    let mut node = Node::default();
    node.set_default("condition", Condition::Started.as_str().into());
    node.set_default("required", Value::Flag(true));
    node
}

pub(crate) fn pull_policy(text: &str) -> Result<String, String> {
    const WORDS: [&str; 7] = [
        "always", "never", "build", "missing", "refresh", "daily", "weekly",
    ];

    let text = if text == "if_not_present" {
        "missing"
    } else {
        text
    };
    if WORDS.contains(&text)
        || text
            .strip_prefix("every_")
            .and_then(units::nanoseconds)
            .is_some()
    {
        return Ok(text.to_owned());
    }
    Err(format!(
        "expected {} or every_DURATION, not {text:?}",
        WORDS.join(", ")
    ))
}

/// Expands `HOST=ADDRESS[,ADDRESS]` or `HOST:ADDRESS` to one `HOST=ADDRESS` for each address.
pub(crate) fn hosts(text: &str) -> Result<Vec<String>, String> {
    /// The limit of DNS.
    const MAX_NAME_BYTES: usize = 253;

    let (host, addresses) = text
        .split_once('=')
        .or(text.split_once(':'))
        .unwrap_or_default();
    if host.is_empty() || host.len() > MAX_NAME_BYTES || host.contains(':') {
        return Err(format!("expected HOST=ADDRESS, not {text:?}"));
    }
    let entry = |address: &str| format!("{host}={}", address.trim_matches(['[', ']']));
    Ok(addresses.split(',').map(entry).collect())
}
