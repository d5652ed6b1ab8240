//! Access to the cluster through this node's manager.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_node::control::{LocalNodeState, LocalNodeStatus};
use shoal_operations::admission::{Admission, Admitted, Digests};
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;
use shoal_proto::time::Timestamp;

use super::model::ManagerStatus;
use crate::access::{Caller, Directory};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;

/// How long [`Cluster::look`] waits for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

const NO_SWARM: &str = "\
    This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to \
    connect this node to swarm and try again.";
const WORKER: &str = "\
    This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
    Please run this command on a manager node or promote the current node to a manager.";
const LOCKED: &str = "\
    Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm \
    unlock\" to unlock it.";
const STARTING: &str = "The manager of this node is starting: try again in a moment.";

/// This node's manager, and the state of the cluster at the time of the request.
pub(crate) struct Cluster {
    manager: ManagerHandle,
    admission: Arc<Admission>,
    store: Store,
    local_node: Option<NodeId>,
}

impl Cluster {
    /// Reads the current state (linearizable), or fails with the reason why this node has no
    /// manager.
    pub(crate) async fn open(context: &Context) -> Result<Self, ApiError> {
        let mut cluster = Self::unconfirmed(context)?;
        cluster.store = cluster.manager.read().await?;
        Ok(cluster)
    }

    /// Takes the state that this node has stored. This saves a round trip for a request that only the leader judges.
    pub(crate) fn unconfirmed(context: &Context) -> Result<Self, ApiError> {
        let status = context.node.status();
        let manager = manager_of(context, &status)?;
        Ok(Self {
            store: manager.local(),
            manager,
            admission: Arc::clone(&context.operations.admission),
            local_node: status.node_id,
        })
    }

    /// Reads the state for display. If the leader does not answer at once, returns the state that
    /// this node has stored, which may be out of date. Returns `None` if this node is not a
    /// manager.
    pub(crate) async fn look(context: &Context) -> Option<Self> {
        let mut cluster = Self::unconfirmed(context).ok()?;
        if let Ok(Ok(store)) = tokio::time::timeout(LEADER_TIMEOUT, cluster.manager.read()).await {
            cluster.store = store;
        }
        Some(cluster)
    }

    pub(crate) fn manager(&self) -> &ManagerHandle {
        &self.manager
    }

    pub(crate) fn local_node(&self) -> Option<NodeId> {
        self.local_node
    }

    pub(crate) async fn admit<'a>(
        &'a self,
        caller: &'a Caller,
        request: ControlRequest,
        digests: Digests,
    ) -> Result<Admitted<'a>, Failure> {
        self.admission
            .admit(&self.manager, caller, request, digests)
            .await
    }

    /// Admits a request and sends it. Returns when the change is committed.
    pub(crate) async fn submit(
        &self,
        caller: &Caller,
        request: ControlRequest,
    ) -> Result<ControlResponse, ApiError> {
        let admitted = self.admit(caller, request, Digests::default()).await?;
        Ok(admitted.send().await?)
    }

    /// As [`Self::submit`], for a change that may make revisions.
    pub(crate) async fn revise(
        &self,
        request: &Request,
        change: ControlRequest,
    ) -> Result<ControlResponse, ApiError> {
        let admitted = self
            .admit(&request.caller, change, Digests::default())
            .await?;
        Ok(admitted.with_note(request.note()?).send().await?)
    }

    /// Returns the status of each manager, by node.
    pub(crate) async fn managers(&self) -> BTreeMap<NodeId, ManagerStatus> {
        let members = self.manager.members().await;
        let statuses = members.into_iter().map(|member| {
            // People and scripts wait for `reachable` before they stop another manager.
            let reachability = match (member.reachable, member.joining) {
                _ if member.diverged => "diverged",
                (false, _) => "unreachable",
                (true, true) => "unknown",
                (true, false) => "reachable",
            };
            let status = ManagerStatus {
                leader: member.leader,
                reachability: reachability.to_owned(),
                addr: member.addr.to_string(),
                level: member.level,
            };
            (member.node_id, status)
        });
        statuses.collect()
    }
}

impl Directory for Context {
    async fn confirmed(&self) -> Result<Store, ApiError> {
        Ok(Cluster::open(self).await?.store)
    }

    async fn after(&self, version: u64) -> Option<Store> {
        let manager = self.node.manager()?;
        let mut changes = manager.changes();
        while manager.local().version() <= version {
            tokio::select! {
                () = manager.stopped() => return None,
                changed = changes.changed() => changed.ok()?,
            }
        }
        Some(manager.local())
    }

    fn now(&self) -> Timestamp {
        self.engine.options().clock.now()
    }
}

impl Deref for Cluster {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

/// Returns this node's manager, or an error with dockerd's message that says why the node has none.
fn manager_of(context: &Context, status: &LocalNodeStatus) -> Result<ManagerHandle, ApiError> {
    if let Some(manager) = context.node.manager()
        && status.state != LocalNodeState::Locked
    {
        return Ok(manager);
    }
    Err(no_manager(status).into())
}

fn no_manager(status: &LocalNodeStatus) -> Failure {
    let message = match status.state {
        LocalNodeState::Inactive => NO_SWARM,
        LocalNodeState::Locked => LOCKED,
        LocalNodeState::Pending => STARTING,
        LocalNodeState::Error if !status.error.is_empty() => &status.error,
        LocalNodeState::Active if status.control_available => STARTING,
        LocalNodeState::Active | LocalNodeState::Error => WORKER,
    };
    Failure::unavailable(message)
}

/// Returns the error for a manager's response that does not match the request. Such a response is a
/// bug.
pub(crate) fn unexpected(response: &ControlResponse) -> ApiError {
    Failure::new(
        ErrorKind::Internal,
        format!("the manager sent an unexpected response: {response:?}"),
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_has_its_reason() {
        let message = |state| {
            no_manager(&LocalNodeStatus {
                state,
                ..LocalNodeStatus::default()
            })
            .message
        };
        assert!(message(LocalNodeState::Inactive).contains("docker swarm init"));
        assert!(message(LocalNodeState::Active).contains("Worker nodes can't be used"));
        assert!(message(LocalNodeState::Locked).contains("docker swarm unlock"));
        assert_eq!(
            ApiError::from(no_manager(&LocalNodeStatus::default())).status(),
            503
        );
    }
}
