//! Networks that are full: they grow, take addresses back from lost nodes, or say what they need.

use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::object::cause::Cause;
use shoal_proto::object::host_network::HostNetwork;
use shoal_proto::object::{Cluster, Network, TaskState};
use shoal_proto::spec::{IpamConfig, NetworkSpec, ServiceSpec};

use crate::network::allocator::Shortage;
use crate::report::incident::{Fact, Incident, incidents};
use crate::store::change::Change;
use crate::testing::{World, attachable, global, joining, on, port, replicated, with_task};

fn change_cluster(world: &mut World, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::clone(world.store.cluster().unwrap());
    change(&mut cluster);
    world.apply(&[Change::update(cluster)]);
}

/// Returns a cluster with the mesh 10.0.0.0/24, and the automatic network `net` with 10.0.1.0/28.
fn with_small_network(mut world: World) -> (World, NetworkId) {
    world.settle();
    change_cluster(&mut world, |cluster| cluster.pools.subnet_size = 28);
    let network = world.create_network(attachable("net"));
    world.settle();
    assert_eq!(subnets(&world, network), "10.0.1.0/28");
    (world, network)
}

/// Returns a cluster with the network `net`, whose 13 addresses a user has chosen.
fn with_chosen_network(nodes: u128) -> (World, NetworkId) {
    let mut world = World::new(nodes);
    let network = world.create_network(NetworkSpec {
        ipam: vec![IpamConfig {
            subnet: "10.9.0.0/28".parse().ok(),
            ..IpamConfig::default()
        }],
        ..attachable("net")
    });
    world.settle();
    (world, network)
}

fn deploy(world: &mut World, spec: ServiceSpec, network: NetworkId) -> ServiceId {
    let id = world.create(with_task(spec, |task| task.networks = vec![on(network)]));
    world.run();
    id
}

fn stored(world: &World, id: NetworkId) -> &Network {
    world.store.network(id).unwrap()
}

fn subnets(world: &World, id: NetworkId) -> String {
    crate::network::allocator::list_subnets(stored(world, id).subnets().unwrap())
}

/// Returns the error and the cause of a task that waits for an address.
fn waiting(world: &World, service: ServiceId) -> (String, Option<Cause>) {
    let tasks = world.runnable(service);
    let task = tasks
        .iter()
        .find(|task| task.status.state == TaskState::New)
        .unwrap();
    (task.status.error.clone(), task.status.cause)
}

fn add(world: &mut World, id: NetworkId, subnet: &str) -> Result<(), String> {
    let subnets = vec![subnet.parse().unwrap()];
    let answer = world.request(ControlRequest::AddSubnets { id, subnets });
    answer.map(drop).map_err(|failure| failure.message)
}

#[test]
fn a_full_network_doubles_without_touching_its_tasks() {
    let (mut world, network) = with_small_network(World::new(2));
    let web = deploy(&mut world, replicated("web", 12), network);
    let first = world.running(web);
    assert_eq!(subnets(&world, network), "10.0.1.0/28");
    assert_eq!(Shortage::of(&world.store, stored(&world, network)), None);

    let version = world.store.version();
    world.scale(web, 100);
    world.run();
    assert_eq!(
        subnets(&world, network),
        "10.0.1.0/28, 10.0.1.16/28, 10.0.1.32/27, 10.0.1.64/26"
    );
    assert_eq!(world.running(web).len(), 100);
    assert!(
        first
            .iter()
            .all(|task| world.store.task(task.id) == Some(task))
    );

    // The network changes before any task gets one of its new addresses.
    let events = world.store.changes_since(version).unwrap();
    let mut told = events.iter().flat_map(|event| incidents(event));
    let is_growth = |one: &Incident<'_>| matches!(one, Incident::Updated(_, facts) if matches!(facts[..], [(Fact::Subnets(_), _)]));
    let earliest = told.find(|one| is_growth(one) || matches!(one, Incident::TaskChanged(_)));
    assert!(is_growth(&earliest.unwrap()));
}

