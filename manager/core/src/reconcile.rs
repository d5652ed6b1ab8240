//! Runs all planners in one pass, and remembers which changes of the store the planners have
//! already seen.
//!
//! ## Design notes
//! All planners work one after the other on one scratch copy of the store, so a single pass gives a
//! new service its tasks, their addresses and their nodes. The first planner marks the tasks of
//! lost nodes as orphaned, so that the later planners can replace them. After a plan was applied,
//! another pass over all objects finds nothing to do unless time has passed; a property test checks
//! this. Stacks are the exception: their planner comes last, and acts like a user whose requests the next pass
//! carries out.
//!
//! With one loop for each planner, a new service would take three raft entries instead of one.
//! Removals are planned before placements, so that new tasks can use the freed resources.

mod dirty;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::{IdSource, NetworkId, NodeId, ServiceId, StackId};
use shoal_proto::object::Slot;
use shoal_proto::time::Timestamp;

use crate::data::mover;
use crate::network::allocator;
use crate::network::encryption::switch;
use crate::scheduler;
use crate::scheduler::reclaim;
use crate::services::job;
use crate::services::orchestrator;
use crate::services::rollout::rebalance::{self, separation};
use crate::services::stack;
use crate::services::update;
use crate::slot::drain;
use crate::slot::enforcer;
use crate::slot::reaper;
use crate::slot::returning;
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::{Due, Plan, SlotKey};

/// The objects that a pass of the planners has to check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Dirty {
    /// Whether to check all objects. True after an election, and at regular intervals.
    pub everything: bool,
    /// Services to check as a whole, because their spec, number of slots or update changed.
    pub services: BTreeSet<ServiceId>,
    pub slots: BTreeSet<SlotKey>,
    pub nodes: BTreeSet<NodeId>,
    /// Further nodes that have only become suspect or responsive. This happens to many at once, and concerns few of
    /// their tasks.
    pub flapping: BTreeSet<NodeId>,
    /// Further nodes whose volumes may have to move.
    pub sources: BTreeSet<NodeId>,
    pub networks: BTreeSet<NetworkId>,
    pub stacks: BTreeSet<StackId>,
    /// Services with new tasks that need an address or a node.
    pub groups: BTreeSet<ServiceId>,
    /// Further services whose replicas share a node, and may have to be separated.
    pub crowded: BTreeSet<ServiceId>,
    /// Further nodes on which a task has released room that a separation may need.
    pub vacated: BTreeSet<NodeId>,
    /// Whether addresses, ports or node resources were released, so that waiting tasks may fit now.
    pub capacity: bool,
    /// Services with a spec that the updater has not seen yet.
    pub specs: BTreeSet<ServiceId>,
    /// Whether the changes are unknown, so that every spec may be new.
    pub all_specs: bool,
    /// Whether the cluster waits to encrypt all networks, and an obstacle may have ended.
    pub encryption: bool,
}

