//! The scheduler's view of the nodes, and the requirements of a group of tasks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Node, Task, TaskState};
use shoal_proto::spec::{Availability, Platform, Protocol};
use shoal_proto::time::Timestamp;

use crate::network::routes::{WEB_PORTS, serves};
use crate::slot::crashes::crash_streak;
use crate::store::constraint::{self, Constraint};
use crate::store::{NodeUsage, Store};

/// Time after which a node may try again to get an image that neither a registry nor another node has
/// sent.
const IMAGE_RETRY: Duration = Duration::from_secs(10);

/// Time before the last such failure for which earlier ones count.
const IMAGE_MEMORY: Duration = Duration::from_secs(60);

/// Requirements of each task in a group.
#[derive(Default)]
pub(super) struct Needs {
    pub(super) nano_cpus: i64,
    pub(super) memory_bytes: i64,
    pub(super) generic: BTreeMap<String, i64>,
    /// `None` if a constraint cannot be parsed; then no node satisfies the requirements.
    pub(super) constraints: Option<Vec<Constraint>>,
    pub(super) platforms: Vec<Platform>,
    pub(super) host_ports: Vec<(Protocol, u16)>,
    pub(super) max_replicas: u64,
    /// Name of the image, with the beginning of its digest.
    pub(super) image: String,
    pub(super) volume_plugins: Vec<String>,
}

impl Needs {
    pub(super) fn of(task: &Task) -> Self {
        let reserved = &task.spec.resources.reservations;
        let placement = &task.spec.placement;
        let container = &task.spec.container;
        Self {
            nano_cpus: reserved.nano_cpus,
            memory_bytes: reserved.memory_bytes,
            generic: reserved.generic.clone(),
            constraints: constraint::parse_all(&placement.constraints).ok(),
            platforms: placement.platforms.clone(),
            host_ports: crate::store::host_ports(&task.ports).collect(),
            max_replicas: placement.max_replicas,
            image: with_short_digest(&task.spec.container.image).to_owned(),
            volume_plugins: container.volume_plugins().map(str::to_owned).collect(),
        }
    }
}

/// A node with its free resources, reduced by the tasks placed in this pass.
pub(super) struct Candidate {
    pub(super) node: Arc<Node>,
    usage: Option<Arc<NodeUsage>>,
    pub(super) ready: bool,
    pub(super) has_disk_pressure: bool,
    pub(super) nano_cpus: i64,
    pub(super) memory_bytes: i64,
    /// Generic resources and host ports used by tasks placed in this pass.
    taken_generic: BTreeMap<String, i64>,
    taken_ports: Vec<(Protocol, u16)>,
    serves_routes: bool,
    active: u32,
    /// Number of tasks of the group's service on this node.
    of_service: u32,
    /// Number of these tasks that an update is replacing.
    leaving: u32,
    /// Number of the leaving tasks that run until their successors do.
    overlapping: u32,
    /// Whether the group's spec keeps failing on this node.
    failing: bool,
    /// Number of tasks with the group's spec that the node has rejected recently.
    rejections: u8,
    /// Whether the node could not get the image of the group a short time ago.
    pub(super) lacks_image: bool,
    tie: u32,
}

impl Candidate {
    pub(super) fn generic(&self, kind: &str) -> i64 {
        let amount = |amounts: &BTreeMap<String, i64>| amounts.get(kind).copied().unwrap_or(0);
        let have = self
            .node
            .description
            .as_ref()
            .map_or(0, |description| description.generic_amount(kind));
        have - self
            .usage
            .as_ref()
            .map_or(0, |usage| amount(&usage.generic))
            - amount(&self.taken_generic)
    }

    pub(super) fn has_port(&self, port: (Protocol, u16)) -> bool {
        self.taken_ports.contains(&port)
            || self.routes_have(port)
            || self
                .usage
                .as_ref()
                .is_some_and(|usage| usage.host_ports.binary_search(&port).is_ok())
    }

    /// Returns whether the node's proxy has a port, or takes it as soon as a task releases it.
    fn routes_have(&self, port: (Protocol, u16)) -> bool {
        self.serves_routes && WEB_PORTS.contains(&port)
    }

    /// Returns whether the group's spec has trouble on this node.
    pub(super) const fn has_failures(&self) -> bool {
        self.failing || self.rejections > 0
    }

    pub(super) fn of_service(&self) -> u32 {
        self.of_service
    }

    /// Returns the number of the service's tasks that no update is replacing.
    pub(super) fn staying(&self) -> u32 {
        self.of_service.saturating_sub(self.leaving)
    }

