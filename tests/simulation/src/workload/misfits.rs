//! Mistakes that keep a spec from every node.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_proto::spec::{ServiceSpec, TaskSpec};

const CONSTRAINT: &str = "node.labels.disk==sdd";
const MEMORY_BYTES: i64 = 512 << 30;

pub(super) fn make(spec: &mut ServiceSpec, random: &mut StdRng) {
    let task = Arc::make_mut(&mut spec.task);
    match random.random_bool(0.5) {
        true => task.placement.constraints.push(CONSTRAINT.to_owned()),
        false => task.resources.reservations.memory_bytes = MEMORY_BYTES,
    }
}

pub(super) fn mend(spec: &mut ServiceSpec) {
    let task = Arc::make_mut(&mut spec.task);
    task.placement.constraints.retain(|one| one != CONSTRAINT);
    task.resources.reservations.memory_bytes = 0;
}

pub(crate) fn is_misfit(task: &TaskSpec) -> bool {
    task.resources.reservations.memory_bytes == MEMORY_BYTES
        || task
            .placement
            .constraints
            .iter()
            .any(|one| one == CONSTRAINT)
}
