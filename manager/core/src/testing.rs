//! A small cluster for tests: a store, the planner of a leader, and simulated agents.

pub(crate) mod load;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::{AttachmentSpec, ControlRequest, ControlResponse, Report};
use shoal_proto::error::Failure;
use shoal_proto::id::{
    AttachmentId, ClusterId, IdSource, NetworkId, NodeId, SequentialIds, ServiceId, TaskId,
};
use shoal_proto::level::LEVEL;
use shoal_proto::object::ailment::Ailments;
use shoal_proto::object::problem::Problem;
use shoal_proto::object::{
    Attachment, Cluster, ContainerStatus, ManagerMember, Node, NodeDescription, NodeState,
    NodeStatus, Service, Task, TaskState, TaskStatus,
};
use shoal_proto::spec::{
    AddressPools, Availability, ContainerSpec, NetworkAttachmentSpec, NetworkSpec, NodeRole,
    NodeSpec, Platform, PortConfig, ResourceAmount, ServiceMode, ServiceSpec, TaskSpec,
    VolumeShare,
};
use shoal_proto::time::Timestamp;

pub(crate) use self::volumes::{Disks, Link};
use crate::control::{Context, initial_networks, plan_request};
use crate::network::certificates::{Period, Statuses, statuses};
use crate::reconcile::{Dirty, Planner, plan_all};
use crate::report::diagnosis::Diagnosis;
use crate::report::health::ServiceHealth;
use crate::report::problems::{self, Outside};
use crate::store::change::Change;
use crate::store::newer::restrict;
use crate::store::{Restore, Store};

/// The behaviour of a simulated container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Runs,
    /// The task is rejected because its container cannot be created.
    Rejected,
    /// The task is rejected because its image is missing.
    NoImage,
    /// The container fails right after its start.
    Fails,
    /// The container exits with code 0 right after its start.
    Completes,
    /// The container ends in this state before it is healthy, so the task never counts as running.
    EndsUnseen(TaskState),
    /// The task stays in the state `PREPARING`.
    Hangs,
}

impl Fate {
    /// The ways in which a task ends although it should run.
    pub(crate) const BROKEN: [Self; 6] = [
        Self::Rejected,
        Self::NoImage,
        Self::Fails,
        Self::Completes,
        Self::EndsUnseen(TaskState::Failed),
        Self::EndsUnseen(TaskState::Complete),
    ];
}

pub(crate) struct World {
    pub(crate) store: Store,
    pub(crate) planner: Planner,
    pub(crate) ids: SequentialIds,
    pub(crate) now: Timestamp,
    /// Behaviour of containers by image; containers of other images run.
    pub(crate) fates: BTreeMap<String, Fate>,
    /// Whether the agents ignore requests to stop containers.
    pub(crate) stubborn: bool,
    /// `None` if the agents ignore volumes.
    pub(crate) disks: Option<Disks>,
}

impl World {
    /// Creates a cluster of ready worker nodes with the hostnames `n1`, `n2`, and so on. Each has 4
    /// cores and 8 GiB of memory.
    pub(crate) fn new(nodes: u128) -> Self {
        Self::with_level(nodes, LEVEL)
    }

    /// Creates a cluster as [`World::new`] does, with another level.
    pub(crate) fn with_level(nodes: u128, level: u32) -> Self {
        let mut ids = SequentialIds::default();
        for _ in 0..1_000 {
            ids.next_bits();
        }

        let mut world = Self {
            store: Store::new(),
            planner: Planner::new(),
            ids,
            now: Timestamp::from_seconds(1_000_000),
            fates: BTreeMap::new(),
            stubborn: false,
            disks: None,
        };
        let cluster = Cluster {
            id: ClusterId::from_bits(1),
            level,
            ..Cluster::default()
        };
        let mut changes = vec![Change::create(cluster)];
        let pools = AddressPools::default();
        changes.extend(initial_networks(&mut world.ids, &pools, &[]));
        world.apply(&changes);
        for number in 1..=nodes {
            world.add_node(number);
        }

        world
    }

    pub(crate) fn apply(&mut self, changes: &[Change]) {
        self.store
            .apply(self.store.version() + 1, self.now, changes)
            .expect("the changes fit");
    }

    pub(crate) fn limit_history(&mut self, tasks: u64) {
        let mut cluster = (**self.store.cluster().expect("a cluster")).clone();
        cluster.spec.task_history_limit = tasks;
        self.apply(&[Change::update(cluster)]);
    }

