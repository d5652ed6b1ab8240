//! Simulated containers, which the real agent runs through its `Executor` trait.
//!
//! The name of an image decides how its containers behave, see [`Fate`]. Containers outlive the daemon of
//! their host, and exit when the host loses its power.

pub(crate) mod images;
pub(crate) mod mounts;
pub(crate) mod volume_disk;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedMutRandom;
use shoal_agent::assignments::{Dependencies, NetworkView};
use shoal_agent::executor::{Controller, End, Executor, Exit, LogItems, LogOptions, Observed};
use shoal_agent::volumes::VolumeDisk;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::network::encryption::{PassedTrial, TunnelSpec};
use shoal_proto::object::host_network::HostNetwork;
use shoal_proto::object::{ContainerStatus, NodeDescription, Task};
use shoal_proto::spec::{Mount, Platform, PortConfig, ResourceAmount};
use shoal_proto::volume::Found;
use tokio::sync::watch;

use crate::checks::revived;
use crate::clock;
use crate::volumes::{self, Ledger, Volumes};
use images::PrivateImages;
use mounts::{Moment, Mounts};
use volume_disk::SimulatedVolumes;

/// Exit code of a container whose host has lost its power.
const KILLED: i32 = 137;
/// Exit code of a container that ended after the stop signal.
const STOPPED: i32 = 143;
/// A program that began to listen minutes after its start would cause a write in a cluster that has to rest.
const LATEST_LISTENING: Duration = Duration::from_secs(20);

/// The behaviour of the containers of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Runs,
    /// The container fails soon after its start.
    Fails,
    /// The container soon exits with code 0.
    Completes,
    /// The container cannot be created.
    Rejected,
    /// Nobody has the image.
    Missing,
    /// The container takes seconds to start and to stop.
    Slow,
}

impl Fate {
    /// Returns the behaviour that the name of an image selects, for example `crash:3`. Containers of other
    /// images run.
    pub(crate) fn of(image: &str) -> Self {
        match image.split(':').next() {
            Some("crash") => Self::Fails,
            Some("job") => Self::Completes,
            Some("broken") => Self::Rejected,
            Some("missing") => Self::Missing,
            Some("slow") => Self::Slow,
            _ => Self::Runs,
        }
    }
}

#[derive(Debug, Clone)]
struct Container {
    task: Arc<Task>,
    /// Number of its starts.
    runs: u32,
    /// Whether the files of its secrets exist. They end with the power, and with the task.
    has_secrets: bool,
    /// Whether it has ended together with its host.
    is_interrupted: bool,
    /// Time from which the program listens at the latest.
    listens_by: Duration,
    /// Time and code of the exit. The time may lie in the future.
    exit: Option<(Duration, i32)>,
    mounts: Mounts,
}

impl Container {
    fn status(&self, exit_code: Option<i32>) -> ContainerStatus {
        ContainerStatus {
            container_id: self.task.id.to_string(),
            pid: u32::from(exit_code.is_none()),
            check_time: None,
            exit_code,
        }
    }

    fn exit_code(&self) -> Option<i32> {
        self.exit
            .filter(|(at, _)| *at <= clock::elapsed())
            .map(|(_, code)| code)
    }

    fn is_running(&self) -> bool {
        self.runs > 0 && self.exit_code().is_none()
    }

    fn observed(&self) -> Observed {
        match self.exit_code() {
            Some(code) => Observed::Exited(Exit {
                container: self.status(Some(code)),
                reason: match self.is_interrupted {
                    true => "stopped together with its node".to_owned(),
                    false => String::new(),
                },
                cause: None,
                is_interrupted: self.is_interrupted,
                is_shortage: false,
            }),
            None if self.runs > 0 => Observed::Running(self.status(None)),
            None => Observed::Created(self.status(None)),
        }
    }

    /// Lets the program use its volumes and binds, if it runs.
    fn write(&self, volumes: &Volumes, moment: Moment) {
        if self.is_running() {
            volumes.write(&self.task);
            self.mounts.access(&self.task, volumes, moment);
        }
    }

