//! Macvlan networks and bridges of the cluster, of which each node creates its own instance.

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::spec::{NetworkSpec, NodeLocalSpec, ServiceSpec};

use crate::dispatch::full;
use crate::testing::{World, joining, on, replicated, with_task};

fn macvlan(config_from: &str) -> NetworkSpec {
    NetworkSpec {
        name: "lan".into(),
        driver: "macvlan".into(),
        attachable: true,
        node_local: Some(Box::new(NodeLocalSpec {
            config_from: config_from.into(),
            ..NodeLocalSpec::default()
        })),
        ..NetworkSpec::default()
    }
}

fn web(network: NetworkId) -> ServiceSpec {
    with_task(replicated("web", 2), |task| {
        task.networks = vec![on(network)]
    })
}

fn refusal(world: &mut World, spec: NetworkSpec) -> String {
    let request = ControlRequest::CreateNetwork(Box::new(spec));
    world.request(request).expect_err("refused").message
}

#[test]
fn nodes_get_the_spec_and_the_managers_allocate_nothing() {
    let mut world = World::new(2);
    let lan = world.create_network(macvlan("here"));
    let web = world.create(web(lan));
    world.run();
    for container in ["a", "b"] {
        let attached = world.attach(1, joining("lan", container));
        assert!(!attached.expect("attached").has_address());
    }

    let running = world.running(web);
    assert_eq!(running.len(), 2);
    assert!(running.iter().all(|task| task.networks[0].addr.is_none()));
    assert_eq!(world.service(web).endpoint.virtual_ips, []);
    assert_eq!(world.store.network(lan).unwrap().allocation, None);

    let mut specs = Vec::new();
    for item in full(&world.store, NodeId::from_bits(1)).put {
        match item {
            AssignmentItem::Network(record) => specs.extend(record.node_local),
            AssignmentItem::Endpoint(endpoint) => assert_ne!(endpoint.network, lan),
            _ => {}
        }
    }
    assert_eq!(specs, [Box::new(macvlan("here"))]);
}

#[test]
fn a_container_keeps_the_network_from_being_removed() {
    let mut world = World::new(1);
    let lan = world.create_network(macvlan("here"));
    let attached = world.attach(1, joining("lan", "a")).expect("attached");
    assert!(world.request(ControlRequest::RemoveNetwork(lan)).is_err());

    world.detach(1, &[attached.id]);
    assert!(world.request(ControlRequest::RemoveNetwork(lan)).is_ok());
}

#[test]
fn networks_that_cannot_work_are_refused() {
    let mut world = World::new(1);
    let same_range_everywhere = NetworkSpec {
        driver_options: [("parent".to_owned(), "eth0".to_owned())].into(),
        ..macvlan("")
    };
    assert!(refusal(&mut world, same_range_everywhere).contains("--config-only"));

    let encrypted = NetworkSpec {
        driver_options: [("encrypted".to_owned(), String::new())].into(),
        ..macvlan("")
    };
    assert!(refusal(&mut world, encrypted).contains("can be encrypted"));

    let overlay = NetworkSpec {
        driver: "overlay".into(),
        ..macvlan("here")
    };
    assert!(refusal(&mut world, overlay).starts_with("only macvlan and bridge"));

    let ingress = NetworkSpec {
        ingress: true,
        ..macvlan("here")
    };
    assert!(refusal(&mut world, ingress).contains("must be an overlay network"));
}
