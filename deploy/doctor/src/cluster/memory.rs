//! The checks of memory reservations, which compare the store with the measurements of the nodes.

use super::stack_file::nested;
use super::{Cluster, Node, Service};
use crate::check::{NODE_OVERBOOKED, SERVICE_RESERVATION};
use crate::finding::Finding;

const MIB: u64 = 1 << 20;
/// Proposals are multiples of this size, so that they do not change with each look.
const STEP_MIB: u64 = 32;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let of_nodes = cluster.nodes.values().filter_map(check_node);
    let services = cluster.services.iter();
    let of_services = services.filter_map(|service| service.check_reservation(cluster));
    of_nodes.chain(of_services).collect()
}

fn check_node(node: &Node) -> Option<Finding> {
    let limit = node.answer()?.memory.limit_bytes?;
    let detail = format!(
        "{} MiB are reserved, and the limit is {} MiB",
        node.reserved_bytes.div_ceil(MIB),
        limit / MIB
    );
    let cure = "shoal stats --no-stream";
    (node.reserved_bytes > limit).then(|| NODE_OVERBOOKED.found(&node.object(), detail, cure))
}

impl Service {
    /// Returns the use of the largest task, and a reservation for it, in MiB; `None` if no node has measured a task.
    pub(super) fn measured_mib(&self, cluster: &Cluster) -> Option<(u64, u64)> {
        let measured = cluster
            .answers()
            .map(|(_, answer)| &answer.memory.task_bytes);
        let largest = measured.filter_map(|all| all.get(&self.spec.name)).max()?;
        let used = largest.div_ceil(MIB).max(1);
        Some((used, (used + used / 4).next_multiple_of(STEP_MIB)))
    }

    fn check_reservation(&self, cluster: &Cluster) -> Option<Finding> {
        let task = &self.spec.task;
        task.container.named_volumes().next()?;
        if task.resources.reservations.memory_bytes != 0 || self.spec.mode.is_job() {
            return None;
        }

        let (used, proposed) = self.measured_mib(cluster)?;
        let mib = match task.resources.limits.memory_bytes.unsigned_abs() / MIB {
            0 => proposed,
            limit => proposed.min(limit),
        };
        // The use includes page cache, and a reservation that fits no node would keep the task pending.
        let holders = cluster
            .answers()
            .filter(|(_, answer)| answer.memory.task_bytes.contains_key(&self.spec.name));
        let room = holders
            .filter_map(|(node, _)| node.memory_bytes.checked_sub(node.reserved_bytes))
            .min();
        let mib = room
            .filter(|bytes| *bytes > 0)
            .map_or(mib, |bytes| mib.min(bytes / MIB * 2 / 3));
        let detail = format!("its largest task uses {used} MiB now");
        let flags = format!("--reserve-memory {mib}M");
        let keys = nested(
            &["deploy", "resources", "reservations"],
            &format!("memory: {mib}M"),
        );
        Some(self.found(SERVICE_RESERVATION, &detail, &flags, &keys))
    }
}
