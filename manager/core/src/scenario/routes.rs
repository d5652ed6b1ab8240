//! Routes: their owners, the tasks behind them, and the records that nodes get.

mod guards;

use std::collections::BTreeMap;

use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::network::route::{RouteRecord, RoutingSpec, parse_routes};
use shoal_proto::object::Cluster;
use shoal_proto::object::certificate::{Certificate, Issued};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::autoscale::Bounds;
use shoal_proto::spec::{
    Availability, PublishMode, SecretReference, SecretSpec, ServiceMode, ServiceSpec,
};

use crate::dispatch::{Hub, full};
use crate::network::routes::presented;
use crate::services::validate;
use crate::store::change::Change;
use crate::testing::{World, global, image, port, replicated, with_task};

fn routed(name: &str, routes: &str) -> ServiceSpec {
    let mut spec = replicated(name, 2);
    spec.routes = parse_routes(routes).unwrap();
    spec
}

fn in_stack(stack: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.insert(NAMESPACE_LABEL.into(), stack.into());
    spec
}

fn set_routing(world: &mut World, change: impl FnOnce(&mut RoutingSpec)) {
    let mut cluster = Cluster::clone(world.store.cluster().unwrap());
    change(&mut cluster.spec.routing);
    world.apply(&[Change::update(cluster)]);
}

fn issue(world: &mut World, host: &str, chain: &str) {
    let mut issued = Issued::default();
    issued.pair.chain.0 = chain.into();
    world.apply(&[Change::put(Certificate {
        host: host.into(),
        issued: Some(issued),
        ..Certificate::default()
    })]);
}

fn refusal(world: &World, spec: &ServiceSpec) -> String {
    validate::service(spec, &world.store).unwrap_err().message
}

fn is_about_routes(key: &AssignmentKey) -> bool {
    matches!(
        key,
        AssignmentKey::Proxy | AssignmentKey::Route(_) | AssignmentKey::Certificate(_)
    )
}

fn records(world: &World, node: u128) -> BTreeMap<AssignmentKey, AssignmentItem> {
    let items = full(&world.store, NodeId::from_bits(node)).put.into_iter();
    let keyed = items.map(|item| (item.key(), item));
    keyed.filter(|(key, _)| is_about_routes(key)).collect()
}

