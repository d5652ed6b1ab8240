//! Networks and ports on hosts that have networks and ports of their own.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::NetworkAllocation;
use shoal_proto::object::host_network::{HostNetwork, PathFault};
use shoal_proto::spec::{Protocol, PublishMode, ServiceSpec};

use crate::network::hosts::overlap_warning;
use crate::report::trouble::hosts;
use crate::services::validate;
use crate::testing::{World, overlay, port, replicated};

fn report(world: &mut World, node: u128, change: impl FnOnce(&mut HostNetwork)) {
    world.change_node(node, |node| {
        let host = &mut node.description.as_mut().unwrap().host_network;
        change(Arc::make_mut(host.get_or_insert_default()));
    });
}

fn allocate(world: &mut World, name: &str) -> NetworkAllocation {
    world.settle();
    let id = world.create_network(overlay(name));
    world.settle();
    world.store.network(id).unwrap().allocation.clone().unwrap()
}

fn publishing(published: u16) -> ServiceSpec {
    let mut spec = replicated("web", 1);
    spec.endpoint.ports = vec![port(published, 80)];
    spec
}

#[test]
fn new_subnets_avoid_the_networks_of_all_hosts_as_far_as_the_pools_allow() {
    for (routes, expected, warns) in [
        (["192.168.0.0/24", "10.9.0.0/16"], "10.0.1.0/24", false),
        (["10.0.1.0/24", "10.0.2.7/32"], "10.0.3.0/24", false),
        (["10.0.1.0/24", "10.0.0.0/16"], "10.1.0.0/24", false),
        (["10.0.1.0/24", "10.0.0.0/8"], "10.0.2.0/24", true),
    ] {
        let mut world = World::new(2);
        world.settle();
        for (node, route) in (1..).zip(routes) {
            report(&mut world, node, |host| {
                host.subnets = vec![route.parse().unwrap()]
            });
        }

        let subnet = allocate(&mut world, "shop").subnet;
        assert_eq!(subnet.to_string(), expected);
        assert_eq!(overlap_warning(&world.store, subnet).is_some(), warns);
    }
}

#[test]
fn new_networks_get_the_smallest_known_mtu() {
    let mut world = World::new(2);
    report(&mut world, 1, |host| host.mtu = Some(9001));
    assert_eq!(allocate(&mut world, "jumbo").path_mtu, Some(1500));

    report(&mut world, 2, |host| host.mtu = Some(1420));
    assert_eq!(allocate(&mut world, "vpn").path_mtu, Some(1420));

    let fault = (NodeId::from_bits(2), PathFault::Narrow { mtu: 1280 });
    report(&mut world, 1, |host| host.faulty_paths = [fault].into());
    assert_eq!(allocate(&mut world, "measured").path_mtu, Some(1280));
}

#[test]
fn ports_of_the_cluster_are_neither_accepted_nor_chosen() {
    let mut world = World::new(2);
    world.make_manager(1);
    report(&mut world, 2, |host| host.cluster_port = 30000);
    for number in [2377, 7946, 30000] {
        let mut spec = publishing(number);
        for mode in [PublishMode::Host, PublishMode::Ingress] {
            spec.endpoint.ports[0].mode = mode;
            let failure = validate::service(&spec, &world.store).unwrap_err();
            assert!(failure.message.contains(&format!("{number}/tcp")));
        }
        spec.endpoint.ports[0].protocol = Protocol::Udp;
        validate::service(&spec, &world.store).unwrap();
    }

    let id = world.create(publishing(0));
    world.settle();
    assert_eq!(world.service(id).endpoint.ports[0].published, 30001);
}

#[test]
fn problems_name_only_peers_that_should_answer_and_ports_that_are_published() {
    let mut world = World::new(5);
    let service = world.create(publishing(22));
    world.settle();
    report(&mut world, 1, |host| {
        let peers = (2..=6).map(NodeId::from_bits);
        host.faulty_paths = peers.map(|id| (id, PathFault::Blocked)).collect();
        host.taken_ports = [(Protocol::Tcp, 22), (Protocol::Tcp, 23)].into();
    });
    world.lose(3);
    world.change_node(4, |node| node.description = None);
    world.change_node(5, |node| node.status.restarting = true);

    let shown = |world: &World| {
        hosts::of(
            &world.store,
            world.store.node(NodeId::from_bits(1)).unwrap(),
        )
    };
    let [path, port] = shown(&world).try_into().unwrap();
    assert!(
        path.detail
            .contains("with n2 is blocked: allow UDP port 4789")
    );
    assert!(port.detail.contains("22/tcp of service web"));
    assert_eq!(port.service, Some(service));

    world.lose(1);
    assert_eq!(shown(&world), []);
}

#[test]
fn a_blocked_path_between_the_address_families_has_its_own_cure() {
    let mut world = World::new(3);
    for (node, addr) in (1..).zip(["fd00::1", "fd00::2", "192.0.2.3"]) {
        world.change_node(node, |node| {
            node.description.as_mut().unwrap().data_path_addr = addr.parse().ok();
        });
    }
    report(&mut world, 1, |host| {
        let peers = [2, 3].map(|id| (NodeId::from_bits(id), PathFault::Blocked));
        host.faulty_paths = peers.into();
    });

    let node = world.store.node(NodeId::from_bits(1)).unwrap();
    let [blocked, family] = hosts::of(&world.store, node).try_into().unwrap();
    assert!(blocked.detail.contains("with n2 is blocked"));
    assert!(family.kind.row().node == Some("family") && family.detail.contains("with n3 is lost"));
}
