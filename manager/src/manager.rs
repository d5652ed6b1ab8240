//! The life of one manager: creation, join, start and shutdown.

mod docker_swarm;
pub(crate) mod level;
mod memory;
pub(crate) mod peer_service;
mod revive;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ipnet::Ipv4Net;
use shoal_kit::backoff::Backoff;
use shoal_kit::blocking;
use shoal_kit::call_format::{CallFormat, FormatLayer};
use shoal_kit::reason::describe;
use shoal_kit::tls::{self, DialOptions, Listener, ListenerOptions};
use shoal_kit::unlock_key::UnlockKey;
use shoal_manager_core::cluster::autolock::next_key;
use shoal_manager_core::control::initial_networks;
use shoal_manager_core::store::change::Change;
use shoal_proto::error::{Failure, chain};
use shoal_proto::level::Feature;
use shoal_proto::network::encryption::Coverage;
use shoal_proto::object::{Cluster, ManagerMember, Node, RootCa};
use shoal_proto::spec::{AddressPools, Availability, ClusterSpec, NodeRole, NodeSpec};
use shoal_proto::wire::ca_server::CaServer;
use shoal_proto::wire::manager_peer_server::ManagerPeerServer;
use shoal_proto::wire::{JoinRaftRequest, JoinRaftResponse};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Code, Status};

use self::docker_swarm::RefuseDocker;
use self::peer_service::PeerService;
use self::revive::{dropped, fence};
use crate::ca::service::CaService;
use crate::dispatcher::framing::DispatcherRoutes;
use crate::dispatcher::service::DispatcherService;
use crate::dispatcher::{hub, reporter, sweep};
use crate::handle::JOIN;
use crate::inner::{Inner, ManagerHandle, ManagerOptions};
use crate::membership::member_file::MemberFile;
use crate::raft::node::{RaftNode, RaftOptions};
use crate::raft::peers::{MESSAGE_LIMIT, Peers, client_over};
use crate::raft::storage::database;
use crate::raft::types::{BatchBody, Outcome, RaftMember};
use crate::seal::{KEY_FILE, Keyring, LOST_FILE, PLAIN_KEY};

/// Time limit for connecting to another manager. A TLS handshake takes several round trips.
const CONNECT: Duration = Duration::from_secs(4);

/// Initial settings of a new cluster.
#[derive(Debug, Clone, Default)]
pub struct BootstrapSpec {
    pub cluster: ClusterSpec,
    /// Address pools from which the networks get their subnets.
    pub pools: AddressPools,
    /// Networks to which the first node's host has routes.
    pub routed: Vec<Ipv4Net>,
    /// Availability of the first node.
    pub availability: Availability,
    /// Root certificate and join tokens, from [`crate::ca::Founding`].
    pub root: RootCa,
}

/// A running manager. Dropping it stops its tasks at once; [`Manager::shutdown`] stops them in
/// order.
#[derive(Debug)]
pub struct Manager {
    handle: ManagerHandle,
    tasks: JoinSet<()>,
    listen_addr: SocketAddr,
}

fn internal(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::internal(error)
}

impl Manager {
    /// Creates a new cluster with this node as its first manager. Fails if the node is already a
    /// manager, the port cannot be bound, or the disk fails.
    pub async fn bootstrap(options: ManagerOptions, spec: BootstrapSpec) -> Result<Self, Failure> {
        let mut ids = options.entropy.clone();
        let unlock_key = next_key("", &spec.cluster, false, &mut ids);
        options.relock(UnlockKey::new(&unlock_key)).await?;

        let raft_id = (options.entropy.next_u64() >> 1).max(1);
        let manager = Self::launch(options, raft_id, true).await?;
        let inner = Arc::clone(&manager.handle.inner);
        let made = async {
            inner.options.adopt_level(inner.options.level).await?;
            inner.raft.wait_running().await?;
            let member = RaftMember {
                node_id: inner.node_id(),
                addr: inner.advertise_addr(),
            };
            inner.raft.initialize(member).await?;
            let term = inner.wait_leading(Duration::from_secs(10)).await?;
            inner.write_first_objects(spec, unlock_key, term).await
        };
        match made.await {
            Ok(()) => Ok(manager),
            Err(failure) => {
                manager.shutdown().await;
                Err(failure)
            }
        }
    }