fn record(world: &World, service: ServiceId) -> RouteRecord {
    match &records(world, 1)[&AssignmentKey::Route(service)] {
        AssignmentItem::Route(record) => RouteRecord::clone(record),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_first_route_replaces_tasks() {
    let mut world = World::new(2);
    let web = world.create(replicated("web", 2));
    world.run();
    let ids = |world: &World| Vec::from_iter(world.running(web).iter().map(|task| task.id));
    let plain = ids(&world);

    world.update(web, |spec| spec.routes = parse_routes("a.test:80").unwrap());
    for _ in 0..3 {
        world.run();
        world.pass(60);
    }
    let on_mesh = ids(&world);
    assert!(on_mesh.len() == 2 && on_mesh.iter().all(|id| !plain.contains(id)));
    assert!(
        world
            .running(web)
            .iter()
            .all(|task| task.networks.len() == 1)
    );
    assert!(
        world
            .store
            .nodes()
            .all(|node| node.ingress_address.is_some())
    );

    for routes in [
        parse_routes("b.test:81").unwrap(),
        Vec::new(),
        parse_routes("c.test:80").unwrap(),
    ] {
        world.update(web, |spec| spec.routes = routes);
        world.run();
        assert_eq!(ids(&world), on_mesh);
    }

    let mesh = world.store.ingress_network().unwrap().id;
    let removal = world.request(ControlRequest::RemoveNetwork(mesh));
    assert!(removal.unwrap_err().message.contains("service web"));
    world.update(web, |spec| spec.routes.clear());
    let removal = world.request(ControlRequest::RemoveNetwork(mesh));
    assert!(removal.unwrap_err().message.contains("--force web"));
}

#[test]
fn a_host_belongs_to_one_stack_unless_it_is_shared() {
    let mut world = World::new(1);
    world.create(in_stack(
        "shop",
        routed("web", "a.test:80,redirect-from=www.a.test"),
    ));
    for (stack, routes, cause) in [
        (
            "shop",
            "a.test/:81",
            "service web already has the route https://a.test",
        ),
        (
            "shop",
            "b.test:80,http://b.test:81",
            "already has the route",
        ),
        ("shop", "www.a.test/x:80", "name www.a.test"),
        ("shop", "b.test:80,redirect-from=a.test", "name a.test"),
        (
            "shop",
            "b.test:80,redirect-from=www.a.test",
            "name www.a.test",
        ),
        ("shop", "b.test:80,redirect-from=b.test", "to itself"),
        ("shop", "b.test:80,certificate=site", "the secret site"),
        ("blog", "a.test/login:80", "belongs to stack shop"),
    ] {
        let message = refusal(&world, &in_stack(stack, routed("new", routes)));
        assert!(message.contains(cause), "{routes}: {message}");
    }
    assert!(refusal(&world, &routed("new", "a.test/x:80")).contains("belongs to"));
    world.create(in_stack("shop", routed("api", "a.test/api:80 *.c.test:80")));
    assert!(refusal(&world, &routed("new", "login.c.test:80")).contains("belongs to"));

    set_routing(&mut world, |spec| spec.shared_hosts = vec!["*.test".into()]);
    let blog = world.create(in_stack("blog", routed("blog", "a.test/blog:80")));
    set_routing(&mut world, |spec| spec.shared_hosts.clear());
    world.scale(blog, 3);
}

#[test]
fn routes_and_published_web_ports_exclude_each_other() {
    let mut world = World::new(1);
    let mut proxy = replicated("proxy", 1);
    proxy.endpoint.ports = vec![port(443, 443)];
    let id = world.create(proxy.clone());
    let message = refusal(&world, &routed("web", "a.test:80"));
    assert!(
        message.contains("port 443, which service proxy publishes"),
        "{message}"
    );

    world.update(id, |spec| *spec = routed("proxy", "b.test:80"));
    proxy.name = "second".into();
    assert!(refusal(&world, &proxy).contains("routes of service proxy"));
    world.update(id, |spec| {
        spec.routes.clear();
        spec.endpoint.ports = vec![port(80, 80)];
    });
}

fn other_proxy(constraint: &str) -> ServiceSpec {
    let mut spec = with_task(global("proxy"), |task| {
        task.placement.constraints = vec![constraint.into()];
    });
    spec.endpoint.ports = vec![port(80, 80), port(443, 443)];
    for port in &mut spec.endpoint.ports {
        port.mode = PublishMode::Host;
    }
    spec
}

fn with_edge(mut world: World) -> World {
    world.label(1, "edge", "yes");
    set_routing(&mut world, |spec| {
        spec.nodes = vec!["node.labels.edge==yes".into()]
    });
    world
}

#[test]
fn another_proxy_has_the_web_ports_on_the_nodes_that_serve_no_routes() {
    let mut world = with_edge(World::new(3));
    let proxy = world.create(other_proxy("node.labels.edge!=yes"));
    world.create(routed("web", "a.test:80"));
    world.run();
    assert_eq!(world.on_nodes(proxy), [(2, 1), (3, 1)].into());

    world.label(2, "edge", "yes");
    world.run();
    assert_eq!(world.on_nodes(proxy), [(3, 1)].into());

    let refused = validate::check_route_nodes(&[], &world.store).unwrap_err();
    assert!(refused.message.contains("all nodes serve routes"));
    let refused = validate::check_route_nodes(&["node.hostname==n3".into()], &world.store);
    assert!(refused.unwrap_err().message.contains("node n3 would"));
}

#[test]
fn no_node_gets_both_the_routes_and_another_proxy() {
    let mut world = with_edge(World::new(2));
    let proxy = world.create(other_proxy("node.hostname==n1"));
    assert!(refusal(&world, &routed("web", "a.test:80")).contains("node n1 would have both"));

    world.update(proxy, |spec| *spec = other_proxy("node.labels.old==yes"));
    let web = world.create(routed("web", "a.test:80"));
    let mut second = other_proxy("node.hostname==n1");
    second.name = "second".into();
    assert!(refusal(&world, &second).contains("node n1 would have both"));

    // A later label blocks no update, and the task waits for the ports.
    world.label(1, "old", "yes");
    world.update(proxy, |spec| image(spec, "proxy:2"));
    world.run();
    assert!(world.running(proxy).is_empty());
    world.update(web, |spec| spec.routes.clear());
    world.run();
    assert_eq!(world.running(proxy).len(), 1);
}

#[test]
fn a_host_keeps_its_own_certificate_until_the_next_is_issued() {
    let mut world = World::new(1);
    let secret = SecretSpec {
        name: "site".into(),
        data: "\u{feff}-----END A----------BEGIN A-----"
            .as_bytes()
            .to_vec(),
        ..SecretSpec::default()
    };
    world.request(ControlRequest::CreateSecret(secret)).unwrap();
    let mut reference = SecretReference {
        id: world.store.secret_by_name("site").unwrap().id,
        name: "site".into(),
        ..SecretReference::default()
    };
    reference.target.name = "site".into();
    let spec = routed("web", "example.com:80,certificate=site");
    let web = world.create(with_task(spec, |task| {
        task.container.secrets = vec![reference]
    }));

    let chain = |world: &World| presented(&world.store, "example.com").unwrap().chain.0;
    let mended = "-----END A-----\n-----BEGIN A-----";
    assert_eq!(chain(&world), mended);
    world.update(web, |spec| spec.routes[0].certificate = None);
    assert_eq!(chain(&world), mended);
    issue(&mut world, "example.com", "ordered");
    assert_eq!(chain(&world), "ordered");
}

#[test]
fn the_number_in_a_stack_file_does_not_shrink_a_service_that_scales_itself() {
    let mut world = World::new(1);
    let mut spec = in_stack("shop", replicated("web", 8));
    spec.autoscale.bounds = Some(Bounds { min: 2, max: 10 });
    let web = world.create(spec);
    for (asked, replicas) in [(2, 8), (9, 9), (0, 0)] {
        world.scale(web, asked);
        assert_eq!(
            world.service(web).spec.mode,
            ServiceMode::Replicated { replicas }
        );
    }
}

#[test]
fn old_tasks_keep_their_port_while_an_update_changes_it() {
    let mut world = World::new(1);
    let mut spec = routed("web", "a.test:80");
    spec.canaries = Some(1);
    let web = world.create(spec);
    world.run();
    world.pass(60);
    world.update(web, |spec| {
        image(spec, "web:2");
        spec.routes[0].port = 8080;
    });
    world.run();

    let tasks = world.running(web);
    let old = tasks.iter().find(|task| task.spec_version == 1).unwrap();
    assert_eq!(
        record(&world, web).former_ports,
        [(old.id, vec![80])].into()
    );

    let version = world.service(web).meta.version;
    world
        .request(ControlRequest::RollbackService { id: web, version })
        .unwrap();
    let canary = tasks.iter().find(|task| task.id != old.id).unwrap();
    assert_eq!(
        record(&world, web).former_ports,
        [(canary.id, vec![8080])].into()
    );
}

#[test]
fn differences_lead_to_the_complete_records_and_only_serving_nodes_get_keys() {
    let mut world = World::new(2);
    let mut hub = Hub::new(world.store.clone());
    let mut known = [1, 2].map(|node| {
        hub.attach(NodeId::from_bits(node));
        BTreeMap::new()
    });
    let mut follow = |world: &mut World| {
        world.run();
        for (node, message) in hub.advance(&world.store) {
            let set = message.decoded();
            let items = &mut known[usize::from(node.bits() == 2)];
            items.retain(|key, _| !set.remove.contains(key));
            items.extend(set.put.into_iter().map(|item| (item.key(), item)));
            items.retain(|key, _| is_about_routes(key));
        }
        assert_eq!(known, [1, 2].map(|node| records(world, node)));
        known.each_ref().map(BTreeMap::len)
    };

    let web = world.create(routed("web", "a.test:80"));
    assert_eq!(follow(&mut world), [2, 2]);
    for chain in ["first", "renewed"] {
        issue(&mut world, "a.test", chain);
        assert_eq!(follow(&mut world), [3, 3]);
    }
    set_routing(&mut world, |spec| {
        spec.nodes = vec!["node.labels.edge==yes".into()]
    });
    assert_eq!(follow(&mut world), [2, 2]);
    world.label(2, "edge", "yes");
    assert_eq!(follow(&mut world), [2, 3]);
    world.availability(2, Availability::Drain);
    assert_eq!(follow(&mut world), [2, 3]);
    world.update(web, |spec| spec.routes[0].is_plain = true);
    assert_eq!(follow(&mut world), [2, 2]);
    world.remove(web);
    assert_eq!(follow(&mut world), [0, 0]);
}
