//! Tests of the requests for encryption, and of the peers that each node gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::assignment::{AssignmentItem, AssignmentKey, AssignmentSet};
use shoal_proto::control::ControlRequest;
use shoal_proto::extension::{ENCRYPT_NETWORKS, Extended};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::network::encryption::{DEFAULT_PORT, OPTION, PassedTrial, TunnelRecord};
use shoal_proto::object::host_network::{HostNetwork, PathFault};
use shoal_proto::spec::{PortConfig, ServiceSpec};

use super::*;
use crate::dispatch::{Hub, full};
use crate::report::trouble::hosts;
use crate::store::migrate::raise;
use crate::testing::{World, attachable, global, joining, on, port, replicated, with_task};

fn encrypted(name: &str) -> NetworkSpec {
    NetworkSpec {
        driver_options: [(OPTION.to_owned(), String::new())].into(),
        ..attachable(name)
    }
}

fn report_key(world: &mut World, node: u128, key: u8) {
    world.change_node(node, |node| {
        node.description.as_mut().unwrap().host_network = Some(Arc::new(HostNetwork {
            tunnel_key: Some([key; 32]),
            ..HostNetwork::default()
        }));
    });
}

fn report(world: &mut World, node: u128, change: impl FnOnce(&mut HostNetwork)) {
    world.change_node(node, |node| {
        let host = &mut node.description.as_mut().unwrap().host_network;
        change(Arc::make_mut(host.get_or_insert_default()));
    });
}

/// Lets the nodes with these numbers report a key, and answers from all others.
fn pass_trial(world: &mut World, nodes: impl IntoIterator<Item = u8>) {
    let passed = PassedTrial {
        port: settings(&world.store).tunnel.port,
        neighbours: world.store.nodes().map(|node| node.id).collect(),
    };
    for node in nodes {
        report(world, node.into(), |host| {
            host.tunnel_key = Some([node; 32]);
            host.passed_trial = Some(passed.clone());
        });
    }
    world.run();
}

fn wish(world: &mut World, is_on: bool) -> Result<(), Failure> {
    let mut spec = world.store.cluster().unwrap().spec.clone();
    spec.labels
        .insert(ENCRYPT_NETWORKS.to_owned(), is_on.to_string());
    update(world, spec.with_extensions().unwrap())
}

fn upgrade(world: &mut World) {
    let changes = raise(&world.store, Feature::Encryption.level());
    world.apply(&changes);
    world.run();
}

#[track_caller]
fn assert_obstacle(world: &mut World, expected: &str) {
    world.run();
    let obstacle = switch::obstacle(&world.store).unwrap();
    assert!(obstacle.contains(expected), "{obstacle}");
    assert!(!covers_all(&world.store));
}

fn change(world: &mut World, change: impl FnOnce(&mut EncryptionSpec)) -> Result<(), Failure> {
    let mut spec = world.store.cluster().unwrap().spec.clone();
    change(&mut spec.encryption);
    update(world, spec)
}

fn update(world: &mut World, spec: ClusterSpec) -> Result<(), Failure> {
    let cluster = world.store.cluster().unwrap();
    let request = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(spec),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    world.request(request).map(drop)
}

fn publishing(port: PortConfig) -> ServiceSpec {
    let mut spec = global("public");
    spec.endpoint.ports = vec![port];
    spec
}

fn pinned(world: &mut World, network: NetworkId, node: u128, replicas: u64) -> ServiceId {
    world.create(with_task(
        replicated(&format!("on{node}"), replicas),
        |task| {
            task.placement.constraints = vec![format!("node.hostname==n{node}")];
            task.networks = vec![on(network)];
        },
    ))
}

/// The copies that the nodes keep of their assignments.
struct Copies {
    hub: Hub,
    items: BTreeMap<NodeId, BTreeMap<AssignmentKey, AssignmentItem>>,
}

impl Copies {
    fn of(world: &World) -> Self {
        let mut copies = Self {
            hub: Hub::new(world.store.clone()),
            items: BTreeMap::new(),
        };
        for node in world.store.nodes() {
            let set = copies.hub.attach(node.id).decoded();
            copies.apply(node.id, set);
        }
        copies
    }

    fn apply(&mut self, node: NodeId, set: AssignmentSet) {
        let items = self.items.entry(node).or_default();
        items.retain(|key, _| !set.complete && !set.remove.contains(key));
        items.extend(set.put.into_iter().map(|item| (item.key(), item)));
    }

    /// Delivers the differences, and checks that they lead to the complete sets. Returns the number of items sent.
    fn follow(&mut self, world: &mut World) -> usize {
        world.run();
        let mut count = 0;
        for (node, message) in self.hub.advance(&world.store) {
            count += message.put_count();
            self.apply(node, message.decoded());
        }

        let of_networks = |item: &&AssignmentItem| !matches!(item, AssignmentItem::Task(_));
        for node in world.store.nodes() {
            let mut whole = full(&world.store, node.id).put;
            whole.sort_by_key(AssignmentItem::key);
            let kept = Vec::from_iter(self.items[&node.id].values().filter(of_networks));
            assert_eq!(kept, Vec::from_iter(whole.iter().filter(of_networks)));
        }
        count
    }

