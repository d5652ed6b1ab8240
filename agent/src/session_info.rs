//! The state of the agent's session, which the other parts watch.

use std::time::Duration;

use shoal_kit::call_format::FormatChannel;
use shoal_proto::id::NodeId;
use shoal_proto::wire;
use shoal_proto::wire::dispatcher_client::DispatcherClient;

/// What the cluster lets this node do without a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Autonomy {
    pub restarts: bool,
    pub boots: bool,
    pub stores_secrets: bool,
}

/// The state of the agent's session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionInfo {
    /// Whether there is a session at the moment.
    pub connected: bool,
    pub session_id: String,
    /// Addresses of all managers.
    pub managers: Vec<String>,
    /// Node ids of the managers, in the order of their addresses.
    pub manager_ids: Vec<String>,
    /// Role that the cluster demands for this node, `worker` or `manager`; empty before the first
    /// session.
    pub desired_role: String,
    /// Trusted root certificates in PEM format; empty before the first session.
    pub root_pem: String,
    /// Time over which the workers spread their renewals during a rotation of the root.
    pub renewal_spread: Duration,
    /// The encoded image policy of the cluster; empty if it has none.
    pub image_policy: Vec<u8>,
    /// Validity period of certificates in the cluster; zero before the first session.
    pub certificate_expiry: Duration,
    /// Interval between heartbeats; zero before the first session.
    pub heartbeat_period: Duration,
    /// Level of the cluster; 0 before the first session.
    pub level: u32,
    /// Reason why there is no session; empty while the agent has one.
    pub error: String,
    /// Whether a manager has said that this node was removed from the cluster.
    pub is_removed: bool,
    /// `None` before the first session, unless the node has booted alone.
    pub autonomy: Option<Autonomy>,
}

impl SessionInfo {
    /// Returns the node of the manager with this address, if it is known.
    pub fn manager_at(&self, addr: &str) -> Option<NodeId> {
        let place = self.managers.iter().position(|known| known == addr)?;
        self.manager_ids.get(place)?.parse().ok()
    }

    pub(crate) fn from_state(state: wire::SessionState) -> Self {
        Self {
            autonomy: Some(Autonomy {
                restarts: true,
                boots: state.boots_alone,
                stores_secrets: state.stores_secrets,
            }),
            connected: true,
            session_id: state.session_id,
            managers: state.managers,
            manager_ids: state.manager_ids,
            desired_role: state.desired_role,
            root_pem: state.root_pem,
            renewal_spread: Duration::from_millis(state.renewal_spread_ms),
            image_policy: state.image_policy.into(),
            certificate_expiry: Duration::from_millis(state.certificate_expiry_ms),
            heartbeat_period: Duration::from_millis(state.heartbeat_period_ms),
            level: state.level,
            error: String::new(),
            is_removed: false,
        }
    }
}

pub(crate) type Client = DispatcherClient<FormatChannel>;

/// Client of the manager that holds the current session; `None` without a session.
pub(crate) type CurrentManager = Option<Client>;