    pub(crate) fn add_node(&mut self, number: u128) -> NodeId {
        let id = NodeId::from_bits(number);
        let node = Node {
            id,
            spec: NodeSpec::default(),
            description: Some(NodeDescription {
                level: LEVEL,
                hostname: format!("n{number}"),
                platform: Platform {
                    architecture: "x86_64".into(),
                    os: "linux".into(),
                },
                resources: ResourceAmount {
                    nano_cpus: 4_000_000_000,
                    memory_bytes: 8 << 30,
                    ..ResourceAmount::default()
                },
                data_path_addr: format!("192.168.0.{}", number % 250 + 1).parse().ok(),
                ..NodeDescription::default()
            }),
            status: NodeStatus {
                state: NodeState::Ready,
                session_manager: Some(1),
                since: self.now,
                ..NodeStatus::default()
            },
            ..Node::default()
        };
        self.apply(&[Change::create(node)]);
        id
    }

    pub(crate) fn change_node(&mut self, number: u128, change: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(
            self.store
                .node(NodeId::from_bits(number))
                .expect("the node"),
        );
        change(&mut node);
        self.apply(&[Change::put(node)]);
    }

    pub(crate) fn label(&mut self, number: u128, name: &str, value: &str) {
        self.change_node(number, |node| {
            node.spec.labels.insert(name.into(), value.into());
        });
    }

    pub(crate) fn availability(&mut self, number: u128, availability: Availability) {
        self.change_node(number, |node| node.spec.availability = availability);
    }

    pub(crate) fn disk_pressure(&mut self, number: u128, is_full: bool) {
        self.change_node(number, |node| {
            node.description
                .as_mut()
                .expect("described")
                .has_disk_pressure = is_full;
        });
    }

    pub(crate) fn ail(&mut self, number: u128, change: impl FnOnce(&mut Ailments)) {
        self.change_node(number, |node| {
            let description = node.description.as_mut().expect("described");
            change(Arc::make_mut(description.ailments.get_or_insert_default()));
        });
    }

    pub(crate) fn make_manager(&mut self, number: u128) {
        self.change_node(number, |node| {
            node.spec.role = NodeRole::Manager;
            node.certificate_role = NodeRole::Manager;
            let raft_id = u64::try_from(number).expect("small");
            node.manager = Some(ManagerMember {
                raft_id,
                addr: "10.0.0.1:2377".parse().expect("address"),
            });
        });
    }

    pub(crate) fn lose(&mut self, number: u128) {
        self.request(ControlRequest::Report(vec![Report::NodeGone {
            id: NodeId::from_bits(number),
            state: NodeState::Down,
            message: "heartbeat failure".into(),
            session_manager: 1,
        }]))
        .expect("reported");
    }

    /// Reports nodes as silent, as their manager does.
    pub(crate) fn silence(&mut self, numbers: impl IntoIterator<Item = u128>, is_overdue: bool) {
        let reports = numbers.into_iter().map(|number| Report::NodeSilent {
            id: NodeId::from_bits(number),
            is_overdue,
            message: "no heartbeat".into(),
            session_manager: 1,
        });
        self.request(ControlRequest::Report(reports.collect()))
            .expect("reported");
    }

    /// Lets nodes fall silent until they are down.
    pub(crate) fn cut_off(&mut self, numbers: impl IntoIterator<Item = u128> + Clone) {
        self.silence(numbers.clone(), false);
        self.settle();
        self.pass(10);
        self.silence(numbers, true);
    }

    /// Reports the running tasks of a service as their nodes do after a reboot.
    pub(crate) fn interrupt(&mut self, id: ServiceId) {
        self.pass(1);
        let status = TaskStatus {
            is_interrupted: true,
            ..status(TaskState::Failed, self.now)
        };
        let reports = self.running(id).into_iter().map(|task| Report::Task {
            node: task.node_id.expect("assigned"),
            id: task.id,
            status: status.clone(),
        });
        self.request(ControlRequest::Report(reports.collect()))
            .expect("reported");
    }

    pub(crate) fn back(&mut self, number: u128) {
        let id = NodeId::from_bits(number);
        let description = self
            .store
            .node(id)
            .and_then(|node| node.description.clone())
            .expect("described");
        self.request(ControlRequest::Report(vec![Report::NodeReady {
            id,
            description: Arc::new(description),
            addr: None,
            session_manager: 1,
        }]))
        .expect("reported");
    }

