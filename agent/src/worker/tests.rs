//! Tests of the worker and its actors with a simulated engine and paused time.

mod alone;
mod data;
mod requests;

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::clock::ManualClock;
use shoal_kit::entropy::Entropy;
use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;
use shoal_proto::object::{
    ContainerStatus, NetworkAttachment, NodeDescription, TaskState, TaskStatus,
};
use shoal_proto::spec::PortConfig;
use shoal_proto::volume::Found;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::assignments::{Dependencies, NetworkView};
use crate::executor::{Controller, End, Exit, LogItems, LogOptions, Observed};
use crate::reporter::Reporter;

/// The simulated engine with its containers by task.
#[derive(Debug, Default)]
struct Pretended {
    containers: Mutex<HashMap<TaskId, Observed>>,
    /// Exit codes of containers that exit on their own.
    exits: Mutex<HashMap<TaskId, i32>>,
    /// Ends all containers that are running.
    crashes: watch::Sender<Option<End>>,
    restarts: Mutex<u32>,
    resets: Mutex<u32>,
    shares_data: Mutex<bool>,
    is_halted: Mutex<bool>,
    /// Number of removals that fail before one succeeds.
    removal_failures: Mutex<u32>,
    /// Time that the preparation of a container takes.
    preparation: Mutex<Duration>,
    /// Whether applying the networks never completes.
    networks_blocked: watch::Sender<bool>,
    /// Time from which containers listen; `None` if the engine cannot tell.
    listens_at: Mutex<Option<Instant>>,
    has_health_check: Mutex<bool>,
    volume: Mutex<data::Volume>,
}

impl Pretended {
    fn remove(&self, task: TaskId) -> Result<(), Failure> {
        let mut failures = self.removal_failures.lock();
        if *failures > 0 {
            *failures -= 1;
            return Err(Failure::unavailable("busy"));
        }
        self.containers.lock().remove(&task);
        Ok(())
    }

    fn holds(&self, task: TaskId) -> Option<Observed> {
        self.containers.lock().get(&task).cloned()
    }

    fn set(&self, task: TaskId, observed: Observed) {
        self.containers.lock().insert(task, observed);
    }
}

struct PretendedController {
    engine: Arc<Pretended>,
    task: TaskId,
}

impl PretendedController {
    fn status(&self, exit_code: Option<i32>) -> ContainerStatus {
        ContainerStatus {
            container_id: self.task.to_string(),
            pid: 1,
            check_time: None,
            exit_code,
        }
    }
}

