//! The checks that need the cluster's store, or the answers of several nodes.

mod answer;
mod backup_gaps;
mod backup_passwords;
mod boot;
mod clocks;
mod crowding;
mod managers;
mod memory;
mod passwords;
mod paths;
mod reach;
mod services;
mod stack_file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::User;
use shoal_proto::object::host_network::HostNetwork;
use shoal_proto::spec::{ClusterSpec, ServiceSpec};
use shoal_proto::time::Timestamp;

pub use self::answer::{Answer, FailedDial};
pub use self::backup_gaps::Unsaved;
pub use self::backup_passwords::PasswordFault;
pub use self::boot::Boot;
pub use self::clocks::Offset;
pub use self::crowding::Crowded;
pub use self::reach::{MAX_SERVICE_PORTS, plan_dials, plan_own_dials};
use crate::certificate::Validity;
use crate::check::NODE_NOT_CHECKED;
use crate::finding::{Finding, Object, Report, Scope};

#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub now: Timestamp,
    /// Without a leader, the other facts are those that the manager knew last.
    pub has_leader: bool,
    pub spec: ClusterSpec,
    pub data_path_port: u16,
    /// `None` until the manager has received the store.
    pub root: Option<Validity>,
    pub users: Vec<User>,
    pub nodes: BTreeMap<NodeId, Node>,
    pub overlays: Vec<Overlay>,
    pub services: Vec<Service>,
    pub crowded: Vec<Crowded>,
    /// Whether the cluster's state goes to a backup target, whose failures are among the troubles.
    pub has_state_target: bool,
    /// `None` if the store has no cluster yet.
    pub boot: Option<Boot>,
    /// By the name of the backup target.
    pub backup_passwords: BTreeMap<String, PasswordFault>,
    pub unsaved: Vec<Unsaved>,
    /// The faults that the manager has found in its store.
    pub troubles: Vec<Finding>,
    /// Whether all dials of an address have succeeded.
    pub reached: BTreeMap<SocketAddr, bool>,
    /// The reason why a lone node could not dial its own ports.
    pub dial_error: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Node {
    /// A name that commands accept for this node alone.
    pub name: String,
    /// The source of the node's connections, and the address of its images; `None` before its first session.
    pub addr: Option<IpAddr>,
    /// The address for overlay traffic; `None` before the node's first session.
    pub data_addr: Option<IpAddr>,
    /// `None` for a worker.
    pub manager: Option<Manager>,
    /// The results of the node's own probes.
    pub network: Arc<HostNetwork>,
    /// 0 before the node's first session.
    pub memory_bytes: u64,
    /// The sum of the memory reservations of the node's tasks.
    pub reserved_bytes: u64,
    /// Whether the node listens for the visitors of routes.
    pub serves_routes: bool,
    /// The names of the services that publish TCP ports on the node, by port.
    pub published: BTreeMap<u16, String>,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy)]
pub struct Manager {
    pub addr: SocketAddr,
    pub is_leader: bool,
    pub is_reachable: bool,
    pub has_diverged: bool,
}

/// The result of asking a node to check its host.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// The node can be asked.
    Pending,
    Answered(Box<Answer>, Offset),
    /// The node gives no answer, for this reason.
    Silent(String),
}

#[derive(Debug, Clone)]
pub struct Overlay {
    pub name: String,
    pub is_encrypted: bool,
    pub nodes: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Default)]
pub struct Service {
    pub spec: ServiceSpec,
    /// Whether the service has kept a failover from before an upgrade or an import.
    pub keeps_failover: bool,
    /// Name of a volume with data on several nodes; `None` if there is none, or the user has asked for that.
    pub split_volume: Option<String>,
}

impl Node {
    fn object(&self) -> Object {
        Object::node(&self.name)
    }

    fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Answered(answer, _) => Some(answer),
            _ => None,
        }
    }

    const fn is_silent(&self) -> bool {
        matches!(self.outcome, Outcome::Silent(_))
    }

    fn own_findings(&self) -> Vec<Finding> {
        let object = self.object();
        let reason = match &self.outcome {
            Outcome::Answered(answer, _) => return answer.findings_of(&object),
            Outcome::Silent(reason) => reason,
            Outcome::Pending => "it was not asked",
        };
        vec![NODE_NOT_CHECKED.found(&object, reason, "shoal doctor")]
    }
}

impl Cluster {
    pub fn check(&self) -> Report {
        let mut findings = Vec::from_iter(self.nodes.values().flat_map(Node::own_findings));
        findings.extend(managers::check(self));
        findings.extend(boot::check(self));
        findings.extend(clocks::check(self));
        findings.extend(paths::check(self));
        findings.extend(reach::check(self));
        findings.extend(services::check(self));
        findings.extend(memory::check(self));
        findings.extend(self.crowded.iter().map(crowding::check));
        findings.extend(self.unsaved.iter().map(backup_gaps::check));
        findings.extend(self.backup_passwords.iter().map(backup_passwords::check));

        // The check of a path has more facts. Either end may report its fault, so the objects need not be equal.
        let of_paths = ["port-blocked", "address-family", "path-mtu"];
        let has_faulty_path = findings.iter().any(|one| of_paths.contains(&&*one.check));
        let is_new = |one: &&Finding| !has_faulty_path || one.check != "node-fault";
        findings.extend(self.troubles.iter().filter(is_new).cloned());

        let names = BTreeSet::from_iter(self.answers().map(|(node, _)| node.name.clone()));
        Report {
            ports: reach::ports(self),
            ..Report::new(Scope::Cluster, Vec::from_iter(names), findings)
        }
    }

    fn answers(&self) -> impl Iterator<Item = (&Node, &Answer)> {
        self.nodes
            .values()
            .filter_map(|node| Some((node, node.answer()?)))
    }
}
