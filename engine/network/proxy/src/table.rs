//! The values with which the daemon describes the proxy's work.
//!
//! A retired process of an earlier release reads [`Table`] too. New fields need no care, but a
//! change that such a process would misread needs a new `protocol::VERSION`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::route::{CertificateRecord, Gate, ProxyRecord, Route};

#[derive(Debug, Clone, Default)]
pub struct Wanted {
    pub table: Table,
    /// Whether a manager would tell the daemon of a change. This holds for `limits::TABLE_CURRENT`,
    /// so the daemon must repeat it.
    pub is_current: bool,
    /// Ignored if the table lacks keys.
    pub certificates: Vec<Arc<CertificateRecord>>,
    /// The ports for clients, on all addresses of the host. `None` closes them.
    pub public: Option<Ports>,
    /// The listener for the proxies of other nodes. `None` closes it.
    pub hop: Option<Arc<TcpListener>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub http: u16,
    pub https: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Table {
    pub settings: ProxyRecord,
    pub services: Vec<Service>,
    /// Whether the daemon knows neither the certificates nor the key of the hop. A process keeps
    /// those that it has.
    pub lacks_keys: bool,
}

/// The state of the keys in the serving process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Keys {
    /// Whether the table needs certificates or the key of the hop, and no daemon has had them.
    pub are_missing: bool,
    /// Each host with its certificate in DER.
    pub certificates: Vec<(String, Vec<u8>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub id: ServiceId,
    pub name: String,
    pub routes: Vec<Route>,
    /// By the index of their route. A process that skips them serves no path of their hosts.
    pub gates: BTreeMap<usize, Gate>,
    /// Whether no task serves, but one is on its way.
    pub is_starting: bool,
    /// Only the tasks that take new requests.
    pub tasks: Vec<Backend>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub id: TaskId,
    /// The task's port for each route of its service.
    pub ports: Vec<u16>,
    pub place: Place,
    /// Whether the task does not answer the node's pings. It then gets requests only if no other task can.
    #[serde(default)]
    pub is_silent: bool,
}

/// The way to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Place {
    /// On this node. Other proxies can reach only these tasks through the hop.
    Local(IpAddr),
    /// On another node, over a network that is encrypted or need not be.
    Direct(IpAddr),
    /// Behind the proxy with this address.
    Hop(SocketAddr),
}