impl Dirty {
    pub fn all() -> Self {
        Self {
            everything: true,
            all_specs: true,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Runs all planners once over a snapshot of the store. The raft entry that carries the changes
/// must not have an earlier time than `now`.
pub fn plan_all(store: &Store, dirty: &Dirty, now: Timestamp, ids: &mut dyn IdSource) -> Plan {
    plan_draft(Draft::new(store, now, ids), dirty)
}

fn plan_draft(mut draft: Draft<'_>, dirty: &Dirty) -> Plan {
    let store = draft.base();
    let mut dirty = dirty.clone();
    if dirty.everything {
        dirty.widen(store);
        update::renew_deadlines(&mut draft);
    }
    mover::renew_deadlines(&mut draft, &dirty.sources);

    let changed = dirty.nodes.clone();
    dirty.nodes.append(&mut dirty.flapping);
    for node in &changed {
        enforcer::orphan(&mut draft, *node);
        returning::review(&mut draft, *node);
    }

    if !dirty.nodes.is_empty() {
        reclaim::forget_returned(&mut draft);
    }

    let networks: Vec<NetworkId> = dirty.networks.iter().copied().collect();
    allocator::allocate_networks(&mut draft, &networks);
    for service in &dirty.services {
        allocator::allocate_service(&mut draft, *service);
    }

    let nodes: Vec<NodeId> = nodes_for_ingress(store, &dirty);
    allocator::allocate_nodes(&mut draft, &nodes, reclaim::reclaim);
    enforcer::enforce(&mut draft, &changed, &dirty.specs);
    orchestrate(&mut draft, &mut dirty, &changed);
    dirty.crowded.extend(&dirty.services);
    dirty.vacated.extend(&dirty.nodes);
    separation::start(&mut draft, &dirty.crowded, &dirty.vacated);
    place(&mut draft, &dirty);
    let removed = networks_to_delete(store, &dirty);
    enforcer::orphan_on_networks(&mut draft, &removed);
    reaper::delete_networks(&mut draft, &removed);
    for id in &dirty.stacks {
        stack::reconcile(&mut draft, *id);
    }
    if dirty.everything || dirty.encryption {
        switch::advance(&mut draft);
    }
    draft.finish()
}

/// Returns the nodes whose address on the routing mesh may have to be added or removed.
fn nodes_for_ingress(store: &Store, dirty: &Dirty) -> Vec<NodeId> {
    let publishes = |id: &ServiceId| {
        store
            .service(*id)
            .is_some_and(|service| allocator::needs_mesh(&service.spec))
    };
    if !dirty.networks.is_empty() || dirty.services.iter().any(publishes) {
        store.nodes().map(|node| node.id).collect()
    } else if dirty.capacity && store.is_mesh_needed() {
        // A released address may serve a node that has found the mesh full.
        let waiting = store.nodes().filter(|node| node.ingress_address.is_none());
        waiting
            .map(|node| node.id)
            .chain(dirty.nodes.iter().copied())
            .collect()
    } else {
        dirty.nodes.iter().copied().collect()
    }
}

fn networks_to_delete(store: &Store, dirty: &Dirty) -> Vec<NetworkId> {
    if dirty.networks.is_empty() && dirty.services.is_empty() && !dirty.capacity {
        return Vec::new();
    }

    store
        .networks()
        .filter(|network| network.pending_delete)
        .map(|network| network.id)
        .collect()
}

/// Checks whole services first, then the remaining single slots. The nodes beyond `changed` are flapping.
fn orchestrate(draft: &mut Draft<'_>, dirty: &mut Dirty, changed: &BTreeSet<NodeId>) {
    for node in &dirty.nodes {
        dirty.services.extend(drain::watch(draft, *node));
    }
    dirty
        .services
        .extend(rebalance::start_automatic(draft, &dirty.nodes));

    // Add the slots of the changed nodes. A pass over everything does not need them, because it
    // checks all services with their slots.
    for node in dirty.nodes.iter().filter(|_| !dirty.everything) {
        let tasks = dirty::concerned_tasks(&draft.store, *node, !changed.contains(node));
        let used = tasks.into_iter().map(|task| SlotKey::of(task));
        let global = draft
            .store
            .services()
            .filter(|service| service.spec.mode.is_global());
        let bound = global.map(|service| SlotKey {
            service: service.id,
            slot: Slot::OnNode(*node),
        });
        let affected = used
            .chain(bound)
            .filter(|key| !job::is_at_rest(&draft.store, *key));
        dirty.slots.extend(affected);
    }

    // The end of one task lets a job fill another slot, so a job is always checked as a whole.
    let owners = dirty.slots.iter().map(|key| key.service);
    dirty
        .services
        .extend(owners.filter(|id| job::find(&draft.store, *id).is_some()));

    for service in &dirty.services {
        match job::find(&draft.store, *service).cloned() {
            Some(found) => job::reconcile(draft, &found),
            None => orchestrator::reconcile_service(draft, *service),
        }
        dirty.groups.insert(*service);
    }

    let mut emptied = BTreeSet::new();
    for key in &dirty.slots {
        if !dirty.services.contains(&key.service) {
            if orchestrator::reconcile_slot(draft, *key) {
                emptied.insert(key.service);
            }

            dirty.groups.insert(key.service);
        }
    }

    for service in emptied {
        orchestrator::rescale(draft, service);
    }

    dirty.services.extend(reaper::stop_in_order(draft));
}

/// Allocates addresses for the tasks that wait for them, and places tasks on nodes.
fn place(draft: &mut Draft<'_>, dirty: &Dirty) {
    let mut groups: Vec<ServiceId> = dirty.groups.iter().copied().collect();
    if dirty.capacity || dirty.everything {
        let unallocated = draft.store.tasks_unallocated().map(|(service, _)| service);
        groups = unallocated
            .chain(
                draft
                    .store
                    .tasks_unassigned()
                    .map(|(service, _, _)| service),
            )
            .collect();
        groups.sort_unstable();
        groups.dedup();

        // Services that lack an address or a port may get one now. An address for old tasks can hide the lack,
        // but then new tasks wait.
        let waiting = draft.store.tasks_unallocated().map(|(service, _)| service);
        let incomplete = BTreeSet::from_iter(draft.store.services_incomplete().chain(waiting));
        for service in incomplete {
            allocator::allocate_service(draft, service);
        }
    }

    if Flaw::MissedWakeUp.is_planted() {
        groups.retain(|id| draft.store.tasks_unallocated().any(|new| new.0 == *id));
    }
    allocator::allocate_tasks(draft, &groups, reclaim::reclaim);

    let sources = dirty.nodes.union(&dirty.sources).copied();
    let reservations = mover::reconcile(draft, sources, &mut groups);
    let successors = update::successors(&draft.store, &groups);
    scheduler::schedule(draft, &groups, &reservations);
    orchestrator::make_way(draft, &successors);
}

/// A pass over everything takes place at least this often, in case a change was overlooked.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// The leader's memory between two passes: up to which version the planners have seen the store,
/// and when they have to check an object again. Each new leader starts with an empty planner; all
/// state that must survive an election is in the store.
#[derive(Debug, Default)]
pub struct Planner {
    seen: Option<u64>,
    full_at: Timestamp,
    /// Time for which this manager has led; `None` if it does not matter.
    tenure: Option<Duration>,
    /// Time for which this manager has been part of a majority; `None` if it does not matter.
    contact: Option<Duration>,
    timers: BTreeMap<Due, Timestamp>,
    sources: BTreeSet<NodeId>,
}

impl Planner {
    /// Creates a planner whose first pass checks everything.
    pub fn new() -> Self {
        Self::default()
    }

    /// Tells the next pass for how long this manager has led. The whole cluster may have been off before that, so
    /// earlier time does not count as waiting for a lost node.
    pub const fn set_tenure(&mut self, tenure: Duration) {
        self.tenure = Some(tenure);
    }

    /// Tells the next pass for how long this manager has been part of a majority, which is zero while it is not. No node
    /// could report to it before that. An election within a working majority does not end this time.
    pub const fn set_contact(&mut self, contact: Duration) {
        self.contact = Some(contact);
    }

    /// Checks the objects that changed since the last call and those whose timers have expired, and
    /// returns the necessary changes.
    ///
    /// Commit the returned changes before the next call, and pass the resulting store to that call.
    /// If a batch is refused, drop the remaining ones and call [`Planner::reset`].
    pub fn plan(&mut self, store: &Store, now: Timestamp, ids: &mut dyn IdSource) -> Plan {
        let mut dirty = self.dirty(store, now);
        self.seen = Some(store.version());
        if dirty.is_empty() {
            return Plan::default();
        }
        if dirty.everything {
            self.timers.clear();
            self.full_at = now;
        }

        // Remove the timers of the objects that this pass checks. The planners set new timers for
        // these objects if necessary.
        self.timers.retain(|due, _| !dirty.covers(*due));
        let mut draft = Draft::new(store, now, ids);
        draft.tenure = self.tenure;
        draft.contact = self.contact;
        dirty.sources.append(&mut self.sources);
        let plan = plan_draft(draft, &dirty);
        self.sources.clone_from(&plan.sources);
        for (due, at) in &plan.timers {
            let timer = self.timers.entry(*due).or_insert(*at);
            *timer = (*timer).min(*at);
        }
        plan
    }

    fn dirty(&mut self, store: &Store, now: Timestamp) -> Dirty {
        let events = self.seen.and_then(|seen| store.changes_since(seen));
        let Some(events) = events else {
            return Dirty::all();
        };
        let mut dirty = Dirty::of(store, &events);
        dirty.everything |= now.since(self.full_at) >= FULL_PASS_INTERVAL;
        self.timers.retain(|due, at| {
            if *at <= now {
                dirty.add(*due);
            }

            *at > now
        });
        dirty
    }

    /// Makes the next pass check everything. Call this after a batch of the last plan was refused.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the time at which [`Planner::plan`] has to be called even if nothing changes; `None`
    /// if no timer is set.
    pub fn wake_at(&self) -> Option<Timestamp> {
        self.timers.values().min().copied()
    }
}
