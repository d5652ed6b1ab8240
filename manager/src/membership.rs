//! Membership of the raft group: joining, leaving, and the loop that keeps the group, the roles of
//! nodes and the store consistent.
//!
//! ## Design notes
//! The loop is level-triggered: it compares the members of the group with the nodes in the store
//! and takes one step at a time.
//!
//! A promoted node gets a manager certificate and joins the group as a learner without help from
//! the loop. The loop gives the node a vote when it is up to date. If a node is demoted or removed
//! from the cluster, the loop first removes it from the group. The loop changes the role of a
//! demoted node only afterwards, because a voting member must keep its manager certificate.
//!
//! A change of roles takes no node down. A new manager gets its vote only when it has the whole earlier state, because
//! writes may wait for a voter. Before a demotion, the other managers must answer a new heartbeat. A demoted manager
//! closes its sessions at once, because it never hears that the group has removed it.

pub(crate) mod announce;
pub(crate) mod member_file;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;
use shoal_kit::backoff::Backoff;
use shoal_kit::reason::describe;
use shoal_manager_core::store::Event;
use shoal_manager_core::store::change::{Change, Expect, NodePatch, Object};
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use shoal_proto::spec::{NodeRole, NodeSpec};
use shoal_proto::wire::{JoinRaftResponse, LeaveRaftRequest};
use tokio::time::Instant;
use tonic::{Code, Status};

use self::steps::{Group, Step, plan};
use crate::ca::service::removed;
use crate::inner::Inner;
use crate::raft::node::View;
use crate::raft::peers::Lane;
use crate::raft::types::{BatchBody, Outcome, RaftMember};

/// Time limit for one change of the members.
const CHANGE: Duration = Duration::from_secs(5);

impl Inner {
    pub(crate) fn group(&self, view: &View) -> Group {
        let mut group = Group {
            own: self.raft.id(),
            members: view.members(),
            ..Group::default()
        };
        group.voters = view.membership.membership().voter_ids().collect();
        group.joint = view.is_joint();
        group.changed_at = view.membership.log_id().as_ref().map_or(0, |id| id.index);
        if let Ok(raft) = self.raft.raft() {
            let metrics = raft.metrics();
            let now = metrics.borrow_watched();
            group.last_log = now.last_log_index.unwrap_or(0);

            // Only a member that has responded can get a vote, because a voter that is unreachable
            // could stop the group.
            for (id, matched) in now.replication.iter().flatten() {
                if let Some(matched) = matched {
                    group.matched.insert(*id, matched.index);
                }
            }
        }

        let reachable = self.reachable();
        group.matched.retain(|id, _| reachable.contains(id));
        for (id, member) in &group.members {
            let addr = self.present_addr(*id, member);
            if addr != member.addr {
                group.moved.insert(*id, addr);
            }
        }

        group
    }

    /// Returns the address at which this manager reaches a member of the group, or its own address.
    pub(crate) fn present_addr(&self, id: u64, member: &RaftMember) -> SocketAddr {
        if id == self.raft.id() {
            self.advertise_addr()
        } else {
            self.peers.present_addr(member.node_id, member.addr)
        }
    }

