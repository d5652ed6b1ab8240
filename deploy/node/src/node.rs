//! The node's membership in a cluster over time: init, join, leave and restart.
//!
//! ## Design notes
//! The certificates on disk contain the node's id and role, and `node.json` contains the addresses
//! of the node and of the managers. A [`Member`] is built from these files alone, so init, join and
//! restart share one code path. Only one operation at a time may change the membership; a second
//! one fails instead of waiting.
//!
//! The folder may hold the last copy of a cluster's state. Only `swarm leave`, and an init, a join or a restore
//! that has failed, delete it. A start that finds files missing says which ones, and changes nothing.

mod checkup;
mod folder;
mod nat;
mod recover;
mod unlock;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use shoal_kit::blocking;
use shoal_kit::ca_client;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_kit::folder_format;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::transport::Transport;
use shoal_kit::unlock_key::UnlockKey;
use shoal_manager::backup::Backup;
use shoal_manager::ca::Signer;
use shoal_manager::seal::KEPT;
use shoal_manager::{BootstrapSpec, ManagerHandle};
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::spec::{ImagePolicy, NodeRole};
use shoal_proto::time::Timestamp;
use shoal_proto::wire::RegistryAccessResponse;
use tokio::sync::Mutex;

use super::address;
use super::control::{
    InitRequest, JoinRequest, LocalNodeState, LocalNodeStatus, NodeControl, RemoteManager,
    RestoreRequest,
};
use super::machine::Machine;
use super::member::{Departure, Member};
use super::node_file::{AddressOptions, NodeFile};
use folder::{LEFT, beside, has_any_raft_data, lost_identity, rebuild_file, rename_folder};
use nat::NatCheck;
use unlock::StoredIdentity;

#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Folder of the certificates, the raft data and `node.json`.
    pub data_dir: PathBuf,
    /// Address to advertise if `init` or `join` names none.
    pub default_advertise_addr: String,
    pub machine: Arc<dyn Machine>,
    pub transport: Transport,
    pub clock: Arc<dyn Clock>,
    pub entropy: Entropy,
}

impl NodeOptions {
    /// Returns the signer for the first certificate of a new or restored cluster.
    pub(crate) fn signer(&self) -> Signer {
        Signer::new(
            Arc::clone(&self.clock),
            self.entropy.clone(),
            self.transport.clone(),
        )
    }
}

#[derive(Debug, Clone, Default)]
enum Membership {
    /// The node is in no cluster.
    #[default]
    None,
    /// The node is joining a cluster or restarting as a member.
    Pending,
    Member(Arc<Member>),
    /// The node is a manager that waits for its unlock key.
    Locked,
    /// The node is in a cluster but could not start; the text is the reason. A recovery needs the key with
    /// which the node was unlocked.
    Broken(String, Option<UnlockKey>),
}

/// Handle of the node, cheap to clone.
#[derive(Debug, Clone)]
pub struct Node {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    options: NodeOptions,
    membership: RwLock<Membership>,
    /// Held by the operation that is changing the membership.
    operation: Mutex<()>,
    recovery_loss: RwLock<Option<String>>,
}

impl Node {
    /// Restores the membership that is stored on disk.
    pub async fn open(options: NodeOptions) -> Self {
        let node = Self {
            shared: Arc::new(Shared {
                options,
                membership: RwLock::default(),
                operation: Mutex::new(()),
                recovery_loss: RwLock::default(),
            }),
        };
        if let Err(failure) = node.start(None).await {
            tracing::error!(
                error = failure.message,
                "this node belongs to a cluster but cannot start as a member"
            );
        }
        match node.membership() {
            Membership::None => {
                node.shared.options.machine.stay_outside();
                if node.shared.options.machine.has_tasks() {
                    tracing::warn!("{}", crate::control::STRAY_TASKS);
                }
            }
            // The engine is told nothing, so that containers on the cluster's networks start after the unlock.
            Membership::Locked => {
                tracing::warn!("this manager is locked: run `shoal swarm unlock`")
            }
            Membership::Pending | Membership::Member(_) | Membership::Broken(..) => {}
        }
        node
    }

