//! Lets a slot stay on a node whose disk is nearly full.
//!
//! ## Design notes
//! Such a node gets no new work. But after a crash, a reboot or the stop of an update, a slot may have no other node,
//! and a precaution would then end a service that was running. So a slot that fits nowhere else returns to the node.

use std::sync::Arc;

use shoal_proto::object::Task;

use super::node::{Cluster, Needs};
use super::{assign, bound_node, place_beside};
use crate::slot::{last_on_full_disk, tasks_in};
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;

/// Places a task on the node with disk pressure that has had its slot. Returns false if this is not possible.
pub(super) fn keeps_slot(
    draft: &mut Draft<'_>,
    cluster: &mut Cluster,
    needs: &Needs,
    task: &Arc<Task>,
) -> bool {
    if !cluster.has_disk_pressure {
        return false;
    }

    let slot = tasks_in(&draft.store, SlotKey::of(task));
    let bound = bound_node(&draft.store, task);
    let former = last_on_full_disk(&draft.store, &slot)
        .and_then(|old| old.node_id)
        .filter(|node| bound.is_none_or(|bound| bound == *node));
    let Some(index) = former.and_then(|node| cluster.index_of(node)) else {
        return false;
    };

    cluster.nodes[index].has_disk_pressure = false;
    let is_placed = if cluster.accepts(index, needs) {
        assign(draft, task, cluster.take(index, needs));
        true
    } else {
        place_beside(draft, cluster, needs, task)
    };
    cluster.nodes[index].has_disk_pressure = true;
    is_placed
}
