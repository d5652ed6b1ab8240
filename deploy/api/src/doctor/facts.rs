//! Takes the facts about a cluster from its store.

use std::collections::{BTreeMap, BTreeSet};

use shoal_doctor::cluster::{
    Boot, Cluster, Crowded, MAX_SERVICE_PORTS, Manager, Node, Outcome, Overlay, PasswordFault,
    Service, Unsaved,
};
use shoal_doctor::{Finding, Object, Severity, Validity};
use shoal_kit::identity::certificates;
use shoal_manager::MemberStatus;
use shoal_manager_core::data::backups::soundness;
use shoal_manager_core::network::{encryption, routes};
use shoal_manager_core::report::{boot, doctor, trouble};
use shoal_manager_core::services::crowding::Crowding;
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::{self, TaskState};
use shoal_proto::spec::{Protocol, PublishMode};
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
            crowded: self.crowded(),
            overlays: overlays.map(|one| self.overlay(one)).collect(),
            services: self.store.services().map(|one| self.service(one)).collect(),
            troubles: self.troubles(),
            unsaved: self.unsaved(),
            ..Cluster::default()
        };

        if let Some(stored) = self.store.cluster() {
            let roots = certificates(&stored.root_ca.certificate_pem, "root certificate");
            cluster.root = roots.iter().flatten().find_map(|der| Validity::of(der));
            cluster.spec = stored.spec.clone();
            cluster.has_state_target = stored.backup_targets.values().any(|one| one.has_state);
            cluster.backup_passwords = (stored.backup_targets.iter())
                .filter_map(|(name, one)| Some((name.clone(), PasswordFault::of(one)?)))
                .collect();
            cluster.boot = Some(Boot {
                is_on: stored.boots_alone(),
                obstacles: boot::obstacles(&self.store),
            });
            cluster.users = stored.users.clone();
            cluster.data_path_port = stored.pools.data_path_port;
        }
        cluster
    }

    fn unsaved(&self) -> Vec<Unsaved> {
        let all = soundness::omissions(&self.store).map(|(volume, service, reason)| Unsaved {
            service: service.spec.name.clone(),
            volume: format!("{} on {}", volume.title(), volume.node_name),
            reason,
        });
        all.collect()
    }

    fn troubles(&self) -> Vec<Finding> {
        let members = self.has_leader.then_some(self.members.as_slice());
        let outside = shoal_operations::problems::outside(&self.store, members, self.now);
        let troubles = trouble::find(&self.store, &outside, self.now);
        doctor::findings(&troubles)
            .into_iter()
            .map(finding)
            .collect()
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
            memory_bytes: (node.description.as_ref())
                .map_or(0, |own| own.resources.memory_bytes.unsigned_abs()),
            reserved_bytes: (self.store.node_usage(node.id))
                .map_or(0, |usage| usage.memory_bytes.unsigned_abs()),
            serves_routes: self.serves_routes(node),
            published: self.published(node.id),
            outcome: self.prospect(node),
        }
    }

    /// A proxy that fails is a problem of its own, and another program may have its ports.
    fn serves_routes(&self, node: &object::Node) -> bool {
        let description = node.description.as_ref();
        let network = description.and_then(|one| one.host_network.as_ref());
        self.store.has_routes()
            && routes::serves(&self.store, node)
            && network.is_none_or(|one| one.proxy_error.is_empty())
    }

    fn published(&self, node: NodeId) -> BTreeMap<u16, String> {
        let mut ports = Vec::new();
        for service in self.store.services() {
            let all = service.endpoint.ports.iter();
            let of_mesh = all.filter(|port| port.mode == PublishMode::Ingress);
            ports.extend(of_mesh.map(|port| (port, service)));
        }
        for task in self.store.tasks_of_node(node) {
            if task.status.state == TaskState::Running
                && let Some(service) = self.store.service(task.service_id)
            {
                ports.extend(task.status.ports.iter().map(|port| (port, service)));
            }
        }

        ports.retain(|(port, _)| port.protocol == Protocol::Tcp && port.published != 0);
        ports.sort_by_key(|(port, _)| port.published);
        ports.truncate(MAX_SERVICE_PORTS);
        ports
            .into_iter()
            .map(|(port, service)| (port.published, service.spec.name.clone()))
            .collect()
    }

    fn prospect(&self, node: &object::Node) -> Outcome {
        if node.id == self.own_node {
            Outcome::Pending
        } else if !self.has_leader {
            Outcome::Silent("nodes cannot be asked without a leader".to_owned())
        } else if !node.status.is_responsive() || node.status.restarting {
            Outcome::Silent("it sends no heartbeats".to_owned())
        } else {
            Outcome::Pending
        }
    }

    fn overlay(&self, network: &object::Network) -> Overlay {
        let nodes = BTreeSet::from_iter(self.store.network_members(network.id));
        Overlay {
            name: network.spec.name.clone(),
            is_encrypted: encryption::is_encrypted(&self.store, network),
            nodes,
        }
    }

    fn crowded(&self) -> Vec<Crowded> {
        let mut crowded = Vec::new();
        for service in self.store.services() {
            let Some(found) = Crowding::of(&self.store, service, self.now) else {
                continue;
            };
            let last = service.rebalance.as_ref();
            crowded.push(Crowded {
                service: service.spec.name.clone(),
                node: self.store.node_name(found.node),
                vacant_node: self.store.node_name(found.vacant_node),
                can_rebalance: found.can_rebalance,
                last_error: last.map(|last| last.error.clone()).unwrap_or_default(),
            });
        }
        crowded
    }

    fn service(&self, service: &object::Service) -> Service {
        Service {
            spec: service.spec.clone(),
            keeps_failover: self.store.keeps_failover(service),
            split_volume: self.store.split_volume(service).map(str::to_owned),
        }
    }
}

fn finding(found: doctor::Finding) -> Finding {
    Finding {
        check: found.check.to_owned(),
        severity: match found.is_error {
            true => Severity::Error,
            false => Severity::Warning,
        },
        message: found.message.to_owned(),
        object: Object::new(found.object_kind, &found.object),
        detail: found.detail,
        cure: found.cure,
        file_cure: None,
        restarts_tasks: found.restarts_tasks,
    }
}
