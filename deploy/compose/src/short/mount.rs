//! The short forms of volumes and devices.

use std::path::Path;

use super::mapping;
use crate::node::{Node, Value};
use crate::paths;

const PROPAGATIONS: [&str; 6] = [
    "shared", "rshared", "slave", "rslave", "private", "rprivate",
];

/// These options allow a mount to lag behind the host, which it never does on Linux.
const WITHOUT_EFFECT: [&str; 4] = ["", "cached", "delegated", "consistent"];

/// Expands `[SOURCE:]TARGET[:OPTIONS]`.
pub(crate) fn mount(text: &str, origin: &Node) -> Result<Node, String> {
    let parts = sections(text);
    let (source, target, options) = match (parts.as_slice(), parts.contains(&"")) {
        (&[target], false) => ("", target, ""),
        (&[source, target], false) => (source, target, ""),
        (&[source, target, options], false) => (source, target, options),
        _ => return Err(format!("expected [SOURCE:]TARGET[:OPTIONS], not {text:?}")),
    };

    let is_bind = source.starts_with(['.', '/', '~']) || paths::is_of_windows(source);
    let kind = if is_bind { "bind" } else { "volume" };
    let mut node = mapping(
        origin,
        &[("type", kind), ("source", source), ("target", target)],
    );
    for option in options.split(',') {
        let option = if is_like_ro(option) { "ro" } else { option };
        if let Some((path, value)) = setting(option) {
            node.set(path, origin.with(value.into()));
        }
    }

    if is_bind {
        node.set(&["bind", "create_host_path"], Value::Flag(true).into());
    } else {
        node.set_default("volume", Value::EMPTY_MAP);
    }
    Ok(node)
}

/// Returns a warning if the short form of a mount has unknown options.
pub(crate) fn mount_warning(text: &str) -> Option<String> {
    let parts = sections(text);
    let is_unknown = |option: &&str| setting(option).is_none() && !WITHOUT_EFFECT.contains(option);
    let unknown = Vec::from_iter(parts.get(2)?.split(',').filter(is_unknown));
    if unknown.is_empty() {
        return None;
    }

    let effect = if unknown.iter().copied().any(is_like_ro) {
        "is read as ro"
    } else {
        "has no effect"
    };
    Some(format!(
        "the unknown option {:?} {effect}; expected ro, rw, nocopy, z, Z or a propagation such as \
         rslave, with commas between them",
        unknown.join(",")
    ))
}

/// Returns the keys and the value of the long form that an option stands for.
fn setting(option: &str) -> Option<(&'static [&'static str], &str)> {
    let found: (&'static [&'static str], &str) = match option {
        "ro" => (&["read_only"], "true"),
        "rw" => (&["read_only"], "false"),
        "nocopy" => (&["volume", "nocopy"], "true"),
        "z" | "Z" => (&["bind", "selinux"], option),
        _ if PROPAGATIONS.contains(&option) => (&["bind", "propagation"], option),
        _ => return None,
    };
    Some(found)
}

/// Returns whether an option asks for a read-only mount, also as `roz`, `RO` or `read-only`. Compose
/// ignores these spellings, and thereby lets the container write.
fn is_like_ro(option: &str) -> bool {
    let plain = option.to_ascii_lowercase().replace(['-', '_'], "");
    let mut words = plain.split(|character: char| !character.is_ascii_alphanumeric());
    !option.contains('/')
        && words.any(|word| matches!(word.trim_matches('z'), "ro" | "r0" | "rro" | "readonly"))
}

/// Splits a mount at its colons, except those of drives such as `C:\data`.
fn sections(text: &str) -> Vec<&str> {
    // Compose takes each single letter for a drive, but `v:/data` and `v:/data:ro` work only with
    // a volume.
    let begins_with_volume = match Vec::from_iter(text.split(':')).as_slice() {
        [_, target] => target.starts_with('/'),
        [_, target, options] => target.starts_with('/') && !options.starts_with('/'),
        _ => false,
    };

    let mut parts = Vec::new();
    let mut rest = text;
    loop {
        let is_volume = begins_with_volume && parts.is_empty();
        let has_drive = !is_volume && paths::is_of_windows(rest);
        let start = if has_drive { "C:".len() } else { 0 };
        let Some(length) = rest[start..].find(':') else {
            parts.push(rest);
            return parts;
        };
        parts.push(&rest[..start + length]);
        rest = &rest[start + length + 1..];
    }
}

/// Returns a path in a container without `.`, `..` and needless slashes.
pub(crate) fn mount_point(text: &str) -> Result<String, String> {
    if !text.starts_with('/') {
        return Ok(text.trim_end_matches('/').to_owned());
    }
    Ok(paths::join(Path::new("/"), Path::new(text))
        .display()
        .to_string())
}

/// Expands `SOURCE[:TARGET[:PERMISSIONS]]`.
pub(crate) fn device(text: &str, origin: &Node) -> Result<Node, String> {
    let parts: Vec<&str> = text.split(':').collect();
    if parts.len() > 3 {
        return Err(format!(
            "expected SOURCE[:TARGET[:PERMISSIONS]], not {text:?}"
        ));
    }

    let entries: Vec<_> = ["source", "target", "permissions"]
        .into_iter()
        .zip(parts)
        .collect();
    let mut node = mapping(origin, &entries);
    node.set_default("target", entries[0].1.into());
    node.set_default("permissions", "rwm".into());
    Ok(node)
}