    pub(crate) fn request(&mut self, request: ControlRequest) -> Result<ControlResponse, Failure> {
        let managers: Vec<NodeId> = self
            .store
            .nodes()
            .filter(|n| n.status.state == NodeState::Ready)
            .map(|node| node.id)
            .collect();
        let voters: Vec<NodeId> = self
            .store
            .nodes()
            .filter(|node| node.manager.is_some())
            .map(|node| node.id)
            .collect();
        let context = Context {
            now: self.now,
            reachable_managers: &managers,
            voters: &voters,
        };
        let mut planned = plan_request(&self.store, &request, context, &mut self.ids)?;
        restrict(&self.store, &mut planned.changes);
        self.store
            .apply(self.store.version() + 1, self.now, &planned.changes)?;
        planned.reply.resolve(&self.store)
    }

    pub(crate) fn create(&mut self, spec: ServiceSpec) -> ServiceId {
        match self.request(ControlRequest::CreateService(Box::new(spec))) {
            Ok(ControlResponse::Service(service, _)) => service.id,
            other => panic!("no service: {other:?}"),
        }
    }

    pub(crate) fn create_network(&mut self, spec: NetworkSpec) -> NetworkId {
        match self.request(ControlRequest::CreateNetwork(Box::new(spec))) {
            Ok(ControlResponse::Network(network)) => network.id,
            other => panic!("no network: {other:?}"),
        }
    }

    /// Requests an address on a network, as a node does for one of its containers.
    pub(crate) fn attach(
        &mut self,
        node: u128,
        spec: AttachmentSpec,
    ) -> Result<Arc<Attachment>, Failure> {
        let request = ControlRequest::Attach {
            node: NodeId::from_bits(node),
            spec: Box::new(spec),
        };
        match self.request(request)? {
            ControlResponse::Attachment(attachment) => Ok(attachment),
            other => panic!("no attachment: {other:?}"),
        }
    }

    pub(crate) fn detach(&mut self, node: u128, ids: &[AttachmentId]) {
        let request = ControlRequest::Detach {
            node: NodeId::from_bits(node),
            ids: ids.to_vec(),
        };
        self.request(request).expect("detached");
    }

    pub(crate) fn update(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let service = self.service(id);
        let mut spec = service.spec.clone();
        change(&mut spec);
        self.request(ControlRequest::UpdateService {
            id,
            version: service.meta.version,
            spec: Box::new(spec),
            edit: None,
        })
        .expect("updated");
    }

    pub(crate) fn scale(&mut self, id: ServiceId, replicas: u64) {
        self.update(id, |spec| spec.mode = ServiceMode::Replicated { replicas });
    }

    pub(crate) fn remove(&mut self, id: ServiceId) {
        self.request(ControlRequest::RemoveService(id))
            .expect("removed");
    }

    pub(crate) fn service(&self, id: ServiceId) -> Arc<Service> {
        self.store.service(id).expect("the service").clone()
    }