    /// Keeps the group and the roles consistent while this manager is the leader in `term`.
    pub(crate) async fn run_membership(self: Arc<Self>, term: u64) {
        let mut backoff = Backoff::new(
            Duration::from_millis(100),
            Duration::from_secs(5),
            self.entropy(),
        );
        let mut views = self.raft.views();
        let is_of_node = |event: &Event| matches!(event.object(), Some(Object::Node(_)));
        let mut states = self.raft.cell().subscribe_to(is_of_node);
        let mut advertised = self.advertised.subscribe();
        while self.raft.leading() == Some(term) {
            advertised.borrow_and_update();
            views.borrow_and_update();
            states.borrow_and_update();
            let steps = plan(&self.group(&self.raft.view()), &self.store());
            let mut failure = None;
            for step in &steps {
                if let Err(error) = self.take(step, term).await {
                    tracing::info!(
                        ?step,
                        error = error.message,
                        "cannot change the raft group yet; trying again"
                    );
                    failure = Some(error.message);
                    break;
                }
            }

            self.health.send_if_modified(|health| {
                let changed = health.membership != failure;
                health.membership.clone_from(&failure);
                changed
            });
            let learners =
                self.raft.view().members().len() > self.group(&self.raft.view()).voters.len();
            let pause = match failure {
                Some(_) => backoff.next_delay(),
                None => {
                    backoff.reset();
                    match (steps.is_empty(), learners) {
                        // The next step may follow at once.
                        (false, _) => Duration::from_millis(5),
                        // Raft sends no notification about the progress of a learner, so it is
                        // checked more often.
                        (true, true) => Duration::from_millis(25),
                        (true, false) => Duration::from_secs(1),
                    }
                }
            };
            tokio::select! {
                () = tokio::time::sleep_until(self.raft.pace.next(pause)) => {}
                _ = views.changed(), if steps.is_empty() => {}
                _ = advertised.changed(), if steps.is_empty() => {}
                _ = states.changed(), if steps.is_empty() => {}
            }
        }
    }

    fn log_member(&self, member: &RaftMember, event: &str) {
        let manager = self.store().node_name(member.node_id);
        tracing::info!(manager, %member, "{event}");
    }

