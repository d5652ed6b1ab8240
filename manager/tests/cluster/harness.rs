//! Managers and simulated agents for the tests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::ca_client::{self, CaError, Issued, JoinRequest};
use shoal_kit::call_format::{CallFormat, FormatChannel};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{self, DialOptions};
use shoal_kit::transport::Transport;
use shoal_manager::ca::{CaConfig, Founding, Signer};
use shoal_manager::{BootstrapSpec, Manager, ManagerHandle, ManagerOptions};
use shoal_manager_core::store::Store;
use shoal_proto::assignment::parts::Parts;
use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::codec;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::level::LEVEL;
use shoal_proto::object::{Node, NodeDescription, NodeState, Task, TaskState, TaskStatus};
use shoal_proto::spec::{AddressPools, Availability, ClusterSpec, NodeRole, SecretSpec};
use shoal_proto::wire::agent_message::Message as ToManager;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::manager_message::Message as FromManager;
use shoal_proto::wire::{self, AgentMessage, SessionState};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn signer() -> Signer {
    Signer::new(clock(), Entropy::from_system(), Transport::Tcp)
}

pub(crate) fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock)
}

/// Returns a loopback address with a free port.
pub(crate) fn free_addr() -> SocketAddr {
    std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
}

/// Repeats the check until it returns a value.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }

        assert!(
            Instant::now() < deadline,
            "not within {WAIT_TIMEOUT:?}: {what}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn test_spec() -> ClusterSpec {
    ClusterSpec {
        heartbeat_period: Duration::from_millis(400),
        // The shortest time: a node is down as soon as it is suspect.
        node_down_after: Some(Duration::from_millis(100)),
        ..ClusterSpec::default()
    }
}

/// A node with a manager, running or not.
pub(crate) struct Member {
    pub(crate) root: PathBuf,
    pub(crate) options: ManagerOptions,
    pub(crate) manager: Option<Manager>,
}

impl Member {
    pub(crate) fn handle(&self) -> ManagerHandle {
        self.manager.as_ref().expect("this member is down").handle()
    }

    /// Makes the next start use a copy of the files.
    pub(crate) fn use_files(&mut self, root: PathBuf) {
        self.options.data_dir = root.join("cluster");
        self.root = root;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.manager.is_some()
    }

    pub(crate) async fn kill(&mut self) {
        if let Some(manager) = self.manager.take() {
            manager.abandon().await;
        }
    }

    pub(crate) async fn stop(&mut self) {
        if let Some(manager) = self.manager.take() {
            manager.shutdown().await;
        }
    }

    pub(crate) async fn start(&mut self) {
        // Reads the identity from disk, as the daemon does. The operator gives the key that the manager had last.
        let key = self.options.identity.storage().unlock_key();
        let directory = NodeIdentity::directory(&self.root);
        let identity =
            NodeIdentity::unlock(&directory, clock(), key.as_ref(), &self.options.entropy)
                .unwrap()
                .expect("an identity");
        self.options.identity = Arc::new(identity);
        // While the manager was stopped, a connection of another program may have taken its port.
        for _ in 0..100 {
            match Manager::start(self.options.clone()).await {
                Err(failure) if failure.message.contains("already in use") => {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                started => {
                    self.manager = Some(started.expect("restart"));
                    return;
                }
            }
        }
        panic!("the port of the manager stays in use");
    }
}

pub(crate) fn options(root: &Path, identity: Arc<NodeIdentity>) -> ManagerOptions {
    let addr = free_addr();
    ManagerOptions::new(root.join("cluster"), identity, addr, addr)
}

/// Changes the options of a manager before it starts for the first time.
pub(crate) type Adjust = Box<dyn Fn(ManagerOptions) -> ManagerOptions>;

/// The managers of one cluster. Dropping it deletes their directory.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    pub(crate) folder: TempDir,
    /// Applies to the managers that join.
    adjust: Adjust,
}

impl Cluster {
    pub(crate) async fn new(size: usize) -> Self {
        Self::with_spec(size, test_spec()).await
    }

    pub(crate) async fn with_spec(size: usize, spec: ClusterSpec) -> Self {
        Self::with(size, spec, |options| options).await
    }

    pub(crate) async fn with(
        size: usize,
        spec: ClusterSpec,
        adjust: impl Fn(ManagerOptions) -> ManagerOptions,
    ) -> Self {
        Self::found(
            size,
            BootstrapSpec {
                cluster: spec,
                ..BootstrapSpec::default()
            },
            adjust,
        )
        .await
    }