    /// Ends the container now, unless it has ended already.
    fn end(&mut self, code: i32) {
        if self.is_running() {
            self.exit = Some((clock::elapsed(), code));
        }
    }

    fn interrupt(&mut self, code: i32) {
        self.is_interrupted |= self.is_running();
        self.end(code);
    }
}

/// The containers of one host. Clones are the same host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Containers(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    containers: Mutex<BTreeMap<TaskId, Container>>,
    /// Notified when a container ends for another reason than its fate.
    ended: watch::Sender<()>,
    /// The tasks whose end the managers may have heard of.
    finished: Mutex<BTreeSet<TaskId>>,
    /// Whether the host shuts down, so that no container starts.
    is_ending: AtomicBool,
    /// The state of the networks that the agent applied last.
    networks: Mutex<Arc<NetworkView>>,
    volumes: Volumes,
}

impl Containers {
    pub(crate) fn new(ledger: Arc<Ledger>) -> Self {
        let mut shared = Shared::default();
        shared.volumes.ledger = ledger;
        Self(Arc::new(shared))
    }

    pub(crate) fn volumes(&self) -> &Volumes {
        &self.0.volumes
    }

    /// Lets each running container write to its volumes. Containers also write when they start and stop.
    pub(crate) fn write(&self) {
        for container in self.all().values() {
            container.write(self.volumes(), Moment::Running);
        }
    }

    /// Returns a task whose running container mounts a volume.
    fn user_of(&self, name: &str) -> Option<Arc<Task>> {
        let has_volume = |one: &&Container| {
            one.mounts.has_unnamed(name) || volumes::names(&one.task).any(|own| own == name)
        };
        let containers = self.all();
        let mut running = containers.values().filter(|one| one.is_running());
        running.find(has_volume).map(|one| Arc::clone(&one.task))
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<TaskId, Container>> {
        self.0.containers.lock()
    }

    /// Returns the tasks whose containers are running.
    pub(crate) fn running(&self) -> Vec<Arc<Task>> {
        let containers = self.all();
        let running = containers.values().filter(|one| one.is_running());
        running.map(|one| Arc::clone(&one.task)).collect()
    }

    /// Returns how often each running container has started.
    pub(crate) fn runs(&self) -> BTreeMap<TaskId, u32> {
        let containers = self.all();
        let running = containers.values().filter(|one| one.is_running());
        running.map(|one| (one.task.id, one.runs)).collect()
    }

    /// Returns whether a task's container has ended together with its host, and has not started since.
    pub(crate) fn is_interrupted(&self, task: TaskId) -> bool {
        self.all().get(&task).is_some_and(|one| one.is_interrupted)
    }

    /// Returns the tasks of all containers.
    pub(crate) fn tasks(&self) -> Vec<TaskId> {
        self.all().keys().copied().collect()
    }

    /// Records that the managers may have heard of a task's end.
    pub(crate) fn finish(&self, task: TaskId) {
        self.0.finished.lock().insert(task);
    }

    pub(crate) fn is_finished(&self, task: TaskId) -> bool {
        self.0.finished.lock().contains(&task)
    }

    fn remove(&self, task: TaskId) {
        if let Some(container) = self.all().remove(&task) {
            container.mounts.release(self.volumes());
        }
        self.finish(task);
    }

    /// Number of all containers, with those that have exited.
    pub(crate) fn count(&self) -> usize {
        self.all().len()
    }

    /// Returns the state of the networks that the agent applied last.
    pub(crate) fn networks(&self) -> Arc<NetworkView> {
        Arc::clone(&self.0.networks.lock())
    }

    /// Ends all containers, because the host has lost its power.
    pub(crate) fn power_cut(&self) {
        for container in self.all().values_mut() {
            container.interrupt(KILLED);
            container.has_secrets = false;
        }

        self.0.is_ending.store(false, Ordering::Relaxed);
        *self.0.networks.lock() = Arc::default();
        self.0.ended.send_replace(());
    }

    /// Stops all containers, because the host shuts down. Their programs exit without an error.
    pub(crate) fn stop_all(&self) {
        self.0.is_ending.store(true, Ordering::Relaxed);
        for container in self.all().values_mut() {
            container.write(self.volumes(), Moment::Stop);
            container.interrupt(0);
        }
        self.0.ended.send_replace(());
    }

    /// Lets the container of a task fail.
    pub(crate) fn crash(&self, task: TaskId) {
        if let Some(container) = self.all().get_mut(&task) {
            container.end(1);
        }
        self.0.ended.send_replace(());
    }

    /// Lets one of the running containers fail. Returns whether there is any.
    pub(crate) fn crash_one(&self, random: &mut StdRng) -> bool {
        let mut containers = self.all();
        let mut running: Vec<_> = containers
            .values_mut()
            .filter(|one| one.is_running())
            .collect();
        let Some(victim) = running.choose_mut(random) else {
            return false;
        };
        victim.end(1);
        drop(containers);
        self.0.ended.send_replace(());
        true
    }
}

/// The engine of a daemon, which controls the containers until the daemon ends.
#[derive(Debug, Clone)]
pub(crate) struct Engine {
    hostname: String,
    pub(crate) containers: Containers,
    /// `None` outside of an agent.
    pub(crate) volumes: Option<Arc<SimulatedVolumes>>,
    /// `None` outside of an agent.
    pub(crate) images: Option<Arc<PrivateImages>>,
    random: Arc<Mutex<StdRng>>,
    /// Address for overlay traffic; `None` before the node has chosen one.
    address: Arc<Mutex<Option<IpAddr>>>,
}

impl Engine {
    pub(crate) fn new(hostname: &str, containers: Containers, random: StdRng) -> Self {
        Self {
            hostname: hostname.to_owned(),
            containers,
            volumes: None,
            images: None,
            random: Arc::new(Mutex::new(random)),
            address: Arc::default(),
        }
    }

