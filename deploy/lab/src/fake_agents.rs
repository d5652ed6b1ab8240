//! Simulates many agents in one process. Each agent joins with a token, gets a certificate, holds a
//! session and reports task states over the real protocol with mTLS. Only the containers are
//! simulated.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use shoal_agent::assignments::{Dependencies, NetworkView};
use shoal_agent::executor::{Controller, End, Executor, Exit, LogItems, LogOptions, Observed};
use shoal_agent::{Agent, AgentOptions, RootFollower};
use shoal_kit::ca_client::{self, JoinRequest};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{DialOptions, lazy_channel};
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::TaskId;
use shoal_proto::level::LEVEL;
use shoal_proto::object::host_network::HostNetwork;
use shoal_proto::object::{ContainerStatus, NodeDescription, Task};
use shoal_proto::spec::{Availability, Platform, PortConfig, ResourceAmount};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Maximum number of agents that join at the same time.
const JOINS_AT_ONCE: usize = 64;

/// Lets few new tasks go on at a time. All agents share one scheduler, in which a heartbeat would otherwise wait
/// for the tasks of every other agent, and the managers would take the nodes for lost.
static TURNS: Semaphore = Semaphore::const_new(64);

#[derive(Debug, Clone)]
pub(crate) struct FakeAgentsOptions {
    /// Addresses of the managers as `host:port`.
    pub(crate) remotes: Vec<String>,
    /// Join token for workers.
    pub(crate) token: String,
    /// Number of agents.
    pub(crate) count: usize,
    /// Number of agents that keep the contents of their networks.
    pub(crate) readers: usize,
    /// Whether the agents report keys for encrypted networks.
    pub(crate) has_tunnels: bool,
}

/// Joins all agents, calls `joined` with the time that the joins took, and runs the agents until
/// shutdown.
///
/// # Errors
/// Fails if the token is malformed or a manager refuses a join.
pub(crate) async fn run(
    options: FakeAgentsOptions,
    shutdown: CancellationToken,
    joined: impl FnOnce(Duration) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let token = options.token.parse()?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let entropy = Entropy::from_system();
    let request = JoinRequest {
        level: LEVEL,
        token,
        remotes: options.remotes.clone(),
        availability: Availability::Active,
        timeout: Duration::from_secs(30),
    };
    let tracker = TaskTracker::new();
    let mut joins = futures::stream::iter(0..options.count)
        .map(|number| {
            let request = request.clone();
            let clock = Arc::clone(&clock);
            async move {
                let issued = ca_client::join(&request, &clock).await?;
                anyhow::Ok((
                    number,
                    Arc::new(NodeIdentity::in_memory(clock, issued.material)?),
                ))
            }
        })
        .buffer_unordered(JOINS_AT_ONCE);
    let begin = tokio::time::Instant::now();
    while let Some(issued) = joins.next().await {
        let (number, identity) = issued?;
        let dialer_identity = Arc::clone(&identity);
        let agent_options = AgentOptions {
            dialer: Arc::new(move |addr| {
                lazy_channel(&dialer_identity, addr, DialOptions::for_sessions())
                    .map_err(|error| Failure::unavailable(chain(&error)))
            }),
            identity: Arc::clone(&identity),
            managers: options.remotes.clone(),
            own_manager: Arc::new(|| None),
            clock: Arc::clone(&clock),
            entropy: entropy.clone(),
            level: LEVEL,
            storage: None,
        };
        let (agent, handle) = Agent::new(
            agent_options,
            Arc::new(FakeExecutor::new(number, &options, &entropy)),
        );
        let remotes = options.remotes.clone();
        let roots = RootFollower {
            identity,
            agent: handle,
            remotes: Box::new(move || remotes.clone()),
            entropy: entropy.clone(),
        };
        tracker.spawn(shutdown.clone().run_until_cancelled_owned(roots.run()));
        tracker.spawn(agent.run(shutdown.clone()));
    }
    joined(begin.elapsed())?;
    shutdown.cancelled().await;
    tracker.close();
    tracker.wait().await;
    Ok(())
}

/// Simulated containers by task; the value says whether the container is running.
type Containers = Arc<Mutex<HashMap<TaskId, bool>>>;

