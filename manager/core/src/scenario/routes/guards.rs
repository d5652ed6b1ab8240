//! The options `allow` and `password`, the guards of ports, and the wait for a starting task.

use shoal_proto::control::{ControlResponse, Edit, StackRequest};
use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::network::route::CLOSED_PATH;
use shoal_proto::object::stack::StackService;
use shoal_proto::spec::PortScope;

use super::*;
use crate::control::{Context, plan_request, route_guards};
use crate::store::migrate::raise;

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

/// Returns the warnings, or the refusal.
fn try_send(world: &mut World, author: &str, request: &ControlRequest) -> Result<String, String> {
    let context = Context {
        now: world.now,
        ..Context::default()
    };
    let mut planned = plan_request(&world.store, request, context, &mut world.ids).unwrap();
    route_guards::note(&world.store, request, author, &mut planned).map_err(|one| one.message)?;
    world.apply(&planned.changes);
    let response = planned.reply.resolve(&world.store).unwrap();
    for _ in 0..4 {
        world.run();
        world.pass(10);
    }
    match response {
        ControlResponse::Service(_, all) | ControlResponse::Stack { warnings: all, .. } => {
            Ok(all.join("\n"))
        }
        _ => Ok(String::new()),
    }
}

fn send(world: &mut World, author: &str, request: &ControlRequest) -> String {
    try_send(world, author, request).unwrap()
}

fn put(world: &World, spec: ServiceSpec, edit: Option<Edit>) -> ControlRequest {
    let spec = Box::new(spec);
    match world.store.service_by_name(&spec.name) {
        Some(old) => ControlRequest::UpdateService {
            id: old.id,
            version: old.meta.version,
            spec,
            edit,
        },
        None => ControlRequest::CreateService(spec),
    }
}

fn by_hand(world: &mut World, spec: ServiceSpec, lifted: &[&str]) -> Result<String, String> {
    let lifted = lifted.iter().map(|&word| word.to_owned()).collect();
    let request = put(world, spec, Some(Edit { lifted }));
    try_send(world, ADMIN, &request)
}

fn write(world: &mut World, author: &str, routes: &str) -> ServiceId {
    let request = put(world, routed("web", routes), Some(Edit::default()));
    send(world, author, &request);
    world.store.service_by_name("web").unwrap().id
}

/// Sends a file as `shoal stack deploy` does, or as other tools do.
fn deploy(world: &mut World, spec: ServiceSpec, is_stack: bool) -> Result<String, String> {
    let request = match is_stack {
        true => ControlRequest::DeployStack(Box::new(StackRequest {
            name: "shop".into(),
            services: vec![StackService {
                spec,
                ..StackService::default()
            }],
            ..StackRequest::default()
        })),
        false => put(world, spec, None),
    };
    try_send(world, ADMIN, &request)
}

fn roll_back(world: &mut World) -> String {
    let web = world.store.service_by_name("web").unwrap();
    let request = ControlRequest::RollbackService {
        id: web.id,
        version: web.meta.version,
    };
    send(world, ADMIN, &request)
}

fn site(routes: &str) -> ServiceSpec {
    in_stack("shop", routed("web", routes))
}

/// Returns the paths and guards that the nodes get for the service `web`.
fn enforced(world: &World) -> String {
    let web = world.store.service_by_name("web").unwrap().id;
    let gates = record(world, web).gates.into_values();
    Vec::from_iter(gates.map(|gate| format!("{}:{}", gate.path, gate.guard))).join(" ")
}

/// Publishes the port 80 of the tasks. An empty scope stands for all addresses.
fn publishing(mut spec: ServiceSpec, ports: &[(u16, &str)]) -> ServiceSpec {
    for (number, scope) in ports {
        let mut port = port(*number, 80);
        port.scopes.extend(PortScope::parse(scope));
        spec.endpoint.ports.push(port);
    }
    spec
}

fn is_limited(world: &World) -> bool {
    let web = world.store.service_by_name("web").unwrap();
    !web.endpoint.ports[0].scopes.is_empty()
}

#[test]
fn a_file_lifts_only_the_guards_that_it_has_had() {
    for is_stack in [true, false] {
        let world = &mut World::new(1);
        deploy(world, site("a.test:80"), is_stack).unwrap();
        let guarded = site("a.test:80 a.test/admin:80,allow=10.0.0.0/8");
        by_hand(world, guarded, &[]).unwrap();

        let said = deploy(world, site("a.test:80"), is_stack).unwrap();
        assert!(said.contains("of a.test/admin stays"), "{said}");
        assert_eq!(enforced(world), ": /admin:allow=10.0.0.0/8");
        let web = world.store.service_by_name("web").unwrap();
        assert_eq!(web.spec.routes, site("a.test:80").routes);

        deploy(world, site("a.test:80,allow=192.0.2.0/24"), is_stack).unwrap();
        let said = deploy(world, site("a.test:80"), is_stack).unwrap();
        assert!(said.contains("192.0.2.0/24 of a.test is lifted"), "{said}");
        assert_eq!(enforced(world), ": /admin:allow=10.0.0.0/8");

        by_hand(world, site("a.test:80 a.test/admin:80,open"), &[]).unwrap();
        assert_eq!(enforced(world), "");
        deploy(world, site("a.test:80"), is_stack).unwrap();
        assert!(world.store.cluster().unwrap().route_guards.is_empty());
    }
}