    /// Returns a volume plugin of the task that the node lacks.
    pub(super) fn missing_plugin<'a>(&self, needs: &'a Needs) -> Option<&'a String> {
        let has = |plugin: &str| {
            self.node
                .description
                .as_ref()
                .is_some_and(|known| known.has_volume_plugin(plugin))
        };
        needs.volume_plugins.iter().find(|plugin| !has(plugin))
    }

    /// Returns whether the node is ready and satisfies the constraints and the platform. The result
    /// does not depend on the load, so it is the same for all tasks of a group.
    pub(super) fn suits(&self, needs: &Needs) -> bool {
        self.ready
            && !self.has_disk_pressure
            && !self.node.is_unwritable()
            && !self.lacks_image
            && self.missing_plugin(needs).is_none()
            && needs
                .constraints
                .as_ref()
                .is_some_and(|all| all.iter().all(|c| c.matches(&self.node)))
            && constraint::platform_fits(&needs.platforms, &self.node)
    }

    /// Returns whether the node has enough free resources. The result changes with every placement.
    pub(super) fn has_room(&self, needs: &Needs) -> bool {
        self.has_room_after(needs, &Needs::default(), 0)
    }

    /// Returns whether the node has enough free resources after tasks have stopped that belong to the same
    /// service and use `freed`.
    fn has_room_after(&self, needs: &Needs, freed: &Needs, tasks: u32) -> bool {
        let of_service = u64::from(self.of_service.saturating_sub(tasks));
        let free = |kind: &str| self.generic(kind) + freed.generic.get(kind).unwrap_or(&0);
        let is_freed = |port| freed.host_ports.contains(&port) && !self.routes_have(port);
        let is_taken = |port: &(Protocol, u16)| self.has_port(*port) && !is_freed(*port);
        (needs.nano_cpus == 0 || self.nano_cpus + freed.nano_cpus >= needs.nano_cpus)
            && (needs.memory_bytes == 0
                || self.memory_bytes + freed.memory_bytes >= needs.memory_bytes)
            && (needs.max_replicas == 0 || of_service < needs.max_replicas)
            && needs
                .generic
                .iter()
                .all(|(kind, amount)| free(kind) >= *amount)
            && !needs.host_ports.iter().any(is_taken)
    }

    pub(super) fn rank(&self) -> Rank {
        Rank {
            failing: self.failing,
            staying: self.staying(),
            rejections: self.rejections,
            overlapping: self.overlapping,
            active: self.active.saturating_sub(self.leaving),
            tie: self.tie,
        }
    }
}

/// Sort key of a node, with the most important field first. The smallest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    failing: bool,
    staying: u32,
    rejections: u8,
    overlapping: u32,
    active: u32,
    tie: u32,
}

impl Rank {
    pub(super) const fn add_task(&mut self) {
        self.staying += 1;
        self.active += 1;
    }
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Candidate>,
    /// Whether any node has disk pressure.
    pub(super) has_disk_pressure: bool,
    index: HashMap<NodeId, usize>,
    /// Nodes whose values for the current group have to be reset before the next group.
    touched: Vec<usize>,
    /// Time at which nodes without the image of the current group may try to get it again.
    pub(super) image_retry: Option<Timestamp>,
}

impl Cluster {
    pub(super) fn observe(store: &Store) -> Self {
        Self::of(store, store.nodes())
    }