    fn random(&self) -> MutexGuard<'_, StdRng> {
        self.random.lock()
    }

    /// Waits for a random time up to this limit.
    pub(crate) async fn take_up_to(&self, limit: Duration) {
        let share: f64 = self.random().random();
        tokio::time::sleep(limit.mul_f64(share)).await;
    }

    pub(crate) fn set_address(&self, addr: IpAddr) {
        *self.address.lock() = Some(addr);
    }

    pub(crate) fn remove_all(&self) {
        self.containers.all().clear();
    }
}

/// Runs the container of one task.
#[derive(Debug)]
pub(crate) struct Simulated {
    engine: Engine,
    task: Arc<Task>,
    fate: Fate,
    /// Whether the agent has passed all secrets of the task.
    has_secrets: bool,
    /// The findings at the last look.
    seen: Box<[Found]>,
}

impl Simulated {
    fn pace(&self) -> Duration {
        match self.fate {
            Fate::Slow => Duration::from_secs(8),
            _ => Duration::from_millis(200),
        }
    }

    fn container(&self) -> Option<Container> {
        self.engine.containers.all().get(&self.task.id).cloned()
    }

    /// Creates the container unless it exists, and places its secrets unless it has them.
    fn create(&self) -> Result<ContainerStatus, Failure> {
        if !self.has_secrets && !self.container().is_some_and(|one| one.has_secrets) {
            return Err(Failure::not_found("a secret is missing"));
        }

        let volumes = self.engine.containers.volumes();
        volumes.mount(&self.task)?;
        let mut containers = self.engine.containers.all();
        let container = containers.entry(self.task.id).or_insert_with(|| Container {
            task: Arc::clone(&self.task),
            runs: 0,
            has_secrets: false,
            is_interrupted: false,
            listens_by: Duration::MAX,
            exit: None,
            mounts: Mounts::new(&self.task, volumes, &mut self.engine.random()),
        });
        container.mounts.check_open(volumes)?;
        container.has_secrets = true;
        Ok(container.status(None))
    }

    /// Takes the time of a start. Never returns on a host that shuts down.
    async fn await_start(&self) {
        self.engine.take_up_to(self.pace()).await;
        if self.engine.containers.0.is_ending.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    }

