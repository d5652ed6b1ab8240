//! Shows the plan of a deployment. It has names and no values, because any setting may hold a password.

use std::collections::BTreeSet;

use shoal_manager_core::control::stack::Preview;
use shoal_manager_core::services::stack::Action;
use shoal_manager_core::store::Store;
use shoal_operations::admission::IMAGE_LABEL;
use shoal_proto::spec::ServiceSpec;

use crate::swarm::convert;
use crate::swarm::model::{SpecChange, StackAction, StackChange, StackPlan};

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
    let shown = convert::service_spec_json;
    let mut fields = BTreeSet::new();
    for change in SpecChange::between(&shown(old), &shown(new)) {
        if change.field == "Env" {
            let entries = change.removed.iter().chain(&change.added);
            let names = entries.filter_map(|entry| entry.split('=').next());
            fields.extend(names.map(|name| format!("Env.{name}")));
        } else {
            fields.insert(change.field);
        }
    }

    // This label only repeats the image.
    fields.remove(&format!("Labels.{IMAGE_LABEL}"));
    // The API's form of a spec has no login.
    if old.task.container.registry_auth != new.task.container.registry_auth {
        fields.insert("RegistryAuth".to_owned());
    }
    Vec::from_iter(fields)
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