impl Controller for PretendedController {
    async fn observe(&mut self) -> Result<Observed, Failure> {
        Ok(self.engine.holds(self.task).unwrap_or(Observed::Absent))
    }
    async fn prepare(&mut self) -> Result<ContainerStatus, Failure> {
        let preparation = *self.engine.preparation.lock();
        tokio::time::sleep(preparation).await;
        self.engine
            .set(self.task, Observed::Created(self.status(None)));
        Ok(self.status(None))
    }
    async fn start(&mut self) -> Result<ContainerStatus, Failure> {
        self.engine
            .set(self.task, Observed::Running(self.status(None)));
        Ok(self.status(None))
    }
    async fn restart(&mut self) -> Result<ContainerStatus, Failure> {
        *self.engine.restarts.lock() += 1;
        self.start().await
    }
    async fn reset(&mut self) {
        *self.engine.resets.lock() += 1;
    }
    fn is_halted(&mut self) -> bool {
        *self.engine.is_halted.lock()
    }
    async fn shares_data(&mut self) -> bool {
        *self.engine.shares_data.lock()
    }
    fn has_health_check(&mut self) -> bool {
        *self.engine.has_health_check.lock()
    }
    async fn listens(&mut self) -> Option<bool> {
        self.engine.listens_at.lock().map(|at| at <= Instant::now())
    }
    async fn wait(&mut self) -> Result<End, Failure> {
        let mut crashes = self.engine.crashes.subscribe();
        let code = self.engine.exits.lock().get(&self.task).copied();
        match code {
            Some(code) => Ok(End::Exited(Exit {
                container: self.status(Some(code)),
                ..Exit::default()
            })),
            None => {
                crashes.changed().await.expect("the engine");
                Ok(crashes.borrow().clone().expect("an end"))
            }
        }
    }
    async fn shutdown(&mut self) -> Result<ContainerStatus, Failure> {
        match self.engine.holds(self.task) {
            None => Ok(ContainerStatus::default()),
            Some(_) => {
                let exit = Exit {
                    container: self.status(Some(143)),
                    ..Exit::default()
                };
                self.engine.set(self.task, Observed::Exited(exit));
                Ok(self.status(Some(143)))
            }
        }
    }
    async fn keep_stopped(&mut self) {
        loop {
            if matches!(self.engine.holds(self.task), Some(Observed::Running(_))) {
                let _ = self.shutdown().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    async fn remove(&mut self) -> Result<(), Failure> {
        self.engine.remove(self.task)
    }
    fn volume_names(&self) -> Vec<String> {
        vec!["data".to_owned()]
    }
    fn found(&self) -> Box<[Found]> {
        self.engine.volume.lock().found()
    }
    fn may_find_data(&self) -> bool {
        self.engine.volume.lock().may_be_found()
    }
    async fn find_data(&mut self) -> bool {
        self.engine.volume.lock().look()
    }
    fn ports(&self) -> Vec<PortConfig> {
        Vec::new()
    }
}

struct Engine(Arc<Pretended>);

impl Executor for Engine {
    type Controller = PretendedController;

    async fn describe(&self) -> Result<NodeDescription, Failure> {
        Ok(NodeDescription::default())
    }
    async fn apply_networks(&self, _view: Arc<NetworkView>) -> Result<(), Failure> {
        let mut blocked = self.0.networks_blocked.subscribe();
        let _ = blocked.wait_for(|blocked| !*blocked).await;
        Ok(())
    }
    fn controller(&self, task: Arc<Task>, _dependencies: Dependencies) -> PretendedController {
        PretendedController {
            engine: Arc::clone(&self.0),
            task: task.id,
        }
    }
    async fn known_tasks(&self) -> Result<Vec<TaskId>, Failure> {
        Ok(self.0.containers.lock().keys().copied().collect())
    }
    async fn remove_leftover(&self, task: TaskId) -> Result<(), Failure> {
        self.0.remove(task)
    }
    async fn logs(&self, _task: TaskId, _options: LogOptions) -> Result<LogItems, Failure> {
        Ok(Box::pin(futures::stream::empty()))
    }
}

struct Bench {
    engine: Arc<Pretended>,
    reporter: Arc<Reporter>,
    worker: Worker<Engine>,
    session: watch::Sender<SessionInfo>,
    sequence: u64,
}

impl Bench {
    fn new() -> Self {
        let engine = Arc::new(Pretended::default());
        let local = Local::new(None, &ManualClock::default());
        let reporter = Arc::clone(&local.reporter);
        let session = watch::Sender::default();
        let worker = Worker::new(
            Arc::new(Engine(Arc::clone(&engine))),
            local,
            Arc::new(ManualClock::default()),
            Entropy::from_seed(1),
            session.subscribe(),
            watch::Sender::default(),
            CancellationToken::new(),
        );
        Self {
            engine,
            reporter,
            worker,
            session,
            sequence: 0,
        }
    }

    fn send(&mut self, complete: bool, put: Vec<AssignmentItem>, remove: Vec<AssignmentKey>) {
        self.sequence = if complete { 1 } else { self.sequence + 1 };
        let message = AssignmentSet {
            complete,
            sequence: self.sequence,
            version: 0,
            put,
            remove,
        };
        self.worker.apply(message).expect("in sequence");
    }

    /// Waits until the task reports this state.
    async fn reported(&self, task: TaskId, state: TaskState) {
        let seen = async {
            loop {
                while let Some((number, updates)) = self.reporter.next_batch(100) {
                    self.reporter.accepted(number);
                    if updates
                        .iter()
                        .any(|(id, status)| *id == task && status.state == state)
                    {
                        return;
                    }
                }

                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), seen)
            .await
            .expect("the state was never reported");
    }
}

const ONE: TaskId = TaskId::from_bits(1);

fn task(state: TaskState, desired: TaskState) -> AssignmentItem {
    let status = TaskStatus {
        state,
        ..TaskStatus::default()
    };
    AssignmentItem::Task(Arc::new(Task {
        id: ONE,
        desired_state: desired,
        status,
        ..Task::default()
    }))
}

#[tokio::test(start_paused = true)]
async fn an_assigned_task_runs_and_a_forgotten_one_is_removed() {
    let mut bench = Bench::new();
    bench.send(
        true,
        vec![task(TaskState::Assigned, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Running).await;
    assert!(matches!(
        bench.engine.holds(ONE),
        Some(Observed::Running(_))
    ));
    *bench.engine.removal_failures.lock() = 3;
    bench.send(false, vec![], vec![AssignmentKey::Task(ONE)]);
    let gone = async {
        while bench.engine.holds(ONE).is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone)
        .await
        .expect("the container was never removed");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_keeps_the_container_until_the_task_is_forgotten() {
    let mut bench = Bench::new();
    bench.send(
        true,
        vec![task(TaskState::Assigned, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Running).await;
    bench.send(
        false,
        vec![task(TaskState::Running, TaskState::Shutdown)],
        vec![],
    );
    bench.reported(ONE, TaskState::Shutdown).await;
    assert!(matches!(bench.engine.holds(ONE), Some(Observed::Exited(_))));
}

#[tokio::test(start_paused = true)]
async fn the_container_of_a_finished_task_is_stopped_whoever_started_it() {
    // The agent has stopped one task itself, and learns of another one after its own restart.
    for is_restarted in [false, true] {
        let mut bench = Bench::new();
        if !is_restarted {
            let assigned = task(TaskState::Assigned, TaskState::Running);
            bench.send(true, vec![assigned], vec![]);
            bench.reported(ONE, TaskState::Running).await;
            let stopped = task(TaskState::Running, TaskState::Shutdown);
            bench.send(false, vec![stopped], vec![]);
            bench.reported(ONE, TaskState::Shutdown).await;
        } else {
            let finished = task(TaskState::Failed, TaskState::Shutdown);
            bench.send(true, vec![finished], vec![]);
        }

        let started = Observed::Running(ContainerStatus::default());
        bench.engine.set(ONE, started);
        let stopped = async {
            while !matches!(bench.engine.holds(ONE), Some(Observed::Exited(_))) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), stopped)
            .await
            .expect("the container was never stopped");
    }
}

#[tokio::test(start_paused = true)]
async fn an_exit_is_reported_with_its_status() {
    let mut bench = Bench::new();
    bench.engine.exits.lock().insert(ONE, 3);
    bench.send(
        true,
        vec![task(TaskState::Assigned, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Failed).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_what_runs_is_adopted_and_what_is_unknown_goes() {
    let mut bench = Bench::new();
    let stale = TaskId::from_bits(9);
    let running = ContainerStatus {
        container_id: "c".to_owned(),
        pid: 5,
        check_time: None,
        exit_code: None,
    };
    bench.engine.set(ONE, Observed::Running(running.clone()));
    bench.engine.set(stale, Observed::Running(running));
    *bench.engine.removal_failures.lock() = 2;
    bench.send(
        true,
        vec![task(TaskState::Starting, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Running).await;
    let gone = async {
        while bench.engine.holds(stale).is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone)
        .await
        .expect("the leftover was never removed");
    assert!(matches!(
        bench.engine.holds(ONE),
        Some(Observed::Running(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn unknown_tasks_stay_while_the_managers_differ() {
    let mut bench = Bench::new();
    let earlier = TaskId::from_bits(77);
    bench
        .engine
        .set(earlier, Observed::Running(ContainerStatus::default()));
    bench.worker.keep_missing(true);
    bench.send(
        true,
        vec![task(TaskState::Assigned, TaskState::Running)],
        vec![],
    );

    for differ in [true, false] {
        bench.worker.keep_missing(differ);
        bench.send(true, vec![], vec![]);
        tokio::time::sleep(Duration::from_secs(5)).await;
        for id in [ONE, earlier] {
            assert_eq!(
                matches!(bench.engine.holds(id), Some(Observed::Running(_))),
                differ
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_is_behind_is_told_again() {
    let mut bench = Bench::new();
    bench.send(
        true,
        vec![task(TaskState::Assigned, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Running).await;

    // A new leader restored an older state and sends the complete set with the old status.
    bench.send(
        true,
        vec![task(TaskState::Preparing, TaskState::Running)],
        vec![],
    );
    bench.reported(ONE, TaskState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_learns_of_a_task_that_ended_before_the_agent_started() {
    for state in [TaskState::Shutdown, TaskState::Orphaned] {
        let mut bench = Bench::new();
        bench.send(true, vec![task(state, TaskState::Shutdown)], vec![]);
        tokio::time::sleep(Duration::from_secs(1)).await;

        let restored = task(TaskState::Running, TaskState::Running);
        bench.send(true, vec![restored], vec![]);
        bench.reported(ONE, TaskState::Shutdown).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_tasks_on_a_network_wait_for_it() {
    let mut bench = Bench::new();
    bench.engine.networks_blocked.send_replace(true);
    let network = NetworkId::from_bits(5);
    let two = TaskId::from_bits(2);
    let attached = Task {
        id: two,
        desired_state: TaskState::Running,
        status: TaskStatus {
            state: TaskState::Assigned,
            ..TaskStatus::default()
        },
        networks: vec![NetworkAttachment {
            network,
            addr: None,
            aliases: Vec::new(),
        }],
        ..Task::default()
    };
    let put = vec![
        task(TaskState::Assigned, TaskState::Running),
        AssignmentItem::Task(Arc::new(attached.clone())),
    ];
    bench.send(true, put, vec![]);
    bench.reported(ONE, TaskState::Running).await;
    assert_eq!(bench.engine.holds(two), None);

    // A task that still waits for its networks can be stopped.
    let stopped = Task {
        desired_state: TaskState::Shutdown,
        ..attached.clone()
    };
    bench.send(false, vec![AssignmentItem::Task(Arc::new(stopped))], vec![]);
    bench.reported(two, TaskState::Shutdown).await;
    let three = TaskId::from_bits(3);
    bench.send(
        false,
        vec![AssignmentItem::Task(Arc::new(Task {
            id: three,
            ..attached
        }))],
        vec![],
    );
    bench.engine.networks_blocked.send_replace(false);
    bench.reported(three, TaskState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopped_agent_creates_no_container_later() {
    let mut bench = Bench::new();
    *bench.engine.preparation.lock() = Duration::from_secs(30);
    let assigned = task(TaskState::Assigned, TaskState::Running);
    bench.send(true, vec![assigned], vec![]);
    bench.reported(ONE, TaskState::Preparing).await;

    bench.worker.drain().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(bench.engine.holds(ONE), None);
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_its_volume_and_says_why() {
    use shoal_proto::volume::CopyState;

    use crate::volumes::keeper;
    use crate::volumes::tests::{Disk, copy, hold, record, settle};

    for is_put_back in [true, false] {
        let mut bench = Bench::new();
        let disk = Disk::with(vec![]);
        let state = bench.worker.shared.volumes.clone();
        bench.worker.spawn(keeper::run(disk.clone(), state));
        let volume = AssignmentItem::Volume(record(1, hold(1)));
        let task = task(TaskState::Assigned, TaskState::Running);
        bench.send(true, vec![task, volume], vec![]);
        let latest = async |bench: &Bench| {
            settle().await;
            bench.reporter.next_batch(1).unwrap().1.remove(0).1
        };
        assert!(latest(&bench).await.error.contains("data: it is missing"));
        assert_eq!(bench.engine.holds(ONE), None);

        if is_put_back {
            disk.add(copy(1, CopyState::Open));
            let status = latest(&bench).await;
            assert_eq!((status.state, &*status.error), (TaskState::Running, ""));
        } else {
            *bench.engine.removal_failures.lock() = u32::MAX;
            bench.worker.forget_all();
            settle().await;
            assert_eq!(bench.engine.holds(ONE), None);
            assert!(disk.needed.lock().contains("data"));
        }
    }
}