    fn of_node(&self, node: u128) -> impl Iterator<Item = &AssignmentItem> {
        self.items[&NodeId::from_bits(node)].values()
    }

    fn tunnel(&self, node: u128) -> Option<&TunnelRecord> {
        self.of_node(node).find_map(|item| match item {
            AssignmentItem::Tunnel(record) => Some(&**record),
            _ => None,
        })
    }

    /// Returns the number and the first byte of the key of each peer.
    fn peers(&self, node: u128) -> Vec<(u128, u8)> {
        let peers = self.of_node(node).filter_map(|item| match item {
            AssignmentItem::Peer(peer) => Some((peer.node.bits(), peer.end.key[0])),
            _ => None,
        });
        peers.collect()
    }
}

#[test]
fn nodes_know_the_peers_of_their_encrypted_networks_only() {
    let mut world = World::new(4);
    let network = world.create_network(encrypted("closed"));
    let mut copies = Copies::of(&world);
    pinned(&mut world, network, 1, 20);
    let second = pinned(&mut world, network, 2, 20);
    copies.follow(&mut world);
    assert_eq!(copies.peers(1), []);

    for node in 1..=4 {
        report_key(&mut world, node, u8::try_from(node).unwrap());
    }
    world.attach(3, joining("closed", "guest")).unwrap();
    copies.follow(&mut world);
    assert_eq!(copies.peers(1), [(1, 1), (2, 2), (3, 3)]);
    assert_eq!(copies.peers(4), []);

    // Each of the three nodes gets one item, however many tasks there are.
    change(&mut world, |spec| spec.tunnel.key_generation = 7).unwrap();
    assert_eq!(copies.follow(&mut world), 3);
    report_key(&mut world, 2, 22);
    assert_eq!(copies.follow(&mut world), 3);
    assert_eq!(copies.peers(1), [(1, 1), (2, 22), (3, 3)]);

    world.remove(second);
    let id = NodeId::from_bits(3);
    world
        .request(ControlRequest::RemoveNode { id, force: true })
        .unwrap();
    copies.follow(&mut world);
    assert_eq!(copies.peers(1), [(1, 1)]);
}

#[test]
fn a_node_cannot_take_the_key_or_the_address_of_another() {
    let mut world = World::new(1);
    // The search for an address begins at the same place for both ids.
    let other = (1 << 22) - 1;
    world.add_node(other);
    let node = |world: &World, id| Arc::clone(world.store.node(NodeId::from_bits(id)).unwrap());

    report_key(&mut world, 1, 1);
    let first = node(&world, 1).tunnel.unwrap();
    report_key(&mut world, other, 1);
    assert_eq!(node(&world, other).tunnel, None);
    assert_eq!(
        hosts::of(&world.store, &node(&world, other))[0]
            .kind
            .row()
            .node,
        Some("encryption")
    );

    report_key(&mut world, other, 2);
    let second = node(&world, other).tunnel.unwrap();
    assert_ne!(second.address, first.address);
    report_key(&mut world, other, 1);
    assert_eq!(node(&world, other).tunnel, Some(second));
    assert_eq!(node(&world, 1).tunnel, Some(first));

    report_key(&mut world, 1, 3);
    assert_eq!(node(&world, 1).tunnel.unwrap().address, first.address);
    crate::store::check_indexes(&world.store);
}

#[test]
fn the_setting_covers_the_mesh() {
    let mut world = World::new(2);
    world.create(publishing(port(8080, 80)));
    report_key(&mut world, 1, 1);
    let mut copies = Copies::of(&world);
    copies.follow(&mut world);
    report_key(&mut world, 2, 2);
    wish(&mut world, true).unwrap();
    copies.follow(&mut world);
    assert_eq!(copies.peers(2), []);
    assert!(copies.tunnel(2).unwrap().is_trial);

    pass_trial(&mut world, 1..=2);
    copies.follow(&mut world);
    assert_eq!(copies.peers(2), [(1, 1), (2, 2)]);

    wish(&mut world, false).unwrap();
    copies.follow(&mut world);
    assert_eq!(copies.peers(2), []);
    assert_eq!(copies.tunnel(2), None);
}