    /// Starts the program of a container that does not run.
    fn launch(&self) -> Result<ContainerStatus, Failure> {
        let status = self.create()?;
        let share: f64 = self.engine.random().random();
        let end = clock::elapsed() + Duration::from_secs(3).mul_f64(share);

        let volumes = self.engine.containers.volumes();
        volumes.write(&self.task);
        if let Some(container) = self.engine.containers.all().get_mut(&self.task.id) {
            container.mounts.access(&self.task, volumes, Moment::Start);
            container.runs += 1;
            container.is_interrupted = false;
            container.listens_by = clock::elapsed() + LATEST_LISTENING;
            container.exit = match self.fate {
                Fate::Fails => Some((end, 1)),
                Fate::Completes => Some((end, 0)),
                _ => None,
            };
        }
        Ok(status)
    }
}

impl Controller for Simulated {
    async fn observe(&mut self) -> Result<Observed, Failure> {
        let container = self.container();
        Ok(container.map_or(Observed::Absent, |one| one.observed()))
    }

    async fn fetch(&mut self) -> Result<(), Failure> {
        self.engine.take_up_to(self.pace()).await;
        if let Some(images) = &self.engine.images {
            images.fetch(&self.task.spec.container).await?;
        }
        match self.fate {
            Fate::Missing => Err(Failure::not_found(format!(
                "No such image: {}",
                self.task.spec.container.image
            ))),
            _ => Ok(()),
        }
    }

    async fn prepare(&mut self) -> Result<ContainerStatus, Failure> {
        self.engine.take_up_to(self.pace()).await;
        if self.fate == Fate::Rejected {
            return Err(Failure::invalid("the container's command is invalid"));
        }

        // A cluster that has gone back to a backup may assign a former task anew.
        if self.container().is_none() {
            let finished = &self.engine.containers.0.finished;
            finished.lock().remove(&self.task.id);
        }
        self.create()
    }

