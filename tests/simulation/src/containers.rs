//! Simulated containers, which the real agent runs through its `Executor` trait.
//!
//! The name of an image decides how its containers behave, see [`Fate`]. Containers outlive the daemon of
//! their host, and exit when the host loses its power.

pub(crate) mod volume_disk;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedMutRandom;
use shoal_agent::assignments::NetworkView;
use shoal_agent::executor::{
    Controller, Dependencies, End, Executor, Exit, LogItems, LogOptions, Observed,
};
use shoal_agent::volumes::VolumeDisk;
use shoal_proto::error::Failure;
use shoal_proto::host_network::HostNetwork;
use shoal_proto::id::TaskId;
use shoal_proto::object::{ContainerStatus, NodeDescription, Task};
use shoal_proto::spec::{Platform, PortConfig, ResourceAmount};
use tokio::sync::watch;

use crate::clock;
use crate::volumes::{self, Ledger, Volumes};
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
    started: bool,
    /// Time from which the program listens at the latest.
    listens_by: Duration,
    /// Time and code of the exit. The time may lie in the future.
    exit: Option<(Duration, i32)>,
}

impl Container {
    fn status(&self, exit_code: Option<i32>) -> ContainerStatus {
        ContainerStatus {
            container_id: self.task.id.to_string(),
            pid: u32::from(exit_code.is_none()),
            exit_code,
        }
    }

    fn exit_code(&self) -> Option<i32> {
        self.exit
            .filter(|(at, _)| *at <= clock::elapsed())
            .map(|(_, code)| code)
    }

    fn is_running(&self) -> bool {
        self.started && self.exit_code().is_none()
    }

    fn observed(&self) -> Observed {
        match self.exit_code() {
            Some(code) => Observed::Exited(Exit {
                container: self.status(Some(code)),
                reason: String::new(),
                cause: None,
                is_interrupted: code == KILLED,
            }),
            None if self.started => Observed::Running(self.status(None)),
            None => Observed::Created(self.status(None)),
        }
    }

    /// Ends the container now, unless it has ended already.
    fn end(&mut self, code: i32) {
        if self.is_running() {
            self.exit = Some((clock::elapsed(), code));
        }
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
        for task in self.running() {
            self.volumes().write(&task);
        }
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
            container.end(KILLED);
        }

        *self.0.networks.lock() = Arc::default();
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
    /// `None` outside of an agent, and in older releases.
    pub(crate) volumes: Option<Arc<SimulatedVolumes>>,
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
            random: Arc::new(Mutex::new(random)),
            address: Arc::default(),
        }
    }

    fn random(&self) -> MutexGuard<'_, StdRng> {
        self.random.lock()
    }

    /// Waits for a random time up to this limit.
    async fn take_up_to(&self, limit: Duration) {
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
}

impl Controller for Simulated {
    async fn observe(&mut self) -> Result<Observed, Failure> {
        let container = self.container();
        Ok(container.map_or(Observed::Absent, |one| one.observed()))
    }

    async fn fetch(&mut self) -> Result<(), Failure> {
        self.engine.take_up_to(self.pace()).await;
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

        self.engine.containers.volumes().mount(&self.task)?;
        let mut containers = self.engine.containers.all();
        let container = containers.entry(self.task.id).or_insert_with(|| Container {
            task: Arc::clone(&self.task),
            started: false,
            listens_by: Duration::MAX,
            exit: None,
        });
        Ok(container.status(None))
    }

    async fn start(&mut self) -> Result<ContainerStatus, Failure> {
        self.engine.take_up_to(self.pace()).await;
        let share: f64 = self.engine.random().random();
        let life = Duration::from_secs(3).mul_f64(share);
        let mut containers = self.engine.containers.all();
        let container = containers
            .get_mut(&self.task.id)
            .ok_or_else(|| Failure::not_found("No such container"))?;
        if !container.started {
            self.engine.containers.volumes().mount(&self.task)?;
            self.engine.containers.volumes().write(&self.task);
            container.started = true;
            container.listens_by = clock::elapsed() + LATEST_LISTENING;
            container.exit = match self.fate {
                Fate::Fails => Some((clock::elapsed() + life, 1)),
                Fate::Completes => Some((clock::elapsed() + life, 0)),
                _ => None,
            };
        }

        Ok(container.status(None))
    }

    async fn restart(&mut self) -> Result<ContainerStatus, Failure> {
        self.engine.containers.all().remove(&self.task.id);
        self.prepare().await?;
        self.start().await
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
        if container.is_running() {
            self.engine.containers.volumes().write(&self.task);
        }
        container.end(STOPPED);
        let code = container.exit_code();
        Ok(container.status(code))
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        self.engine.containers.all().remove(&self.task.id);
        Ok(())
    }

    fn volume_names(&self) -> Vec<String> {
        volumes::names(&self.task).cloned().collect()
    }

    fn ports(&self) -> Vec<PortConfig> {
        self.task.ports.clone()
    }
}

impl Engine {
    /// Returns a report with a key while the node has an encrypted network.
    fn host_network(&self) -> Option<Arc<HostNetwork>> {
        let view = self.containers.networks();
        let tunnel = view.networks.values().find_map(|one| one.record.tunnel)?;
        let name = format!(
            "{:32}",
            format!("{} {}", tunnel.key_generation, self.hostname)
        );
        Some(Arc::new(HostNetwork {
            contacted: Some(Vec::new()),
            tunnel_key: name.as_bytes().first_chunk().copied(),
            ..HostNetwork::default()
        }))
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
            host_network: self.host_network(),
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

    fn controller(&self, task: Arc<Task>, _dependencies: Dependencies) -> Simulated {
        Simulated {
            engine: self.clone(),
            fate: Fate::of(&task.spec.container.image),
            task,
        }
    }

    async fn known_tasks(&self) -> Result<Vec<TaskId>, Failure> {
        Ok(self.containers.all().keys().copied().collect())
    }

    async fn remove_leftover(&self, task: TaskId) -> Result<(), Failure> {
        self.containers.all().remove(&task);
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
}
