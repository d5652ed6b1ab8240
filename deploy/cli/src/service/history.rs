//! The `service history` command.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::{Value, json};
use shoal_api_types::Revision;

use super::steer::path;
use crate::context::Context;
use crate::human::{ellipsis, since};
use crate::listing::{Listing, row};

const LISTING: Listing = Listing {
    headers: &[
        ("Revision", "REVISION"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Image", "IMAGE"),
        ("Outcome", "OUTCOME"),
        ("Changes", "CHANGES"),
        ("Error", "ERROR"),
    ],
    table: "{{.Revision}}\t{{.CreatedSince}}\t{{.Image}}\t{{.Outcome}}\t{{.Changes}}\t{{.Error}}",
    quiet: "{{.Revision}}",
};

/// Members whose names add nothing to those of their own members.
const WRAPPERS: [&str; 2] = ["TaskTemplate", "ContainerSpec"];

/// List the last ten specs of a service, with their changes and outcomes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service history web
  shoal service rollback --to 3 web")]
pub(super) struct HistoryArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display the numbers of the revisions
    #[arg(short, long)]
    quiet: bool,
    /// Service name or ID
    service: String,
}

impl HistoryArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context.client.get(path(&self.service, "history"));
        let revisions: Vec<Revision> = request.decode().await?;

        let mut rows = Vec::new();
        let mut before = None;
        for revision in revisions {
            let spec = json!(revision.spec);
            let changed = changes("", before.as_ref().unwrap_or(&spec), &spec).join(", ");
            before = Some(spec);
            rows.push(row([
                ("Revision", revision.number.to_string()),
                (
                    "CreatedSince",
                    since(&revision.created_at, context.now()) + " ago",
                ),
                ("CreatedAt", revision.created_at),
                (
                    "Image",
                    self.shorten(revision.spec.task_template.image(), 60),
                ),
                ("Outcome", revision.outcome),
                ("Changes", self.shorten(&changed, 80)),
                ("Error", self.shorten(&revision.message, 30)),
            ]));
        }
        LISTING.print(self.format.as_deref(), self.quiet, rows)
    }

    /// Cuts each digest in a text to its first digits, and then the text to `width`.
    fn shorten(&self, text: &str, width: usize) -> String {
        if self.no_trunc {
            return text.to_owned();
        }
        let mut parts = text.split("@sha256:");
        let mut short = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            short.push('@');
            short.extend(part.chars().take(7).chain(part.chars().skip(64)));
        }
        ellipsis(&short, width)
    }
}

/// Describes each difference between two values of the member `name`.
fn changes(name: &str, old: &Value, new: &Value) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    if old.is_object() || new.is_object() {
        let objects = [old, new].into_iter().filter_map(Value::as_object);
        let keys = BTreeSet::from_iter(objects.flat_map(|object| object.keys()));
        let of_member = |key: &String| changes(&member(name, key), &old[key], &new[key]);
        return keys.into_iter().flat_map(of_member).collect();
    }

    let items = [only_in('-', old, new), only_in('+', new, old)].concat();
    if items.is_empty() {
        vec![format!("{name}: {} -> {}", text(old), text(new))]
    } else {
        vec![format!("{name}: {}", items.join(" "))]
    }
}

fn member(parent: &str, key: &str) -> String {
    match parent {
        "" if WRAPPERS.contains(&key) => String::new(),
        "" => key.to_owned(),
        _ => format!("{parent}.{key}"),
    }
}

/// Returns the items of `list` that `other` lacks, each behind a sign.
fn only_in(sign: char, list: &Value, other: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items
        .filter(|item| other.as_array().is_none_or(|all| !all.contains(item)))
        .map(|item| format!("{sign}{}", text(item)))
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

    #[test]
    fn changes_name_members_and_the_items_of_lists() {
        let spec = |labels: Value, container: Value| json!({"Labels": labels, "TaskTemplate": {"ContainerSpec": container}});
        let old = json!({"Args": ["a", "b"], "Env": ["A=1", "B=1"], "Image": "web:1"});
        let new = json!({"Args": ["b", "a"], "Env": ["A=1", "B=2"], "Image": "web:2"});
        assert_eq!(
            changes(
                "",
                &spec(Value::Null, old),
                &spec(json!({"team": "x"}), new)
            ),
            [
                "Labels.team: none -> x",
                r#"Args: ["a","b"] -> ["b","a"]"#,
                "Env: -B=1 +B=2",
                "Image: web:1 -> web:2",
            ]
        );
    }
}
