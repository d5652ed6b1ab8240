//! Pieces of a stack's file that cure findings.

use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::ServiceSpec;

use crate::shell::quote;

/// Returns the key of a service in its stack's file; `None` if no file can define the service.
pub(super) fn service_key(spec: &ServiceSpec) -> Option<&str> {
    let stack = spec.labels.get(NAMESPACE_LABEL)?;
    let name = spec.name.strip_prefix(stack.as_str())?.strip_prefix('_')?;

    // The name has dashes for the dots of the key, and the key is the last alias on each network.
    let mut aliases = spec.task.networks.iter().flat_map(|one| &one.aliases);
    let key = aliases.rfind(|alias| alias.replace('.', "-") == name);
    Some(key.map_or(name, String::as_str))
}

/// Puts lines below a path of keys.
pub(super) fn nested(path: &[&str], lines: &str) -> String {
    let below =
        |lines: String, name: &&str| format!("{}:\n  {}", key(name), lines.replace('\n', "\n  "));
    path.iter().rfold(lines.to_owned(), below)
}

/// Quotes a key unless it is a plain word.
pub(super) fn key(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain {
        name.to_owned()
    } else {
        serde_json::Value::from(name).to_string()
    }
}

pub(super) fn settings(labels: &[(&str, &str)]) -> String {
    // Compose would take a single dollar sign for a variable.
    let quoted = |value: &str| serde_json::Value::from(value.replace('$', "$$"));
    let lines = labels
        .iter()
        .map(|(label, value)| format!("{label}: {}", quoted(value)));
    nested(&["deploy", "labels"], &Vec::from_iter(lines).join("\n"))
}

/// Returns a comment, because no addition to a file takes an entry away.
pub(super) fn removal(key: &str, entry: &str) -> String {
    format!("# remove the entry for {} from {key}", quote(entry))
}