    /// Starts the manager of this node from its files. Fails if the node is not a manager, the port
    /// cannot be bound, or the files belong to other keys, to a newer release, or to an old level that is held.
    pub async fn start(options: ManagerOptions) -> Result<Self, Failure> {
        options.check_folder()?;
        let file = MemberFile::load(&options.raft_dir()).map_err(|error| internal(&error))?;
        let file = file.ok_or_else(|| {
            Failure::not_found("this node is not a manager: it has no raft files")
        })?;
        let cluster = options.identity.cluster_id();
        if file.cluster_id != cluster || file.node_id != options.identity.node_id() {
            return Err(Failure::conflict(format!(
                "the raft files in {} belong to node {} of cluster {}, not to this one",
                options.raft_dir().display(),
                file.node_id,
                file.cluster_id
            )));
        }

        options.check_old_files().await?;
        let manager = Self::launch(options, file.raft_id, false).await?;
        let inner = Arc::clone(&manager.handle.inner);
        let recovered = async {
            let raft = inner.raft.wait_running().await?;

            // The result is ignored. If the recovery fails, for example on a full disk, the manager
            // starts nevertheless, and the raft node tries again later.
            let recovery = raft.wait_for_recovery(Some(Duration::from_secs(10)));
            // No leader calls a manager that was demoted while it was away, and its node would go down meanwhile.
            let _ = inner
                .dispatcher
                .disowned
                .run_until_cancelled(recovery)
                .await;
            Ok::<(), Failure>(())
        };
        if let Err(failure) = recovered.await {
            tracing::warn!(%failure, "the raft core of this manager is not running yet");
        }

        Ok(manager)
    }

    /// Returns whether the node has files from which [`Manager::start`] can start a manager. Fails if
    /// some of them are missing or unreadable, so that nobody takes the node for one without a manager.
    pub fn exists(options: &ManagerOptions) -> Result<bool, Failure> {
        options.check_folder()?;
        let directory = options.raft_dir();
        let member = MemberFile::load(&directory).map_err(|error| internal(&error))?;
        let has = |name: &str| directory.join(name).exists();
        let plain_key = options.data_dir.join(PLAIN_KEY);
        let missing = match (member, options.unlock_key()) {
            (None, _) if has("log") => directory.join(MemberFile::NAME),
            (Some(_), _) if has("log") && !has(KEY_FILE) => directory.join(KEY_FILE),
            (Some(_), None) if has("log") && !plain_key.exists() => plain_key,
            (member, _) => return Ok(member.is_some()),
        };
        Err(Failure::conflict(format!(
            "{} is missing: {LOST_FILE}",
            missing.display()
        )))
    }

    /// Adds this node, which needs a manager certificate, to the raft group of its cluster. The
    /// manager gets its vote in the background when it is up to date; see
    /// [`ManagerHandle::wait_voting`].
    ///
    /// After the join, the raft group relies on the files of this manager. Call
    /// [`ManagerHandle::leave`] before deleting them.
    ///
    /// If no manager accepts the request, the error lists the reason that each manager gave.
    pub async fn join(options: ManagerOptions, remotes: Vec<String>) -> Result<Self, Failure> {
        options.check_folder()?;
        let answer = ask_to_join(&options, remotes).await?;
        options.adopt_level(answer.level).await?;
        // Files of a former membership must not be mixed with the new ones. The cluster does not need
        // them any more: its leader has just accepted this node with the approval of a majority.
        remove_raft_files(&options)?;
        options.relock(UnlockKey::new(&answer.unlock_key)).await?;
        let manager = Self::launch(options, answer.raft_id, true).await?;
        let running = manager.handle.inner.raft.wait_running().await;
        match running {
            Ok(_) => Ok(manager),
            // This manager never responded to the group, so it cannot have got a vote. The group
            // does not need it, and it can be stopped.
            Err(failure) => {
                manager.shutdown().await;
                Err(failure)
            }
        }
    }

    /// Deletes the files of the manager, after it left the cluster or was demoted.
    pub fn erase(options: &ManagerOptions) -> Result<(), Failure> {
        remove_raft_files(options)
    }

