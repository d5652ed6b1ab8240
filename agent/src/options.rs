//! The options of the agent.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_proto::error::Failure;
use tokio::time::Instant;
use tonic::transport::Channel;

/// The place at which a node stores its assignments.
#[derive(Clone)]
pub struct Storage {
    pub folder: PathBuf,
    /// The time at which the node began to start. Its manager may have waited for a leader before the agent starts.
    pub started: Instant,
    /// Returns the address that the node advertises, and whether the host has its addresses at the moment.
    pub address: Arc<dyn Fn() -> (IpAddr, bool) + Send + Sync>,
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.folder.fmt(formatter)
    }
}

/// Creates a channel to the manager at the given address. The channel presents the certificate of
/// this node and verifies the manager's certificate.
pub type Dialer = Arc<dyn Fn(&str) -> Result<Channel, Failure> + Send + Sync>;

#[derive(Clone)]
pub struct AgentOptions {
    pub dialer: Dialer,
    pub identity: Arc<NodeIdentity>,
    /// Addresses of managers for the first session. Later sessions use the list that the previous
    /// session provided.
    pub managers: Vec<String>,
    /// Returns the advertised address of the manager on this node, if one is ready. A session with it needs no
    /// network, and outlasts the failure of every other manager.
    pub own_manager: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    /// Randomness for the choice of a manager and for delays.
    pub entropy: Entropy,
    /// Highest level that this node supports.
    pub level: u32,
    /// `None` if the node stores no assignments.
    pub storage: Option<Storage>,
}
