//! The interface of a manager for the rest of the daemon.

pub(crate) mod log_relay;
pub(crate) mod store_watch;
mod stream_relay;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_kit::byte_stream::ByteStream;
use shoal_manager_core::store::Store;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::rollout::note::Note;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::{LogSubscription, MembersRequest};
use tokio::sync::watch;

use self::log_relay::NodeLogs;
use self::store_watch::Watch;
use crate::control::no_leader;
use crate::dispatcher::stall::{STALLED, is_stalled};
use crate::inner::{Health, ManagerHandle};
use crate::membership::MemberStatus;
use crate::raft::peers::Lane;
use crate::raft::types::RaftMember;

/// Time limit for joining the raft group. Getting a vote afterwards has a separate limit of the
/// same length.
pub(crate) const JOIN: Duration = Duration::from_secs(30);

/// Data that other nodes need to join the cluster.
#[derive(Debug, Clone)]
pub struct JoinInfo {
    pub worker_token: String,
    pub manager_token: String,
    /// Root certificates of the cluster in PEM format.
    pub root_pem: String,
    pub managers: Vec<SocketAddr>,
}

impl std::fmt::Debug for ManagerHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ManagerHandle")
            .field("raft_id", &self.inner.raft.id())
            .finish_non_exhaustive()
    }
}

impl ManagerHandle {
    /// Returns a snapshot that contains every write that was answered before this call. Fails if no
    /// leader confirms the current state.
    pub async fn read(&self) -> Result<Store, Failure> {
        if !Flaw::StaleReads.is_planted() {
            self.inner.linearize().await?;
        }
        Ok(self.inner.store())
    }

    /// Returns the latest snapshot of this manager, which may lag behind the leader.
    pub fn local(&self) -> Store {
        self.inner.store()
    }

    /// Executes a request, on this manager or on the current leader. Fails if the request is
    /// refused, or if there is no leader for some seconds.
    pub async fn control(&self, request: ControlRequest) -> Result<ControlResponse, Failure> {
        self.control_as(String::new(), Note::default(), request)
            .await
    }

    /// Executes a request as [`Self::control`] does, and puts `author` and `note` into the revisions that it makes.
    pub async fn control_as(
        &self,
        author: String,
        note: Note,
        request: ControlRequest,
    ) -> Result<ControlResponse, Failure> {
        self.inner
            .control_as(author, note, Arc::new(request), self.term)
            .await
    }

    /// Fails unless a majority confirms that this manager still leads in the term of this handle.
    pub(crate) async fn confirm_term(&self) -> Result<(), Failure> {
        self.inner
            .read_index()
            .await
            .map_err(|reason| no_leader(&reason))?;
        match self.inner.raft.leading() == self.term {
            true => Ok(()),
            false => Err(no_leader("the leader changed")),
        }
    }

    /// Follows the changes of the store after `from_version`. If the change log does not reach back
    /// to this version, the first result is [`Watched::Resync`](crate::Watched::Resync).
    pub fn watch(&self, from_version: u64) -> Watch {
        Watch::new(Arc::clone(self.inner.raft.cell()), from_version)
    }