    async fn launch(options: ManagerOptions, raft_id: u64, fresh: bool) -> Result<Self, Failure> {
        if options.identity.role() != NodeRole::Manager {
            return Err(Failure::new(
                shoal_proto::error::ErrorKind::PermissionDenied,
                "this node has a worker certificate: promote it to a manager first",
            ));
        }

        let directory = options.raft_dir();
        let file_directory = directory.clone();
        let disk = Arc::clone(&options.disk);
        let key_files = options.key_files();
        let member = MemberFile {
            raft_id,
            node_id: options.identity.node_id(),
            cluster_id: options.identity.cluster_id(),
        };
        let prepared = blocking::run(move || {
            use std::os::unix::fs::DirBuilderExt;
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&file_directory)
                .map_err(|error| internal(&error))?;
            if fresh {
                if MemberFile::load(&file_directory)
                    .map_err(|error| internal(&error))?
                    .is_some()
                {
                    return Err(Failure::conflict(
                        "this node is already a manager of a cluster",
                    ));
                }

                member
                    .store(&file_directory)
                    .map_err(|error| internal(&error))?;
            }

            let keyring =
                Keyring::open(&file_directory, &key_files).map_err(|error| internal(&error))?;
            if fresh {
                database::create(&file_directory, &disk).map_err(|error| internal(&error))?;
            }
            Ok(keyring)
        });
        let keyring = Arc::new(prepared.await.map_err(|error| internal(&error))??);
        let raft_options = RaftOptions {
            id: raft_id,
            directory,
            keyring,
            timing: options.timing.clone(),
            disk: Arc::clone(&options.disk),
            entropy: options.entropy.clone(),
        };
        let (listener, listen_addr) = listen(&options)?;
        let peers = Arc::new(Peers::new(
            Arc::clone(&options.identity),
            CONNECT,
            options.level,
        ));
        let raft = Arc::new(RaftNode::new(raft_options, Arc::clone(&peers)));
        let differing = crate::raft::agreement::load(&options.raft_dir());
        raft.update_agreement(|known| known.differing = differing);
        peers.use_state(raft.cell());
        let inner = Arc::new(Inner::new(options, raft, peers));
        let tasks = spawn_all(&inner, listener);
        Ok(Self {
            handle: ManagerHandle { inner, term: None },
            tasks,
            listen_addr,
        })
    }

    pub fn handle(&self) -> ManagerHandle {
        self.handle.clone()
    }

    /// Returns the address to which the cluster port is bound.
    pub fn listen_addr(&self) -> SocketAddr {
        self.listen_addr
    }

    /// Stops the manager. A leader first transfers its leadership, the agents are told to connect
    /// to another manager, and the files are closed.
    pub async fn shutdown(mut self) {
        let inner = Arc::clone(&self.handle.inner);
        if inner.raft.leading().is_some() {
            let _ = tokio::time::timeout(Duration::from_secs(1), inner.step_down()).await;
        }

        inner
            .dispatcher
            .close_all(&Status::unavailable("this manager is stopping"));
        inner.stop.cancel();
        let ending = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(Duration::from_secs(5), ending)
            .await
            .is_err()
        {
            tracing::warn!("some tasks of the manager did not stop in time and were aborted");
            self.tasks.shutdown().await;
        }
    }

    /// Stops the manager at once, as in a crash: the leadership is not transferred, and no agent is
    /// informed. Only the files are closed, so that this process can open them again.
    pub async fn abandon(mut self) {
        self.handle.inner.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Opens the cluster port, and returns it with its address.
fn listen(options: &ManagerOptions) -> Result<(Listener, SocketAddr), Failure> {
    let listener = Listener::bind(
        options.listen_addr,
        Arc::clone(&options.identity),
        ListenerOptions::default(),
    );
    let listener = listener.map_err(|error| {
        Failure::unavailable(format!(
            "cannot bind the cluster port {}: {error}",
            options.listen_addr
        ))
    })?;
    let listen_addr = listener.local_addr().map_err(|error| internal(&error))?;
    tracing::info!(addr = %listen_addr, "the manager listens");
    Ok((listener, listen_addr))
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.handle.inner.stop.cancel();
    }
}

fn remove_raft_files(options: &ManagerOptions) -> Result<(), Failure> {
    match std::fs::remove_dir_all(options.raft_dir()) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(internal(&error)),
        _ => Ok(()),
    }
}

