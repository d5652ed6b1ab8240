//! Adds the values that the files imply. This follows the merge, because a default in a later file
//! would override a value of an earlier one.

use crate::node::{Node, Value};
use crate::short;

/// Fills in the defaults of single keys. `context` is the default context of builds.
pub(super) fn complete(tree: &mut Node, context: &str) {
    for build in tree.select("services.*.build") {
        build.set_default("context", context.into());
        if !build.has("dockerfile_inline") {
            build.set_default("dockerfile", "Dockerfile".into());
        }
    }
    for port in tree.select("services.*.ports.*") {
        port.set_default("mode", "ingress".into());
        port.set_default("protocol", "tcp".into());
    }
    for secret in tree.select("services.*.secrets.*") {
        let target = format!(
            "/run/secrets/{}",
            secret.text_of("source").unwrap_or_default()
        );
        secret.set_default("target", Value::Text(target));
    }
    for dependency in tree.select("services.*.depends_on.*") {
        for (key, default) in short::dependency().into_entries() {
            dependency.set_default(&key, default.value);
        }
    }
    for path in [
        "services.*.gpus.*",
        "services.*.deploy.resources.reservations.devices.*",
    ] {
        for request in tree.select(path) {
            if !request.has("device_ids") {
                request.set_default("count", Value::Integer(-1));
            }
        }
    }
}

/// Adds the default network, the implied dependencies, and the names of objects.
pub(super) fn normalize(tree: &mut Node, project: &str) {
    let mut uses_default = false;
    for service in tree.select("services.*") {
        if !["networks", "network_mode", "provider"]
            .iter()
            .any(|key| service.has(key))
        {
            service.set(&["networks", "default"], Node::default());
        }
        uses_default |= service.find(&["networks", "default"]).is_some();

        if let Some(scale) = service.get("scale").cloned()
            && let Some(deploy) = service.get_mut("deploy")
        {
            deploy.set_default("replicas", scale.value);
        }
        for (name, dependency) in implied_dependencies(service) {
            if service.find(&["depends_on", &name]).is_none() {
                service.set(&["depends_on", &name], dependency);
            }
        }
    }
    if uses_default && tree.find(&["networks", "default"]).is_none() {
        tree.set(&["networks", "default"], Value::EMPTY_MAP.into());
    }

    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, object) in tree
            .get_mut(section)
            .into_iter()
            .flat_map(Node::entries_mut)
        {
            let name = if object.has("external") {
                key.clone()
            } else {
                format!("{project}_{key}")
            };
            match object.get_mut("name") {
                // A variable that is not set leaves the name empty. A volume would then be anonymous.
                Some(written) if written.is_empty() => {
                    written.spelling = Some("".into());
                    written.value = Value::Text(name);
                }
                _ => object.set_default("name", Value::Text(name)),
            }
        }
    }
}

fn implied_dependencies(service: &Node) -> Vec<(String, Node)> {
    let mut implied = Vec::new();
    for key in ["links", "network_mode", "ipc", "pid", "uts", "volumes_from"] {
        let Some(node) = service.get(key) else {
            continue;
        };
        for item in node.items().iter().chain([node]) {
            let Some(text) = item.text() else { continue };
            let name = match key {
                "volumes_from" if text.starts_with("container:") => None,
                "links" | "volumes_from" => text.split(':').next(),
                _ => text.strip_prefix("service:"),
            };

            // Volumes outlive a container, but its address and namespaces do not.
            let mut dependency = item.with(short::dependency().value);
            dependency.set_default("restart", Value::Flag(key != "volumes_from"));
            implied.extend(name.map(|name| (name.to_owned(), dependency)));
        }
    }
    implied
}
