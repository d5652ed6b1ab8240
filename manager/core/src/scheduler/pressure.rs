//! Lets a slot stay on a node whose disk is nearly full.
//!
//! ## Design notes
//! Such a node gets no new work. But after a crash, a reboot or the stop of an update, a slot may have no other node,
//! and a precaution would then end a service that was running. So a slot that fits nowhere else returns to the node.

use shoal_proto::object::Task;

use super::node::{Cluster, Needs};
use super::{bound_node, node_of_predecessor};
use crate::slot::{last_on_full_disk, tasks_in};
use crate::store::Store;
use crate::store::plan::SlotKey;

/// Returns the node with disk pressure that has had the slot of a task, if it can take the task.
pub(super) fn former_node(
    store: &Store,
    cluster: &mut Cluster,
    needs: &Needs,
    task: &Task,
) -> Option<usize> {
    if !cluster.has_disk_pressure {
        return None;
    }

    let slot = tasks_in(store, SlotKey::of(task));
    let bound = bound_node(store, task);
    let former = last_on_full_disk(store, &slot)?.node_id;
    let index =
        cluster.index_of(former.filter(|node| bound.is_none_or(|bound| bound == *node))?)?;

    cluster.nodes[index].has_disk_pressure = false;
    let found = match cluster.accepts(index, needs) {
        true => Some(index),
        false => node_of_predecessor(store, cluster, needs, task),
    };
    cluster.nodes[index].has_disk_pressure = true;
    found
}