    async fn restore(&self, key: Option<&UnlockKey>) -> Result<(), Failure> {
        let options = &self.shared.options;
        folder_format::check(&options.data_dir, options.machine.level())?;
        if let Err(failure) = self.remove_left_folder().await {
            tracing::warn!(
                error = failure.message,
                "cannot delete the data of a cluster that this node has left"
            );
        }
        let directory = NodeIdentity::directory(&options.data_dir);
        if let Some(missing) = lost_identity(&directory, &options.data_dir) {
            if Flaw::MissingFileErases.is_planted() {
                return self.erase().await;
            }
            return Err(missing);
        }
        let identity = self.read_identity(key)?;
        let file = NodeFile::read(&options.data_dir)?;
        let identity = match identity {
            StoredIdentity::Open(identity) => identity,
            // A join that was interrupted early leaves only `node.json`. The next one replaces it.
            StoredIdentity::Missing => return Ok(()),
            StoredIdentity::Locked => {
                self.set(Membership::Locked);
                return Ok(());
            }
        };
        self.set(Membership::Pending);
        let interfaces = options.machine.interfaces()?;
        let mut file = match file {
            Some(file) => file,
            None => rebuild_file(&options.data_dir, identity.role(), &interfaces)?,
        };
        // A manager cannot start without the address on which it listens, so it does not wait for that.
        let listen = file.listen_addr.ip();
        let cannot_listen = identity.role() == NodeRole::Manager
            && !listen.is_unspecified()
            && !options.machine.has_address(listen);
        match file.follow(&interfaces, cannot_listen) {
            Ok(has_moved) => {
                if has_moved {
                    tracing::info!(addr = %file.advertise_addr, "this node has another address now");
                }
                if let Err(failure) = file.write(&options.data_dir) {
                    tracing::warn!(
                        error = failure.message,
                        "cannot store the addresses of this node"
                    );
                }
            }
            Err(failure) => tracing::warn!(
                addr = %file.advertise_addr,
                error = failure.message,
                "this host has lost the address under which other nodes reach it"
            ),
        }
        let member = Member::restart(self.shared.options.clone(), identity, file).await?;
        self.set(Membership::Member(Arc::new(member)));
        Ok(())
    }

    /// Takes the tasks out of routes and load balancers before the machine shuts down, and waits until they have
    /// answered their open requests.
    pub async fn leave_service(&self) {
        if let Some(member) = self.member() {
            member.leave_service().await;
        }
    }

    /// Stops like [`Self::stop`] after the containers of this node have ended. Tells the cluster not to wait
    /// for the node's return.
    pub async fn stop_for_long(&self) {
        if let Some(member) = self.member() {
            member.announce_absence().await;
            member.stop().await;
        }
    }

    /// Stops the agent and the manager of this process. The node remains a member of its cluster.
    pub async fn stop(&self) {
        if let Some(member) = self.member() {
            member.stop().await;
        }
    }

    /// Returns the users and rights that the cluster has for the registries of its nodes. Without a
    /// cluster, there are none.
    pub async fn registry_access(&self) -> Result<RegistryAccessResponse, Failure> {
        match self.membership() {
            Membership::Member(member) => member.registry_access().await,
            Membership::None => Ok(RegistryAccessResponse::default()),
            Membership::Pending | Membership::Locked | Membership::Broken(..) => Err(
                Failure::unavailable("this node has no connection to its cluster"),
            ),
        }
    }

    /// Returns the manager of this node, if there is one.
    pub fn running_manager(&self) -> Option<ManagerHandle> {
        self.member()?.manager()
    }

    fn membership(&self) -> Membership {
        self.shared.membership.read().clone()
    }

    fn set(&self, membership: Membership) {
        *self.shared.membership.write() = membership;
        *self.shared.recovery_loss.write() = None;
    }

    fn member(&self) -> Option<Arc<Member>> {
        match self.membership() {
            Membership::Member(member) => Some(member),
            _ => None,
        }
    }

