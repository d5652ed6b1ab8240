//! The commands with which an operator builds and changes the cluster.

use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_node::control::{InitRequest, JoinRequest, NodeControl};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::spec::{NodeRole, NodeSpec};

use super::Fault;
use super::run::Run;
use crate::host::Host;

impl Run {
    /// Returns the role that the plan gives to a host.
    pub(super) fn role(&self, host: &Host) -> NodeRole {
        if host.number() < self.plan.managers {
            NodeRole::Manager
        } else {
            NodeRole::Worker
        }
    }

    pub(super) fn leader(&self) -> Result<Host, String> {
        self.world
            .leader()
            .ok_or_else(|| "no manager leads".to_owned())
    }

    /// Returns the store of the leader.
    pub(super) fn store(&self) -> Result<Store, String> {
        Ok(self.leader()?.manager().ok_or("no manager leads")?.local())
    }

    /// Sends requests to the leader, up to the first that fails.
    pub(super) async fn send(&self, requests: Vec<ControlRequest>) -> Result<(), String> {
        for request in requests {
            let leader = self.leader()?;
            leader
                .ask_manager(|manager| async move { manager.control(request).await })
                .await?;
        }
        Ok(())
    }

    /// Starts a new host under the conditions of the plan.
    pub(super) fn add_host(&self, level: u32) -> Host {
        let host = self.world.add_host();
        let conditions = self.plan.conditions;
        let mut random = self.world.random(&format!("skew of {}", host.name()));
        host.clock()
            .shift(random.random_range(-conditions.skew_seconds..=conditions.skew_seconds));
        host.clock()
            .shift(self.world.outside().skipped.as_secs().cast_signed());
        host.disk().set_sync_time(conditions.sync);
        host.install(level);
        host.start();
        host
    }

    /// Builds the cluster of the plan.
    pub(super) async fn build(&self) -> Result<(), String> {
        self.world.network().set_link(self.plan.conditions.link);
        let level = if self.plan.has(Fault::Upgrade) {
            OLDEST_LEVEL
        } else {
            LEVEL
        };
        let mut request = InitRequest::default();
        request.spec.task_history_limit = 2;
        request.spec.raft.snapshot_interval = self.plan.conditions.snapshot_interval;
        request.spec.raft.log_entries_for_slow_followers = 5;

        // Networks of five addresses have to grow.
        request.pools.subnet_size = 29;

        let first = self.add_host(level);
        first
            .ask(|node| async move { node.init(request).await })
            .await?;
        for _ in 1..self.plan.hosts() {
            self.join(&self.add_host(level), &first).await?;
        }

        let workload = self.workload.clone();
        first
            .ask_manager(|manager| async move { workload.prepare(&manager).await })
            .await
    }

    pub(super) async fn join(&self, host: &Host, through: &Host) -> Result<(), String> {
        let info = through
            .ask_manager(|manager| async move { manager.join_info().await })
            .await?;
        let request = JoinRequest {
            advertise_addr: "eth0".to_owned(),
            remote_addrs: vec![through.interface().address().to_string()],
            join_token: match self.role(host) {
                NodeRole::Manager => info.manager_token,
                NodeRole::Worker => info.worker_token,
            },
            ..JoinRequest::default()
        };
        let joined = host
            .ask(|node| async move { node.join(request).await })
            .await;
        joined.map_err(|reason| format!("cannot join: {reason}"))
    }

    /// Promotes or demotes the node of a host, unless it has the role.
    pub(super) async fn set_role(&self, host: &Host, role: NodeRole) -> Result<(), String> {
        let name = host.name();
        if !self.plan.changes_roles() {
            return Err(format!("{name} has lost its role"));
        }

        self.leader()?
            .ask_manager(|manager| async move {
                let store = manager.read().await?;
                let node = store.nodes().find(|node| store.node_name(node.id) == name);
                let node = node.ok_or_else(|| Failure::not_found(format!("{name} is no node")))?;
                if node.spec.role != role {
                    let request = ControlRequest::UpdateNode {
                        id: node.id,
                        version: node.meta.version,
                        spec: NodeSpec {
                            role,
                            ..node.spec.clone()
                        },
                    };
                    manager.control(request).await?;
                }
                Ok(())
            })
            .await
    }
}
