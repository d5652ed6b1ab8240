//! Shows the plan of a deployment. It has names and no values, because any setting may hold a password.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use shoal_manager_core::control::stack::Preview;
use shoal_manager_core::stack::Action;
use shoal_manager_core::store::Store;
use shoal_proto::spec::ServiceSpec;

use crate::swarm::convert;
use crate::swarm::model::{StackAction, StackChange, StackPlan};

pub(super) fn shown(before: &Store, mut preview: Preview) -> StackPlan {
    let resources = preview.resources.iter();
    let mut changes = Vec::from_iter(resources.map(|one| change(one.kind, &one.name, one.action)));
    for (name, action) in &preview.services {
        let shortage = preview.shortages.remove(name).unwrap_or_default();
        let both = before
            .service_by_name(name)
            .zip(preview.after.service_by_name(name));
        changes.push(StackChange {
            fields: both.map_or_else(Vec::new, |(old, new)| changed_fields(&old.spec, &new.spec)),
            unplaced_tasks: shortage.tasks,
            message: shortage.reason,
            ..change("service", name, *action)
        });
    }
    StackPlan {
        changes,
        warnings: preview.warnings,
    }
}

fn change(kind: &str, name: &str, action: Action) -> StackChange {
    StackChange {
        kind: kind.to_owned(),
        name: name.to_owned(),
        action: match action {
            Action::Unchanged => StackAction::Unchanged,
            Action::Create => StackAction::Create,
            Action::Change => StackAction::Change,
            Action::Restart => StackAction::Restart,
            Action::Replace => StackAction::Replace,
            Action::Remove => StackAction::Remove,
            Action::Orphan => StackAction::Orphan,
        },
        ..StackChange::default()
    }
}

fn changed_fields(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let old = fields(old);
    let new = fields(new);
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    names
        .into_iter()
        .filter(|name| old.get(*name) != new.get(*name))
        .cloned()
        .collect()
}

/// Returns the settings of a spec by their names in the API.
fn fields(spec: &ServiceSpec) -> BTreeMap<String, Value> {
    let mut shown = convert::service_spec_json(spec);
    // This label only repeats the image.
    shown.labels.remove(super::images::IMAGE_LABEL);
    let mut container = shown
        .task_template
        .container_spec
        .take()
        .unwrap_or_default();

    let mut all = BTreeMap::new();
    for entry in std::mem::take(&mut container.env) {
        let name = entry.split('=').next().unwrap_or_default();
        all.insert(format!("Env.{name}"), json!(entry));
    }
    flatten(
        "ContainerLabels",
        json!(std::mem::take(&mut container.labels)),
        &mut all,
    );
    flatten(
        "RegistryAuth",
        json!(spec.task.container.registry_auth.header()),
        &mut all,
    );
    flatten("", json!(container), &mut all);
    flatten(
        "",
        json!(std::mem::take(&mut shown.task_template)),
        &mut all,
    );
    flatten("", json!(shown), &mut all);
    all
}

fn flatten(path: &str, value: Value, all: &mut BTreeMap<String, Value>) {
    match value {
        Value::Null => {}
        Value::Object(members) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (name, member) in members {
                flatten(&format!("{path}{dot}{name}"), member, all);
            }
        }
        plain => {
            all.insert(path.to_owned(), plain);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::spec::{RegistryAuth, ServiceMode};

    use super::*;

    #[test]
    fn changed_fields_are_named_without_their_values() {
        let mut old = ServiceSpec::default();
        Arc::make_mut(&mut old.task).container.env = vec!["KEY=a=b".into(), "SAME=1".into()];
        let mut new = old.clone();
        assert!(changed_fields(&old, &new).is_empty());

        new.mode = ServiceMode::Replicated { replicas: 3 };
        let task = Arc::make_mut(&mut new.task);
        task.resources.limits.memory_bytes = 1 << 30;
        task.container.env[0] = "KEY=c=d".into();
        task.container.args = vec!["--password=hunter2".into()];
        task.container.registry_auth = RegistryAuth::new("login");
        assert_eq!(
            changed_fields(&old, &new),
            [
                "Args",
                "Env.KEY",
                "Mode.Replicated.Replicas",
                "RegistryAuth",
                "Resources.Limits.MemoryBytes"
            ]
        );
    }
}
