//! The short forms of volumes and devices.

use std::path::Path;

use super::mapping;
use crate::node::{Node, Value};
use crate::paths;

/// Expands `[SOURCE:]TARGET[:OPTIONS]`.
pub(crate) fn mount(text: &str, origin: &Node) -> Result<Node, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match (parts.as_slice(), parts.contains(&"")) {
        (&[target], false) => ("", target, ""),
        (&[source, target], false) => (source, target, ""),
        (&[source, target, options], false) => (source, target, options),
        _ => return Err(format!("expected [SOURCE:]TARGET[:OPTIONS], not {text:?}")),
    };

    let is_bind = source.starts_with(['.', '/', '~']);
    let kind = if is_bind { "bind" } else { "volume" };
    let mut node = mapping(
        origin,
        &[("type", kind), ("source", source), ("target", target)],
    );
    for option in options.split(',') {
        let (path, value): (&[&str], &str) = match option {
            "ro" => (&["read_only"], "true"),
            "rw" => (&["read_only"], "false"),
            "nocopy" => (&["volume", "nocopy"], "true"),
            "z" | "Z" => (&["bind", "selinux"], option),
            "shared" | "rshared" | "slave" | "rslave" | "private" | "rprivate" => {
                (&["bind", "propagation"], option)
            }
            // These allow a mount to lag behind the host, which it never does on Linux.
            "" | "cached" | "delegated" | "consistent" => continue,
            _ => {
                return Err(format!(
                    "unknown option {option:?}; expected ro, rw, nocopy, z, Z or a propagation \
                     such as rslave"
                ));
            }
        };
        node.set(path, origin.with(value.into()));
    }

    if is_bind {
        node.set(&["bind", "create_host_path"], Value::Flag(true).into());
    } else {
        node.set_default("volume", Value::EMPTY_MAP);
    }
    Ok(node)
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