    /// Creates a cluster whose managers all start with adjusted options.
    pub(crate) async fn with_all(size: usize, adjust: Adjust) -> Self {
        let mut cluster = Self::with(1, test_spec(), &adjust).await;
        cluster.adjust = adjust;
        for _ in 1..size {
            cluster.add_manager().await;
        }

        cluster
    }

    pub(crate) async fn with_data_path_port(port: u16) -> Self {
        let pools = AddressPools {
            data_path_port: port,
            ..AddressPools::default()
        };
        Self::found(
            1,
            BootstrapSpec {
                cluster: test_spec(),
                pools,
                ..BootstrapSpec::default()
            },
            |options| options,
        )
        .await
    }

    async fn found(
        size: usize,
        bootstrap: BootstrapSpec,
        adjust: impl Fn(ManagerOptions) -> ManagerOptions,
    ) -> Self {
        // Set RUST_LOG to see the log of the managers in a failing test.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("node0");
        let directory = NodeIdentity::directory(&root);
        let life = bootstrap.cluster.node_cert_expiry;
        let founding = Founding::new(&directory, &signer(), &CaConfig::default(), life)
            .await
            .unwrap();
        let options = adjust(options(&root, founding.identity));
        let bootstrap = BootstrapSpec {
            root: founding.root,
            ..bootstrap
        };
        let manager = Manager::bootstrap(options.clone(), bootstrap)
            .await
            .expect("bootstrap");
        let members = vec![Member {
            root,
            options,
            manager: Some(manager),
        }];
        let mut cluster = Self {
            members,
            folder,
            adjust: Box::new(|options| options),
        };
        for _ in 1..size {
            cluster.add_manager().await;
        }

        cluster
    }

    pub(crate) fn addrs(&self) -> Vec<String> {
        self.members
            .iter()
            .filter(|m| m.is_up())
            .map(|m| m.options.advertise_addr.to_string())
            .collect()
    }

    pub(crate) async fn token(&self, role: NodeRole) -> String {
        let info = self.any().join_info().await.expect("tokens");
        match role {
            NodeRole::Worker => info.worker_token,
            NodeRole::Manager => info.manager_token,
        }
    }

    pub(crate) async fn issue(&self, role: NodeRole) -> Result<Issued, CaError> {
        let token = self.token(role).await;
        join_with(&token, self.addrs()).await
    }

    pub(crate) async fn add_manager(&mut self) -> usize {
        let root = self
            .folder
            .path()
            .join(format!("node{}", self.members.len()));
        let issued = self
            .issue(NodeRole::Manager)
            .await
            .expect("a manager's certificate");
        let directory = NodeIdentity::directory(&root);
        let identity =
            Arc::new(NodeIdentity::create(&directory, clock(), issued.material).unwrap());
        let options = (self.adjust)(options(&root, identity));
        let manager = Manager::join(options.clone(), self.addrs())
            .await
            .expect("join");
        manager.handle().wait_voting().await.expect("a vote");
        self.members.push(Member {
            root,
            options,
            manager: Some(manager),
        });
        self.members.len() - 1
    }

    /// Creates a worker identity in memory.
    pub(crate) async fn worker(&self) -> Arc<NodeIdentity> {
        let issued = self
            .issue(NodeRole::Worker)
            .await
            .expect("a worker's certificate");
        Arc::new(NodeIdentity::in_memory(clock(), issued.material).unwrap())
    }

    pub(crate) fn any(&self) -> ManagerHandle {
        self.members
            .iter()
            .find(|member| member.is_up())
            .expect("somebody is up")
            .handle()
    }

    /// Waits for a leader and returns its position in `members`.
    pub(crate) async fn leader(&self) -> usize {
        eventually("a leader", async || {
            self.members
                .iter()
                .position(|member| member.is_up() && member.handle().is_leader())
        })
        .await
    }

    pub(crate) async fn follower(&self) -> usize {
        let leader = self.leader().await;
        (0..self.members.len())
            .find(|index| *index != leader && self.members[*index].is_up())
            .unwrap()
    }

    pub(crate) async fn node(&self, id: NodeId) -> Option<Arc<Node>> {
        self.any().read().await.ok()?.node(id).cloned()
    }