/// Executor that only records which containers it would run.
struct FakeExecutor {
    hostname: String,
    containers: Containers,
    is_reader: bool,
    host_network: Option<Arc<HostNetwork>>,
}

impl FakeExecutor {
    fn new(number: usize, options: &FakeAgentsOptions, entropy: &Entropy) -> Self {
        let host = || HostNetwork {
            contacted: Some(Vec::new()),
            tunnel_key: Some(std::array::from_fn(|_| entropy.next_u64().to_le_bytes()[0])),
            ..HostNetwork::default()
        };
        Self {
            is_reader: number < options.readers,
            host_network: options.has_tunnels.then(host).map(Arc::new),
            hostname: format!("fake-{number}"),
            containers: Containers::default(),
        }
    }
}

impl Executor for FakeExecutor {
    type Controller = FakeController;

    async fn describe(&self) -> Result<NodeDescription, Failure> {
        Ok(NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform {
                architecture: std::env::consts::ARCH.to_owned(),
                os: "linux".to_owned(),
            },
            resources: ResourceAmount {
                nano_cpus: 8_000_000_000,
                memory_bytes: 16 << 30,
                ..ResourceAmount::default()
            },
            engine_version: env!("CARGO_PKG_VERSION").to_owned(),
            host_network: self.host_network.clone(),
            ..NodeDescription::default()
        })
    }

    async fn apply_networks(&self, _view: Arc<NetworkView>) -> Result<(), Failure> {
        Ok(())
    }

    fn needs_network_contents(&self) -> bool {
        self.is_reader
    }

    fn controller(&self, task: Arc<Task>, _dependencies: Dependencies) -> FakeController {
        FakeController {
            task: task.id,
            containers: Arc::clone(&self.containers),
        }
    }

    async fn known_tasks(&self) -> Result<Vec<TaskId>, Failure> {
        Ok(self.containers.lock().keys().copied().collect())
    }

    async fn remove_leftover(&self, task: TaskId) -> Result<(), Failure> {
        self.containers.lock().remove(&task);
        Ok(())
    }

    async fn logs(&self, _task: TaskId, _options: LogOptions) -> Result<LogItems, Failure> {
        Ok(futures::stream::empty().boxed())
    }
}

/// Controller of one simulated task, which runs until it is shut down.
struct FakeController {
    task: TaskId,
    containers: Containers,
}

impl FakeController {
    fn set(&self, running: bool) {
        self.containers.lock().insert(self.task, running);
    }

    fn status(&self, exit_code: Option<i32>) -> ContainerStatus {
        ContainerStatus {
            // Other forms than that of real ids would cost more on the way to other nodes.
            container_id: format!("{:0<64}", self.task.short_container_id()),
            pid: 0,
            check_time: None,
            exit_code,
        }
    }
}

impl Controller for FakeController {
    async fn observe(&mut self) -> Result<Observed, Failure> {
        let _turn = TURNS.acquire().await;
        tokio::task::yield_now().await;

        let known = self.containers.lock().get(&self.task).copied();
        Ok(match known {
            None => Observed::Absent,
            Some(true) => Observed::Running(self.status(None)),
            Some(false) => Observed::Exited(Exit {
                container: self.status(Some(0)),
                ..Exit::default()
            }),
        })
    }

    async fn prepare(&mut self) -> Result<ContainerStatus, Failure> {
        Ok(self.status(None))
    }

    async fn start(&mut self) -> Result<ContainerStatus, Failure> {
        self.set(true);
        Ok(self.status(None))
    }

    async fn restart(&mut self) -> Result<ContainerStatus, Failure> {
        self.start().await
    }

    async fn wait(&mut self) -> Result<End, Failure> {
        std::future::pending().await
    }

    async fn shutdown(&mut self) -> Result<ContainerStatus, Failure> {
        self.set(false);
        Ok(self.status(Some(0)))
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        self.containers.lock().remove(&self.task);
        Ok(())
    }

    fn volume_names(&self) -> Vec<String> {
        Vec::new()
    }

    fn ports(&self) -> Vec<PortConfig> {
        Vec::new()
    }
}
