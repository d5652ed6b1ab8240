//! Starts each slot of a service on the node that has its data, in Shoal and in Docker alike.
//!
//! ## Design notes
//! Neither API can name the node of a slot. So the service grows by one replica at a time, and its
//! placement leaves only one node for the new slot. Neither scheduler replaces a task for a change
//! of the placement that its node satisfies, so the original placement returns without a restart.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::ServiceSpec;

/// Marks a service that does not have its original settings yet.
const HELD_LABEL: &str = "shoal-import.held";
/// Marks a node that an import has paused, so that the next run can make it active again.
pub const PAUSED_LABEL: &str = "shoal-import.paused";
const SCHEDULE_LABEL: &str = "shoal.schedule";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage<'a> {
    /// The new slot, which is also the number of replicas.
    pub slot: u64,
    pub home: &'a str,
    /// The nodes of this slot and of the earlier ones.
    pub(super) allowed: BTreeSet<&'a str>,
    pub(super) replicas_per_node: u64,
    /// The other allowed nodes that have room. It is empty unless slots share a node.
    pub paused: BTreeSet<&'a str>,
}

/// `homes` has the id of the node for each slot.
pub fn stages<'a>(homes: impl IntoIterator<Item = &'a str>) -> Vec<Stage<'a>> {
    let mut counts = BTreeMap::<&str, u64>::new();
    let mut replicas_per_node = 0;
    let mut stages = Vec::new();
    for (home, slot) in homes.into_iter().zip(1..) {
        let count = counts.entry(home).or_default();
        *count += 1;
        replicas_per_node = replicas_per_node.max(*count);

        let mut rivals = counts.clone();
        rivals.retain(|node, count| *node != home && *count < replicas_per_node);
        stages.push(Stage {
            slot,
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
        spec.mode.replicated.get_or_insert_default().replicas = Some(self.slot);
        spec.labels.insert(HELD_LABEL.to_owned(), String::new());
    }
}

/// Keeps Shoal from running a new job. Neither a schedule nor its removal begins a run.
pub fn defer_job(spec: &mut ServiceSpec) {
    let leap_day = "0 0 29 2 *".to_owned();
    spec.labels.insert(SCHEDULE_LABEL.to_owned(), leap_day);
    spec.labels.insert(HELD_LABEL.to_owned(), String::new());
}

pub fn is_held(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(HELD_LABEL)
}

/// Takes back [`Stage::apply`] and [`defer_job`]. Other changes, such as a user's repair, stay.
pub fn release(spec: &mut ServiceSpec, original: &ServiceSpec) {
    spec.labels.remove(HELD_LABEL);
    if spec.mode.is_job() {
        match original.labels.get(SCHEDULE_LABEL) {
            Some(schedule) => spec.labels.insert(SCHEDULE_LABEL.into(), schedule.clone()),
            None => spec.labels.remove(SCHEDULE_LABEL),
        };
        return;
    }

    let placement = original.task_template.placement.clone();
    spec.task_template.placement = Some(placement.unwrap_or_default());
    spec.mode = original.mode.clone();
}