    /// Returns a receiver that is notified of every change of the store.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.raft.cell().subscribe()
    }

    /// Waits while this manager's snapshot meets a condition, but not longer than `longest`.
    pub async fn wait_while(&self, longest: Duration, is_pending: impl Fn(&Store) -> bool) {
        let mut changes = self.changes();
        let done = async { while is_pending(&self.local()) && changes.changed().await.is_ok() {} };
        drop(tokio::time::timeout(longest, done).await);
    }

    /// Waits for the next change of the store.
    pub async fn changed(&self) {
        let _ = self.inner.raft.cell().subscribe().changed().await;
    }

    /// Returns the members of the raft group. The leader knows which of them are reachable; without
    /// a leader, only this manager counts as reachable.
    pub async fn members(&self) -> Vec<MemberStatus> {
        let inner = &self.inner;
        let mut members = inner.members_here();
        if inner.raft.leading().is_none()
            && let Some(mut leader) = inner.leader_client(Lane::Requests)
            && let Ok(Ok(answer)) =
                tokio::time::timeout(Duration::from_secs(2), leader.members(MembersRequest {}))
                    .await
        {
            members = answer.into_inner().members;
        }

        let parsed = members.into_iter().filter_map(|member| {
            Some(MemberStatus {
                raft_id: member.raft_id,
                node_id: member.node_id.parse().ok()?,
                addr: member.addr.parse().ok()?,
                leader: member.leader,
                reachable: member.reachable,
                joining: member.joining,
                diverged: member.diverged,
                level: None,
            })
        });
        join_all(parsed.map(|member| self.with_level(member))).await
    }

    /// Asks a manager for its level during an upgrade. Its node describes itself only once it has a session.
    async fn with_level(&self, mut status: MemberStatus) -> MemberStatus {
        if status.reachable && self.local().level() < self.inner.options.level {
            let member = RaftMember {
                node_id: status.node_id,
                addr: status.addr,
            };
            let asking = self.inner.ask_level(&member, None);
            let answer = tokio::time::timeout(Duration::from_secs(2), asking).await;
            status.level = answer.ok().and_then(Result::ok);
        }
        status
    }

    /// Returns the leader, if this manager knows one.
    pub fn leader(&self) -> Option<MemberStatus> {
        let view = self.inner.raft.view();
        let raft_id = view.leader?;
        let member = view.member(raft_id)?;
        Some(MemberStatus {
            raft_id,
            node_id: member.node_id,
            addr: member.addr,
            leader: true,
            reachable: true,
            joining: false,
            diverged: false,
            level: None,
        })
    }

    /// Explains why agents get no session at this manager, for a manager that cannot open one itself.
    /// Returns `None` if another manager leads, because the next attempt then succeeds.
    pub fn explain_no_session(&self) -> Option<String> {
        if let Err(too_old) = self.local().check_level() {
            return Some(too_old.to_string());
        }

        let view = self.inner.raft.view();
        let reason = match (&view.failure, view.leader) {
            (Some(failure), _) => failure,
            (None, None) => "no leader is elected",
            (None, Some(_)) if self.inner.has_leader() && is_stalled(&self.inner) => {
                return Some(STALLED.to_owned());
            }
            (None, Some(_)) if view.leads => "too few managers answer this one",
            (None, Some(_)) => return None,
        };
        Some(no_leader(reason).message)
    }

    /// Returns whether this manager is the leader and has applied all entries of earlier leaders.
    pub fn is_leader(&self) -> bool {
        self.inner.raft.leading().is_some()
    }

    /// Returns the time by which this manager dates the objects of the cluster.
    pub fn now(&self) -> Timestamp {
        self.inner.now()
    }

    pub fn node_id(&self) -> NodeId {
        self.inner.node_id()
    }

    pub fn raft_id(&self) -> u64 {
        self.inner.raft.id()
    }

    /// Returns why this manager cannot take part in the cluster, for example because of a full
    /// disk; `None` if it can.
    pub fn failure(&self) -> Option<String> {
        self.inner.raft.view().failure
    }

    /// Returns whether this manager knows of another one with a different state.
    pub fn has_differences(&self) -> bool {
        self.inner.raft.view().has_differences()
    }

    /// Waits until this manager has stopped because it is no member of the raft group any more. Returns the
    /// reason. The caller then calls [`Manager::set_aside`](crate::Manager::set_aside).
    pub async fn retired(&self) -> String {
        let mut retired = self.inner.retired.subscribe();
        let reason = retired
            .wait_for(Option::is_some)
            .await
            .map(|reason| reason.clone());
        match reason {
            Ok(Some(reason)) => reason,
            // The sender lives as long as this handle.
            _ => std::future::pending().await,
        }
    }

    /// Waits until this manager stops.
    pub async fn stopped(&self) {
        self.inner.stop.cancelled().await;
    }

    /// Returns the health of the leader's loops.
    pub fn health(&self) -> Health {
        self.inner.health.borrow().clone()
    }

    /// Returns whether this manager follows a leader that sends pulses in the place of most heartbeats. A
    /// leader does so while all managers answer it.
    pub fn feels_pulse(&self) -> bool {
        self.inner.raft.feels_pulse()
    }

    /// Number of agents with a session at this manager.
    pub fn session_count(&self) -> usize {
        self.inner.dispatcher.session_count()
    }

    /// Waits until this manager, after joining, has a vote. Fails if this takes too long; the join
    /// continues nevertheless.
    pub async fn wait_voting(&self) -> Result<(), Failure> {
        let id = self.inner.raft.id();
        let mut views = self.inner.raft.views();
        match tokio::time::timeout(JOIN, views.wait_for(|view| view.is_settled_voter(id))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Failure::unavailable("this manager was stopped")),
            Err(_) => Err(Failure::unavailable(format!(
                "this manager got no vote within {} s: check that the other managers can reach {}",
                JOIN.as_secs(),
                self.inner.advertise_addr()
            ))),
        }
    }

    /// Returns the address that the raft group knows of this manager; `None` before it is a member.
    pub fn recorded_addr(&self) -> Option<SocketAddr> {
        let view = self.inner.raft.view();
        view.member(self.inner.raft.id()).map(|member| member.addr)
    }

    /// Returns whether this manager is the only one of its cluster.
    pub fn is_alone(&self) -> bool {
        let view = self.inner.raft.view();
        view.membership.membership().voter_ids().count() == 1
    }

    /// Sets the address under which other nodes reach this manager from now on. The manager tells it
    /// to the others in the background.
    pub fn set_advertise_addr(&self, addr: SocketAddr) {
        self.inner.advertised.send_if_modified(|known| {
            let is_new = *known != addr;
            *known = addr;
            is_new
        });
    }

    /// Sets the addresses of the managers that the session of this node's agent names; none while the agent
    /// has no session. A manager that has lost its raft group finds the leader among them.
    pub fn set_session_managers(&self, addrs: &[String]) {
        self.inner.session_managers.send_replace(addrs.to_vec());
    }

    /// Leaves the raft group for good. The caller then stops the manager and deletes its files.
    ///
    /// Fails if the remaining managers would lose their majority and `force` is false, or if no
    /// manager confirms the change.
    pub async fn leave(&self, force: bool) -> Result<(), Failure> {
        self.inner.leave(force).await
    }

    /// Transfers the leadership to another manager. Fails if no other manager responds.
    pub async fn step_down(&self) -> Result<(), Failure> {
        if self.is_leader() {
            self.inner.step_down().await
        } else {
            Ok(())
        }
    }

    /// Returns tokens and addresses for nodes that want to join. Fails if no leader confirms the
    /// current state.
    pub async fn join_info(&self) -> Result<JoinInfo, Failure> {
        let store = self.read().await?;
        let cluster = store
            .cluster()
            .ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))?;
        Ok(JoinInfo {
            worker_token: cluster.root_ca.worker_token.clone(),
            manager_token: cluster.root_ca.manager_token.clone(),
            root_pem: cluster.root_ca.certificate_pem.clone(),
            managers: self
                .inner
                .raft
                .view()
                .members()
                .into_values()
                .map(|member| member.addr)
                .collect(),
        })
    }

    /// Returns the logs of tasks, one stream for each node. `options` selects the lines; its id and tasks
    /// are set by this function.
    pub fn service_logs(
        &self,
        tasks: &[(TaskId, NodeId)],
        options: &LogSubscription,
    ) -> Vec<NodeLogs> {
        self.inner.service_logs(tasks, options)
    }

    /// Opens a byte stream to the executor of a node. Fails if the node has no session.
    pub async fn connect_node(&self, node: NodeId) -> Result<ByteStream, Failure> {
        self.inner.connect_node(node).await
    }
}