    fn begin(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Failure> {
        self.shared.operation.try_lock().map_err(|_| {
            Failure::unavailable(
                "another init, join, reconnect, unlock or leave of this node is in progress",
            )
        })
    }

    fn must_be_outside(&self) -> Result<(), Failure> {
        match self.membership() {
            Membership::None => Ok(()),
            _ => Err(Failure::unavailable(
                "This node is already part of a swarm. Use \"docker swarm leave\" to leave this \
                 swarm and join another one.",
            )),
        }
    }

    /// Deletes the folder of the cluster. The folder is renamed first, so that a crash in between does
    /// not leave a part of it that looks like a damaged member.
    async fn erase(&self) -> Result<(), Failure> {
        let data_dir = self.shared.options.data_dir.clone();
        rename_folder(&data_dir, &beside(&data_dir, LEFT))?;
        self.remove_left_folder().await
    }

    /// Completes the deletion of a folder.
    async fn remove_left_folder(&self) -> Result<(), Failure> {
        let left = beside(&self.shared.options.data_dir, LEFT);
        let erased = blocking::run(move || match std::fs::remove_dir_all(&left) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Failure::new(
                ErrorKind::Internal,
                format!("cannot remove {}: {error}", left.display()),
            )),
            _ => Ok(()),
        });
        erased.await.map_err(|error| Failure::internal(&error))?
    }

    /// Moves the folder of the cluster aside, because it may hold the last copy of the cluster's state.
    fn keep_aside(&self) -> Result<(), Failure> {
        let options = &self.shared.options;
        // The stored assignments may have secrets, and are of no use without the cluster.
        match std::fs::remove_dir_all(options.data_dir.join(shoal_agent::alone::FOLDER)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Failure::internal(&error));
            }
            _ => {}
        }
        let seconds = options.clock.now().since(Timestamp::ZERO).as_secs();
        let kept = beside(&options.data_dir, &format!("{KEPT}-{seconds}"));
        rename_folder(&options.data_dir, &kept)?;
        tracing::warn!(
            folder = %kept.display(),
            "kept the cluster's data, because other managers may not have it: delete the folder if \
             you do not need it"
        );
        Ok(())
    }

    fn file(
        &self,
        listen: &str,
        advertise: &str,
        data_path: &str,
        toward: Option<IpAddr>,
    ) -> Result<NodeFile, Failure> {
        let options = AddressOptions {
            listen,
            advertise: if advertise.is_empty() {
                &self.shared.options.default_advertise_addr
            } else {
                advertise
            },
            data_path,
        };
        NodeFile::choose(options, toward, &self.shared.options.machine.interfaces()?)
    }

    async fn do_init(&self, request: InitRequest) -> Result<NodeId, Failure> {
        let _operation = self.begin()?;
        if request.force_new_cluster && !matches!(self.membership(), Membership::None) {
            return self.continue_alone(&request).await;
        }
        self.must_be_outside()?;
        let mut file = self.file(
            &request.listen_addr,
            &request.advertise_addr,
            &request.data_path_addr,
            None,
        )?;
        file.data_path_port = request.pools.data_path_port;
        file.managers = vec![file.advertise_addr.to_string()];
        self.set(Membership::Pending);
        let started = self.start_first(request, file).await;
        let member = self.settle(started).await?;
        member.wait_known().await;
        Ok(member.node_id())
    }

    async fn start_first(&self, request: InitRequest, file: NodeFile) -> Result<Member, Failure> {
        let bootstrap = BootstrapSpec {
            cluster: request.spec,
            pools: request.pools,
            routed: self.shared.options.machine.routed_networks()?,
            availability: request.availability,
            ..BootstrapSpec::default()
        };
        Member::first(self.shared.options.clone(), bootstrap, &request.ca, file).await
    }

    async fn do_join(&self, request: JoinRequest) -> Result<(), Failure> {
        let _operation = self.begin()?;
        self.must_be_outside()?;
        let remotes = request
            .remote_addrs
            .iter()
            .map(|addr| address::remote(addr))
            .collect::<Result<Vec<_>, _>>()?;
        let toward = if request.advertise_addr.is_empty()
            && self.shared.options.default_advertise_addr.is_empty()
        {
            // Run the lookup on a blocking thread, because it may have to resolve host names.
            let remotes = remotes.clone();
            let found = blocking::run(move || address::toward(&remotes));
            found.await.map_err(|error| Failure::internal(&error))??
        } else {
            None
        };
        let file_with = |addr| {
            self.file(
                &request.listen_addr,
                &request.advertise_addr,
                &request.data_path_addr,
                addr,
            )
        };
        let mut file = file_with(toward)?;
        // Other nodes ask for images at the address from which this node reaches the managers.
        for remote in remotes
            .iter()
            .flat_map(|addr| addr.parse::<std::net::SocketAddr>())
        {
            file.listen_for(remote.ip());
        }
        let token = request.join_token.parse().map_err(
            |error: shoal_kit::join_token::InvalidJoinToken| Failure::invalid(error.to_string()),
        )?;
        let asked = ca_client::JoinRequest {
            token,
            remotes,
            availability: request.availability,
            timeout: Duration::from_secs(10),
            level: self.shared.options.machine.level(),
        };
        let options = &self.shared.options;
        let nat = NatCheck::begin(toward, file.listen_addr).await;
        let issued =
            ca_client::join_over(&options.transport, &asked, nat.request(), &options.clock)
                .await
                .map_err(|error| ca_failure(&error))?;
        if let Some(outer) = nat.finish(issued.called_addr, issued.subject.node_id).await {
            file = file_with(Some(outer))?;
        }
        file.managers = asked.remotes;

        self.set(Membership::Pending);
        let started = self.start_joined(issued, file).await;
        let member = self.settle(started).await?;
        member.wait_joined().await.map_err(|failure| {
            let message = format!(
                "Timeout was reached before node joined. The attempt to join the swarm will \
                 continue in the background. Use the \"docker info\" command to see the current \
                 swarm status of your node. ({})",
                failure.message
            );
            Failure::new(failure.kind, message)
        })
    }

    async fn start_joined(
        &self,
        issued: ca_client::Issued,
        mut file: NodeFile,
    ) -> Result<Member, Failure> {
        let options = &self.shared.options;
        // All nodes must use the data path port that the cluster was created with.
        file.data_path_port = issued.data_path_port;
        file.write(&options.data_dir)?;
        let directory = NodeIdentity::directory(&options.data_dir);
        let identity =
            NodeIdentity::create(&directory, Arc::clone(&options.clock), issued.material)
                .map_err(|error| Failure::internal(&error))?;
        Member::joined(self.shared.options.clone(), Arc::new(identity), file).await
    }

    /// Records that this node is a member of a cluster if the member has started. Otherwise erases
    /// the member's data, so that the node belongs to no cluster.
    async fn settle(&self, started: Result<Member, Failure>) -> Result<Arc<Member>, Failure> {
        match started {
            Ok(member) => {
                let member = Arc::new(member);
                self.set(Membership::Member(Arc::clone(&member)));
                Ok(member)
            }
            Err(failure) => {
                self.shared.options.machine.stay_outside();
                self.erase().await?;
                self.set(Membership::None);
                Err(failure)
            }
        }
    }

    async fn do_reconnect(&self, remote_addrs: Vec<String>) -> Result<(), Failure> {
        let remotes = remote_addrs.iter().map(|addr| address::remote(addr));
        let remotes = remotes.collect::<Result<Vec<_>, _>>()?;
        if remotes.is_empty() {
            return Err(Failure::invalid("name the address of a manager"));
        }

        let _operation = self.begin()?;
        let obstacle = match self.membership() {
            Membership::Member(member) => return member.reconnect(&remotes).await,
            Membership::None => "is not part of a swarm: use `shoal swarm join`".to_owned(),
            Membership::Pending => "is still starting: try again".to_owned(),
            Membership::Locked => "is locked: run `shoal swarm unlock`".to_owned(),
            Membership::Broken(reason, _) => format!("cannot start as a member: {reason}"),
        };
        Err(Failure::unavailable(format!("this node {obstacle}")))
    }

    async fn do_leave(&self, force: bool) -> Result<(), Failure> {
        let _operation = self.begin()?;
        let departure = match self.membership() {
            Membership::None if force && self.shared.options.machine.has_tasks() => {
                self.shared.options.machine.remove_tasks().await;
                return Ok(());
            }
            Membership::None => {
                return Err(Failure::unavailable("This node is not part of a swarm"));
            }
            Membership::Member(member) => member.leave(force).await?,
            Membership::Locked if !force => {
                return Err(Failure::unavailable(
                    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this \
                     message.",
                ));
            }
            Membership::Broken(..) | Membership::Pending if !force => {
                return Err(Failure::unavailable(
                    "this node cannot reach its cluster: use --force to leave without the \
                     cluster's consent",
                ));
            }
            Membership::Broken(..) | Membership::Pending | Membership::Locked => {
                Departure::Unnoticed
            }
        };
        self.shared.options.machine.stay_outside();
        self.shared.options.machine.remove_tasks().await;
        if departure == Departure::Unnoticed && has_any_raft_data(&self.shared.options.data_dir) {
            self.keep_aside()?;
        } else {
            self.erase().await?;
        }
        self.set(Membership::None);
        Ok(())
    }
}