#[test]
fn a_password_by_hand_outlasts_a_file_with_subnets_and_its_secret() {
    let world = &mut World::new(1);
    let file = site("a.test:80,allow=10.0.0.0/8");
    deploy(world, file.clone(), true).unwrap();
    let users = format!("ann:$2y$05${}", "a".repeat(53));
    let spec = site("a.test:80,allow=10.0.0.0/8,password=staff");
    let spec = with_secret(world, spec, "staff", &users);
    by_hand(world, spec, &[]).unwrap();

    deploy(world, file, true).unwrap();
    assert_eq!(enforced(world), ":allow=10.0.0.0/8,password");
    assert!(!world.store.stored_guard("a.test", "").lacks_passwords());
}

#[test]
fn a_rollback_lifts_no_guard() {
    let world = &mut World::new(1);
    deploy(world, publishing(site("a.test:81"), &[(8080, "")]), false).unwrap();
    let guarded = publishing(site("a.test:81,allow=10.0.0.0/8"), &[(8080, "lo")]);
    deploy(world, guarded, false).unwrap();

    assert_eq!(roll_back(world).matches(" stays, ").count(), 2);
    assert_eq!(enforced(world), ":allow=10.0.0.0/8");
    assert!(is_limited(world));
}

#[test]
fn a_port_keeps_its_scopes_until_a_command_names_them() {
    for is_stack in [true, false] {
        let world = &mut World::new(1);
        let file =
            |scope: &str| publishing(in_stack("shop", replicated("web", 1)), &[(8080, scope)]);
        deploy(world, file(""), is_stack).unwrap();
        by_hand(world, file("lo"), &[]).unwrap();
        deploy(world, file(""), is_stack).unwrap();
        assert!(is_limited(world));

        let refusal = by_hand(world, publishing(file(""), &[(8081, "")]), &[]).unwrap_err();
        assert!(refusal.contains("another port to 80"), "{refusal}");
        by_hand(world, file(""), &["8080"]).unwrap();
        assert!(!is_limited(world));

        deploy(world, file("lo"), is_stack).unwrap();
        let said = deploy(world, file(""), is_stack).unwrap();
        assert!(said.contains("opens the port on all"), "{said}");
        assert!(!is_limited(world));
    }
}

#[test]
fn a_longer_route_inherits_unless_an_admin_opens_it() {
    let world = &mut World::new(1);
    for (author, options, expected) in [
        (DEPLOYER, "", "/api:allow=10.0.0.0/8"),
        (DEPLOYER, "open", "/api:allow=10.0.0.0/8"),
        (ADMIN, "allow=192.0.2.0/24", "/api:allow=192.0.2.0/24"),
        (ADMIN, "open", "/api:"),
        (DEPLOYER, "open,sticky", "/api:"),
        (DEPLOYER, "", "/api:allow=10.0.0.0/8"),
    ] {
        let routes = format!("a.test:80,allow=10.0.0.0/8 a.test/api:80,{options}");
        write(world, author, &routes);
        assert_eq!(enforced(world), format!(":allow=10.0.0.0/8 {expected}"));
    }
}

#[test]
fn a_new_port_to_a_guarded_target_is_refused() {
    let world = &mut World::new(1);
    let file = |scope: &str| publishing(site("a.test:80,allow=10.0.0.0/8"), &[(8080, scope)]);
    let refusal = deploy(world, file(""), true).unwrap_err();
    assert!(refusal.contains("--publish-on 8080=127.0.0.1"), "{refusal}");
    deploy(world, file("127.0.0.1"), true).unwrap();
    assert!(deploy(world, file(""), true).is_err());

    deploy(world, publishing(site("a.test:80"), &[(8080, "")]), true).unwrap();
    let said = deploy(world, file(""), true).unwrap();
    assert!(said.contains("leads around the guard"), "{said}");
}

#[test]
fn the_upgrade_closes_no_route_and_no_port() {
    let world = &mut World::with_level(1, OLDEST_LEVEL);
    let routes = "a.test:80,allow=10.0.0.0/8 a.test/api:80";
    let file = |more: &str| publishing(site(&format!("{routes} {more}")), &[(8080, "")]);
    world.create(file(""));
    world.run();
    let before = enforced(world);

    let rise = raise(&world.store, LEVEL);
    world.apply(&rise);
    assert_eq!(enforced(world), before);
    deploy(world, file("a.test/new:80"), true).unwrap();
    assert_eq!(enforced(world), format!("{before} /new:allow=10.0.0.0/8"));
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
        (ADMIN, "", "[10.0.0.0/8]"),
        (ADMIN, "open", "[]"),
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
    assert_eq!(gates(&world), " [];/admin/health [10.0.0.0/8]");

    let admin = world.store.service_by_name("admin").unwrap().id;
    send(&mut world, DEPLOYER, &ControlRequest::RemoveService(admin));
    assert_eq!(
        gates(&world),
        " [];/admin/health [10.0.0.0/8];/admin [10.0.0.0/8]"
    );

    write(&mut world, DEPLOYER, "a.test/admin/users:80");
    assert_eq!(gates(&world), "/admin/users [10.0.0.0/8]");

    write(&mut world, ADMIN, "a.test/admin:80,open");
    assert_eq!(gates(&world), "");
    send(&mut world, ADMIN, &ControlRequest::RemoveService(web));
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