    async fn take(&self, step: &Step, term: u64) -> Result<(), Failure> {
        match step {
            Step::HandOver => self.step_down().await,
            Step::Remove(id) => {
                let member = self.raft.view().member(*id).cloned();
                self.remove_member(*id).await?;
                if let Some(member) = member {
                    self.log_member(&member, "removed a manager from the raft group");
                    self.peers.forget(member.node_id);
                }

                Ok(())
            }
            Step::GiveVote(id) => {
                self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([*id])))
                    .await?;
                if let Some(member) = self.raft.view().member(*id) {
                    self.log_member(member, "a new manager got its vote");
                }
                Ok(())
            }
            Step::Move(id, member) => {
                let moved = BTreeMap::from([(*id, member.clone())]);
                self.change_members(ChangeMembers::SetNodes(moved)).await?;
                self.log_member(member, "stored the new address of a manager");
                Ok(())
            }
            Step::Complete => {
                self.change_members(ChangeMembers::AddVoterIds(BTreeSet::new()))
                    .await?;
                tracing::info!("completed an interrupted change of the raft group");
                Ok(())
            }
            Step::Record(node, member) => {
                let patch = NodePatch {
                    manager: Some(member.clone()),
                    ..NodePatch::default()
                };
                self.patch_node(*node, patch, Expect::Any, term).await
            }
        }
    }

    async fn patch_node(
        &self,
        id: NodeId,
        patch: NodePatch,
        expect: Expect,
        term: u64,
    ) -> Result<(), Failure> {
        let changes = vec![Change::Node {
            id,
            patch: Box::new(patch),
            expect,
        }];
        let body = BatchBody {
            time: self.now(),
            fence: term,
            request: None,
            changes,
        };
        match self.raft.propose(body, CHANGE).await {
            Ok(Outcome::Refused(error)) => Err(error.into()),
            Ok(Outcome::Fenced) => Err(Failure::unavailable("the leader changed")),
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::unavailable(error.to_string())),
        }
    }

    /// Transfers the leadership to another voter that responds.
    pub(crate) async fn step_down(&self) -> Result<(), Failure> {
        let raft = self.raft.raft()?;
        let view = self.raft.view();
        let own = self.raft.id();
        let heir = self
            .reachable()
            .into_iter()
            .find(|id| *id != own && view.is_voter(*id) && !self.raft.lags(*id));
        let heir = heir.ok_or_else(|| {
            Failure::conflict("no other manager that could become the leader responds")
        })?;
        raft.trigger()
            .transfer_leader(heir)
            .await
            .map_err(|error| Failure::internal(&error))?;
        let mut views = self.raft.views();
        let changed = views.wait_for(|view| !view.leads);
        let limit = self.raft.pace.with_sync(Duration::from_secs(3));
        match tokio::time::timeout(limit, changed).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Failure::unavailable(
                "the leadership was not transferred in time: try again",
            )),
        }
    }

    async fn remove_member(&self, id: u64) -> Result<(), Failure> {
        let view = self.raft.view();
        let set = BTreeSet::from([id]);
        if view.is_voter(id) {
            self.change_members(ChangeMembers::RemoveVoters(set)).await
        } else {
            self.change_members(ChangeMembers::RemoveNodes(set)).await
        }
    }

    async fn change_members(&self, change: ChangeMembers<u64, RaftMember>) -> Result<(), Failure> {
        let raft = self.raft.raft()?;

        // A change of the members takes two log entries. While this lock is held, the membership
        // loop cannot mistake the state between them for an abandoned change.
        let Ok(_alone) = self.changing_members.try_lock() else {
            return Err(Failure::unavailable(
                "another change of members is under way",
            ));
        };
        if self.raft.view().is_changing() {
            return Err(Failure::unavailable(
                "another change of members is under way",
            ));
        }

        // With `retain = false`, a member that loses its vote leaves the group. If this call is
        // interrupted, the membership loop completes the change.
        match tokio::time::timeout(CHANGE, raft.change_membership(change, false)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(Failure::unavailable(chain(&error))),
            Err(_) => Err(Failure::unavailable(
                "no majority of the managers confirmed the change of members",
            )),
        }
    }

    /// Returns the error for a request that only the leader can execute. The details of the error
    /// contain the leader's address.
    fn leader_hint(&self) -> Status {
        let view = self.raft.view();
        let addr = view
            .leader
            .and_then(|id| view.member(id))
            .map(|member| member.addr.to_string());
        let details = addr.unwrap_or_default().into_bytes();
        Status::with_details(
            Code::Unavailable,
            "this manager is not the leader",
            details.into(),
        )
    }

    /// Adds a manager to the group as a learner. `supported` is the highest level of the manager.
    pub(crate) async fn join_raft(
        &self,
        node: NodeId,
        addr: &str,
        supported: u32,
    ) -> Result<JoinRaftResponse, Status> {
        let Some(term) = self.raft.leading() else {
            return Err(self.leader_hint());
        };
        let addr: SocketAddr = addr
            .parse()
            .map_err(|_| Status::invalid_argument(format!("invalid address {addr:?}")))?;
        let store = self.store();
        let record = store.node(node).ok_or_else(removed)?;
        if record.spec.role != NodeRole::Manager {
            return Err(Status::permission_denied(
                "this node is a worker: promote it first",
            ));
        }

        let unavailable = |failure: Failure| Status::unavailable(failure.message);
        let member = RaftMember {
            node_id: node,
            addr,
        };
        let raft_id = self.fresh_raft_id();
        let view = self.raft.view();
        let old: BTreeSet<u64> = view
            .members()
            .into_iter()
            .filter(|(_, known)| known.node_id == node)
            .map(|(id, _)| id)
            .collect();
        let deadline = Instant::now() + CHANGE;
        let level = loop {
            // Only one change of members can run at a time, so wait until the present one is
            // complete.
            let mut views = self.raft.views();
            let settled = views.wait_for(|view| !view.is_changing());
            if tokio::time::timeout_at(deadline, settled).await.is_err() {
                return Err(Status::unavailable(
                    "another change of members is under way",
                ));
            }

            // A node that joins again has lost its log and gets a new raft id. The member with the
            // node's old raft id is removed from the group.
            let mut changes = Vec::new();
            let voters: BTreeSet<u64> = old
                .iter()
                .copied()
                .filter(|id| view.is_voter(*id))
                .collect();
            let learners: BTreeSet<u64> = old.difference(&voters).copied().collect();
            if !voters.is_empty() {
                changes.push(ChangeMembers::RemoveVoters(voters));
            }
            if !learners.is_empty() {
                changes.push(ChangeMembers::RemoveNodes(learners));
            }

            changes.push(ChangeMembers::AddNodes(BTreeMap::from([(
                raft_id,
                member.clone(),
            )])));
            let level = self.level_for_new_manager(supported)?;
            match self.change_members(ChangeMembers::Batch(changes)).await {
                Ok(()) => break level,
                Err(failure) if Instant::now() >= deadline => return Err(unavailable(failure)),
                Err(_) if self.raft.leading() != Some(term) => return Err(self.leader_hint()),
                Err(_) => tokio::time::sleep(Duration::from_millis(30)).await,
            }
        };

        self.log_member(&member, "a manager joins the raft group");
        let unlock_key = self
            .store()
            .cluster()
            .map(|cluster| cluster.unlock_key.clone());
        Ok(JoinRaftResponse {
            raft_id,
            members: self.members_here(),
            level,
            unlock_key: unlock_key.unwrap_or_default(),
        })
    }

    /// Returns a raft id that no member has ever had. It is random, because a counter could be lost
    /// with the log.
    fn fresh_raft_id(&self) -> u64 {
        let members = self.raft.view().members();
        loop {
            // Use only 63 bits, because some other tools store the id in a signed integer.
            let id = self.options.entropy.next_u64() >> 1;
            if id != 0 && !members.contains_key(&id) {
                return id;
            }
        }
    }

    /// Removes a manager from the group on its own request.
    pub(crate) async fn leave_raft(&self, node: NodeId, force: bool) -> Result<(), Status> {
        let Some(term) = self.raft.leading() else {
            return Err(self.leader_hint());
        };
        let view = self.raft.view();
        let Some((id, _)) = view
            .members()
            .into_iter()
            .find(|(_, member)| member.node_id == node)
        else {
            return Ok(());
        };
        if id == self.raft.id() {
            return Err(Status::failed_precondition(
                "the leader has to transfer its leadership before it leaves",
            ));
        }
        if !force {
            self.guard_removal(id)
                .await
                .map_err(|failure| Status::failed_precondition(failure.message))?;
        }

        let unavailable = |failure: Failure| Status::unavailable(failure.message);
        self.remove_member(id).await.map_err(unavailable)?;
        if let Some(record) = self.store().node(node) {
            let spec = NodeSpec {
                role: NodeRole::Worker,
                ..Node::clone(record).spec
            };
            let patch = NodePatch {
                spec: Some(spec),
                manager: Some(None),
                ..NodePatch::default()
            };
            self.patch_node(node, patch, Expect::Any, term)
                .await
                .map_err(unavailable)?;
        }

        Ok(())
    }

    /// Fails if the group would lose its majority without the member `id`.
    async fn guard_removal(&self, id: u64) -> Result<(), Failure> {
        let reachable = self.raft.roll_call(self.reachable()).await;
        let view = self.raft.view();
        let voters: Vec<u64> = view.membership.membership().voter_ids().collect();
        if voters == [id] {
            return Err(Failure::conflict(
                "the last manager cannot leave: the cluster would stop working",
            ));
        }

        let left = voters.iter().filter(|voter| **voter != id).count();
        let alive = voters
            .iter()
            .filter(|voter| **voter != id && reachable.contains(voter))
            .count();
        if alive <= left / 2 {
            return Err(Failure::conflict(format!(
                "only {alive} of the other {left} managers answer: the cluster would lose its \
                 majority"
            )));
        }

        Ok(())
    }

    /// Removes this manager from the group. A leader transfers its leadership first.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), Failure> {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            if self.raft.leading().is_some() {
                let view = self.raft.view();
                let voters: Vec<u64> = view.membership.membership().voter_ids().collect();
                if voters == [self.raft.id()] {
                    return Err(Failure::conflict(
                        "the last manager cannot leave: the cluster would stop working",
                    ));
                }
                if !force {
                    self.guard_removal(self.raft.id()).await?;
                }

                self.step_down().await?;
            }

            let reason = match self.leader_client(Lane::Requests) {
                None => "no leader is elected".to_owned(),
                Some(mut leader) => {
                    match tokio::time::timeout(
                        CHANGE,
                        leader.leave_raft(LeaveRaftRequest { force }),
                    )
                    .await
                    {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                            return Err(Failure::conflict(status.message()));
                        }
                        Ok(Err(status)) => describe(&status),
                        Err(_) => "the leader does not answer".to_owned(),
                    }
                }
            };
            if Instant::now() >= deadline {
                return Err(Failure::unavailable(format!(
                    "this manager cannot leave the cluster: {reason}"
                )));
            }

            self.wait_for_leader_change(Duration::from_millis(50)).await;
        }
    }
}

