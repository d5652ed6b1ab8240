//! A node's membership in a cluster: runs the agent and, on a manager, the manager, and follows
//! changes of the node's role.

mod moving;
mod reconnect;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_agent::options::Storage;
use shoal_agent::{AgentHandle, AgentOptions, RootFollower, SessionInfo, Wave, alone};
use shoal_kit::backoff::Backoff;
use shoal_kit::ca_client;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{DialOptions, lazy_channel};
use shoal_manager::ca::{CaConfig, Founding};
use shoal_manager::{BootstrapSpec, Manager, ManagerHandle, ManagerOptions};
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::NodeRole;
use shoal_proto::wire::RegistryAccessResponse;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::machine::{AgentStart, Overlays};
use super::node::NodeOptions;
use super::node_file::NodeFile;
use super::policy_file;

/// Time in which a healthy manager finds the leader after its start.
const STARTING: Duration = Duration::from_secs(1);
/// Time in which a leader confirms the role of a manager that wants to leave.
const CONFIRMING: Duration = Duration::from_secs(2);
/// Longest time that a demoted manager waits to become a worker before it leaves.
const DEMOTING: Duration = Duration::from_secs(20);

/// Agent, optional manager and background tasks of a node in a cluster. All of them run until
/// [`Member::stop`].
#[derive(Debug)]
pub(crate) struct Member {
    core: Arc<Core>,
    agent: AgentHandle,
    overlays: Arc<dyn Overlays>,
    tracker: TaskTracker,
}

#[derive(Debug)]
struct Core {
    options: NodeOptions,
    identity: Arc<NodeIdentity>,
    file: Mutex<NodeFile>,
    manager: watch::Sender<Option<Manager>>,
    /// Addresses that this node advertised before. The agent may still know its own manager by them.
    former_addrs: Mutex<BTreeSet<SocketAddr>>,
    /// Held while the manager is started or stopped.
    changing_manager: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

/// What the other managers know of the departure of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The cluster goes on without the node, or the user has erased the whole cluster.
    Settled,
    /// No other manager has confirmed it, so this node may have the last copy of the cluster's state.
    Unnoticed,
}

impl Member {
    /// Creates a new cluster with this node as the first manager.
    pub(crate) async fn first(
        options: NodeOptions,
        bootstrap: BootstrapSpec,
        ca: &CaConfig,
        file: NodeFile,
    ) -> Result<Self, Failure> {
        file.write(&options.data_dir)?;
        let directory = NodeIdentity::directory(&options.data_dir);
        let life = bootstrap.cluster.node_cert_expiry;
        let founding = Founding::new(&directory, &options.signer(), ca, life).await?;
        let identity = founding.identity;
        let manager_options = manager_options(&options, Arc::clone(&identity), &file);
        let spec = BootstrapSpec {
            root: founding.root,
            ..bootstrap
        };
        let manager = Manager::bootstrap(manager_options, spec).await?;
        Ok(Self::start(
            options,
            identity,
            file,
            Some(manager),
            Instant::now(),
        ))
    }

    /// Starts a node whose certificate was just issued. [`Member::wait_joined`] waits until the
    /// cluster has accepted the node.
    pub(crate) async fn joined(
        options: NodeOptions,
        identity: Arc<NodeIdentity>,
        mut file: NodeFile,
    ) -> Result<Self, Failure> {
        let manager = match identity.role() {
            NodeRole::Manager => {
                let manager_options = manager_options(&options, Arc::clone(&identity), &file);
                let manager = Manager::join(manager_options, file.managers.clone()).await?;
                // The agent also finds the cluster if the manager that admitted the node goes away.
                file.managers.push(file.advertise_addr.to_string());
                Some(manager)
            }
            NodeRole::Worker => None,
        };
        Ok(Self::start(
            options,
            identity,
            file,
            manager,
            Instant::now(),
        ))
    }

