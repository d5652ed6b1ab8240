//! Takes the facts about a cluster from its store.

use std::collections::{BTreeMap, BTreeSet};

use shoal_doctor::Validity;
use shoal_doctor::cluster::{
    CertificateFault, CertificateTrouble, Cluster, Manager, Node, Outcome, Overlay, PasswordFault,
    Service, VolumeFault, VolumeTrouble,
};
use shoal_kit::identity::certificates;
use shoal_manager::MemberStatus;
use shoal_manager_core::network::certificates::State;
use shoal_manager_core::network::encryption;
use shoal_manager_core::network::routes::{Issuer, issuer};
use shoal_manager_core::report::health::{BackupFault, BackupTrouble, DataFault, DataTrouble};
use shoal_manager_core::store::Store;
use shoal_manager_core::store::constraint;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object;
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

/// The cluster as one manager sees it.
pub(super) struct View {
    pub store: Store,
    pub members: Vec<MemberStatus>,
    pub own_node: NodeId,
    pub now: Timestamp,
    pub has_leader: bool,
}

impl View {
    pub(super) fn cluster(&self) -> Cluster {
        let overlays = self
            .store
            .networks()
            .filter(|one| one.spec.driver == "overlay");
        let mut cluster = Cluster {
            now: self.now,
            has_leader: self.has_leader,
            nodes: self.nodes(),
            overlays: overlays.map(|one| self.overlay(one)).collect(),
            services: self
                .store
                .services()
                .map(|one| self.service(&one.spec))
                .collect(),
            problems: shoal_operations::problems::find(
                &self.store,
                self.has_leader.then_some(self.members.as_slice()),
                self.now,
            ),
            volume_troubles: self.volume_troubles(),
            certificate_troubles: (self.store.routed_hosts())
                .filter_map(|host| self.certificate_trouble(host))
                .collect(),
            ..Cluster::default()
        };

        if let Some(stored) = self.store.cluster() {
            let roots = certificates(&stored.root_ca.certificate_pem, "root certificate");
            cluster.root = roots.iter().flatten().find_map(|der| Validity::of(der));
            cluster.spec = stored.spec.clone();
            cluster.default_affinity = self
                .store
                .allows(Feature::Volumes)
                .then(|| stored.default_volume_affinity());
            cluster.has_state_target = stored.backup_targets.values().any(|one| one.has_state);
            cluster.backup_passwords = (stored.backup_targets.iter())
                .filter_map(|(name, one)| Some((name.clone(), PasswordFault::of(one)?)))
                .collect();
            cluster.users = stored.users.clone();
            cluster.data_path_port = stored.pools.data_path_port;
        }
        cluster
    }

    fn certificate_trouble(&self, host: &str) -> Option<CertificateTrouble> {
        let status = shoal_operations::certificates::status(&self.store, host, self.now)?;
        let fault = match status.state {
            State::NeedsTerms => CertificateFault::Terms,
            State::Own if !status.message.is_empty() => CertificateFault::NotRenewed,
            State::Failing if self.now < status.not_after => CertificateFault::NotRenewed,
            State::Failing | State::Expired => CertificateFault::Invalid,
            State::Own | State::Valid | State::Pending => return None,
        };
        Some(CertificateTrouble {
            host: host.to_owned(),
            fault,
            detail: status.message,
            owner: match issuer(&self.store, host)? {
                Issuer::Own(service, _) => Some(service.spec.name.clone()),
                Issuer::Local | Issuer::Acme => None,
            },
        })
    }

    fn volume_troubles(&self) -> Vec<VolumeTrouble> {
        let all = DataTrouble::all(&self.store).into_iter();
        let distinct = BTreeSet::from_iter(all.map(|trouble| VolumeTrouble {
            name: trouble.volume.name.clone(),
            fault: match trouble.fault {
                DataFault::Left => VolumeFault::Left,
                DataFault::Awaited => VolumeFault::Awaited,
                DataFault::Unmoved => VolumeFault::Unmoved,
            },
            detail: trouble.message,
            command: trouble.command,
        }));
        let of_backups = BackupTrouble::all(&self.store)
            .into_iter()
            .map(|trouble| VolumeTrouble {
                name: trouble.service,
                fault: match trouble.fault {
                    BackupFault::Failed | BackupFault::Late => VolumeFault::Backup,
                    BackupFault::OnOwnNode => VolumeFault::BackupOnOwnNode,
                    BackupFault::Standby => VolumeFault::Standby,
                    BackupFault::Unconfirmed => VolumeFault::Unconfirmed,
                },
                detail: trouble.message,
                command: trouble.command,
            });
        distinct.into_iter().chain(of_backups).collect()
    }

    /// Nodes that share a host name go by their ids.
    fn nodes(&self) -> BTreeMap<NodeId, Node> {
        let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in self.store.nodes() {
            by_name
                .entry(self.store.node_name(node.id))
                .or_default()
                .push(node);
        }

        let mut nodes = BTreeMap::new();
        for (name, namesakes) in by_name {
            for node in &namesakes {
                let name = if namesakes.len() == 1 {
                    name.clone()
                } else {
                    node.id.to_string()
                };
                nodes.insert(node.id, self.node(node, name));
            }
        }
        nodes
    }

    fn node(&self, node: &object::Node, name: String) -> Node {
        let description = node.description.as_ref();
        let member = self.members.iter().find(|one| one.node_id == node.id);
        Node {
            name,
            addr: node.status.addr,
            data_addr: description
                .and_then(|one| one.data_path_addr)
                .or(node.status.addr),
            manager: member.map(|one| Manager {
                addr: one.addr,
                is_leader: one.leader,
                is_reachable: one.reachable,
                has_diverged: one.diverged,
            }),
            network: description
                .and_then(|one| one.host_network.clone())
                .unwrap_or_default(),
            outcome: self.prospect(node),
        }
    }

    fn prospect(&self, node: &object::Node) -> Outcome {
        if node.id == self.own_node {
            Outcome::Pending
        } else if !self.has_leader {
            Outcome::Silent("nodes cannot be asked without a leader".to_owned())
        } else if !node.status.is_responsive() || node.status.restarting {
            Outcome::Silent("it sends no heartbeats".to_owned())
        } else if node.supports(Feature::Scans) {
            // The route of the doctor came with the same release as those of scans.
            Outcome::Pending
        } else {
            Outcome::TooOld
        }
    }

    fn overlay(&self, network: &object::Network) -> Overlay {
        let nodes = BTreeSet::from_iter(self.store.network_members(network.id));
        Overlay {
            name: network.spec.name.clone(),
            is_encrypted: encryption::is_encrypted(&self.store, network),
            nodes,
            shortage: shoal_manager_core::network::allocator::Shortage::of(&self.store, network)
                .map(|found| {
                    let detail = format!(
                        "{} of {} are in use, and {}",
                        found.used, found.usable, found.reason
                    );
                    (detail, found.command)
                }),
        }
    }

    fn service(&self, spec: &ServiceSpec) -> Service {
        let constraints = &spec.task.placement.constraints;
        let mut matching = self
            .store
            .nodes()
            .filter(|node| constraint::all_match(constraints, node));
        Service {
            spec: spec.clone(),
            can_move: matching.nth(1).is_some(),
        }
    }
}
