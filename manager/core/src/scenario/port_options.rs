//! Published ports that keep the client's address, or are open on some addresses only.

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::id::NodeId;
use shoal_proto::spec::{PortConfig, PortScope, ServiceSpec};

use crate::dispatch::full;
use crate::testing::{World, port, replicated};

fn publishing(port: PortConfig) -> ServiceSpec {
    let mut spec = replicated("web", 2);
    spec.endpoint.ports = vec![port];
    spec
}

fn keeping() -> PortConfig {
    PortConfig {
        keeps_client_address: true,
        ..port(8080, 80)
    }
}

fn scoped() -> PortConfig {
    PortConfig {
        scopes: vec![PortScope::Interface("eth1".to_owned())],
        ..port(0, 80)
    }
}

fn items(world: &World) -> Vec<AssignmentItem> {
    full(&world.store, NodeId::from_bits(2)).put
}

#[test]
fn a_port_with_scopes_keeps_its_number_and_travels_apart() {
    let mut world = World::new(2);
    let web = world.create(publishing(port(0, 80)));
    world.run();
    let number = world.service(web).endpoint.ports[0].published;

    world.update(web, |spec| spec.endpoint.ports = vec![scoped()]);
    world.settle();
    let published = items(&world).into_iter().find_map(|item| match item {
        AssignmentItem::Published(record) => Some(record),
        _ => None,
    });
    let published = published.unwrap();
    assert_eq!(published.ports, []);
    assert_eq!(published.scoped_ports[0].published, number);
}

#[test]
fn tasks_without_a_way_back_keep_their_former_ports() {
    let mut world = World::new(2);
    let web = world.create(publishing(port(8080, 80)));
    world.run();

    world.update(web, |spec| {
        spec.endpoint.ports = vec![
            keeping(),
            PortConfig {
                published: 8081,
                ..keeping()
            },
        ]
    });
    world.settle();
    let serving = |world: &World| {
        let ports = items(world).into_iter().filter_map(|item| match item {
            AssignmentItem::Endpoint(record) if record.serving => Some(record.former_ports),
            _ => None,
        });
        Vec::from_iter(ports)
    };
    let during = serving(&world);
    assert!(!during.is_empty());
    assert!(
        during
            .iter()
            .all(|ports| *ports == [port(8080, 80), port(8081, 80)]),
        "{during:?}"
    );

    for _ in 0..3 {
        world.run();
        world.pass(10);
    }
    assert_eq!(serving(&world), [[], []]);
}
