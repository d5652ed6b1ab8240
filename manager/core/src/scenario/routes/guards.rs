//! The options `allow` and `password`, and the wait for a starting task.

use shoal_proto::network::route::CLOSED_PATH;

use super::*;
use crate::control::{Context, plan_request, route_guards};

const ADMIN: &str = "unix:0";
const DEPLOYER: &str = "ci";

fn with_secret(world: &mut World, spec: ServiceSpec, name: &str, data: &str) -> ServiceSpec {
    let secret = SecretSpec {
        name: name.into(),
        data: data.as_bytes().to_vec(),
        ..SecretSpec::default()
    };
    world.request(ControlRequest::CreateSecret(secret)).unwrap();
    let mut reference = SecretReference {
        id: world.store.secret_by_name(name).unwrap().id,
        name: name.into(),
        ..SecretReference::default()
    };
    reference.target.name = name.into();
    with_task(spec, |task| task.container.secrets = vec![reference])
}

fn send(world: &mut World, author: &str, request: &ControlRequest) {
    let context = Context {
        now: world.now,
        ..Context::default()
    };
    let mut planned = plan_request(&world.store, request, context, &mut world.ids).unwrap();
    route_guards::note(&world.store, request, author, &mut planned.changes);
    world.apply(&planned.changes);
    world.run();
}

fn write(world: &mut World, author: &str, routes: &str) -> ServiceId {
    let spec = Box::new(routed("web", routes));
    let request = match world.store.service_by_name("web") {
        Some(old) => ControlRequest::UpdateService {
            id: old.id,
            version: old.meta.version,
            spec,
        },
        None => ControlRequest::CreateService(spec),
    };
    send(world, author, &request);
    world.store.service_by_name("web").unwrap().id
}

#[test]
fn a_password_needs_a_usable_secret() {
    let mut world = World::new(1);
    let spec = routed("web", "a.test:80,password=staff");
    assert!(refusal(&world, &spec).contains("which the service does not have"));
    let spec = with_secret(&mut world, spec, "staff", "ann:plain");
    assert!(refusal(&world, &spec).contains("use htpasswd -B"));
}

#[test]
fn a_guard_hides_all_paths_of_its_host_and_only_serving_nodes_get_passwords() {
    let mut world = World::new(2);
    set_routing(&mut world, |spec| {
        spec.nodes = vec!["node.labels.edge==yes".into()]
    });
    world.label(1, "edge", "yes");
    let web = world.create(routed("web", "a.test:80 b.test:80"));
    world.run();
    let mut hub = Hub::new(world.store.clone());
    for node in [1, 2] {
        hub.attach(NodeId::from_bits(node));
    }
    hub.advance(&world.store);

    let spec = routed("admin", "a.test/admin:80,password=staff");
    let file = format!("ann:$2y$05${}", "a".repeat(53));
    let spec = with_secret(&mut world, spec, "staff", &file);
    let admin = world.create(spec);
    let mut told = 0;
    for (node, message) in hub.advance(&world.store) {
        for item in message.decoded().put {
            let AssignmentItem::Route(record) = item else {
                continue;
            };
            told += 1;
            assert_eq!(record.routes[0].path, CLOSED_PATH);
            let lacks_passwords = record.service == admin && node.bits() == 2;
            assert_eq!(record.gates[&0].guard.lacks_passwords(), lacks_passwords);
        }
    }

    assert_eq!(told, 4);
    assert_eq!(record(&world, admin).gates[&0].path, "/admin");
    let open = record(&world, web);
    assert!(open.gates[&0].guard.is_open() && open.gates.len() == 1);
    assert_eq!(open.routes[1].path, "");
}

#[test]
fn the_guard_of_an_admin_holds_until_an_admin_lifts_it() {
    let mut world = World::new(1);
    for (author, options, enforced) in [
        (DEPLOYER, "allow=10.0.0.0/8", "[10.0.0.0/8]"),
        (DEPLOYER, "", "[]"),
        (ADMIN, "allow=10.0.0.0/8", "[10.0.0.0/8]"),
        (DEPLOYER, "allow=10.1.0.0/16", "[10.1.0.0/16]"),
        // The rights refuse this request, but an automatic rollback can have the same result.
        (DEPLOYER, "", "[10.0.0.0/8]"),
        ("node:manager", "sticky", "[10.0.0.0/8]"),
        (ADMIN, "", "[]"),
        (ADMIN, "allow=10.0.0.0/8", "[10.0.0.0/8]"),
    ] {
        let web = write(&mut world, author, &format!("a.test:80,{options}"));
        let gate = record(&world, web).gates.remove(&0).unwrap_or_default();
        assert_eq!(
            format!("{:?}", gate.guard.allowed),
            enforced,
            "{author} {options}"
        );
    }

    for (author, is_kept) in [(DEPLOYER, true), (ADMIN, false)] {
        let mut world = World::new(1);
        let web = write(&mut world, ADMIN, "a.test:80,allow=10.0.0.0/8");
        send(&mut world, author, &ControlRequest::RemoveService(web));
        let guards = &world.store.cluster().unwrap().route_guards;
        assert_eq!(guards.contains_key("a.test"), is_kept);
    }
}

#[test]
fn the_guard_of_an_admin_covers_its_path_whichever_routes_remain() {
    let mut world = World::new(1);
    let web = write(&mut world, DEPLOYER, "a.test:80 a.test/admin/health:80");
    let gates = |world: &World| {
        let gates = record(world, web).gates.into_values();
        Vec::from_iter(gates.map(|gate| format!("{} {:?}", gate.path, gate.guard.allowed)))
            .join(";")
    };
    let spec = routed("admin", "a.test/admin:80,allow=10.0.0.0/8");
    send(
        &mut world,
        ADMIN,
        &ControlRequest::CreateService(Box::new(spec)),
    );
    assert_eq!(gates(&world), " [];/admin/health []");

    let admin = world.store.service_by_name("admin").unwrap().id;
    send(&mut world, DEPLOYER, &ControlRequest::RemoveService(admin));
    assert_eq!(gates(&world), " [];/admin/health [];/admin [10.0.0.0/8]");

    write(&mut world, DEPLOYER, "a.test/admin/users:80");
    assert_eq!(gates(&world), "/admin/users [10.0.0.0/8]");

    write(&mut world, ADMIN, "a.test/admin:80");
    assert!(world.store.cluster().unwrap().route_guards.is_empty());
}

#[test]
fn proxies_learn_that_a_task_is_starting_only_while_none_serves() {
    let mut world = World::new(1);
    let web = world.create(routed("web", "a.test:80"));
    world.settle();
    assert!(record(&world, web).is_starting);

    world.run();
    assert!(!record(&world, web).is_starting);
}
