//! A plan under construction: a scratch copy of the store, and the changes made to it.
//!
//! Several planners change the same task in one pass: the task is created, gets its addresses, and
//! gets its node. These changes are merged into the first one, so a raft entry carries each task
//! once.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Duration;

use shoal_proto::id::{IdSource, NetworkId, NodeId, ServiceId, TaskId, VolumeId};
use shoal_proto::object::{Network, Service, Task, TaskState, TaskStatus, Volume};
use shoal_proto::time::Timestamp;

use crate::store::Store;
use crate::store::change::{
    ApplyError, Change, Expect, NewTask, Object, ServicePatch, Standby, TaskPatch,
};
use crate::store::newer::restrict;
use crate::store::plan::{Due, Plan, Waiting};

pub(crate) struct Draft<'a> {
    base: &'a Store,
    /// The store as it will be after the plan is applied.
    pub(crate) store: Store,
    pub(crate) now: Timestamp,
    /// See `Planner::set_tenure`.
    pub(crate) tenure: Option<Duration>,
    /// See `Planner::set_contact`.
    pub(crate) contact: Option<Duration>,
    pub(crate) ids: &'a mut dyn IdSource,
    /// See `Plan::sources`.
    pub(crate) sources: BTreeSet<NodeId>,
    /// Ids for the next tasks, the lowest last.
    task_ids: Vec<TaskId>,
    changes: Vec<Change>,
    task_at: ByTask,
    service_at: HashMap<ServiceId, usize>,
    volumes: BTreeMap<VolumeId, Volume>,
    networks: BTreeMap<NetworkId, Network>,
    waiting: Vec<Waiting>,
    timers: BTreeMap<Due, Timestamp>,
    failed: Option<ApplyError>,
    revision: u64,
    cut_off_at: OnceCell<Timestamp>,
}

/// Cheap hasher for task ids. Ids are random already and need no strong hash.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    fn write_u128(&mut self, bits: u128) {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the hash combines both halves"
        )]
        let folded = (bits as u64) ^ (bits >> 64) as u64;
        self.0 = folded.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

type ByTask = HashMap<TaskId, usize, BuildHasherDefault<IdHasher>>;

impl<'a> Draft<'a> {
    pub(crate) fn new(base: &'a Store, now: Timestamp, ids: &'a mut dyn IdSource) -> Self {
        Self {
            base,
            store: base.clone(),
            now,
            tenure: None,
            contact: None,
            ids,
            sources: BTreeSet::new(),
            task_ids: Vec::new(),
            changes: Vec::new(),
            task_at: ByTask::default(),
            service_at: HashMap::new(),
            volumes: BTreeMap::new(),
            networks: BTreeMap::new(),
            waiting: Vec::new(),
            timers: BTreeMap::new(),
            failed: None,
            revision: 0,
            cut_off_at: OnceCell::new(),
        }
    }