#[test]
fn virtual_addresses_and_plain_containers_let_a_network_grow() {
    let (mut world, network) = with_small_network(World::new(1));
    for number in 0..14 {
        deploy(&mut world, replicated(&format!("s{number}"), 0), network);
    }
    assert_eq!(subnets(&world, network), "10.0.1.0/28, 10.0.1.16/28");

    let attach = |number| {
        world
            .attach(1, joining("net", &format!("c{number}")))
            .unwrap()
    };
    assert_eq!(
        (0..13).map(attach).last().unwrap().addr.to_string(),
        "10.0.1.34/27"
    );
}

#[test]
fn a_new_subnet_avoids_routes_connections_and_excluded_ranges() {
    let (mut world, network) = with_small_network(World::new(1));
    let parse = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    world.change_node(1, |node| {
        node.description.as_mut().unwrap().host_network = Some(Arc::new(HostNetwork {
            subnets: parse(&["10.0.0.0/8", "10.0.1.16/28"]),
            contacted: Some(parse(&["10.0.1.32/28"])),
            ..HostNetwork::default()
        }));
    });
    change_cluster(&mut world, |cluster| {
        cluster.spec.excluded_subnets = parse(&["10.0.1.48/28"])
    });
    let web = deploy(&mut world, replicated("web", 20), network);
    assert_eq!(subnets(&world, network), "10.0.1.0/28, 10.0.1.64/28");

    change_cluster(&mut world, |cluster| {
        cluster.spec.excluded_subnets = parse(&["10.0.0.0/8"])
    });
    world.scale(web, 30);
    world.run();
    assert!(
        waiting(&world, web)
            .0
            .contains("the address pools have no subnet")
    );
}

#[test]
fn the_mesh_grows_for_nodes_and_tasks() {
    let mut world = World::new(300);
    let mut spec = replicated("web", 300);
    spec.endpoint.ports = vec![port(8080, 80)];
    let web = world.create(spec);
    world.run();
    let mesh = world.store.ingress_network().unwrap().id;
    assert_eq!(
        subnets(&world, mesh),
        "10.0.0.0/24, 10.0.1.0/24, 10.0.2.0/23"
    );
    assert_eq!(world.running(web).len(), 300);
    assert!(
        world
            .store
            .nodes()
            .all(|node| node.ingress_address.is_some())
    );

    assert!(
        add(&mut world, mesh, "172.30.0.0/24")
            .unwrap_err()
            .contains("have to be in 10.0.0.0/8")
    );
}

#[test]
fn a_chosen_subnet_grows_only_by_command() {
    let (mut world, network) = with_chosen_network(1);
    let web = deploy(&mut world, replicated("web", 9), network);
    let shortage = |world: &World| {
        Shortage::of(&world.store, stored(world, network)).map(|one| (one.used, one.usable))
    };
    assert_eq!(shortage(&world), None);
    world.scale(web, 15);
    world.run();
    assert_eq!(shortage(&world), Some((14, 14)));
    assert_eq!(world.problems(), ["network:net", "replicas:web"]);
    let (error, cause) = waiting(&world, web);
    assert!(
        error.ends_with("run `shoal network update --subnet-add SUBNET net`"),
        "{error}"
    );
    assert_eq!(cause, Some(Cause::NoAddress));

    for (subnet, fault) in [
        ("10.9.0.0/24", "overlaps"),
        ("10.0.0.0/25", "overlaps"),
        ("127.0.0.0/24", "unicast"),
    ] {
        assert!(
            add(&mut world, network, subnet)
                .unwrap_err()
                .contains(fault)
        );
    }
    for _ in 0..2 {
        add(&mut world, network, "10.8.0.7/24").unwrap();
    }
    world.run();
    assert_eq!(subnets(&world, network), "10.9.0.0/28, 10.8.0.0/24");
    assert_eq!((world.running(web).len(), shortage(&world)), (15, None));
    assert!(world.problems().is_empty());
}

