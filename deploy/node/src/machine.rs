//! The parts of a host that a node needs: its addresses, and an engine for the tasks.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use shoal_agent::{AgentHandle, AgentOptions};
use shoal_kit::identity::NodeIdentity;
use shoal_manager::ManagerOptions;
use shoal_proto::error::Failure;
use shoal_proto::level::LEVEL;
use shoal_proto::object::Task;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::address::Interfaces;

/// A real or simulated host.
pub trait Machine: Debug + Send + Sync {
    /// Returns the addresses of the host. May block.
    fn interfaces(&self) -> Result<Interfaces, Failure>;

    /// Returns whether the host may still have the address. Cheaper than [`Machine::interfaces`].
    fn has_address(&self, addr: IpAddr) -> bool;

    /// Returns the networks to which the host has routes, apart from default routes.
    fn routed_networks(&self) -> Result<Vec<Ipv4Net>, Failure> {
        Ok(Vec::new())
    }

    /// Returns the highest level of a cluster that the release on this host supports.
    fn level(&self) -> u32 {
        LEVEL
    }

    /// Completes the options of the node's manager.
    fn configure_manager(&self, options: &mut ManagerOptions);

    /// Starts an agent that runs its tasks on this host.
    fn start_agent(&self, start: AgentStart) -> (AgentHandle, Arc<dyn Overlays>);

    /// Tells the engine that the node is in no cluster, so that containers do not wait for one.
    fn stay_outside(&self);

    /// Returns whether this host has containers of tasks.
    fn has_tasks(&self) -> bool {
        false
    }

    /// Removes the containers of tasks and the cluster's networks, after the node has left its cluster.
    fn remove_tasks(&self) -> BoxFuture<'_, ()>;
}

/// The arguments of [`Machine::start_agent`].
pub struct AgentStart {
    pub options: AgentOptions,
    pub identity: Arc<NodeIdentity>,
    /// Address on which the node accepts connections of other nodes.
    pub listen_ip: IpAddr,
    /// Address and port for overlay traffic.
    pub data_path_addr: IpAddr,
    pub data_path_port: u16,
    /// Whether a router translates `data_path_addr`, so that the host cannot send from it.
    pub is_behind_nat: bool,
    /// Port on which the node listens while it is a manager.
    pub cluster_port: u16,
    /// Tracks the agent and its background tasks. They end when `stop` is cancelled.
    pub tracker: TaskTracker,
    pub stop: CancellationToken,
}

/// The cluster's networks on a host, while its agent runs.
pub trait Overlays: Debug + Send + Sync {
    /// Moves the overlay traffic to another address of the host.
    fn set_data_path_addr(&self, addr: IpAddr) -> BoxFuture<'_, Result<(), Failure>>;

    /// Releases the addresses of the containers that belong to no task, before the node leaves.
    fn release_addresses(&self) -> BoxFuture<'_, ()>;

    /// Waits, for a limited time, until tasks that are leaving service have answered their open requests.
    fn await_clients(&self, _tasks: Vec<Arc<Task>>) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}