    /// Starts a node that joined its cluster before this process started.
    pub(crate) async fn restart(
        options: NodeOptions,
        identity: Arc<NodeIdentity>,
        mut file: NodeFile,
    ) -> Result<Self, Failure> {
        let began = Instant::now();
        let manager = match identity.role() {
            NodeRole::Manager => {
                let manager_options = manager_options(&options, Arc::clone(&identity), &file);
                // If a promotion was interrupted, the certificate already has the manager role, but
                // this node has no raft data yet. `supervise` then completes the promotion.
                if Manager::exists(&manager_options)? {
                    Some(Manager::start(manager_options).await?)
                } else {
                    None
                }
            }
            NodeRole::Worker => None,
        };

        // A file that replaces a lost one has the default port.
        let store = manager.as_ref().map(|manager| manager.handle().local());
        if let Some(cluster) = store.as_ref().and_then(|store| store.cluster())
            && ![0, file.data_path_port].contains(&cluster.pools.data_path_port)
        {
            file.data_path_port = cluster.pools.data_path_port;
            if let Err(failure) = file.write(&options.data_dir) {
                tracing::warn!(%failure, "cannot store the data path port of this node");
            }
        }
        Ok(Self::start(options, identity, file, manager, began))
    }

    fn start(
        options: NodeOptions,
        identity: Arc<NodeIdentity>,
        file: NodeFile,
        manager: Option<Manager>,
        began: Instant,
    ) -> Self {
        identity.use_transport(options.transport.clone());
        let stop = CancellationToken::new();
        let core = Arc::new(Core {
            identity: Arc::clone(&identity),
            file: Mutex::new(file.clone()),
            manager: watch::Sender::new(manager),
            former_addrs: Mutex::default(),
            changing_manager: tokio::sync::Mutex::default(),
            stop: stop.clone(),
            options: options.clone(),
        });
        let dialling = Arc::clone(&core);
        let (hosting, started) = (Arc::clone(&core), Instant::now());
        let locating = Arc::clone(&core);
        let storage = Storage {
            folder: options.data_dir.join(alone::FOLDER),
            started: began,
            address: Arc::new(move || {
                let file = locating.file();
                let is_here = !file.may_have_moved(&*locating.options.machine);
                (file.advertise_addr.ip(), is_here)
            }),
        };
        let agent_options = AgentOptions {
            storage: Some(storage),
            own_manager: Arc::new(move || hosting.manager_for_session(started)),
            dialer: Arc::new(move |addr: &str| {
                let path = dialling.path_to(addr);
                lazy_channel(&dialling.identity, &path, DialOptions::for_sessions())
                    .map_err(|error| Failure::unavailable(chain(&error)))
            }),
            identity: Arc::clone(&identity),
            managers: file.managers.clone(),
            level: core.manager_options().level,
            clock: Arc::clone(&options.clock),
            entropy: options.entropy.clone(),
        };
        let tracker = TaskTracker::new();
        let (handle, overlays) = options.machine.start_agent(AgentStart {
            options: agent_options,
            identity: Arc::clone(&identity),
            listen_ip: file.listen_addr.ip(),
            data_path_addr: file.data_path_addr,
            data_path_port: file.data_path_port,
            is_behind_nat: file.is_behind_nat(),
            cluster_port: file.listen_addr.port(),
            tracker: tracker.clone(),
            stop: stop.clone(),
        });

        tracker.spawn(supervise(Arc::clone(&core), handle.clone()));
        tracker.spawn(moving::run(
            Arc::clone(&core),
            handle.clone(),
            Arc::clone(&overlays),
        ));
        let remotes = Arc::clone(&core);
        let roots = RootFollower {
            identity: Arc::clone(&identity),
            agent: handle.clone(),
            remotes: Box::new(move || remotes.paths()),
            entropy: options.entropy.clone(),
        };
        tracker.spawn(stop.clone().run_until_cancelled_owned(roots.run()));
        let remotes = Arc::clone(&core);
        let renewal = ca_client::keep_renewed(
            identity,
            move || remotes.paths(),
            options.entropy.clone(),
            stop.clone(),
        );
        tracker.spawn(renewal);
        Self {
            core,
            agent: handle,
            overlays,
            tracker,
        }
    }