    /// Observes only these nodes.
    pub(super) fn of<'a>(store: &Store, nodes: impl Iterator<Item = &'a Arc<Node>>) -> Self {
        let nodes: Vec<Candidate> = nodes.map(|node| candidate(store, node)).collect();
        let index = nodes
            .iter()
            .enumerate()
            .map(|(index, candidate)| (candidate.node.id, index))
            .collect();
        Self {
            has_disk_pressure: nodes.iter().any(|node| node.has_disk_pressure),
            nodes,
            index,
            touched: Vec::new(),
            image_retry: None,
        }
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.index.get(&id).copied()
    }

    /// Sets the values that depend on the group: tasks of the service, failures and tie-breaker.
    pub(super) fn enter_group(
        &mut self,
        store: &Store,
        service: ServiceId,
        spec_version: u64,
        now: Timestamp,
    ) {
        for index in self.touched.drain(..) {
            if let Some(candidate) = self.nodes.get_mut(index) {
                candidate.of_service = 0;
                candidate.leaving = 0;
                candidate.overlapping = 0;
                candidate.failing = false;
                candidate.rejections = 0;
                candidate.lacks_image = false;
            }
        }

        let mut lacking = Vec::new();
        for (node, count) in store.placement_of(service) {
            let Some(index) = self.index.get(&node).copied() else {
                continue;
            };
            let Some(candidate) = self.nodes.get_mut(index) else {
                continue;
            };
            candidate.of_service = count.active;
            let recent = super::recent_failures(&count.failures, spec_version, now);
            let recent = recent.filter_map(|id| store.task(id));
            let is_looping = |task: &Arc<Task>| {
                let crashes = crash_streak(task) as usize;
                crashes > 0 && crashes.is_multiple_of(super::FAILURES)
            };
            candidate.failing =
                recent.clone().count() == super::FAILURES || recent.clone().any(is_looping);
            candidate.rejections = recent
                .map(|task| u8::from(task.status.state == TaskState::Rejected))
                .sum();
            self.touched.push(index);
            let mut failures = count.failures.iter().rev();
            let failure = failures.find(|(at, version, id)| {
                *version == spec_version
                    && now.since(*at) < IMAGE_MEMORY + IMAGE_RETRY
                    && store
                        .task(*id)
                        .is_some_and(|task| task.status.lacks_image())
            });
            lacking.extend(failure.map(|(at, ..)| (*at, index)));
        }

        // All nodes try again at the same time, so that the tasks are spread over them.
        let last = lacking.iter().map(|(at, _)| *at).max();
        let retry = last.map(|at| at.after(IMAGE_RETRY));
        self.image_retry = retry.filter(|retry| *retry > now);
        for (at, index) in &lacking {
            let is_recent = last.is_some_and(|last| last.since(*at) < IMAGE_MEMORY);
            if let Some(candidate) = self.nodes.get_mut(*index) {
                candidate.lacks_image = is_recent && self.image_retry.is_some();
            }
        }

        let salt = service.bits();
        for candidate in &mut self.nodes {
            candidate.tie = mix(candidate.node.id.bits() ^ salt);
        }
    }

    /// Notes that a new task will replace a running one on a node, which then does not count for the
    /// choice of the node. With `overlaps`, both run at the same time.
    pub(super) fn leave(&mut self, node: NodeId, overlaps: bool) {
        let index = self.index.get(&node);
        if let Some(candidate) = index.and_then(|index| self.nodes.get_mut(*index)) {
            candidate.leaving += 1;
            candidate.overlapping += u32::from(overlaps);
        }
    }

    /// Returns whether a task that is only prepared fits on a node, where it will replace the task `old`.
    pub(super) fn accepts_instead_of(&self, index: usize, needs: &Needs, old: &Task) -> bool {
        self.nodes.get(index).is_some_and(|candidate| {
            candidate.suits(needs) && candidate.has_room_after(needs, &Needs::of(old), 1)
        })
    }

    pub(super) fn accepts(&self, index: usize, needs: &Needs) -> bool {
        self.nodes
            .get(index)
            .is_some_and(|candidate| candidate.suits(needs) && candidate.has_room(needs))
    }

    /// Runs `check` as if a responsive node were active. A slot that returns to its volumes is no new work for a
    /// node that is paused or has disk pressure.
    pub(super) fn returning_to<T>(
        &mut self,
        index: usize,
        check: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let was_ready = std::mem::replace(&mut self.nodes[index].ready, true);
        let had_pressure = std::mem::take(&mut self.nodes[index].has_disk_pressure);
        let result = check(self);
        self.nodes[index].has_disk_pressure = had_pressure;
        self.nodes[index].ready = was_ready;
        result
    }

    /// Reserves the resources of one task on a node.
    pub(super) fn take(&mut self, index: usize, needs: &Needs) -> NodeId {
        let Some(candidate) = self.nodes.get_mut(index) else {
            return NodeId::default();
        };
        candidate.nano_cpus -= needs.nano_cpus;
        candidate.memory_bytes -= needs.memory_bytes;
        for (kind, amount) in &needs.generic {
            *candidate.taken_generic.entry(kind.clone()).or_default() += amount;
        }

        candidate.taken_ports.extend_from_slice(&needs.host_ports);
        candidate.active += 1;
        let id = candidate.node.id;
        self.count_for_service(index);
        id
    }

    /// Counts a further task of the group's service on a node.
    pub(super) fn count_for_service(&mut self, index: usize) {
        if self.nodes[index].of_service == 0 {
            self.touched.push(index);
        }
        self.nodes[index].of_service += 1;
    }
}

fn candidate(store: &Store, node: &Arc<Node>) -> Candidate {
    let usage = store.node_usage(node.id).cloned();
    let ready = node.status.is_responsive() && node.spec.availability == Availability::Active;
    let mut nano_cpus = 0;
    let mut memory_bytes = 0;
    if let Some(description) = &node.description {
        nano_cpus = description.resources.nano_cpus;
        memory_bytes = description.resources.memory_bytes;
    }
    if let Some(usage) = &usage {
        nano_cpus -= usage.nano_cpus;
        memory_bytes -= usage.memory_bytes;
    }

    Candidate {
        node: Arc::clone(node),
        ready: ready && node.description.is_some(),
        has_disk_pressure: node.has_disk_pressure(),
        nano_cpus,
        memory_bytes,
        taken_generic: BTreeMap::new(),
        taken_ports: Vec::new(),
        serves_routes: store.has_routes() && serves(store, node),
        active: usage.as_ref().map_or(0, |usage| usage.active),
        usage,
        of_service: 0,
        leaving: 0,
        overlapping: 0,
        failing: false,
        rejections: 0,
        lacks_image: false,
        tie: 0,
    }
}

/// Cuts the digest in the name of an image after 12 digits. A node may have the tag, and still lack the digest.
fn with_short_digest(image: &str) -> &str {
    const START: &str = "@sha256:";
    let end = image.find(START).map(|start| start + START.len() + 12);
    end.and_then(|end| image.get(..end)).unwrap_or(image)
}

/// Spreads the bits of an id over 32 bits (finaliser of splitmix64).
fn mix(bits: u128) -> u32 {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the hash combines both halves"
    )]
    let mut hash = (bits as u64) ^ ((bits >> 64) as u64);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (hash >> 32) as u32
}