    pub(crate) async fn wait_node(&self, id: NodeId, state: NodeState) -> Arc<Node> {
        eventually(&format!("node {id} {}", state.into_str()), async || {
            self.node(id)
                .await
                .filter(|node| node.status.state == state)
        })
        .await
    }

    pub(crate) async fn shutdown(mut self) {
        for member in &mut self.members {
            member.stop().await;
        }
    }
}

pub(crate) async fn join_with(token: &str, remotes: Vec<String>) -> Result<Issued, CaError> {
    let request = JoinRequest {
        token: token.parse().expect("a token"),
        remotes,
        availability: Availability::Active,
        timeout: Duration::from_secs(5),
        level: LEVEL,
    };
    ca_client::join(&request, &clock()).await
}

pub(crate) fn secret(name: &str) -> ControlRequest {
    ControlRequest::CreateSecret(SecretSpec {
        name: name.to_owned(),
        data: vec![1],
        ..SecretSpec::default()
    })
}

pub(crate) async fn write(handle: &ManagerHandle, name: &str) -> Result<(), Failure> {
    match handle.control(secret(name)).await? {
        ControlResponse::Secret(made) => {
            assert_eq!(made.spec.name, name);
            Ok(())
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) fn has_secret(store: &Store, name: &str) -> bool {
    store.secret_by_name(name).is_some()
}

/// The data that a simulated agent received.
#[derive(Default)]
pub(crate) struct AgentState {
    pub(crate) session: Option<SessionState>,
    pub(crate) sequence: u64,
    pub(crate) items: HashMap<AssignmentKey, AssignmentItem>,
    pub(crate) accepted: u64,
    pub(crate) closed: Option<tonic::Status>,
    pub(crate) subscriptions: Vec<wire::LogSubscription>,
    /// Images that the node has.
    pub(crate) images: Vec<String>,
}

impl AgentState {
    pub(crate) fn tasks(&self) -> Vec<Arc<Task>> {
        let tasks = self.items.values().filter_map(|item| match item {
            AssignmentItem::Task(task) => Some(Arc::clone(task)),
            _ => None,
        });
        tasks.collect()
    }
}

/// A simulated agent that reports every task as running.
pub(crate) struct Agent {
    pub(crate) state: Arc<Mutex<AgentState>>,
    pub(crate) changed: watch::Receiver<u64>,
    sender: mpsc::Sender<AgentMessage>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Drop for Agent {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

pub(crate) fn to_manager(message: ToManager) -> AgentMessage {
    AgentMessage {
        message: Some(message),
    }
}

impl Agent {
    /// Opens a session and sends heartbeats.
    pub(crate) async fn connect(
        identity: &Arc<NodeIdentity>,
        addr: &str,
    ) -> Result<Self, tonic::Status> {
        Self::connect_with(identity, addr, Duration::from_millis(100)).await
    }

    pub(crate) async fn connect_with(
        identity: &Arc<NodeIdentity>,
        addr: &str,
        heartbeat: Duration,
    ) -> Result<Self, tonic::Status> {
        Self::connect_after(identity, addr, heartbeat, 0).await
    }

    /// Connects an agent that has seen this version of the store.
    pub(crate) async fn connect_after(
        identity: &Arc<NodeIdentity>,
        addr: &str,
        heartbeat: Duration,
        seen_version: u64,
    ) -> Result<Self, tonic::Status> {
        let channel = tls::connect(identity, addr, DialOptions::default())
            .await
            .map_err(|error| tonic::Status::unavailable(shoal_proto::error::chain(&error)))?;
        let mut client =
            DispatcherClient::new(current(channel)).max_decoding_message_size(64 << 20);
        let (sender, receiver) = mpsc::channel(64);
        let description = NodeDescription {
            hostname: format!("host-{}", identity.node_id()),
            resources: shoal_proto::spec::ResourceAmount {
                nano_cpus: 8_000_000_000,
                memory_bytes: 64 << 30,
                ..shoal_proto::spec::ResourceAmount::default()
            },
            platform: shoal_proto::spec::Platform {
                os: "linux".to_owned(),
                architecture: "x86_64".to_owned(),
            },
            plugins: vec![
                ("Network".to_owned(), "overlay".to_owned()),
                ("Log".to_owned(), "json-file".to_owned()),
            ],
            exchanges_images: true,
            level: LEVEL,
            ..NodeDescription::default()
        };
        let hello = wire::Hello {
            description: codec::encode(&description).into(),
            seen_version,
            ..wire::Hello::default()
        };
        sender
            .send(to_manager(ToManager::Hello(hello)))
            .await
            .unwrap();
        let stream = client
            .session(ReceiverStream::new(receiver))
            .await?
            .into_inner();
        let state = Arc::new(Mutex::new(AgentState::default()));
        let (notify, changed) = watch::channel(0);
        let beats = sender.clone();
        let tasks = vec![
            tokio::spawn(listen(stream, Arc::clone(&state), sender.clone(), notify)),
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(heartbeat).await;
                    if beats
                        .send(to_manager(ToManager::Heartbeat(wire::Heartbeat {})))
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
            }),
        ];
        Ok(Self {
            state,
            changed,
            sender,
            tasks,
        })
    }

    pub(crate) async fn send(&self, message: ToManager) {
        self.sender.send(to_manager(message)).await.unwrap();
    }

    pub(crate) async fn wait<T>(&self, what: &str, check: impl Fn(&AgentState) -> Option<T>) -> T {
        eventually(what, async || check(&self.state.lock())).await
    }
}

/// Returns a channel whose calls name the format and the level of this release.
pub(crate) fn current(channel: tonic::transport::Channel) -> FormatChannel {
    CallFormat::oldest(LEVEL).on(channel)
}

fn status_update(task: &Task, state: TaskState) -> wire::TaskStatusUpdate {
    let status = TaskStatus {
        state,
        timestamp: clock().now(),
        message: "pretended".to_owned(),
        ..TaskStatus::default()
    };
    wire::TaskStatusUpdate {
        task_id: task.id.to_string(),
        status: codec::encode(&status).into(),
    }
}

async fn listen(
    mut stream: tonic::Streaming<wire::ManagerMessage>,
    state: Arc<Mutex<AgentState>>,
    sender: mpsc::Sender<AgentMessage>,
    notify: watch::Sender<u64>,
) {
    let mut parts = Parts::default();
    let mut reader = shoal_proto::assignment::compact::Reader::default();
    let mut number = 0;
    let mut running: HashMap<TaskId, TaskState> = HashMap::new();
    loop {
        let message = match stream.message().await {
            Ok(Some(message)) => parts.join(message).unwrap(),
            end => {
                let status = end.err().unwrap_or_else(|| tonic::Status::ok("closed"));
                state.lock().closed = Some(status);
                break;
            }
        };
        let mut updates = Vec::new();
        match message {
            Some(FromManager::Part(_) | FromManager::Heartbeat(_)) => {}
            Some(FromManager::Session(session)) => state.lock().session = Some(session),
            Some(FromManager::StatusesAccepted(number)) => state.lock().accepted = number,
            Some(FromManager::Compact(compact)) => {
                let set = reader.read(&compact).unwrap();
                let mut state = state.lock();
                if set.complete {
                    state.items.clear();
                } else {
                    assert_eq!(
                        set.sequence,
                        state.sequence + 1,
                        "differences come without gaps"
                    );
                }

                state.sequence = set.sequence;
                for item in set.put {
                    if let AssignmentItem::Task(task) = &item {
                        let target = task.desired_state.min(TaskState::Shutdown);
                        let known = running.get(&task.id).copied().unwrap_or(task.status.state);
                        if known < target {
                            running.insert(task.id, target);
                            updates.push(status_update(task, target));
                        }
                    }

                    state.items.insert(item.key(), item);
                }

                for key in set.remove {
                    state.items.remove(&key);
                }
            }
            Some(FromManager::SubscribeLogs(subscription)) => {
                state.lock().subscriptions.push(subscription)
            }
            Some(FromManager::Image(question)) => {
                let present = state.lock().images.contains(&question.image);
                let answer = wire::ImageAnswer {
                    question: question.id,
                    present,
                };
                drop(sender.send(to_manager(ToManager::Image(answer))).await);
            }
            Some(FromManager::UnsubscribeLogs(_) | FromManager::OpenStream(_)) | None => {}
        }

        if !updates.is_empty() {
            number += 1;
            let batch = wire::StatusBatch { number, updates };
            // If the session has ended, the stream still has the reason.
            drop(sender.send(to_manager(ToManager::Statuses(batch))).await);
        }

        notify.send_modify(|count| *count += 1);
    }

    notify.send_modify(|count| *count += 1);
}
