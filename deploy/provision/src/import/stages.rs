//! Starts each slot of a service on the node that has its data, in Shoal and in Docker alike.
//!
//! ## Design notes
//! Neither API can name the node of a slot. So the service grows by one replica at a time, and its
//! placement leaves only one node for the new slot. Neither scheduler replaces a task for a change
//! of the placement that its node satisfies, so the original placement returns without a restart.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{EndedTask, ServiceSpec};

/// Marks a service that does not have its original settings yet.
const HELD_LABEL: &str = "shoal-import.held";
/// Marks a node that an import has paused, so that the next run can make it active again.
pub const PAUSED_LABEL: &str = "shoal-import.paused";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage<'a> {
    /// The new slot.
    pub slot: u64,
    /// Number of the slots so far, and of all ended ones.
    pub replicas: u64,
    pub home: &'a str,
    /// The nodes of these slots. A placement that excluded the node of an ended task would start it.
    pub(super) allowed: BTreeSet<&'a str>,
    pub(super) replicas_per_node: u64,
    /// The other allowed nodes that have room. It is empty unless slots share a node or have ended.
    pub paused: BTreeSet<&'a str>,
}

/// `homes` has the id of the node for each slot. The `ended` slots exist from the start, and get no stage.
pub fn stages<'a>(
    homes: impl IntoIterator<Item = &'a str>,
    ended: &'a [EndedTask],
) -> Vec<Stage<'a>> {
    let mut counts = BTreeMap::from_iter(ended.iter().map(|task| (task.node_id.as_str(), 0_u64)));
    let mut replicas_per_node = 0;
    let mut stages = Vec::new();
    let slots = homes.into_iter().zip(1..);
    for (home, slot) in slots.filter(|(_, slot)| ended.iter().all(|task| task.slot != *slot)) {
        let count = counts.entry(home).or_default();
        *count += 1;
        replicas_per_node = replicas_per_node.max(*count);

        let mut rivals = counts.clone();
        rivals.retain(|node, count| *node != home && *count < replicas_per_node);
        stages.push(Stage {
            slot,
            replicas: (ended.len() + stages.len() + 1) as u64,
            home,
            allowed: counts.keys().copied().collect(),
            replicas_per_node,
            paused: rivals.into_keys().collect(),
        });
    }
    stages
}

impl Stage<'_> {
    /// `nodes` has the ids of all nodes. Constraints cannot express "or", so they exclude nodes.
    pub fn apply(&self, spec: &mut ServiceSpec, original: &ServiceSpec, nodes: &[String]) {
        let mut placement = original.task_template.placement.clone().unwrap_or_default();
        let others = nodes
            .iter()
            .filter(|id| !self.allowed.contains(id.as_str()));
        let exclusions = others.map(|id| format!("node.id!={id}"));
        placement.constraints.extend(exclusions);
        placement.max_replicas = self.replicas_per_node;

        spec.task_template.placement = Some(placement);
        spec.mode.replicated.get_or_insert_default().replicas = Some(self.replicas);
        spec.labels.insert(HELD_LABEL.to_owned(), String::new());
    }
}

pub fn is_held(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(HELD_LABEL)
}

/// Takes back [`Stage::apply`]. Other changes, such as a user's repair, stay.
pub fn release(spec: &mut ServiceSpec, original: &ServiceSpec) {
    spec.labels.remove(HELD_LABEL);
    // An interrupted import of release 0.4 has held a job by a schedule in its labels.
    if spec.mode.is_job() {
        return spec.labels.clone_from(&original.labels);
    }

    let placement = original.task_template.placement.clone();
    spec.task_template.placement = Some(placement.unwrap_or_default());
    spec.mode = original.mode.clone();
}