fn ca_failure(error: &ca_client::CaError) -> Failure {
    let kind = match error {
        ca_client::CaError::Unreachable { .. } => ErrorKind::Unavailable,
        ca_client::CaError::Answer(_) | ca_client::CaError::Identity(_) => ErrorKind::Internal,
        _ => ErrorKind::PermissionDenied,
    };
    Failure::new(kind, chain(error))
}

impl NodeControl for Node {
    fn status(&self) -> LocalNodeStatus {
        match self.membership() {
            Membership::None => LocalNodeStatus::default(),
            Membership::Pending => LocalNodeStatus {
                state: LocalNodeState::Pending,
                ..LocalNodeStatus::default()
            },
            Membership::Locked => LocalNodeStatus {
                state: LocalNodeState::Locked,
                ..LocalNodeStatus::default()
            },
            Membership::Broken(error, _) => LocalNodeStatus {
                state: LocalNodeState::Error,
                error,
                ..LocalNodeStatus::default()
            },
            Membership::Member(member) => {
                member_status(&member, self.shared.recovery_loss.read().clone())
            }
        }
    }

    fn image_policy(&self) -> Result<ImagePolicy, Failure> {
        let session = self.member().map(|member| member.session());
        let Some(session) = session.filter(|session| session.connected) else {
            return crate::policy_file::read(&self.shared.options.data_dir);
        };

        // A manager's store has a change before its session does, and so for the user's next command.
        let store = self.running_manager().map(|manager| manager.local());
        match store.as_ref().and_then(|store| store.cluster()) {
            Some(cluster) => Ok(cluster.spec.image_policy.clone()),
            None => crate::policy_file::decode(&session.image_policy),
        }
    }

    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId, Failure>> {
        self.do_init(request).boxed()
    }