#[test]
fn an_upgraded_cluster_switches_when_all_nodes_have_passed_the_trial() {
    let mut world = World::with_level(3, 5);
    let set_level = |world: &mut World, level| {
        world.change_node(3, |node| node.description.as_mut().unwrap().level = level);
    };
    set_level(&mut world, 5);
    upgrade(&mut world);
    pass_trial(&mut world, 1..=2);
    assert_obstacle(&mut world, "n3 runs an older release");
    assert_eq!(ring::record(&world.store, NodeId::from_bits(3)), None);

    set_level(&mut world, 6);
    report(&mut world, 3, |host| {
        host.faulty_tunnels = [(NodeId::from_bits(1), PathFault::Blocked)].into();
    });
    assert_obstacle(&mut world, "with n1 is blocked: allow UDP port 7946");
    assert!(wish(&mut world, true).is_err());

    report(&mut world, 3, |host| host.faulty_tunnels.clear());
    pass_trial(&mut world, [3]);
    assert!(covers_all(&world.store));
    assert!(world.store.cluster().unwrap().spec.labels.is_empty());
}

#[test]
fn an_upgrade_keeps_each_choice() {
    for is_on in [false, true] {
        let mut world = World::with_level(1, 5);
        wish(&mut world, is_on).unwrap();
        assert_eq!(covers_all(&world.store), is_on);

        upgrade(&mut world);
        assert_eq!(covers_all(&world.store), is_on);
        assert!(!coverage(&world.store).is_pending());
    }
}

#[test]
fn a_lost_node_and_a_narrow_network_with_ipv6_refuse_the_switch() {
    let mut world = World::new(2);
    let mut spec = attachable("narrow");
    spec.driver_options = [("com.docker.network.driver.mtu".into(), "1380".into())].into();
    spec.mtu_is_of_path = true;
    spec.ipv6 = true;
    spec.ipv6_subnet = "fd00::/64".parse().ok();
    world.create_network(spec);
    world.run();
    let refusal = wish(&mut world, true).unwrap_err();
    assert!(refusal.message.contains("an MTU of 1390"), "{refusal}");

    world.lose(2);
    let refusal = wish(&mut world, true).unwrap_err();
    assert!(refusal.message.contains("n2 is absent"), "{refusal}");
}

#[test]
fn a_trial_takes_no_port_from_a_service() {
    let mut world = World::with_level(1, 5);
    let service = world.create(publishing(PortConfig {
        protocol: Protocol::Udp,
        ..port(DEFAULT_PORT, 53)
    }));
    upgrade(&mut world);
    assert_obstacle(&mut world, "published by service public");
    assert_eq!(coverage(&world.store), Coverage::Wanted);

    world.remove(service);
    world.run();
    assert_eq!(coverage(&world.store), Coverage::Trial);
}

#[test]
fn a_node_has_few_neighbours_and_its_join_concerns_only_these() {
    let mut world = World::new(40);
    wish(&mut world, true).unwrap();
    pass_trial(&mut world, 1..=40);
    world.add_node(41);
    let mut copies = Copies::of(&world);

    let joined = NodeId::from_bits(41);
    report_key(&mut world, 41, 41);
    assert_eq!(copies.follow(&mut world), 9);

    let neighbours = &copies.tunnel(41).unwrap().neighbours;
    assert_eq!(neighbours.len(), 8);
    for other in neighbours.keys() {
        let theirs = &copies.tunnel(other.bits()).unwrap().neighbours;
        assert!(theirs.contains_key(&joined));
    }
}

#[test]
fn services_and_the_tunnel_never_share_a_port() {
    let udp = |number| PortConfig {
        protocol: Protocol::Udp,
        ..port(number, 53)
    };
    let mut world = World::new(1);
    world.create(publishing(udp(DEFAULT_PORT)));
    let refusal = check_network(&encrypted("closed"), &world.store).unwrap_err();
    assert!(refusal.message.contains("service public"), "{refusal}");
    assert!(change(&mut world, |spec| spec.covers_all = true).is_err());
    assert!(change(&mut world, |spec| spec.tunnel.port = 4789).is_err());

    change(&mut world, |spec| spec.tunnel.port = 5000).unwrap();
    world.create_network(encrypted("closed"));
    let refusal =
        crate::services::validate::service(&publishing(udp(5000)), &world.store).unwrap_err();
    assert!(refusal.message.contains("encrypted networks"), "{refusal}");
}

#[test]
fn the_mtu_of_a_path_leaves_room_for_all_headers() {
    let mut world = World::new(1);
    let mut spec = attachable("narrow");
    spec.driver_options = [("com.docker.network.driver.mtu".into(), "1400".into())].into();
    spec.mtu_is_of_path = true;
    world.create_network(spec);
    world.run();
    world.attach(1, joining("narrow", "guest")).unwrap();
    let mut copies = Copies::of(&world);
    let mut mtu = |world: &mut World| {
        copies.follow(world);
        copies.of_node(1).find_map(|item| match item {
            AssignmentItem::Network(record) => Some(record.mtu),
            _ => None,
        })
    };

    assert_eq!(mtu(&mut world), Some(1350));
    wish(&mut world, true).unwrap();
    pass_trial(&mut world, [1]);
    assert_eq!(mtu(&mut world), Some(1290));
    world.change_node(1, |node| {
        node.description.as_mut().unwrap().data_path_addr = "2001:db8::1".parse().ok();
    });
    assert_eq!(mtu(&mut world), Some(1270));
}