fn spawn_all(inner: &Arc<Inner>, listener: Listener) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (hub_sender, hub_queue) = hub::queue();
    let (report_senders, report_queues) = reporter::queues();

    // Each queue is set only here, before any task uses it, so `set` cannot fail.
    let _ = inner.dispatcher.hub.set(hub_sender);
    let _ = inner.dispatcher.reports.set(report_senders);
    let raft = Arc::clone(&inner.raft);
    let stop = inner.stop.clone();
    // For each type of future, the compiler would copy the code of the runtime's tasks. Boxes share one copy.
    tasks.spawn(async move { raft.run(stop).await }.boxed());
    let raft = Arc::clone(&inner.raft);
    let stop = inner.stop.clone();
    tasks.spawn(async move { raft.run_elections(stop).await }.boxed());
    tasks.spawn(Arc::clone(inner).run_leadership().boxed());
    tasks.spawn(hub::run(Arc::clone(inner), hub_queue).boxed());
    for queue in report_queues {
        tasks.spawn(reporter::run(Arc::clone(inner), queue).boxed());
    }
    tasks.spawn(Arc::clone(inner).run_confirmations().boxed());
    tasks.spawn(Arc::clone(inner).run_announcements().boxed());
    tasks.spawn(Arc::clone(inner).run_comparisons().boxed());
    tasks.spawn(Arc::clone(inner).run_copies().boxed());
    tasks.spawn(Arc::clone(inner).run_own_certificate().boxed());
    tasks.spawn(Arc::clone(inner).run_autolock().boxed());
    tasks.spawn(memory::run(Arc::clone(inner)).boxed());
    tasks.spawn(sweep::run(Arc::clone(inner)).boxed());
    tasks.spawn(fence::run(Arc::clone(inner)).boxed());
    tasks.spawn(dropped::run(Arc::clone(inner)).boxed());
    tasks.spawn(serve(Arc::clone(inner), listener).boxed());
    tasks
}

async fn serve(inner: Arc<Inner>, listener: Listener) {
    let stop = inner.stop.clone();
    let incoming = listener.incoming(stop.clone());
    let peer = ManagerPeerServer::new(PeerService(Arc::clone(&inner)))
        .max_decoding_message_size(MESSAGE_LIMIT)
        .max_encoding_message_size(MESSAGE_LIMIT);
    let dispatcher = DispatcherRoutes::new(DispatcherService(Arc::clone(&inner)));
    let level = inner.options.level;
    let ca = CaServer::new(CaService(inner)).max_decoding_message_size(64 << 10);
    let server = tonic::transport::Server::builder()
        // Sessions with agents are monitored by heartbeats, and the kernel notices dead hosts. These
        // keep-alives end connections of programs that hang.
        .http2_keepalive_interval(Some(tls::KEEPALIVE_INTERVAL * 60))
        .http2_keepalive_timeout(Some(tls::KEEPALIVE_TIMEOUT * 5))
        .initial_stream_window_size(tls::STREAM_WINDOW)
        .initial_connection_window_size(tls::CONNECTION_WINDOW)
        .max_concurrent_streams(Some(tls::MAX_STREAMS))
        .layer(FormatLayer { level })
        .add_service(ca)
        .add_service(dispatcher)
        .add_service(peer)
        .add_service(RefuseDocker);
    let serving = server.serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());

    // Open streams get a second to finish. A connection to a dead host always takes this time.
    let cut = async {
        stop.cancelled().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    tokio::select! {
        () = cut => {}
        result = serving => if let Err(error) = result {
            tracing::error!(error = chain(&error), "the server on the cluster port failed");
        },
    }
}