    fn restore(
        &self,
        request: RestoreRequest,
        backup: Backup,
    ) -> BoxFuture<'_, Result<NodeId, Failure>> {
        self.do_restore(request, backup).boxed()
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<(), Failure>> {
        self.do_join(request).boxed()
    }

    fn reconnect(&self, remote_addrs: Vec<String>) -> BoxFuture<'_, Result<(), Failure>> {
        self.do_reconnect(remote_addrs).boxed()
    }

    fn leave(&self, force: bool) -> BoxFuture<'_, Result<(), Failure>> {
        self.do_leave(force).boxed()
    }

    fn unlock(&self, key: String) -> BoxFuture<'_, Result<(), Failure>> {
        // A start without a majority takes seconds. A client that gives up must not leave it half done.
        let unlocking = self.clone().do_unlock(key);
        async move {
            tokio::spawn(unlocking)
                .await
                .map_err(|error| Failure::internal(&error))?
        }
        .boxed()
    }

    fn refuse_living(
        &self,
        managers: Vec<std::net::SocketAddr>,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(
            async move { recover::refuse_living(&self.shared.options.transport, &managers).await },
        )
    }

    fn note_backup(&self) -> BoxFuture<'_, ()> {
        self.do_note_backup().boxed()
    }

    fn unlock_key(&self) -> BoxFuture<'_, Result<String, Failure>> {
        async move {
            let manager = self
                .manager()
                .ok_or_else(|| Failure::unavailable("this node is not a swarm manager"))?;
            let key = manager.unlock_key().await?;
            Ok(key.as_ref().map_or("", UnlockKey::as_str).to_owned())
        }
        .boxed()
    }

    fn manager(&self) -> Option<ManagerHandle> {
        self.running_manager()
    }

    fn agent(&self) -> Option<shoal_agent::AgentHandle> {
        Some(self.member()?.agent())
    }
}

fn member_status(member: &Member, recovery_loss: Option<String>) -> LocalNodeStatus {
    let session = member.session();
    let manager = member.manager();
    let managers = match &manager {
        Some(manager) => {
            let store = manager.local();
            let members = store.manager_nodes().filter_map(|node| {
                let addr = node.manager.as_ref()?.addr;
                Some(RemoteManager {
                    node_id: Some(node.id),
                    addr: addr.to_string(),
                })
            });
            members.collect()
        }
        None => member
            .managers()
            .into_iter()
            .map(|addr| RemoteManager {
                node_id: session.manager_at(&addr),
                addr,
            })
            .collect(),
    };
    let level = match &manager {
        Some(manager) => Some(manager.local().level()),
        None if session.session_id.is_empty() => None,
        None => Some(session.level),
    };
    let lacks_session = !session.connected && !session.error.is_empty();
    let error = manager
        .as_ref()
        .filter(|_| lacks_session)
        .and_then(ManagerHandle::explain_no_session)
        .or_else(|| manager.as_ref()?.lock_failure())
        .unwrap_or(session.error);
    LocalNodeStatus {
        state: LocalNodeState::Active,
        node_id: Some(member.node_id()),
        node_addr: Some(member.advertise_addr().ip()),
        error,
        control_available: manager.is_some(),
        level,
        remote_managers: managers,
        recovery_loss,
    }
}
