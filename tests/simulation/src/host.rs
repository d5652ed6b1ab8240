//! A host: its daemon, which can be killed and started again, and the devices that outlive the daemon.

mod keys;
mod machine;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use shoal_kit::blocking;
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::Credentials;
use shoal_kit::transport::Transport;
use shoal_manager::ManagerHandle;
use shoal_node::control::{LocalNodeStatus, NodeControl};
use shoal_node::{Node, NodeOptions};
use shoal_proto::error::Failure;
use shoal_proto::level::LEVEL;
use tokio::runtime::Runtime;

use crate::clock::HostClock;
use crate::containers::volume_disk::Sources;
use crate::containers::{Containers, Engine};
use crate::disk::Disk;
use crate::network::Interface;
use crate::volumes::Ledger;
use crate::world::{self, World};
pub(crate) use keys::UnlockKeys;
use machine::SimulatedMachine;

/// Time that a service manager gives a daemon to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time from the end of the daemon to the end of a shutdown.
const POWER_OFF: Duration = Duration::from_millis(500);

/// Clones are the same host.
#[derive(Debug, Clone)]
pub(crate) struct Host(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    world: World,
    interface: Interface,
    disk: Disk,
    clock: HostClock,
    containers: Containers,
    sources: Sources,
    unlock_keys: UnlockKeys,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    random: StdRng,
    /// Level of the installed release.
    level: u32,
    daemon: Option<Arc<Daemon>>,
    /// Killed daemons. Their runtimes cannot be dropped while the plan's runtime runs.
    killed: Vec<Arc<Daemon>>,
    is_suspended: bool,
    /// Time that has passed since the suspension.
    missed: Duration,
}

#[derive(Debug)]
struct Daemon {
    runtime: Runtime,
    /// Empty while the daemon starts.
    node: Arc<OnceLock<Node>>,
    machine: Arc<SimulatedMachine>,
}

impl Host {
    pub(crate) fn new(
        world: World,
        interface: Interface,
        unlock_keys: UnlockKeys,
        ledger: Arc<Ledger>,
        sources: Sources,
        mut random: StdRng,
    ) -> Self {
        Self(Arc::new(Shared {
            world,
            interface,
            disk: Disk::new(StdRng::from_rng(&mut random)),
            clock: HostClock::default(),
            containers: Containers::new(ledger),
            sources,
            unlock_keys,
            state: Mutex::new(State {
                random,
                level: LEVEL,
                daemon: None,
                killed: Vec::new(),
                is_suspended: false,
                missed: Duration::ZERO,
            }),
        }))
    }

    pub(crate) fn number(&self) -> usize {
        self.0.interface.host
    }

    pub(crate) fn name(&self) -> String {
        format!("h{}", self.number())
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        PathBuf::from(self.name()).join("cluster")
    }