    /// Waits until this node's manager, if it has one, can vote, and until a manager has accepted
    /// the agent's session. If this fails, the node keeps trying in the background. The node's data
    /// must not be erased then, because the other managers may already count its vote.
    pub(crate) async fn wait_joined(&self) -> Result<(), Failure> {
        if let Some(manager) = self.manager() {
            manager.wait_voting().await?;
        }
        let mut session = self.agent.session();
        let connected = async { session.wait_for(|info| info.connected).await.is_ok() };
        match tokio::time::timeout(Duration::from_secs(20), connected).await {
            Ok(true) => Ok(()),
            _ => {
                let reason = self.session().error;
                Err(Failure::unavailable(format!(
                    "the node was admitted, but no manager accepted the session of its agent \
                     within 20 s: {reason}"
                )))
            }
        }
    }

    /// Waits until a new cluster has stored the complete record of its first node. Until then, the
    /// cluster itself changes the record, so a user's update that is based on an older version of
    /// the record fails. As in dockerd, `swarm init` succeeds after a timeout and the node becomes
    /// ready in the background.
    pub(crate) async fn wait_known(&self) {
        let Some(manager) = self.manager() else {
            return;
        };
        let mut changes = manager.changes();
        let is_there = || {
            manager
                .local()
                .node(self.node_id())
                .is_some_and(|node| is_known(node))
        };
        let known = async { while !is_there() && changes.changed().await.is_ok() {} };
        if tokio::time::timeout(Duration::from_secs(20), known)
            .await
            .is_err()
        {
            tracing::warn!("the cluster is created, but this node is not ready in it yet");
        }
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.core.identity.node_id()
    }

    pub(crate) fn identity(&self) -> &Arc<NodeIdentity> {
        &self.core.identity
    }

    pub(crate) fn advertise_addr(&self) -> SocketAddr {
        self.core.file().advertise_addr
    }

    pub(crate) fn managers(&self) -> Vec<String> {
        self.core.managers()
    }

    pub(crate) fn session(&self) -> SessionInfo {
        self.agent.session().borrow().clone()
    }

    pub(crate) fn manager(&self) -> Option<ManagerHandle> {
        self.core.manager()
    }

    /// Returns the users and rights that the cluster has for the registries of its nodes.
    pub(crate) async fn registry_access(&self) -> Result<RegistryAccessResponse, Failure> {
        self.agent.registry_access().await
    }

    pub(crate) fn agent(&self) -> AgentHandle {
        self.agent.clone()
    }

    pub(crate) async fn leave_service(&self) {
        for wave in [Wave::Spare, Wave::Last] {
            let tasks = self.agent.leave_service(wave);
            self.overlays.await_clients(tasks).await;
        }
    }

    /// Makes the end of the agent count as the loss of the node, not as a restart.
    pub(crate) async fn announce_absence(&self) {
        self.agent.await_reports().await;
        self.agent.announce_leave();
    }

    /// Stops the agent, the manager and the background tasks. Containers keep running.
    pub(crate) async fn stop(&self) {
        self.core.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
        let manager = self.core.set_manager(None);
        if let Some(manager) = manager {
            manager.shutdown().await;
        }
    }

    /// Waits until the manager has stopped if this node has been demoted. `node demote` returns before that.
    async fn finish_demotion(&self) -> Result<(), Failure> {
        let Some(manager) = self.manager() else {
            return Ok(());
        };

        let id = self.node_id();
        let is_worker =
            |node: Option<&Arc<Node>>| node.is_some_and(|node| node.spec.role == NodeRole::Worker);
        let is_demoted = match tokio::time::timeout(CONFIRMING, manager.read()).await {
            Ok(Ok(store)) => is_worker(store.node(id)),
            // The others do not answer a manager that they have removed. Its agent then learns the role.
            _ => is_worker(manager.local().node(id)) || self.session().desired_role == "worker",
        };
        drop(manager);
        if !is_demoted {
            return Ok(());
        }

        let mut running = self.core.manager.subscribe();
        let stopped = async { drop(running.wait_for(Option::is_none).await) };
        tokio::time::timeout(DEMOTING, stopped).await.map_err(|_| {
            Failure::unavailable(
                "this node has been demoted, but is still a manager: check with `node ls` that the \
                 other managers are reachable, and try again",
            )
        })
    }