/// A member of the raft group, as shown to users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub raft_id: u64,
    pub node_id: NodeId,
    /// Address of the manager's cluster port.
    pub addr: SocketAddr,
    pub leader: bool,
    /// Whether the manager has responded to the leader recently.
    pub reachable: bool,
    /// Whether the manager is new and has no vote yet, so that it cannot replace another one.
    pub joining: bool,
    /// Whether the manager has another state than the leader.
    pub diverged: bool,
    /// Highest level that the manager supports; `None` if it was not asked or did not answer.
    pub level: Option<u32>,
}

#[cfg(test)]
mod tests {
    use shoal_kit::ca_client::{self, JoinRequest};
    use shoal_kit::clock::{Clock, SystemClock};
    use shoal_kit::entropy::Entropy;
    use shoal_kit::identity::NodeIdentity;
    use shoal_proto::spec::{Availability, ClusterSpec};

    use super::*;
    use crate::ca::{CaConfig, Founding, Signer};
    use crate::inner::ManagerOptions;
    use crate::manager::{self, BootstrapSpec};

    /// Creates a cluster with two managers. Returns the managers and the directory of their files.
    async fn two_managers() -> (manager::Manager, manager::Manager, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let free = || {
            std::net::TcpListener::bind("127.0.0.1:0")
                .unwrap()
                .local_addr()
                .unwrap()
        };
        let root = folder.path().join("first");
        let spec = ClusterSpec::default();
        let directory = NodeIdentity::directory(&root);
        let signer = Signer::new(
            Arc::clone(&clock),
            Entropy::from_system(),
            Default::default(),
        );
        let founding = Founding::new(
            &directory,
            &signer,
            &CaConfig::default(),
            spec.node_cert_expiry,
        )
        .await
        .unwrap();
        let addr = free();
        let options = ManagerOptions::new(root.join("cluster"), founding.identity, addr, addr);
        let bootstrap = BootstrapSpec {
            cluster: spec,
            root: founding.root,
            ..BootstrapSpec::default()
        };
        let first = manager::Manager::bootstrap(options, bootstrap)
            .await
            .unwrap();
        let token = first.handle().join_info().await.unwrap().manager_token;
        let asked = JoinRequest {
            level: shoal_proto::level::LEVEL,
            token: token.parse().unwrap(),
            remotes: vec![addr.to_string()],
            availability: Availability::Active,
            timeout: Duration::from_secs(5),
        };
        let issued = ca_client::join(&asked, &clock).await.unwrap();
        let root = folder.path().join("second");
        let identity =
            NodeIdentity::create(&NodeIdentity::directory(&root), clock, issued.material).unwrap();
        let own = free();
        let options = ManagerOptions::new(root.join("cluster"), Arc::new(identity), own, own);
        let second = manager::Manager::join(options, vec![addr.to_string()])
            .await
            .unwrap();
        second.handle().wait_voting().await.unwrap();
        (first, second, folder)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_whose_driver_is_gone_does_not_stay_half_done() {
        let (first, second, _folder) = two_managers().await;
        let inner = Arc::clone(&first.handle().inner);
        let raft = inner.raft.raft().unwrap();
        {
            let only = ChangeMembers::ReplaceAllVoters(BTreeSet::from([inner.raft.id()]));
            let changing = raft.change_membership(only, true);
            tokio::pin!(changing);

            // The change needs two log entries. Polling the future once makes raft write the first
            // one. The future is dropped at the end of this block, so the second one is never
            // written.
            assert!(futures::poll!(&mut changing).is_pending());
        }
        let mut views = inner.raft.views();
        let done = views.wait_for(|view| {
            let voters: Vec<u64> = view.committed.membership().voter_ids().collect();
            !view.is_changing() && !view.is_joint() && voters == [inner.raft.id()]
        });
        tokio::time::timeout(Duration::from_secs(10), done)
            .await
            .expect("it stayed half done")
            .unwrap();
        second.shutdown().await;
        first.shutdown().await;
    }
}