    pub(crate) fn interface(&self) -> &Interface {
        &self.0.interface
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    pub(crate) fn clock(&self) -> &HostClock {
        &self.0.clock
    }

    pub(crate) fn containers(&self) -> &Containers {
        &self.0.containers
    }

    pub(crate) fn unlock_keys(&self) -> &UnlockKeys {
        &self.0.unlock_keys
    }

    fn daemon(&self) -> Option<Arc<Daemon>> {
        self.0.state.lock().daemon.clone()
    }

    fn node(&self) -> Option<Node> {
        self.daemon()?.node.get().cloned()
    }

    /// Returns whether the daemon runs or is starting.
    pub(crate) fn is_up(&self) -> bool {
        self.daemon().is_some()
    }

    /// Returns the state that `docker info` would show.
    pub(crate) fn status(&self) -> LocalNodeStatus {
        self.node().map(|node| node.status()).unwrap_or_default()
    }

    /// Returns the manager, to look at its state. Requests belong into [`Host::ask_manager`].
    pub(crate) fn manager(&self) -> Option<ManagerHandle> {
        self.node()?.running_manager()
    }

    /// Returns whether the agent runs and has a session.
    pub(crate) fn is_connected(&self) -> bool {
        let has_session = self
            .daemon()
            .is_some_and(|daemon| daemon.machine.has_session());
        has_session && !self.0.state.lock().is_suspended
    }

    /// Returns the certificate and the roots of the node; `None` unless its agent has started.
    pub(crate) fn credentials(&self) -> Option<Arc<Credentials>> {
        Some(self.daemon()?.machine.identity.lock().as_ref()?.current())
    }

    /// Number of the daemon's tokio tasks.
    pub(crate) fn task_count(&self) -> usize {
        self.daemon()
            .map_or(0, |daemon| daemon.runtime.metrics().num_alive_tasks())
    }

    /// Runs a request in the daemon, as its API does. Waits while the daemon starts.
    pub(crate) async fn ask<T, F>(&self, request: impl FnOnce(Node) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        while self.is_up() && self.node().is_none() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        let name = self.name();
        let running = self.daemon().zip(self.node());
        let answer = running.map(|(daemon, node)| daemon.runtime.spawn(request(node)));
        let answer = answer.ok_or_else(|| format!("{name} is down"))?.await;
        let answer = answer.map_err(|_| format!("{name} was killed"))?;
        answer.map_err(|failure| format!("{name}: {failure}"))
    }

    /// Runs a request in the daemon's manager.
    pub(crate) async fn ask_manager<T, F>(
        &self,
        request: impl FnOnce(ManagerHandle) -> F,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        self.ask(|node| {
            let no_manager =
                || Failure::unavailable(format!("no manager runs ({})", node.status().error));
            let answer = node.running_manager().map(request).ok_or_else(no_manager);
            async move { answer?.await }
        })
        .await
    }

    /// Returns the level of the running release; `None` if the daemon is down.
    pub(crate) fn level(&self) -> Option<u32> {
        Some(self.daemon()?.machine.level)
    }

    /// Selects the release for the next start of the daemon.
    pub(crate) fn install(&self, level: u32) {
        self.0.state.lock().level = level;
    }

    /// Starts the daemon, unless it runs.
    pub(crate) fn start(&self) {
        let mut state = self.0.state.lock();
        if state.daemon.is_some() {
            return;
        }

        let random = StdRng::from_rng(&mut state.random);
        let machine = Arc::new(SimulatedMachine {
            interface: self.interface().clone(),
            disk: self.disk().clone(),
            engine: Engine::new(&self.name(), self.containers().clone(), random),
            sources: Arc::clone(&self.0.sources),
            world: self.0.world.clone(),
            level: state.level,
            agent: Mutex::default(),
            identity: Mutex::default(),
        });
        let options = NodeOptions {
            data_dir: self.data_dir(),
            default_advertise_addr: String::new(),
            machine: machine.clone(),
            transport: Transport::Simulated(Arc::new(self.interface().clone())),
            clock: Arc::new(self.clock().clone()),
            entropy: Entropy::from_seed(state.random.random()),
        };

        self.interface().switch_on();
        let runtime = world::runtime();
        let node = Arc::new(OnceLock::new());
        let opened = Arc::clone(&node);
        let keys = self.unlock_keys().clone();
        runtime.spawn(async move {
            let node = Node::open(options).await;
            keys.unlock(&node).await;
            opened.set(node)
        });
        state.daemon = Some(Arc::new(Daemon {
            runtime,
            node,
            machine,
        }));
    }

    /// Stops the daemon in order, and kills it if that takes too long.
    pub(crate) async fn stop(&self) {
        let keys = self.unlock_keys().clone();
        let stopping = self.ask(|node| async move {
            let manager = node.running_manager();
            node.stop().await;
            if let Some(manager) = manager {
                keys.note(&manager.local());
            }
            Ok(())
        });
        let _ = tokio::time::timeout(STOP_TIMEOUT, stopping).await;
        self.kill();
    }

    /// Shuts the machine down in order, with the steps of the real daemon.
    pub(crate) async fn shut_down(&self) {
        let keys = self.unlock_keys().clone();
        let containers = self.containers().clone();
        let stopping = self.ask(|node| async move {
            let manager = node.running_manager();
            node.leave_service().await;
            containers.stop_all();
            node.stop_for_long().await;
            if let Some(manager) = manager {
                keys.note(&manager.local());
            }
            Ok(())
        });
        let _ = tokio::time::timeout(STOP_TIMEOUT, stopping).await;
        self.kill();
        tokio::time::sleep(POWER_OFF).await;
        self.cut_power();
    }

    /// Kills the daemon. The containers run on.
    pub(crate) fn kill(&self) {
        if let Some(manager) = self.manager() {
            self.unlock_keys().note(&manager.local());
        }
        self.disk().crash(false);
        let mut state = self.0.state.lock();
        let daemon = state.daemon.take();
        state.killed.extend(daemon);
    }

    pub(crate) fn cut_power(&self) {
        self.interface().switch_off();
        self.disk().crash(true);
        self.containers().power_cut();
        self.kill();
    }

    /// Stops or continues the daemon, as `SIGSTOP` and `SIGCONT` do.
    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.0.state.lock().is_suspended = is_suspended;
    }

    /// Lets the daemon run for this time.
    pub(crate) fn step(&self, time: Duration) {
        let killed = std::mem::take(&mut self.0.state.lock().killed);
        drop(killed);
        blocking::forget_spent();

        let mut state = self.0.state.lock();
        if state.is_suspended {
            state.missed += time;
            return;
        }

        let missed = std::mem::take(&mut state.missed);
        let Some(daemon) = state.daemon.clone() else {
            return;
        };
        drop(state);
        if !missed.is_zero() {
            daemon.runtime.block_on(tokio::time::advance(missed));
        }
        world::pass(&daemon.runtime, time);
    }
}