    /// Leaves the cluster. A manager first leaves the raft group.
    pub(crate) async fn leave(&self, force: bool) -> Result<Departure, Failure> {
        if !force {
            self.finish_demotion().await?;
        }

        let manager = self.manager();
        // The files of a manager that does not run may still be there.
        let mut departure = match manager {
            Some(_) => Departure::Settled,
            None => Departure::Unnoticed,
        };
        if let Some(manager) = manager.as_ref().filter(|_| !force) {
            if self.agent.session().borrow().is_removed {
                return Err(Failure::unavailable(
                    "this manager was removed from the cluster, which no longer needs it. Use `--force` to delete \
                     its copy of the cluster's state",
                ));
            }
            let members = manager.members().await;
            let reachable = members.iter().filter(|member| member.reachable).count();
            let warning = leave_warning(reachable, members.len());
            return Err(Failure::unavailable(warning));
        }
        self.overlays.release_addresses().await;
        if let Some(manager) = manager
            && let Err(failure) = manager.leave(true).await
        {
            if !manager.is_alone() {
                departure = Departure::Unnoticed;
            }
            tracing::warn!(
                error = failure.message,
                "cannot remove this node from the raft group; leaving anyway because of --force"
            );
        }
        self.agent.announce_leave();
        self.stop().await;
        Ok(departure)
    }
}

/// Returns whether the cluster has stored the new node's role, description and ready state.
fn is_known(node: &Node) -> bool {
    let member = node.spec.role == NodeRole::Worker || node.manager.is_some();
    member && node.description.is_some() && node.status.state == NodeState::Ready
}

/// Returns dockerd's message for a manager that leaves without `--force`. `managers` is the number of
/// all managers, and `reachable` the number of those that answer. Both include this one.
fn leave_warning(reachable: usize, managers: usize) -> String {
    let mut text =
        "You are attempting to leave the swarm on a node that is participating as a manager. "
            .to_owned();
    if managers <= 1 {
        text.push_str(
            "Removing the last manager erases all current state of the swarm. Use `--force` to \
             ignore this message.",
        );
        return text;
    }

    // This is dockerd's condition. It also counts a swarm that keeps a single manager.
    if reachable.saturating_sub(2) <= managers.saturating_sub(reachable) {
        let left = reachable.saturating_sub(1);
        text.push_str(&format!(
            "Removing this node leaves {left} managers out of {managers}. Without a Raft quorum \
             your swarm will be inaccessible. "
        ));
    }
    text.push_str(
        "The only way to restore a swarm that has lost consensus is to reinitialize it with \
         `--force-new-cluster`. Use `--force` to suppress this message.",
    );
    text
}

impl Core {
    fn file(&self) -> NodeFile {
        self.file.lock().clone()
    }

    fn managers(&self) -> Vec<String> {
        self.file().managers
    }

    fn manager(&self) -> Option<ManagerHandle> {
        self.manager.borrow().as_ref().map(Manager::handle)
    }

    /// Returns the address of this node's manager, unless it would keep the agent waiting. A manager that has
    /// just `started` finds its leader in a moment.
    fn manager_for_session(&self, started: Instant) -> Option<String> {
        let manager = self.manager()?;
        let has_leader = manager.leader().is_some() || started.elapsed() < STARTING;
        let is_ready = has_leader && manager.failure().is_none();
        is_ready.then(|| self.file().advertise_addr.to_string())
    }