    async fn await_predecessors(&mut self, is_wanted: &(dyn Fn(TaskId) -> bool + Sync)) {
        let own = &self.task;
        let is_predecessor = |other: &Arc<Task>| {
            other.id != own.id
                && other.service_name == own.service_name
                && other.slot == own.slot
                && !is_wanted(other.id)
        };
        while mounts::has_data(own) && self.engine.containers.running().iter().any(is_predecessor) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn start(&mut self) -> Result<ContainerStatus, Failure> {
        self.await_start().await;
        match self.container() {
            Some(container) if container.runs > 0 => Ok(container.status(None)),
            Some(_) => self.launch(),
            None => Err(Failure::not_found("No such container")),
        }
    }

    async fn restart(&mut self) -> Result<ContainerStatus, Failure> {
        self.await_start().await;
        if let Some(container) = self.container().filter(Container::is_running) {
            return Ok(container.status(None));
        }

        let containers = &self.engine.containers;
        if containers.is_finished(self.task.id) {
            let violation = &containers.volumes().ledger.violation;
            violation.get_or_init(|| revived(&self.task, &self.engine.hostname));
        }
        self.launch()
    }

    async fn shares_data(&mut self) -> bool {
        let mut all = self.task.spec.container.mounts.iter();
        all.any(Mount::is_written_share)
    }

    async fn listens(&mut self) -> Option<bool> {
        let running = self.container().filter(|one| one.is_running());
        Some(running.is_some_and(|one| {
            self.engine.random().random_bool(0.2) || clock::elapsed() >= one.listens_by
        }))
    }

    async fn wait(&mut self) -> Result<End, Failure> {
        let mut ended = self.engine.containers.0.ended.subscribe();
        loop {
            ended.borrow_and_update();
            let Some(container) = self.container() else {
                return Err(Failure::not_found("No such container"));
            };
            if let Observed::Exited(exit) = container.observed() {
                return Ok(End::Exited(exit));
            }

            let fated = async {
                match container.exit {
                    Some((at, _)) => tokio::time::sleep(at - clock::elapsed()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = ended.changed() => {}
                () = fated => {}
            }
        }
    }

    async fn shutdown(&mut self) -> Result<ContainerStatus, Failure> {
        if self.container().is_none() {
            return Ok(ContainerStatus::default());
        }

        self.engine.take_up_to(self.pace()).await;
        let mut containers = self.engine.containers.all();
        let Some(container) = containers.get_mut(&self.task.id) else {
            return Ok(ContainerStatus::default());
        };
        container.write(self.engine.containers.volumes(), Moment::Stop);
        container.end(STOPPED);
        let code = container.exit_code();
        Ok(container.status(code))
    }

    /// The agent calls this once it has queued the report of the task's end.
    async fn keep_stopped(&mut self) {
        let containers = &self.engine.containers;
        containers.finish(self.task.id);
        if let Some(container) = containers.all().get_mut(&self.task.id) {
            container.has_secrets = false;
        }
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        self.engine.containers.remove(self.task.id);
        Ok(())
    }

    fn volume_names(&self) -> Vec<String> {
        let offered = self.task.slot_volumes.iter().map(|one| one.source.clone());
        volumes::names(&self.task).chain(offered).collect()
    }

    fn found(&self) -> Box<[Found]> {
        let started = self.container().filter(|one| one.runs > 0);
        let stored = || self.task.status.found.clone();
        started.map_or_else(stored, |one| one.mounts.found.into())
    }

    async fn find_data(&mut self) -> bool {
        let containers = &self.engine.containers;
        if let Some(container) = containers.all().get_mut(&self.task.id) {
            container.mounts.look(containers.volumes());
        }

        let found = self.found();
        let has_grown = found.len() > self.seen.len();
        self.seen = found;
        has_grown
    }

    fn may_find_data(&self) -> bool {
        mounts::may_find(&self.task, &self.seen)
    }

    fn ports(&self) -> Vec<PortConfig> {
        self.task.ports.clone()
    }
}

impl Engine {
    /// Returns a report with a key while the node needs a tunnel. Each trial succeeds.
    fn host_network(&self) -> Arc<HostNetwork> {
        let view = self.containers.networks();
        let key = |tunnel: TunnelSpec| {
            let name = format!("{} {}", tunnel.key_generation, self.hostname);
            format!("{name:32}").as_bytes().first_chunk().copied()
        };
        let trial = view.tunnel.as_ref().filter(|record| record.is_trial);
        Arc::new(HostNetwork {
            cluster_port: 2377,
            contacted: Some(Vec::new()),
            tunnel_key: view.tunnel_spec().and_then(key),
            passed_trial: trial.map(|record| PassedTrial {
                port: record.spec.port,
                neighbours: record.neighbours.keys().copied().collect(),
            }),
            ..HostNetwork::default()
        })
    }
}

impl Executor for Engine {
    type Controller = Simulated;

    async fn describe(&self) -> Result<NodeDescription, Failure> {
        Ok(NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform {
                os: "linux".to_owned(),
                architecture: "x86_64".to_owned(),
            },
            resources: ResourceAmount {
                nano_cpus: 8_000_000_000,
                memory_bytes: 64 << 30,
                ..ResourceAmount::default()
            },
            plugins: vec![
                ("Network".to_owned(), "overlay".to_owned()),
                ("Log".to_owned(), "json-file".to_owned()),
            ],
            data_path_addr: *self.address.lock(),
            host_network: Some(self.host_network()),
            exchanges_images: true,
            ..NodeDescription::default()
        })
    }

    async fn apply_networks(&self, view: Arc<NetworkView>) -> Result<(), Failure> {
        self.take_up_to(Duration::from_millis(50)).await;
        if self.random().random_ratio(1, 50) {
            return Err(Failure::unavailable("the kernel is busy"));
        }

        *self.containers.0.networks.lock() = view;
        Ok(())
    }

    fn volumes(&self) -> Option<Arc<dyn VolumeDisk>> {
        Some(self.volumes.clone()?)
    }

    fn controller(&self, task: Arc<Task>, dependencies: Dependencies) -> Simulated {
        Simulated {
            engine: self.clone(),
            fate: Fate::of(&task.spec.container.image),
            has_secrets: dependencies.secrets.len() >= task.spec.container.secrets.len(),
            seen: Box::default(),
            task,
        }
    }

    fn offer_image(&self, image: &str) -> bool {
        self.images.as_ref().is_some_and(|images| images.has(image))
    }

    async fn known_tasks(&self) -> Result<Vec<TaskId>, Failure> {
        Ok(self.containers.tasks())
    }

    async fn remove_leftover(&self, task: TaskId) -> Result<(), Failure> {
        self.containers.remove(task);
        Ok(())
    }

    async fn logs(&self, _task: TaskId, _options: LogOptions) -> Result<LogItems, Failure> {
        Ok(Box::pin(futures::stream::empty()))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn engine() -> Engine {
        Engine::new("h", Containers::default(), StdRng::seed_from_u64(1))
    }

    fn controller(engine: &Engine, id: u128, image: &str) -> Simulated {
        let mut task = Task {
            id: TaskId::from_bits(id),
            ..Task::default()
        };
        let spec = Arc::make_mut(&mut task.spec);
        spec.container.image = image.to_owned();
        engine.controller(Arc::new(task), Dependencies::default())
    }

    async fn started(engine: &Engine, id: u128, image: &str) -> Simulated {
        let mut task = controller(engine, id, image);
        task.fetch().await.unwrap();
        task.prepare().await.unwrap();
        task.start().await.unwrap();
        task
    }

    #[tokio::test(start_paused = true)]
    async fn images_decide_the_fate() {
        let engine = engine();
        for (image, code) in [("crash:1", 1), ("job:1", 0)] {
            let mut task = started(&engine, 1, image).await;
            clock::advance(Duration::from_secs(3));
            let End::Exited(exit) = task.wait().await.unwrap() else {
                panic!("no exit")
            };
            assert_eq!(exit.container.exit_code, Some(code));
            task.remove().await.unwrap();
        }

        assert!(controller(&engine, 2, "missing:1").fetch().await.is_err());
        assert!(controller(&engine, 3, "broken:1").prepare().await.is_err());
        assert_eq!(engine.containers.count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn containers_end_by_signal_crash_and_power_cut() {
        let engine = engine();
        let mut stopped = started(&engine, 1, "web:1").await;
        let status = stopped.shutdown().await.unwrap();
        assert_eq!(status.exit_code, Some(STOPPED));
        assert!(
            !engine.containers.crash_one(&mut engine.random()),
            "nothing runs"
        );

        let mut crashed = started(&engine, 2, "web:1").await;
        assert_eq!(engine.containers.running().len(), 1);
        assert!(engine.containers.crash_one(&mut engine.random()));
        let End::Exited(exit) = crashed.wait().await.unwrap() else {
            panic!("no exit")
        };
        assert_eq!(exit.container.exit_code, Some(1));

        let mut cut = started(&engine, 3, "web:1").await;
        engine.containers.power_cut();
        assert!(matches!(cut.observe().await, Ok(Observed::Exited(_))));
        assert_eq!(
            (engine.containers.running().len(), engine.containers.count()),
            (0, 3)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_needs_secrets_after_a_reboot_and_a_task_that_has_not_ended() {
        let engine = engine();
        let violation = || engine.containers.volumes().ledger.violation.get();
        let mut task = started(&engine, 1, "web:1").await;
        task.has_secrets = false;
        engine.containers.crash_one(&mut engine.random());
        task.restart().await.unwrap();
        assert_eq!(engine.containers.runs(), [(task.task.id, 2)].into());

        engine.containers.power_cut();
        assert!(task.restart().await.is_err());
        task.has_secrets = true;
        task.restart().await.unwrap();
        assert_eq!(violation(), None);

        task.shutdown().await.unwrap();
        task.keep_stopped().await;
        task.restart().await.unwrap();
        assert!(violation().is_some());
    }
}
