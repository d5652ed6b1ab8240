//! Takes the addresses of a full network back from the tasks of lost nodes.
//!
//! ## Design notes
//! Such a task becomes orphaned a day early, which releases all its addresses, and makes its node remove it on
//! reconnecting. Its container may still run and send. So its networks store the addresses with the node, and the other
//! nodes drop these packets until the node is back. No lease is needed, and no clock has to be right.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::object::{Network, NodeState, Task, TaskState};
use shoal_proto::spec::VolumeAffinity;

use crate::scheduler::{Arrival, Targets};
use crate::slot::enforcer::orphan_status;
use crate::slot::returning;
use crate::slot::tasks_in;
use crate::store::Store;
use crate::store::change::Standby;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};

/// Time that a returned node gets to stop the former owners.
const STOPPING: Duration = Duration::from_secs(60);

const REASON: &str = "the node of the task is down, and a full network needed its address";

/// Orphans lost tasks on a full network. Returns whether there were any. The next pass can allocate their addresses.
pub(crate) fn reclaim(draft: &mut Draft<'_>, id: NetworkId) -> bool {
    let store = draft.store.clone();
    let is_lost = |task: &Task| {
        let node = store.node_of(task).filter(|_| !task.is_runnable());
        node.is_some_and(|node| node.status.state == NodeState::Down)
    };
    let (on_standby, mut lost): (Vec<_>, Vec<_>) = store
        .tasks_on_network(id)
        .filter(|task| is_lost(task) && !holds_data(&store, task))
        .partition(|task| task.is_on_standby);

    // A task on standby may still be resumed, so it goes last.
    if lost.is_empty() && !on_standby.is_empty() {
        lost = replaceable(draft, &store, on_standby);
    }

    let mut networks: BTreeMap<NetworkId, Network> = BTreeMap::new();
    for task in &lost {
        if task.is_on_standby {
            draft.set_standby(task, Standby::GiveUp);
        }
        draft.set_status(task.id, orphan_status(task, REASON, draft.now));
        note_addresses(&store, task, &mut networks);
    }
    networks
        .into_values()
        .for_each(|network| draft.put_network(network));
    !lost.is_empty()
}

/// Returns whether the safety of a volume depends on the report of the task's end.
fn holds_data(store: &Store, task: &Task) -> bool {
    let service = store.service(task.service_id);
    let is_removed = service.is_none_or(|service| service.pending_delete);
    store.tie_of(task) >= Some(VolumeAffinity::Follow)
        || store.unreleased_share(task).is_some()
        || is_removed && task.spec.container.writes_data()
}

/// Returns the tasks whose replacements lack only an address to run on another node.
fn replaceable<'a>(
    draft: &mut Draft<'_>,
    store: &Store,
    mut tasks: Vec<&'a Arc<Task>>,
) -> Vec<&'a Arc<Task>> {
    let earliest = returning::end_of_cut_off(draft);
    if draft.now < earliest {
        draft.wake(Due::Placement, earliest);
        return Vec::new();
    }

    let nodes = Vec::from_iter(
        store
            .nodes()
            .map(|node| node.id)
            .filter(|id| store.takes_tasks(*id)),
    );
    let mut targets = Targets::observe(store, draft.now);
    let mut without_room = BTreeSet::new();
    let mut finds_room = |task: &Arc<Task>| {
        if without_room.contains(&task.service_id) {
            return false;
        }

        let arrival = [Arrival {
            task: Arc::clone(task),
            is_idle: false,
        }];
        let node = targets.choose(&arrival, &nodes, &[]);
        match &node {
            Ok(node) => targets.reserve(*node, &arrival),
            Err(_) => drop(without_room.insert(task.service_id)),
        }
        node.is_ok()
    };

    // The tasks that have their addresses take their room first.
    for task in store
        .tasks_unassigned()
        .filter_map(|(.., id)| store.task(id))
        .filter(|task| task.node_id.is_none())
    {
        finds_room(task);
    }

    let is_waiting = |new: &Arc<Task>| {
        new.is_alive() && new.status.state == TaskState::New && new.node_id.is_none()
    };
    tasks.retain(|task| {
        let slot = tasks_in(store, SlotKey::of(task));
        slot.iter()
            .find(|new| is_waiting(new))
            .is_some_and(&mut finds_room)
    });
    tasks
}

fn note_addresses(store: &Store, task: &Task, networks: &mut BTreeMap<NetworkId, Network>) {
    for attachment in &task.networks {
        let stored = store.network(attachment.network);
        let (Some(stored), Some(addr), Some(node)) = (stored, attachment.addr, task.node_id) else {
            continue;
        };

        let network = networks
            .entry(stored.id)
            .or_insert_with(|| Network::clone(stored));
        if let Some(allocation) = &mut network.allocation {
            allocation
                .reclaimed
                .entry(node)
                .or_default()
                .push((task.id, addr.addr()));
        }
    }
}

/// Forgets the reclaimed addresses of nodes that have returned. Nobody accepts packets of a removed node.
pub(crate) fn forget_returned(draft: &mut Draft<'_>) {
    for network in draft.base().networks() {
        let nodes = network
            .allocation
            .iter()
            .flat_map(|one| one.reclaimed.keys());
        let returned = Vec::from_iter(nodes.filter(|node| has_returned(draft, **node)));
        if returned.is_empty() {
            continue;
        }

        let mut network = Network::clone(network);
        if let Some(allocation) = &mut network.allocation {
            allocation
                .reclaimed
                .retain(|node, _| !returned.contains(&node));
        }
        draft.put_network(network);
    }
}

fn has_returned(draft: &mut Draft<'_>, id: NodeId) -> bool {
    let Some(node) = draft.base().node(id) else {
        return true;
    };
    if node.status.state != NodeState::Ready {
        return false;
    }

    let stopped = node.status.since.after(STOPPING);
    if draft.now < stopped {
        draft.wake(Due::Node(id), stopped);
    }
    draft.now >= stopped
}