fn reclaimed(world: &World, id: NetworkId) -> usize {
    let allocation = stored(world, id).allocation.as_ref().unwrap();
    allocation
        .reclaimed
        .get(&NodeId::from_bits(2))
        .map_or(0, Vec::len)
}

#[test]
fn a_full_network_takes_addresses_back_until_the_node_has_returned() {
    let (mut world, network) = with_chosen_network(2);
    let web = deploy(&mut world, replicated("web", 10), network);
    world.cut_off([2]);
    world.run();
    world.pass(10);
    world.run();
    assert_eq!(world.on_nodes(web), [(1, 10)].into());
    // The two spare addresses have served first, and have made their predecessors dispensable.
    assert!((3..=5).contains(&reclaimed(&world, network)));

    world.back(2);
    world.run();
    assert_ne!(reclaimed(&world, network), 0);
    world.pass(61);
    world.run();
    assert_eq!(reclaimed(&world, network), 0);
    assert_eq!(world.on_nodes(web), [(1, 10)].into());
}

#[test]
fn tasks_that_no_other_node_can_replace_keep_their_addresses() {
    let (mut world, network) = with_chosen_network(2);
    let pinned = with_task(replicated("db", 1), |task| {
        task.placement.constraints = vec!["node.hostname==n2".into()]
    });
    let db = deploy(&mut world, pinned, network);
    let agent = deploy(&mut world, global("agent"), network);
    let web = deploy(&mut world, replicated("web", 7), network);
    let before = [db, agent].map(|id| world.show(id));

    world.cut_off([2]);
    world.run();
    world.pass(10);
    world.run();
    assert_eq!(world.on_nodes(web), [(1, 7)].into());

    world.back(2);
    world.run();
    assert_eq!([db, agent].map(|id| world.show(id)), before);
}

#[test]
fn no_address_is_taken_back_while_the_managers_may_be_the_ones_cut_off() {
    let (mut world, network) = with_chosen_network(2);
    let web = deploy(&mut world, replicated("web", 12), network);
    world.cut_off([2]);
    let now = world.now;
    world.change_node(2, |node| node.status.cut_off_at = now);
    world.run();
    assert_eq!(reclaimed(&world, network), 0);

    world.pass(20);
    world.pass(10);
    world.run();
    assert_eq!(world.on_nodes(web), [(1, 12)].into());
}

#[test]
fn only_as_many_tasks_lose_their_addresses_as_other_nodes_can_take() {
    let (mut world, network) = with_chosen_network(2);
    let spec = with_task(replicated("web", 12), |task| {
        task.placement.max_replicas = 7
    });
    let web = deploy(&mut world, spec, network);
    world.cut_off([2]);
    for _ in 0..3 {
        world.run();
        world.pass(10);
    }
    assert_eq!(reclaimed(&world, network), 1);

    world.back(2);
    world.run();
    assert_eq!(world.on_nodes(web), [(1, 7), (2, 5)].into());
}

#[test]
fn a_network_grows_only_when_its_nodes_have_reported_their_connections() {
    let (mut world, network) = with_small_network(World::new(1));
    let report = |world: &mut World, contacted| {
        let host = Arc::new(HostNetwork {
            contacted,
            ..HostNetwork::default()
        });
        world.change_node(1, |node| {
            node.description.as_mut().unwrap().host_network = Some(host)
        });
        world.run();
    };
    report(&mut world, None);
    let web = deploy(&mut world, replicated("web", 12), network);
    world.scale(web, 13);
    world.run();
    assert!(
        waiting(&world, web)
            .0
            .contains("has not reported its connections")
    );

    report(&mut world, Some(Vec::new()));
    assert_eq!(world.running(web).len(), 13);
}