/// Asks the known managers, and the leader that they name, to add this manager to the raft group.
async fn ask_to_join(
    options: &ManagerOptions,
    remotes: Vec<String>,
) -> Result<JoinRaftResponse, Failure> {
    let mut backoff = Backoff::new(
        Duration::from_millis(50),
        Duration::from_secs(1),
        options.entropy.clone(),
    );
    let deadline = Instant::now() + JOIN;
    let addr = options.advertise_addr.to_string();
    loop {
        let mut reasons = Vec::new();
        let mut queue: std::collections::VecDeque<String> = remotes.iter().cloned().collect();
        let mut asked = std::collections::HashSet::new();
        while let Some(remote) = queue.pop_front() {
            if remote == addr || !asked.insert(remote.clone()) {
                continue;
            }

            match ask_one_to_join(options, &remote, &addr).await {
                Ok(answer) => return Ok(answer),
                Err(status)
                    if status.code() == Code::Unavailable
                        || status.code() == Code::DeadlineExceeded =>
                {
                    if let Ok(leader) = std::str::from_utf8(status.details())
                        && !leader.is_empty()
                    {
                        queue.push_front(leader.to_owned());
                    }

                    reasons.push(format!("{remote}: {}", describe(&status)));
                }
                Err(status) => {
                    let kind = shoal_proto::error::ErrorKind::PermissionDenied;
                    return Err(Failure::new(
                        kind,
                        format!("{remote} refused: {}", status.message()),
                    ));
                }
            }
        }

        if Instant::now() >= deadline {
            return Err(Failure::unavailable(format!(
                "no manager accepted this node into the raft group: {}",
                reasons.join("; ")
            )));
        }

        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn ask_one_to_join(
    options: &ManagerOptions,
    remote: &str,
    addr: &str,
) -> Result<JoinRaftResponse, Status> {
    let dial = DialOptions::default();
    let channel = tls::connect(&options.identity, remote, dial)
        .await
        .map_err(|error| Status::unavailable(chain(&error)))?;
    let asking = async move {
        let request = JoinRaftRequest {
            addr: addr.to_owned(),
        };
        client_over(channel, CallFormat::oldest(options.level))
            .join_raft(request)
            .await
            .map(tonic::Response::into_inner)
    };
    tokio::time::timeout(Duration::from_secs(10), asking)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

impl Inner {
    async fn wait_leading(&self, timeout: Duration) -> Result<u64, Failure> {
        let deadline = Instant::now() + timeout;
        let mut states = self.raft.cell().subscribe();
        loop {
            states.borrow_and_update();
            if let Some(term) = self.raft.leading() {
                return Ok(term);
            }
            if Instant::now() >= deadline {
                self.raft.raft()?;
                return Err(Failure::unavailable(
                    "this manager did not become the leader in time",
                ));
            }

            let _ = tokio::time::timeout(Duration::from_millis(20), states.changed()).await;
        }
    }

    /// Creates the cluster object, the first node and the initial networks in a single raft entry.
    async fn write_first_objects(
        &self,
        spec: BootstrapSpec,
        unlock_key: String,
        term: u64,
    ) -> Result<(), Failure> {
        let member = ManagerMember {
            raft_id: self.raft.id(),
            addr: self.advertise_addr(),
        };
        let avoided = [&spec.routed[..], &spec.cluster.excluded_subnets].concat();
        let networks = initial_networks(&mut self.entropy(), &spec.pools, &avoided);
        let cluster = Cluster {
            id: self.identity().cluster_id(),
            encryption_coverage: match Feature::Encryption.is_in(self.options.level) {
                true => Coverage::of_new(&spec.cluster),
                false => Coverage::Chosen,
            },
            spec: spec.cluster,
            pools: spec.pools,
            root_ca: spec.root,
            unlock_key,
            level: self.options.level,
            first_level: self.options.level,
            ..Cluster::default()
        };
        let node = Node {
            id: self.node_id(),
            spec: NodeSpec {
                role: NodeRole::Manager,
                availability: spec.availability,
                ..NodeSpec::default()
            },
            certificate_role: NodeRole::Manager,
            manager: Some(member),
            ..Node::default()
        };
        let mut changes = vec![Change::create(cluster), Change::create(node)];
        changes.extend(networks);
        let body = BatchBody {
            time: self.now(),
            fence: term,
            request: None,
            changes,
        };
        match self.raft.propose(body, Duration::from_secs(10)).await {
            Ok(Outcome::Applied { .. }) => Ok(()),
            Ok(Outcome::Refused(error)) => Err(error.into()),
            Ok(outcome) => Err(Failure::unavailable(format!(
                "cannot create the cluster: {outcome}"
            ))),
            Err(error) => Err(Failure::unavailable(error.to_string())),
        }
    }
}
