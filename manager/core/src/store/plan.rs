//! The types that all planners share: the plan, the reasons for waiting, the timers, and the key
//! of a slot.

mod batch;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::id::{NodeId, ServiceId, StackId, TaskId};
use shoal_proto::object::{Slot, Task};
use shoal_proto::time::Timestamp;

use crate::store::change::Change;

/// Identifies a slot, in which one task at a time runs. A replicated service has numbered slots, a
/// global service has one slot on each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotKey {
    pub service: ServiceId,
    pub slot: Slot,
}

impl SlotKey {
    /// Returns the slot that `task` belongs to.
    pub fn of(task: &Task) -> Self {
        Self {
            service: task.service_id,
            slot: task.slot(),
        }
    }
}

/// An object that the planners have to look at again at a given time, even if nothing changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Due {
    /// A service whose update, moves or rebalancing have to be checked.
    Service(ServiceId),
    /// A slot in which a restart delay ends.
    Slot(SlotKey),
    /// A node whose tasks become orphaned, whose drain ends, whose volumes may move, or which starts a rebalancing.
    Node(NodeId),
    /// The tasks that wait for a node.
    Placement,
    /// A stack whose deployment monitors a task, or waits for one until a deadline.
    Stack(StackId),
}

/// An action that is not possible yet, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The affected service; `None` if the reason concerns a network or a node.
    pub service: Option<ServiceId>,
    /// The affected task; `None` if the reason concerns the service as a whole.
    pub task: Option<TaskId>,
    /// The reason, as a sentence for users.
    pub reason: String,
}

/// The decisions of one pass of the planners.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Changes to commit, in order. Every prefix of the list leaves a valid state.
    pub changes: Vec<Change>,
    pub waiting: Vec<Waiting>,
    /// The objects that have to be looked at again, and when.
    pub timers: BTreeMap<Due, Timestamp>,
    /// Nodes whose volumes are moving or have to. Almost any change affects a move, so the next pass checks them again.
    pub sources: BTreeSet<NodeId>,
    /// Why the pass ended early: a planner made a change that the store refuses.
    pub invalid: Option<String>,
}

impl Plan {
    /// Returns the time at which the next pass is needed even if nothing changes; `None` if no
    /// timer is set.
    pub fn wake_at(&self) -> Option<Timestamp> {
        self.timers.values().min().copied()
    }

    /// Splits the changes into batches that fit one raft entry each: at most 2,000 changes and
    /// about 1.5 MiB.
    pub fn into_batches(self) -> Vec<Vec<Change>> {
        batch::cut(self.changes)
    }
}
