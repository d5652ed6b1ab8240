//! The output of `config`. It is a Compose file again, so a literal dollar sign is doubled.

mod yaml;

use serde_json::Value as Json;
use shoal_proto::syntax::duration;

use crate::Project;
use crate::model::Document;
use crate::node::{Node, Value};
use crate::shape::{Shape, Typed};

/// Keys that the JSON of `docker compose config` has even if they are empty.
const ALWAYS_IN_JSON: [(&str, &str, Value); 7] = [
    ("services.*", "command", Value::Null),
    ("services.*", "entrypoint", Value::Null),
    ("services.*.deploy", "resources", Value::EMPTY_MAP),
    ("services.*.deploy", "placement", Value::EMPTY_MAP),
    ("services.*.develop.watch.*", "exec", Value::EMPTY_MAP),
    ("services.*.develop.watch.*.exec", "command", Value::Null),
    ("networks.*", "ipam", Value::EMPTY_MAP),
];

pub(crate) fn yaml(project: &Project) -> String {
    yaml::write(
        &printable(project, true),
        &Document::SHAPE,
        project.is_interpolated,
    )
}

pub(crate) fn json(project: &Project) -> String {
    let mut tree = printable(project, false);
    for (parents, key, value) in ALWAYS_IN_JSON {
        for parent in tree.select(parents) {
            if parent.get(key).is_none() {
                parent.set_default(key, value.clone());
            }
        }
    }
    // `docker compose` gives an empty name no default, and leaves it out.
    for object in tree.select("*.*") {
        object.retain(&mut |_, node| node.spelling.as_deref() != Some(""));
    }

    let text = format!("{:#}\n", to_json(&tree));
    if project.is_interpolated {
        text.replace('$', "$$")
    } else {
        text
    }
}

/// Returns the tree to print. The extensions at the top level always stay.
fn printable(project: &Project, keeps_extensions: bool) -> Node {
    let mut tree = project.enabled_tree();
    for (name, node) in tree
        .get_mut("services")
        .into_iter()
        .flat_map(Node::entries_mut)
    {
        if let Some(image) = &project.services[name].image {
            node.set(&["image"], Value::Text(image.clone()).into());
        }
    }
    for dependencies in tree.select("services.*.depends_on") {
        dependencies.retain(&mut |name, node| {
            !(node.has("required") && project.disabled.contains_key(name))
        });
    }
    for keys in tree.select("services.*.build.ssh") {
        if keys.is_map() {
            keys.value = Value::List(keys.entries().map(ssh_key).collect());
        }
    }

    tree.retain(&mut |key, section| {
        let shape = Document::SHAPE.key(key);
        shape.is_none_or(|shape| format_value(section, shape, keeps_extensions))
    });
    tree.set_default("services", Value::EMPTY_MAP);
    tree
}

fn ssh_key((id, path): (&String, &Node)) -> Node {
    match path.text() {
        None | Some("") => Value::Text(id.clone()).into(),
        Some(path) => Value::Text(format!("{id}={path}")).into(),
    }
}

/// Gives sizes, durations and modes their notation, and drops the keys that say nothing. Returns
/// whether the node itself says something.
fn format_value(node: &mut Node, shape: &Shape, keeps_extensions: bool) -> bool {
    let is_zero = matches!(
        node.value,
        Value::Flag(false) | Value::Integer(0) | Value::Float(0.0)
    );
    let is_shown = match shape {
        Shape::Shown(_) | Shape::Required(_) | Shape::Keys(..) | Shape::Mode | Shape::Count => true,
        Shape::Command => !node.is_null(),
        _ => !is_zero && !node.is_empty(),
    };

    match (shape.bare(), &mut node.value) {
        (Shape::Bytes, Value::Integer(bytes)) => node.value = Value::Text(bytes.to_string()),
        (Shape::Mode, Value::Integer(mode)) => node.value = Value::Text(format!("0{mode:o}")),
        (Shape::Duration, Value::Integer(nanoseconds)) => {
            node.value = Value::Text(duration::show(*nanoseconds));
        }
        (Shape::Hosts, Value::List(hosts)) => hosts.sort_by(|a, b| a.text().cmp(&b.text())),
        (Shape::Keys(..), _) => node.retain(&mut |key, child| match shape.key(key) {
            Some(shape) => format_value(child, shape, keeps_extensions),
            None => keeps_extensions,
        }),
        (Shape::List(element, _) | Shape::Map(element) | Shape::Names(element), _) => {
            for child in node.select("*") {
                format_value(child, element, keeps_extensions);
            }
        }
        _ => {}
    }
    is_shown
}

fn to_json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Flag(flag) => Json::from(*flag),
        Value::Integer(number) => Json::from(*number),
        // Go writes a whole number without a fraction.
        Value::Float(number) => number
            .to_string()
            .parse::<i64>()
            .map_or(Json::from(*number), Json::from),
        Value::Text(text) => Json::from(text.as_str()),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, node)| (key, to_json(node)))
            .collect(),
    }
}