    /// Returns the store without the planned changes.
    ///
    /// An address or port that this pass releases must not be allocated again in the same pass,
    /// because merged changes may put the allocation before the release. Allocators therefore
    /// select only values that are free both in this store and in the scratch copy.
    pub(crate) const fn base(&self) -> &'a Store {
        self.base
    }

    /// Returns a number that grows with every change of the scratch copy.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the latest `NodeStatus::cut_off_at`, except those from a clock that was ahead.
    pub(crate) fn cut_off_at(&self) -> Timestamp {
        let times = self.base.nodes().map(|node| node.status.cut_off_at);
        let latest = || times.filter(|at| *at <= self.now).max();
        *self
            .cut_off_at
            .get_or_init(|| latest().unwrap_or(Timestamp::ZERO))
    }

    pub(crate) fn finish(mut self) -> Plan {
        let invalid = self.failed.map(|error| error.to_string());
        if let Some(reason) = invalid.clone() {
            // The plan keeps the changes before the invalid one, because they can still be applied.
            // The next pass plans the rest.
            self.waiting.push(Waiting {
                service: None,
                task: None,
                reason,
            });
        }

        // Changes of tasks give their volumes new versions, so the volumes come first. Those that switch to another
        // node lead, so that no border between entries parts a group.
        let mut volumes = Vec::from_iter(
            self.volumes
                .into_values()
                .map(|new| (self.base.volume(new.id), new)),
        );
        volumes.sort_by_key(|(old, new)| old.is_none_or(|old| old.node == new.node));
        let puts = volumes.into_iter().map(|(old, new)| Change::Put {
            object: new.into(),
            expect: old.map_or(Expect::Absent, |old| Expect::Version(old.meta.version)),
        });
        self.changes.splice(..0, puts);

        // A node has to know a subnet before a task with an address in it, even if the plan takes several entries.
        self.changes
            .splice(..0, self.networks.into_values().map(Change::update));

        Plan {
            changes: self.changes,
            waiting: self.waiting,
            timers: self.timers,
            sources: self.sources,
            invalid,
        }
    }

    /// Adds a change that is not merged with others.
    pub(crate) fn push(&mut self, change: Change) {
        let change = self.storable(change);
        if self.apply(&change) {
            if let Change::Delete {
                key: crate::store::change::ObjectKey::Task(id),
                ..
            } = &change
            {
                self.task_at.remove(id);
            }

            self.changes.push(change);
        }
    }

    /// Later planners must not build on a field that the entry will lose.
    fn storable(&self, mut change: Change) -> Change {
        restrict(&self.store, std::slice::from_mut(&mut change));
        change
    }

    /// Applies a change to the scratch copy and returns whether it had an effect. After an invalid
    /// change, this pass plans nothing more.
    fn apply(&mut self, change: &Change) -> bool {
        if self.failed.is_some() {
            return false;
        }

        match self.store.apply_scratch(self.now, change) {
            Ok(changed) => {
                self.revision += u64::from(changed);
                changed
            }
            Err(error) => {
                self.failed = Some(error);
                false
            }
        }
    }

    /// Gives the next tasks their ids in ascending order. Each raft entry then changes neighbours in the store's
    /// trees, instead of copying a path for each task.
    pub(crate) fn expect_tasks(&mut self, count: u64) {
        self.task_ids = (0..count).map(|_| self.ids.next_task()).collect();
        self.task_ids.sort_unstable_by_key(|id| Reverse(*id));
    }

    pub(crate) fn task_id(&mut self) -> TaskId {
        self.task_ids.pop().unwrap_or_else(|| self.ids.next_task())
    }

    pub(crate) fn new_task(&mut self, task: NewTask) {
        let id = task.id;
        let change = Change::NewTask(Box::new(task));
        if self.apply(&change) {
            self.task_at.insert(id, self.changes.len());
            self.changes.push(change);
        }
    }

    pub(crate) fn patch_task(&mut self, id: TaskId, patch: TaskPatch) {
        let change = Change::Task {
            id,
            patch: Box::new(patch),
        };
        if self.apply(&change) {
            self.fold_task(id, change);
        }
    }

    /// Changes a task in the plan but not in the scratch copy. This is faster, but later planners
    /// do not see the change. So only the last planner that reads the changed fields may call this
    /// function.
    pub(crate) fn patch_task_unseen(&mut self, id: TaskId, patch: TaskPatch) {
        if self.failed.is_none() {
            self.fold_task(
                id,
                Change::Task {
                    id,
                    patch: Box::new(patch),
                },
            );
        }
    }

    fn fold_task(&mut self, id: TaskId, change: Change) {
        let Change::Task { patch, .. } = &change else {
            return;
        };
        let earlier = self.task_at.get(&id).copied();
        match earlier.and_then(|at| self.changes.get_mut(at)) {
            Some(Change::NewTask(new)) => fold_into_new(new, patch),
            Some(Change::Task { patch: known, .. }) => fold_into_patch(known, patch),
            _ => {
                self.task_at.insert(id, self.changes.len());
                self.changes.push(change);
            }
        }
    }

    /// Sets the desired state of a task. Desired states only move forward.
    pub(crate) fn set_desired(&mut self, task: &Task, desired: TaskState) {
        if task.desired_state < desired {
            self.patch_task(
                task.id,
                TaskPatch {
                    desired_state: Some(desired),
                    ..TaskPatch::default()
                },
            );
        }
    }

    pub(crate) fn set_standby(&mut self, task: &Task, change: Standby) {
        let patch = TaskPatch {
            standby: Some(change),
            ..TaskPatch::default()
        };
        self.patch_task(task.id, patch);
    }

    pub(crate) fn set_status(&mut self, id: TaskId, status: TaskStatus) {
        self.patch_task(
            id,
            TaskPatch {
                status: Some(status),
                ..TaskPatch::default()
            },
        );
    }

    fn version_of(&self, id: ServiceId) -> Expect {
        self.base
            .service(id)
            .map_or(Expect::Any, |service| Expect::Version(service.meta.version))
    }

    /// Changes the endpoint or the update status of a service.
    pub(crate) fn patch_service(&mut self, id: ServiceId, patch: ServicePatch) {
        if !self.apply(&Change::Service {
            id,
            patch: Box::new(patch.clone()),
            expect: Expect::Any,
        }) {
            return;
        }

        let earlier = self.service_at.get(&id).copied();
        match earlier.and_then(|at| self.changes.get_mut(at)) {
            Some(Change::Service { patch: known, .. }) => {
                known.rebalance = patch.rebalance.or(known.rebalance.take());
                known.endpoint = patch.endpoint.or(known.endpoint.take());
                known.update_status = patch.update_status.or(known.update_status.take());
            }
            Some(Change::Put { object, .. }) => {
                if let Some(service) = self.store.service(id) {
                    *object = Object::Service(service.clone());
                }
            }
            _ => {
                self.service_at.insert(id, self.changes.len());
                let expect = self.version_of(id);
                self.changes.push(Change::Service {
                    id,
                    patch: Box::new(patch),
                    expect,
                });
            }
        }
    }

    pub(crate) fn put_service(&mut self, service: Service) {
        let id = service.id;
        if !self.apply(&self.storable(Change::put(service))) {
            return;
        }

        let Some(object) = self.store.service(id).cloned().map(Object::Service) else {
            return;
        };
        let change = Change::Put {
            object,
            expect: self.version_of(id),
        };
        let earlier = self.service_at.get(&id).copied();
        match earlier.and_then(|at| self.changes.get_mut(at)) {
            Some(known) => *known = change,
            None => {
                self.service_at.insert(id, self.changes.len());
                self.changes.push(change);
            }
        }
    }

    /// Changes the allocation of an existing network.
    pub(crate) fn put_network(&mut self, mut network: Network) {
        let Some(stored) = self.base.network(network.id) else {
            return;
        };

        if self.apply(&Change::put(network.clone())) {
            network.meta = stored.meta;
            self.networks.insert(network.id, network);
        }
    }

    pub(crate) fn put_volume(&mut self, volume: Volume) {
        if self.apply(&Change::put(volume.clone())) {
            self.volumes.insert(volume.id, volume);
        }
    }

    /// Sets a timer; of several timers for one object, the earliest counts.
    pub(crate) fn wake(&mut self, due: Due, at: Timestamp) {
        let timer = self.timers.entry(due).or_insert(at);
        *timer = (*timer).min(at);
    }

    /// Records why an action has to wait.
    pub(crate) fn wait(
        &mut self,
        service: Option<ServiceId>,
        task: Option<TaskId>,
        reason: impl Into<String>,
    ) {
        self.waiting.push(Waiting {
            service,
            task,
            reason: reason.into(),
        });
    }
}

fn fold_into_new(new: &mut NewTask, patch: &TaskPatch) {
    if patch.named_resources.is_some() {
        new.named_resources.clone_from(&patch.named_resources);
    }
    if let Some(node) = patch.node_id {
        new.node_id = Some(node);
    }
    if let Some(desired) = patch.desired_state {
        new.desired_state = new.desired_state.max(desired);
    }
    if let Some(status) = &patch.status
        && status.state >= new.status.state
    {
        new.status = status.clone();
    }
    if let Some(networks) = &patch.networks {
        new.networks.clone_from(networks);
    }
}

fn fold_into_patch(known: &mut TaskPatch, patch: &TaskPatch) {
    if patch.named_resources.is_some() {
        known.named_resources.clone_from(&patch.named_resources);
    }
    known.standby = patch.standby.or(known.standby);
    known.node_id = patch.node_id.or(known.node_id);
    known.desired_state = patch.desired_state.max(known.desired_state);
    if let Some(status) = &patch.status
        && known
            .status
            .as_ref()
            .is_none_or(|old| status.state >= old.state)
    {
        known.status = Some(status.clone());
    }
    if let Some(networks) = &patch.networks {
        known.networks = Some(networks.clone());
    }
}
