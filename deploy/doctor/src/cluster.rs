//! The checks that need the cluster's store, or the answers of several nodes.

mod answer;
mod backup_passwords;
mod clocks;
mod managers;
mod passwords;
mod paths;
mod problems;
mod routes;
mod services;
mod stack_file;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use shoal_proto::host_network::HostNetwork;
use shoal_proto::id::NodeId;
use shoal_proto::object::User;
use shoal_proto::problem::Problem;
use shoal_proto::spec::{ClusterSpec, ServiceSpec, VolumeAffinity};
use shoal_proto::time::Timestamp;

pub use self::answer::{Answer, FailedDial};
pub use self::backup_passwords::PasswordFault;
pub use self::clocks::Offset;
pub use self::paths::plan_dials;
pub use self::routes::{CertificateFault, CertificateTrouble};
pub use self::volumes::{VolumeFault, VolumeTrouble};
use crate::certificate::Validity;
use crate::check::{NETWORK_FULL, NODE_NOT_CHECKED};
use crate::finding::{Finding, Object, Report, Scope};
use crate::shell::INSTALL_RELEASE;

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
    /// The affinity of single replicas that name none; `None` while the cluster's level knows no volumes.
    pub default_affinity: Option<VolumeAffinity>,
    /// Whether the cluster's state goes to a backup target, whose own troubles are among those of the volumes.
    pub has_state_target: bool,
    /// By the name of the backup target.
    pub backup_passwords: BTreeMap<String, PasswordFault>,
    pub volume_troubles: Vec<VolumeTrouble>,
    pub certificate_troubles: Vec<CertificateTrouble>,
    pub problems: Vec<Problem>,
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
    Answered(Answer, Offset),
    TooOld,
    /// The node gives no answer, for this reason.
    Silent(String),
}

#[derive(Debug, Clone)]
pub struct Overlay {
    pub name: String,
    pub is_encrypted: bool,
    pub nodes: BTreeSet<NodeId>,
    /// The use of a network that is nearly full and cannot grow by itself, and the command that helps.
    pub shortage: Option<(String, String)>,
}

#[derive(Debug, Clone)]
pub struct Service {
    pub spec: ServiceSpec,
    /// Whether several nodes match the constraints.
    pub can_move: bool,
}

impl Node {
    fn object(&self) -> Object {
        Object::node(&self.name)
    }

    const fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Answered(answer, _) => Some(answer),
            _ => None,
        }
    }

    fn own_findings(&self) -> Vec<Finding> {
        let object = self.object();
        let (reason, cure) = match &self.outcome {
            Outcome::Answered(answer, _) => return answer.findings_of(&object),
            Outcome::TooOld => ("its release is too old", INSTALL_RELEASE),
            Outcome::Silent(reason) => (reason.as_str(), "shoal doctor"),
            Outcome::Pending => ("it was not asked", "shoal doctor"),
        };
        vec![NODE_NOT_CHECKED.found(&object, reason, cure)]
    }
}

impl Cluster {
    pub fn check(&self) -> Report {
        let mut findings = Vec::from_iter(self.nodes.values().flat_map(Node::own_findings));
        findings.extend(managers::check(self));
        findings.extend(clocks::check(self));
        findings.extend(paths::check(self));
        findings.extend(self.overlays.iter().filter_map(|overlay| {
            let (detail, cure) = overlay.shortage.as_ref()?;
            Some(NETWORK_FULL.found(&Object::new("network", &overlay.name), detail, cure))
        }));
        findings.extend(services::check(self));
        findings.extend(volumes::check(self));
        findings.extend(self.backup_passwords.iter().map(backup_passwords::check));
        findings.extend(self.certificate_troubles.iter().map(routes::check));
        findings.extend(problems::check(&self.problems, &findings));

        let names = BTreeSet::from_iter(self.answers().map(|(node, _)| node.name.clone()));
        Report::new(Scope::Cluster, Vec::from_iter(names), findings)
    }

    fn answers(&self) -> impl Iterator<Item = (&Node, &Answer)> {
        self.nodes
            .values()
            .filter_map(|node| Some((node, node.answer()?)))
    }
}