    pub(crate) fn update_state(&self, id: ServiceId) -> &'static str {
        self.store
            .service(id)
            .and_then(|service| {
                service
                    .update_status
                    .as_ref()
                    .map(|status| status.state.into_str())
            })
            .unwrap_or("none")
    }

    /// Runs the planners once, applies their changes and returns the number of changes.
    pub(crate) fn plan(&mut self) -> usize {
        let plan = self.planner.plan(&self.store, self.now, &mut self.ids);
        let mut changes = 0;
        for batch in plan.into_batches() {
            changes += batch.len();
            self.apply(&batch);
        }

        changes
    }

    /// Runs passes until there is nothing left to do. Then checks that a pass over all objects
    /// plans no change.
    pub(crate) fn settle(&mut self) {
        for _ in 0..10 {
            if self.plan() == 0 {
                let rest = plan_all(&self.store, &Dirty::all(), self.now, &mut self.ids);
                assert!(rest.changes.is_empty(), "overlooked: {:#?}", rest.changes);
                return;
            }
        }

        let rest = plan_all(&self.store, &Dirty::all(), self.now, &mut self.ids);
        panic!("the planners do not come to rest: {:#?}", rest.changes);
    }

    /// Lets the agents of all reachable nodes take the next step with each of their tasks.
    pub(crate) fn agents(&mut self) {
        let live: Vec<NodeId> = self
            .store
            .nodes()
            .filter(|n| n.status.state == NodeState::Ready)
            .map(|node| node.id)
            .collect();
        let mut reports = Vec::new();
        for node in live {
            if let Some(disks) = &mut self.disks {
                let report = disks.step(&self.store, node);
                self.request(ControlRequest::ReportVolumes { node, report })
                    .expect("reported");
            }
            for task in self.store.tasks_of_node(node) {
                if let Some(state) = self.outcome(task) {
                    let mut status = status(state, self.now);
                    if self.fate(task) == Fate::NoImage && state == TaskState::Rejected {
                        status.error = "No such image: web:2: not found".to_owned();
                    }
                    if matches!(state, TaskState::Running | TaskState::Complete) {
                        status.found = volumes::found(task);
                    }
                    if state == TaskState::Failed {
                        status.error = "task: non-zero exit (1)".to_owned();
                    }
                    reports.push(Report::Task {
                        node,
                        id: task.id,
                        status,
                    });
                }
            }
        }

        self.request(ControlRequest::Report(reports))
            .expect("reported");
    }

    fn fate(&self, task: &Task) -> Fate {
        let fate = self.fates.get(&task.spec.container.image);
        fate.copied().unwrap_or(Fate::Runs)
    }

    fn outcome(&self, task: &Task) -> Option<TaskState> {
        let state = task.status.state;
        if state < TaskState::Assigned || state.is_terminal() {
            return None;
        }
        if task.desired_state > TaskState::Running {
            return (!self.stubborn).then_some(TaskState::Shutdown);
        }

        let node = task.node_id?;
        let lacks_volume = self
            .disks
            .as_ref()
            .is_some_and(|disks| !disks.allow(&self.store, task, node));
        let next = match (self.fate(task), task.desired_state) {
            (Fate::Rejected | Fate::NoImage, _) => TaskState::Rejected,
            (Fate::Hangs, _) => TaskState::Preparing,
            _ if lacks_volume => TaskState::Preparing,
            (_, TaskState::Ready) => TaskState::Ready,
            (Fate::Runs, _) => TaskState::Running,
            (Fate::EndsUnseen(end), _) => end,
            // Like a real container, a simulated one is running before it exits.
            (Fate::Fails | Fate::Completes, _) if state < TaskState::Running => TaskState::Running,
            (Fate::Fails, _) => TaskState::Failed,
            (Fate::Completes, _) => TaskState::Complete,
        };
        (next > state).then_some(next)
    }

    /// Runs the leader and the agents in turn until nothing changes any more.
    pub(crate) fn run(&mut self) {
        for _ in 0..200 {
            let version = self.store.version();
            self.settle();
            self.agents();
            let quiet = self
                .store
                .changes_since(version)
                .is_some_and(|events| events.is_empty());
            if quiet {
                return;
            }
        }

        panic!("the cluster does not come to rest");
    }

    /// Runs the leader, the agents, and the leader again.
    pub(crate) fn turn(&mut self) {
        self.settle();
        self.agents();
        self.settle();
    }

    pub(crate) fn pass(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
    }

    /// Reports a state of a task, as its agent does.
    pub(crate) fn report(&mut self, id: TaskId, state: TaskState) {
        let error = status(state, self.now).error;
        self.report_error(id, state, &error);
    }

    /// Like [`Self::report`], with the error that the node gives.
    pub(crate) fn report_error(&mut self, id: TaskId, state: TaskState, error: &str) {
        let node = self
            .store
            .task(id)
            .and_then(|task| task.node_id)
            .expect("assigned");
        let mut status = status(state, self.now);
        error.clone_into(&mut status.error);
        let report = Report::Task { node, id, status };
        self.request(ControlRequest::Report(vec![report]))
            .expect("reported");
    }

    /// Reports the present status of a task again, with a change.
    pub(crate) fn report_change(&mut self, task: &Task, change: impl FnOnce(&mut TaskStatus)) {
        let mut status = task.status.clone();
        status.timestamp = self.now;
        change(&mut status);
        let report = Report::Task {
            node: task.node_id.expect("assigned"),
            id: task.id,
            status,
        };
        self.request(ControlRequest::Report(vec![report]))
            .expect("reported");
    }

    /// Returns the states of the hosts with HTTPS. Own certificates never end.
    pub(crate) fn certificates(&self) -> Statuses {
        let period = Period {
            not_before: Timestamp::ZERO,
            not_after: Timestamp::MAX,
        };
        statuses(&self.store, self.now, |_| Ok(period))
    }

    pub(crate) fn health(&self, id: ServiceId) -> ServiceHealth<'_> {
        ServiceHealth::of(
            &self.store,
            &self.service(id),
            &self.certificates(),
            self.now,
        )
    }

    pub(crate) fn diagnosis(&self, id: ServiceId) -> Diagnosis {
        Diagnosis::of(
            &self.store,
            &self.service(id),
            &self.certificates(),
            self.now,
        )
    }

    /// Returns the problems, if all managers work.
    pub(crate) fn find_problems(&self) -> Vec<Problem> {
        let outside = Outside {
            voters: Some(Vec::new()),
            ..Outside::default()
        };
        problems::find(&self.store, &outside, self.now)
    }

    /// Returns the keys of the problems.
    pub(crate) fn problems(&self) -> Vec<String> {
        let found = self.find_problems();
        found.iter().map(|one| one.key().to_string()).collect()
    }

    /// Tasks of a service that should run.
    pub(crate) fn runnable(&self, id: ServiceId) -> Vec<Arc<Task>> {
        self.store
            .tasks_of_service(id)
            .filter(|task| task.desired_state <= TaskState::Running)
            .cloned()
            .collect()
    }

    /// Tasks of a service that are running.
    pub(crate) fn running(&self, id: ServiceId) -> Vec<Arc<Task>> {
        self.runnable(id)
            .into_iter()
            .filter(|task| task.status.state == TaskState::Running)
            .collect()
    }

    /// Number of runnable tasks of a service on each node.
    pub(crate) fn on_nodes(&self, id: ServiceId) -> BTreeMap<u128, usize> {
        let mut counts = BTreeMap::new();
        for task in self.runnable(id) {
            if let Some(node) = task.node_id {
                *counts.entry(node.bits()).or_insert(0) += 1;
            }
        }

        counts
    }

    /// Lists the tasks of a service, one per line, such as `1 n2 running/running v1`: slot, node,
    /// desired and actual state, and spec version. Within a slot, the oldest task comes first.
    pub(crate) fn show(&self, id: ServiceId) -> String {
        let mut tasks: Vec<&Arc<Task>> = self.store.tasks_of_service(id).collect();
        tasks.sort_by_key(|task| (task.slot, task.slot().node(), task.meta.created_at, task.id));
        let line = |task: &&Arc<Task>| {
            let node = task
                .node_id
                .map_or("-".to_owned(), |node| format!("n{}", node.bits()));
            format!(
                "{} {node} {}/{} v{}",
                task.slot, task.desired_state, task.status.state, task.spec_version
            )
        };
        tasks.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Writes the store to a snapshot, reads it back, and starts with a new planner, as a new
    /// leader does.
    pub(crate) fn fail_over(&mut self) {
        let mut restore = Restore::new();
        for chunk in self.store.snapshot() {
            restore.push(&chunk).expect("a chunk");
        }

        self.store = restore.finish().expect("a store");
        self.planner = Planner::new();
    }
}