    fn set_manager(&self, manager: Option<Manager>) -> Option<Manager> {
        self.manager.send_replace(manager)
    }

    /// Stores the managers' addresses for the next start of the daemon.
    fn remember_managers(&self, managers: &[String]) {
        let changed = {
            let mut file = self.file.lock();
            let changed = !managers.is_empty() && file.managers != managers;
            if changed {
                file.managers = managers.to_vec();
            }
            changed.then(|| file.clone())
        };
        if let Some(Err(failure)) = changed.map(|file| file.write(&self.options.data_dir)) {
            tracing::warn!(
                error = failure.message,
                "cannot store the addresses of the cluster's managers"
            );
        }
    }

    /// Gives the cluster folder the format of the cluster's level, as far as this node supports the level.
    async fn adopt_level(&self, level: u32) {
        let options = self.manager_options();
        if let Err(failure) = options.adopt_level(level.min(options.level)).await {
            tracing::warn!(
                error = failure.message,
                "cannot store the level of the cluster"
            );
        }
    }

    /// Waits until the manager has stopped because it is no member of the raft group any more. Returns the
    /// reason.
    async fn retired(&self) -> String {
        match self.manager() {
            Some(manager) => manager.retired().await,
            None => std::future::pending().await,
        }
    }

    /// Keeps the files of a manager that is no member of its cluster any more under another name. The
    /// node then continues as a worker, or joins the raft group again.
    async fn dismiss_manager(&self, reason: &str) {
        let _changing = self.changing_manager.lock().await;
        if let Some(manager) = self.set_manager(None) {
            manager.shutdown().await;
        }

        match Manager::set_aside(&self.manager_options()) {
            Ok(kept) => {
                let kept = kept.map(|path| path.display().to_string());
                tracing::warn!(
                    reason,
                    kept,
                    "this node is no manager any more: kept its data"
                );
            }
            Err(failure) => tracing::error!(
                error = failure.message,
                "cannot rename the data of this former manager"
            ),
        }
    }

    fn manager_options(&self) -> ManagerOptions {
        manager_options(&self.options, Arc::clone(&self.identity), &self.file())
    }

    /// Keeps the files of a former manager, if there are any, under another name.
    fn set_manager_files_aside(&self) -> Result<(), Failure> {
        if let Some(kept) = Manager::set_aside(&self.manager_options())? {
            tracing::warn!(kept = %kept.display(), "kept the data of this former manager");
        }
        Ok(())
    }

    /// Starts or stops the manager so that it matches the role in the node's certificate.
    async fn settle_role(&self) -> Result<(), Failure> {
        let _changing = self.changing_manager.lock().await;
        match (self.identity.role(), self.manager()) {
            (NodeRole::Manager, None) => {
                let file = self.file();
                let options = manager_options(&self.options, Arc::clone(&self.identity), &file);
                // The files exist if the manager could not start on a new address.
                let start = async {
                    if Manager::exists(&options)? {
                        Manager::start(options).await
                    } else {
                        Manager::join(options, file.managers.clone()).await
                    }
                };
                let manager = tokio::select! {
                    () = self.stop.cancelled() => return Ok(()),
                    manager = start => manager?,
                };
                tracing::info!("this node is a manager now");
                self.set_manager(Some(manager));
            }
            (NodeRole::Worker, Some(manager)) => {
                // A manager that knows of its demotion has nothing that the cluster lacks. Otherwise, the
                // cluster may have been recovered without its latest changes.
                let store = manager.local();
                let is_demoted = store
                    .node(self.identity.node_id())
                    .is_some_and(|node| node.spec.role == NodeRole::Worker);
                if let Some(manager) = self.set_manager(None) {
                    manager.shutdown().await;
                }

                if is_demoted {
                    Manager::erase(&self.manager_options())?;
                } else {
                    self.set_manager_files_aside()?;
                }
                tracing::info!("this node is a worker now");
            }
            // The daemon may have been killed before it could remove the files. The next promotion must
            // not start from them.
            (NodeRole::Worker, None) => self.set_manager_files_aside()?,
            (NodeRole::Manager, Some(_)) => {}
        }

        // A worker hears of no rotation, so its next promotion would lock it with an outdated key.
        if self.identity.role() == NodeRole::Worker && self.manager().is_none() {
            let forgotten = self
                .identity
                .storage()
                .set_unlock_key(None, &self.options.entropy);
            forgotten.map_err(|error| Failure::internal(&error))?;
        }
        Ok(())
    }
}

