use shoal_proto::control::ControlRequest;
use shoal_proto::network::route::{StoredGuard, parse_routes};
use shoal_proto::object::User;
use shoal_proto::spec::ClusterSpec;
use shoal_proto::spec::dashboard::SERVICE;

use super::*;
use crate::testing::{World, port, replicated};

fn configure(world: &mut World, edit: impl FnOnce(&mut ClusterSpec)) -> Result<(), Failure> {
    let cluster = world.store.cluster().unwrap();
    let mut spec = Box::new(cluster.spec.clone());
    edit(&mut spec);
    let request = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    world.request(request).map(drop)
}

fn serve(world: &mut World, host: &str) -> Result<(), Failure> {
    configure(world, |spec| {
        spec.access.dashboard_host = Some(host.to_owned())
    })
}

/// Has the user `ann`, and a dashboard behind a balancer, which needs no certificate.
fn world() -> World {
    let mut world = World::new(1);
    let mut user = Box::new(User::default());
    user.spec.name = "ann".to_owned();
    user.expires_at = world.now.after(10 * SESSION_LIFE);
    let ca = Box::default();
    world
        .request(ControlRequest::CreateUser { user, ca })
        .unwrap();
    serve(&mut world, "shoal.test").unwrap();
    configure(&mut world, |spec| {
        spec.routing.trusted_proxies = vec!["10.1.0.0/16".parse().unwrap()]
    })
    .unwrap();
    world
}

fn send(world: &mut World, change: SessionChange) -> Result<(), Failure> {
    let user = "ann".to_owned();
    let change = Box::new(change);
    world
        .request(ControlRequest::ChangeSessions { user, change })
        .map(drop)
}

fn sign_in(world: &mut World, link: &str, digest: &str) -> Result<(), Failure> {
    let change = SessionChange::SignIn {
        link: link.to_owned(),
        digest: digest.to_owned(),
        visitor: String::new(),
    };
    send(world, change)
}

fn link(world: &mut World, digest: &str) {
    send(world, SessionChange::Link(digest.to_owned())).unwrap();
}

fn sessions(world: &World) -> &[Session] {
    &world.store.cluster().unwrap().users[0].sessions
}

#[test]
fn only_the_newest_link_works_once_and_for_ten_minutes() {
    let mut world = world();
    link(&mut world, "replaced");
    link(&mut world, "used");
    assert!(sign_in(&mut world, "replaced", "one").is_err());
    sign_in(&mut world, "used", "one").unwrap();
    assert!(sign_in(&mut world, "used", "two").is_err());
    assert!(
        sign_in(&mut world, "one", "two").is_err(),
        "a session is no link"
    );
    assert_eq!(
        sessions(&world)[0].expires_at,
        world.now.after(SESSION_LIFE)
    );

    link(&mut world, "late");
    world.now = world.now.after(LINK_LIFE);
    assert!(sign_in(&mut world, "late", "two").is_err());
}

#[test]
fn sessions_are_bounded_and_end_by_request_or_with_their_host() {
    let mut world = world();
    for number in 0..=SESSIONS_OF_USER {
        link(&mut world, "link");
        sign_in(&mut world, "link", &number.to_string()).unwrap();
    }
    send(&mut world, SessionChange::End(Some("1".to_owned()))).unwrap();
    assert_eq!(sessions(&world)[0].id(), "2");
    assert!(send(&mut world, SessionChange::End(Some("1".to_owned()))).is_err());

    serve(&mut world, "other.test").unwrap();
    assert_eq!(sessions(&world), []);
}

#[test]
fn a_link_needs_a_valid_certificate() {
    let mut world = world();
    configure(&mut world, |spec| spec.routing.trusted_proxies.clear()).unwrap();
    let refusal = send(&mut world, SessionChange::Link("a".to_owned())).unwrap_err();
    assert!(
        refusal.message.contains("no valid certificate"),
        "{refusal}"
    );
}

#[test]
fn the_host_of_the_dashboard_serves_nothing_else() {
    let mut world = world();
    configure(&mut world, |spec| {
        spec.routing.shared_hosts = vec!["*.test".to_owned()]
    })
    .unwrap();
    let mut create = |route| {
        let mut spec = Box::new(replicated("web", 1));
        spec.routes = parse_routes(route).unwrap();
        world.request(ControlRequest::CreateService(spec)).map(drop)
    };
    for route in [
        "shoal.test/a:80",
        "http://shoal.test/a:80",
        "a.test:80,redirect-from=shoal.test",
    ] {
        let refusal = create(route).unwrap_err();
        assert!(
            refusal.message.contains("belongs to the dashboard"),
            "{refusal}"
        );
    }
    create("a.test/a:80").unwrap();

    assert!(serve(&mut world, "a.test").is_err());
    assert_eq!(
        Vec::from_iter(world.store.routed_hosts()),
        ["a.test", "shoal.test"]
    );
    configure(&mut world, |spec| spec.access.dashboard_host = None).unwrap();
    assert_eq!(Vec::from_iter(world.store.routed_hosts()), ["a.test"]);
    assert!(world.store.route_owner(SERVICE).is_none());
}

#[test]
fn the_guard_of_a_former_route_does_not_replace_that_of_the_dashboard() {
    let mut world = world();
    let mut cluster = cluster_of(&world.store).unwrap();
    let guard = StoredGuard {
        users: Some(Default::default()),
        ..StoredGuard::default()
    };
    let of_host = [("/".to_owned(), guard)].into();
    cluster.route_guards.insert("a.test".to_owned(), of_host);
    world.apply(&[Change::update(cluster)]);

    serve(&mut world, "a.test").unwrap();
    assert_eq!(world.store.guards_of_host("a.test").len(), 0);
}

#[test]
fn the_port_of_users_is_never_published() {
    let mut world = world();
    let open = |world: &mut World, port| configure(world, |one| one.access.users_port = Some(port));
    let publish = |world: &mut World, number| {
        let mut spec = Box::new(replicated(&format!("on{number}"), 1));
        spec.endpoint.ports = vec![port(number, 80)];
        world.request(ControlRequest::CreateService(spec)).map(drop)
    };
    publish(&mut world, 8080).unwrap();
    assert!(open(&mut world, 8080).is_err());
    open(&mut world, 8443).unwrap();
    assert!(publish(&mut world, 8443).is_err());
}
