//! The difference between two specs of a service, for its history and for the plan of a stack.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_proto::syntax::duration;

use super::ServiceSpec;

/// The fields that hold nanoseconds.
const DURATIONS: [&str; 11] = [
    "Healthcheck.Interval",
    "Healthcheck.StartInterval",
    "Healthcheck.StartPeriod",
    "Healthcheck.Timeout",
    "RestartPolicy.Delay",
    "RestartPolicy.Window",
    "RollbackConfig.Delay",
    "RollbackConfig.Monitor",
    "StopGracePeriod",
    "UpdateConfig.Delay",
    "UpdateConfig.Monitor",
];

/// One setting that differs. The values are texts for people, such as `10s` or `none`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SpecChange {
    /// The path in the spec without `TaskTemplate` and `ContainerSpec`, such as `RestartPolicy.Delay`.
    pub field: String,
    pub old: String,
    pub new: String,
    /// The items that a list has lost.
    pub removed: Vec<String>,
    pub added: Vec<String>,
}

impl SpecChange {
    /// The result repeats values of the specs, so hide them first.
    pub fn between(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Self> {
        changes(&[], &json!(old), &json!(new))
    }
}

impl fmt::Display for SpecChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let removed = self.removed.iter().map(|item| format!(" -{item}"));
        let added = self.added.iter().map(|item| format!(" +{item}"));
        match String::from_iter(removed.chain(added)).as_str() {
            "" => write!(out, "{}: {} -> {}", self.field, self.old, self.new),
            items => write!(out, "{}:{items}", self.field),
        }
    }
}

fn changes(path: &[&str], old: &Value, new: &Value) -> Vec<SpecChange> {
    if old == new {
        return Vec::new();
    }
    if old.is_object() || new.is_object() {
        let objects = [old, new].into_iter().filter_map(Value::as_object);
        let keys = BTreeSet::from_iter(objects.flat_map(|object| object.keys()));
        let of_member = |key: &String| changes(&[path, &[key]].concat(), &old[key], &new[key]);
        return keys.into_iter().flat_map(of_member).collect();
    }

    let field = match path {
        ["TaskTemplate", "ContainerSpec", "Labels", key] => format!("ContainerLabels.{key}"),
        ["TaskTemplate", "ContainerSpec", rest @ ..] | ["TaskTemplate", rest @ ..] | rest => {
            rest.join(".")
        }
    };
    let shown = |value: &Value| match value.as_i64() {
        Some(nanoseconds) if DURATIONS.contains(&field.as_str()) => duration::show(nanoseconds),
        _ => text(value),
    };
    vec![SpecChange {
        old: shown(old),
        new: shown(new),
        removed: only_in(old, new),
        added: only_in(new, old),
        field,
    }]
}

/// Returns the items of `list` that `other` lacks.
fn only_in(list: &Value, other: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items
        .filter(|item| other.as_array().is_none_or(|all| !all.contains(item)))
        .map(text)
        .collect()
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(labels: Value, container: Value) -> ServiceSpec {
        let whole = json!({"Labels": labels, "TaskTemplate": {"ContainerSpec": container}});
        serde_json::from_value(whole).unwrap()
    }

    fn told(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
        Vec::from_iter(
            SpecChange::between(old, new)
                .iter()
                .map(ToString::to_string),
        )
    }

    #[test]
    fn changes_name_members_and_the_items_of_lists() {
        let old = json!({"Args": ["a", "b"], "Env": ["A=1", "B=1"], "Image": "web:1"});
        let new = json!({"Args": ["b", "a"], "Env": ["A=1", "B=2"], "Image": "web:2"});
        assert_eq!(
            told(&spec(json!({}), old), &spec(json!({"team": "x"}), new)),
            [
                "Labels.team: none -> x",
                r#"Args: ["a","b"] -> ["b","a"]"#,
                "Env: -B=1 +B=2",
                "Image: web:1 -> web:2",
            ]
        );
    }

    #[test]
    fn only_times_are_shown_as_durations() {
        let container = json!({"Healthcheck": {"Retries": 3}, "Labels": {"Delay": "5"}});
        let mut old = spec(json!({}), json!({}));
        let mut new = spec(json!({}), container);
        old.update_config.get_or_insert_default().delay = 500_000_000;
        new.update_config.get_or_insert_default().delay = 10_000_000_000;
        assert_eq!(
            told(&old, &new),
            [
                "Healthcheck.Retries: none -> 3",
                "ContainerLabels.Delay: none -> 5",
                "UpdateConfig.Delay: 500ms -> 10s",
            ]
        );
    }
}
