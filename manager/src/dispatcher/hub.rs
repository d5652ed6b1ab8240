//! Follows the store for all sessions of this manager, and sends each agent the changes that
//! concern it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use prost::bytes::Bytes;
use shoal_manager_core::dispatch::{Hub, Message as Assignments};
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;
use shoal_proto::codec;
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use shoal_proto::spec::NodeRole;
use shoal_proto::wire::SessionState;
use shoal_proto::wire::manager_message::Message;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;
use tonic::Status;

use crate::ca::service::{due_role, removed};
use crate::dispatcher::allowance::Allowance;
use crate::dispatcher::{OUTBOUND, Outbound, flood, message};
use crate::inner::Inner;
use crate::raft::node::View;
use crate::raft::state::may_concern_tasks;
use crate::raft::types::RaftMember;
use crate::work_thread::WorkThread;

/// Size of the hub's queue, in commands.
const QUEUE: usize = 4096;
/// Each pause lasts at least as long as the pass before it, up to this limit, so that the hub leaves
/// time for other work. The [`Allowance`] can demand more.
const GAP: Duration = Duration::from_millis(3);
/// Time that an agent with a full queue has to read it.
const CATCH_UP: Duration = Duration::from_secs(600);
/// Mean time between two renewals in a rotation of the root. Each costs two handshakes and a new session.
const RENEWAL_GAP_MS: u64 = 20;

/// Commands of the sessions to the hub.
#[derive(Debug)]
pub(crate) enum Command {
    /// Sends the complete assignment set to the session's agent, followed by each later change. The
    /// session repeats this command if the agent missed a message.
    Attach {
        node: NodeId,
        session: u64,
        outbound: Outbound,
    },
    /// The session ended.
    Detach { node: NodeId, session: u64 },
}

struct Attached {
    session: u64,
    outbound: Outbound,
    /// The session state that the agent knows.
    state: (Arc<Common>, Own),
}

/// The part of the session state that differs between agents.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Own {
    role: NodeRole,
    stores_secrets: bool,
}

impl Own {
    fn of(store: &Store, node: &Node) -> Self {
        // A demoted manager keeps its due role until it has left the group, but has to drop its secrets at once.
        let cluster = store.cluster();
        Self {
            role: due_role(node),
            stores_secrets: cluster.is_some_and(|one| one.stores_secrets_on(node.spec.role)),
        }
    }
}

struct HubTask {
    inner: Arc<Inner>,
    hub: Hub,
    store: Store,
    attached: HashMap<NodeId, Attached>,
    common: Arc<Common>,
}

