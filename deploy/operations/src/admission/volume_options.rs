//! Warns of the options of a mount that an existing volume ignores.

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager::ManagerHandle;
use shoal_proto::spec::{Mount, MountKind, ServiceSpec};

use super::survey::{Survey, some_of};
use crate::remote::FAN_OUT;

pub(super) async fn warnings(manager: &ManagerHandle, specs: &[&ServiceSpec]) -> BTreeSet<String> {
    let store = manager.local();
    let mut mounts = Vec::new();
    for spec in specs {
        mounts.extend(with_options(
            spec,
            store.service_by_name(&spec.name).map(|old| &old.spec),
        ));
    }
    let names = BTreeSet::from_iter(
        mounts
            .iter()
            .filter(|(one, _)| !has_template(one))
            .map(|(one, _)| one.source.as_str()),
    );
    let survey = Survey::take(manager, &names, FAN_OUT).await;
    let has_gaps = survey.answers.len() < store.nodes().len();

    let mut warnings = BTreeSet::new();
    for (mount, is_changed) in mounts {
        let mut places = BTreeMap::<_, Vec<_>>::new();
        for (node, volume) in survey.named(&mount.source) {
            if let Some(warning) = volume.ignored_options(&mount.volume_options) {
                places
                    .entry(warning)
                    .or_default()
                    .push(store.node_name(node));
            }
        }

        if places.is_empty() && is_changed && (has_gaps || has_template(mount)) {
            warnings.insert(format!(
                "the volume {} keeps its old options on the nodes that have it: choose another name",
                mount.source
            ));
        }
        warnings.extend(
            places
                .iter()
                .map(|(warning, nodes)| format!("on {}, {warning}", some_of(nodes))),
        );
    }
    warnings
}

/// Returns the mounts of named volumes that have or had options, and whether these change.
fn with_options<'a>(spec: &'a ServiceSpec, old: Option<&ServiceSpec>) -> Vec<(&'a Mount, bool)> {
    // Mere scaling must not wait for any node.
    if old.is_some_and(|old| old.mode != spec.mode && old.task == spec.task) {
        return Vec::new();
    }

    let mut mounts = Vec::new();
    for mount in &spec.task.container.mounts {
        let mut former = old.iter().flat_map(|old| &old.task.container.mounts);
        let is_changed = former
            .find(|former| former.source == mount.source)
            .is_some_and(|former| former.volume_options != mount.volume_options);
        let is_named = mount.kind == MountKind::Volume && !mount.source.is_empty();
        if is_named && (is_changed || !mount.volume_options.is_empty()) {
            mounts.push((mount, is_changed));
        }
    }
    mounts
}

fn has_template(mount: &Mount) -> bool {
    mount
        .volume_options
        .values()
        .chain([&mount.source])
        .any(|text| text.contains("{{"))
}