pub(crate) fn status(state: TaskState, now: Timestamp) -> TaskStatus {
    let exit_code = match state {
        TaskState::Complete => Some(0),
        TaskState::Failed => Some(1),
        _ => None,
    };
    let container = ContainerStatus {
        container_id: "c".repeat(64),
        pid: 1,
        check_time: None,
        exit_code,
    };
    TaskStatus {
        state,
        timestamp: now,
        message: state.to_string(),
        container: Some(container),
        ..TaskStatus::default()
    }
}

pub(crate) fn replicated(name: &str, replicas: u64) -> ServiceSpec {
    ServiceSpec {
        name: name.into(),
        task: Arc::new(TaskSpec {
            container: ContainerSpec {
                image: "web:1".into(),
                ..ContainerSpec::default()
            },
            ..TaskSpec::default()
        }),
        mode: ServiceMode::Replicated { replicas },
        ..ServiceSpec::default()
    }
}

pub(crate) fn global(name: &str) -> ServiceSpec {
    ServiceSpec {
        mode: ServiceMode::Global,
        ..replicated(name, 0)
    }
}

pub(crate) fn with_task(mut spec: ServiceSpec, change: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    change(Arc::make_mut(&mut spec.task));
    spec
}

/// Lets several replicas write a volume on each node.
pub(crate) fn per_node(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        volume_share: Some(VolumeShare::PerNode),
        ..spec
    }
}

pub(crate) fn image(spec: &mut ServiceSpec, image: &str) {
    Arc::make_mut(&mut spec.task).container.image = image.into();
}

pub(crate) fn port(published: u16, target: u16) -> PortConfig {
    PortConfig {
        target,
        published,
        ..PortConfig::default()
    }
}

pub(crate) fn overlay(name: &str) -> NetworkSpec {
    NetworkSpec {
        name: name.into(),
        driver: "overlay".into(),
        ..NetworkSpec::default()
    }
}

pub(crate) fn attachable(name: &str) -> NetworkSpec {
    NetworkSpec {
        attachable: true,
        ..overlay(name)
    }
}

pub(crate) fn joining(network: &str, container: &str) -> AttachmentSpec {
    AttachmentSpec {
        network: network.into(),
        container_id: container.into(),
        name: format!("{container}-name"),
        ..AttachmentSpec::default()
    }
}

pub(crate) fn on(network: NetworkId) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target: network,
        ..NetworkAttachmentSpec::default()
    }
}