/// Applies the information from the agent's session: addresses of managers and the desired role of this node.
async fn supervise(core: Arc<Core>, agent: AgentHandle) {
    let mut session = agent.session();
    let mut backoff = Backoff::new(
        Duration::from_millis(200),
        Duration::from_secs(5),
        core.options.entropy.clone(),
    );
    let mut logged = None;
    let mut listed = Vec::new();
    loop {
        let info = session.borrow_and_update().clone();
        // The list of an ended session must not replace the addresses that a user has given since.
        if info.connected || info.managers != listed {
            listed.clone_from(&info.managers);
            core.remember_managers(&listed);
            agent.suggest_managers(Vec::new());
        }
        if info.connected
            && let Err(failure) = policy_file::write(&core.options.data_dir, &info.image_policy)
        {
            tracing::warn!(%failure, "cannot store the cluster's image policy");
        }
        core.adopt_level(info.level).await;
        let followed = follow(&core, &agent, &info).await;
        if let Some(manager) = core.manager() {
            manager.set_session_managers(if info.connected { &info.managers } else { &[] });
        }

        let failure = followed.err();
        if failure.is_some() && failure != logged {
            tracing::warn!(
                reason = failure,
                "cannot apply the role that the cluster sent; retrying"
            );
        }
        let pause = if failure.is_some() {
            backoff.next_delay()
        } else {
            backoff.reset();
            Duration::from_secs(3600)
        };
        logged = failure;
        tokio::select! {
            () = core.stop.cancelled() => return,
            changed = session.changed() => if changed.is_err() { return },
            reason = core.retired() => core.dismiss_manager(&reason).await,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn follow(core: &Core, agent: &AgentHandle, info: &SessionInfo) -> Result<(), String> {
    let wanted = info.desired_role.parse().unwrap_or(core.identity.role());
    if info.connected && wanted != core.identity.role() {
        ca_client::renew(&core.identity, &core.paths(), Duration::from_secs(5))
            .await
            .map_err(|error| chain(&error))?;
        if wanted != core.identity.role() {
            return Err("the new certificate does not contain the desired role yet".to_owned());
        }
        agent.reconnect();
    }
    core.settle_role().await.map_err(|failure| failure.message)
}

pub(crate) fn manager_options(
    options: &NodeOptions,
    identity: Arc<NodeIdentity>,
    file: &NodeFile,
) -> ManagerOptions {
    identity.use_transport(options.transport.clone());
    let mut manager = ManagerOptions {
        data_path_addr: Some(file.data_path_addr),
        clock: Arc::clone(&options.clock),
        entropy: options.entropy.clone(),
        level: options.machine.level(),
        rewrite_files: NodeFile::rewrite,
        ..ManagerOptions::new(
            options.data_dir.clone(),
            identity,
            file.advertise_addr,
            file.listen_addr,
        )
    };
    options.machine.configure_manager(&mut manager);
    manager
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_that_leaves_hears_how_many_remain() {
        for (reachable, managers, expected) in [
            (1, 1, "Removing the last manager erases"),
            (2, 2, "leaves 1 managers out of 2. Without a Raft quorum"),
            (2, 3, "leaves 1 managers out of 3. Without a Raft quorum"),
            (3, 3, "manager. The only way to restore"),
            (3, 5, "leaves 2 managers out of 5. Without a Raft quorum"),
        ] {
            let text = leave_warning(reachable, managers);
            assert!(text.contains(expected), "{reachable} of {managers}: {text}");
        }
    }
}