/// The part of the session state that is equal for all agents.
#[derive(Default, PartialEq, Eq)]
struct Common {
    heartbeat_period_ms: u64,
    managers: Vec<RaftMember>,
    root_pem: String,
    renewal_spread_ms: u64,
    certificate_expiry_ms: u64,
    image_policy: Bytes,
    level: u32,
    managers_differ: bool,
    boots_alone: bool,
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Common {
    fn of(store: &Store, view: &View) -> Self {
        let managers = view.members().into_values().collect();
        match store.cluster() {
            None => Self {
                heartbeat_period_ms: 1000,
                managers,
                root_pem: String::new(),
                renewal_spread_ms: 0,
                certificate_expiry_ms: 0,
                image_policy: Bytes::new(),
                managers_differ: false,
                boots_alone: false,
                level: store.level(),
            },
            Some(cluster) => Self {
                heartbeat_period_ms: millis(cluster.spec.heartbeat_period),
                managers,
                managers_differ: view.has_differences(),
                boots_alone: cluster.boots_alone(),
                root_pem: cluster.root_ca.trust_pem(),
                renewal_spread_ms: match cluster.root_ca.rotation {
                    Some(_) => RENEWAL_GAP_MS * store.nodes().len() as u64,
                    None => 0,
                },
                certificate_expiry_ms: millis(cluster.spec.node_cert_expiry),
                image_policy: match &cluster.spec.image_policy {
                    policy if policy.is_active() => codec::encode(policy).into(),
                    _ => Bytes::new(),
                },
                level: store.level(),
            },
        }
    }

    fn state(&self, session: u64, own: Own) -> SessionState {
        let managers = || self.managers.iter();
        SessionState {
            boots_alone: self.boots_alone,
            stores_secrets: own.stores_secrets,
            session_id: format!("{session:x}"),
            heartbeat_period_ms: self.heartbeat_period_ms,
            managers: managers().map(|one| one.addr.to_string()).collect(),
            manager_ids: managers().map(|one| one.node_id.to_string()).collect(),
            desired_role: own.role.into_str().to_owned(),
            root_pem: self.root_pem.clone(),
            renewal_spread_ms: self.renewal_spread_ms,
            certificate_expiry_ms: self.certificate_expiry_ms,
            image_policy: self.image_policy.clone(),
            level: self.level,
            managers_differ: self.managers_differ,
            answers_heartbeats: true,
        }
    }
}

pub(crate) fn queue() -> (mpsc::Sender<Command>, mpsc::Receiver<Command>) {
    mpsc::channel(QUEUE)
}

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>, mut commands: mpsc::Receiver<Command>) {
    let mut states = inner.raft.cell().subscribe_to(may_concern_tasks);
    let mut views = inner.raft.views();
    let stop = inner.stop.clone();
    let store = inner.store();
    let mut task = HubTask {
        inner,
        hub: Hub::new(store.clone()),
        store,
        attached: HashMap::new(),
        common: Arc::default(),
    };
    let members_in = |view: &View| (view.members(), view.has_differences());
    let mut last_members = members_in(&views.borrow());
    let mut allowance = Allowance::default();
    let mut thread = WorkThread::default();
    loop {
        let mut waiting = Vec::new();
        tokio::select! {
            () = stop.cancelled() => return,
            command = commands.recv() => match command {
                None => return,
                Some(command) => waiting.push(command),
            },
            changed = states.changed() => if changed.is_err() { return },
            changed = views.changed() => if changed.is_err() { return },
        }

        let state = || task.inner.raft.cell().load();
        let new_tasks = state()
            .store
            .task_count()
            .saturating_sub(task.store.task_count());
        let missing_tasks = || state().store.missing_tasks();
        flood::await_end(new_tasks as u64, task.attached.len(), missing_tasks).await;
        while waiting.len() < QUEUE
            && let Ok(command) = commands.try_recv()
        {
            waiting.push(command);
        }

        let began = Instant::now();
        states.borrow_and_update();
        let members = members_in(&views.borrow_and_update());
        let members_changed = members != last_members;
        last_members = members;

        // A pass over a large change takes long, and the threads of the runtime have to read heartbeats meanwhile.
        let pass = thread.run(move || {
            let messages = task.advance(members_changed);
            waiting.into_iter().for_each(|command| task.obey(command));
            (task, messages)
        });
        let messages;
        (task, messages) = match pass.await {
            Ok(done) => done,
            Err(error) => return tracing::error!(%error, "agents get no assignments any more"),
        };

        let pause = began.elapsed().min(GAP);
        let pause = pause.max(allowance.spend(messages, Instant::now()));
        if pause < Duration::from_millis(1) {
            // A timer cannot measure such a short pause, so the hub only lets other tasks run.
            tokio::task::yield_now().await;
        } else {
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    }
}

/// Attaches a slow agent again when it has read its queue. Its session stays open meanwhile, because the node
/// would go down while a large set is still on its way.
async fn catch_up(inner: Arc<Inner>, node: NodeId, attached: Attached) {
    let Attached {
        session, outbound, ..
    } = attached;
    let room = tokio::time::timeout(CATCH_UP, outbound.reserve_many(OUTBOUND));
    let has_room = matches!(inner.stop.run_until_cancelled(room).await, Some(Ok(Ok(_))));
    if has_room && let Some(hub) = inner.dispatcher.hub.get() {
        let _ = hub
            .send(Command::Attach {
                node,
                session,
                outbound,
            })
            .await;
    } else if let Some(live) = inner.dispatcher.sessions().current(node, session) {
        live.close(Status::resource_exhausted(
            "the agent reads its messages too slowly: it has to connect again",
        ));
    }
}

impl HubTask {
    /// Moves to the current version of the store and sends the changes: first the assignments, then
    /// the session states. Returns the number of messages with assignments.
    fn advance(&mut self, members_changed: bool) -> usize {
        let store = self.inner.store();
        let before = std::mem::replace(&mut self.store, store);
        if self.store.version() == before.version() && !members_changed {
            return 0;
        }

        let sets = self.hub.advance(&self.store);
        let messages = sets.len();
        for (node, set) in sets {
            self.send_set(node, &set);
        }

        self.refresh_changed(&before, members_changed);
        messages
    }

    /// Refreshes the session states that may have changed since the version `before`.
    fn refresh_changed(&mut self, before: &Store, members_changed: bool) {
        let events = self.store.changes_since(before.version());
        let mut everyone = members_changed || events.is_none();
        let mut nodes = Vec::new();
        for event in events.iter().flatten() {
            match event.object() {
                Some(Object::Cluster(_)) => everyone = true,
                Some(Object::Node(node)) => nodes.push(node.id),
                _ => {}
            }
        }

        if everyone {
            nodes = self.attached.keys().copied().collect();
        }
        if nodes.is_empty() {
            return;
        }

        let common = self.common();
        for node in nodes {
            self.refresh(node, &common);
        }
    }

    /// Returns the present state, of which the sessions share one copy.
    fn common(&mut self) -> Arc<Common> {
        let present = Common::of(&self.store, &self.inner.raft.view());
        if *self.common != present {
            self.common = Arc::new(present);
        }
        Arc::clone(&self.common)
    }

    /// Sends an agent its new session state if it changed. Closes the session if the node was
    /// removed.
    fn refresh(&mut self, node: NodeId, common: &Arc<Common>) {
        let Some(attached) = self.attached.get_mut(&node) else {
            return;
        };
        let Some(record) = self.store.node(node) else {
            self.close(node, removed());
            return;
        };
        let own = Own::of(&self.store, record);
        let state = (Arc::clone(common), own);
        if state != attached.state {
            attached.state = state;
            let message = Message::Session(common.state(attached.session, own));
            self.send(node, message);
        }
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Detach { node, session } => {
                if self
                    .attached
                    .get(&node)
                    .is_some_and(|attached| attached.session == session)
                {
                    self.attached.remove(&node);
                    self.hub.detach(node);
                }
            }
            Command::Attach {
                node,
                session,
                outbound,
            } => {
                // A newer session of the same node may have replaced this one before the command
                // arrived.
                let current = self.inner.dispatcher.session(node).map(|live| live.id);
                if current != Some(session) {
                    return;
                }

                let Some(own) = self.store.node(node).map(|one| Own::of(&self.store, one)) else {
                    // The store of the hub does not contain the node yet, but the session was
                    // opened with a newer version that does. The agent must not be told that its
                    // node was removed, because it would stop all its tasks.
                    self.close(
                        node,
                        Status::unavailable("this manager has not caught up yet"),
                    );
                    return;
                };
                let common = self.common();
                let state = common.state(session, own);
                self.attached.insert(
                    node,
                    Attached {
                        session,
                        outbound,
                        state: (common, own),
                    },
                );
                let set = self.hub.attach(node);
                self.send(node, Message::Session(state));
                self.send_set(node, &set);
            }
        }
    }

    fn send_set(&mut self, node: NodeId, set: &Assignments) {
        self.send(node, Message::Compact(set.compact()));
    }

    fn send(&mut self, node: NodeId, content: Message) {
        let Some(attached) = self.attached.get(&node) else {
            return;
        };
        match attached.outbound.try_send(Ok(message(content))) {
            Ok(()) => {}
            Err(TrySendError::Closed(_)) => {
                self.attached.remove(&node);
                self.hub.detach(node);
            }
            Err(TrySendError::Full(_)) => {
                if let Some(attached) = self.attached.remove(&node) {
                    self.hub.detach(node);
                    tokio::spawn(catch_up(Arc::clone(&self.inner), node, attached));
                }
            }
        }
    }

    fn close(&mut self, node: NodeId, status: Status) {
        if let Some(live) = self.inner.dispatcher.session(node) {
            live.close(status);
        }
        if self.attached.remove(&node).is_some() {
            self.hub.detach(node);
        }
    }
}
