use std::sync::Arc;

use serde_json::{Value, json};
use shoal_manager_core::store::change::Change;
use shoal_proto::id::{ConfigId, NetworkId, NodeId, SecretId};
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::backup::{Location, Target};
use shoal_proto::object::rollout::FormerSpec;
use shoal_proto::object::stack::{Stack, StackRevision, StackService};
use shoal_proto::object::{Cluster, Network, Service, UserSpec};
use shoal_proto::spec::{
    ConfigReference, Mount, NetworkAttachmentSpec, PortConfig, PublishMode, Retention,
    SecretReference, ServiceMode, TaskSpec,
};

use super::*;
use crate::rights::testing::{
    BLOG, SHARED, SHOP, add_volume, apply, callers, member_of, spec_in, store, with,
};

const OWN: ServiceId = ServiceId::from_bits(SHOP);
const ALLOWED: &str = "is allowed";

/// Asserts the deployer's verdict. A viewer never changes anything, and an admin always may.
#[track_caller]
fn expect(store: &Store, request: ControlRequest, expected: &str) {
    let [viewer, deployer, admin] =
        callers().map(|caller| check_change(&caller, store, &mut request.clone()));
    assert!(viewer.is_err() && admin.is_ok());
    let verdict = deployer
        .as_ref()
        .map_or_else(|failure| failure.message.as_str(), |()| ALLOWED);
    assert!(
        verdict.contains(expected),
        "{verdict:?} lacks {expected:?}: {request:?}"
    );
}

fn update(spec: &ServiceSpec) -> ControlRequest {
    ControlRequest::UpdateService {
        id: OWN,
        version: 0,
        spec: Box::new(spec.clone()),
        edit: None,
    }
}

fn deploy(fill: impl FnOnce(&mut StackRequest)) -> ControlRequest {
    ControlRequest::DeployStack(Box::new(StackRequest {
        name: "shop".into(),
        ..with(fill)
    }))
}

fn in_file(spec: &ServiceSpec) -> StackService {
    with(|service: &mut StackService| service.spec = spec.clone())
}

/// Asserts the same verdict on every way by which a spec becomes current.
#[track_caller]
fn expect_spec(store: Store, spec: &ServiceSpec, expected: &str) {
    expect(
        &store,
        ControlRequest::CreateService(Box::new(spec.clone())),
        expected,
    );
    expect_change(store, spec, expected);
}

/// Asserts the same verdict on every way by which a spec replaces the present one.
#[track_caller]
fn expect_change(mut store: Store, spec: &ServiceSpec, expected: &str) {
    let mut service = Service::clone(store.service(OWN).unwrap());
    service.previous_spec = Some(Arc::new(spec.clone()));
    service
        .history
        .push(Arc::new(with(|former: &mut FormerSpec| {
            former.spec = spec.clone()
        })));
    let mut good = with(|revision: &mut StackRevision| revision.has_worked = true);
    Arc::make_mut(&mut good.spec)
        .orphans
        .insert(spec.name.clone(), in_file(spec));
    let stack = Stack {
        name: "shop".into(),
        history: vec![good],
        ..Stack::default()
    };
    apply(&mut store, &[Change::put(service), Change::put(stack)]);

    for request in [
        update(spec),
        deploy(|file| file.services.push(in_file(spec))),
        ControlRequest::RollbackService {
            id: OWN,
            version: 0,
        },
        ControlRequest::SteerService {
            id: OWN,
            steering: Steering::RollBackTo(0),
        },
        ControlRequest::RollbackStack {
            name: "shop".into(),
            to: None,
            with_secrets: false,
        },
    ] {
        expect(&store, request, expected);
    }
}

fn running(fill: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    ServiceSpec {
        task: Arc::new(with(fill)),
        ..spec_in("shop")
    }
}

fn with_container(container: Value) -> ServiceSpec {
    running(|task| task.container = serde_json::from_value(container).unwrap())
}

fn with_volume(source: &str) -> ServiceSpec {
    with_container(json!({"mounts": [{"kind": "volume", "source": source}]}))
}

fn store_with(spec: &ServiceSpec) -> Store {
    let mut store = store();
    let service = Service {
        id: OWN,
        spec: spec.clone(),
        ..Service::default()
    };
    apply(&mut store, &[Change::put(service)]);
    store
}

#[test]
fn a_sent_image_serves_only_its_own_stack() {
    let digest = format!("sha256:{}", "0".repeat(64));
    for (image, expected) in [
        ("stack.invalid/shop/web:1", ALLOWED),
        ("registry.test/blog/web:1", ALLOWED),
        ("stack.invalid/blog/web:1", "of another stack"),
        ("stack.invalid/shop_eu/web", "of another stack"),
        (
            &format!("stack.invalid/blog/shop/web@{digest}"),
            "of another stack",
        ),
    ] {
        expect_spec(store(), &with_container(json!({"image": image})), expected);
    }
}

#[test]
fn no_option_of_a_container_reaches_the_host() {
    for (container, expected) in [
        (
            json!({"env": ["A=b"], "mounts": [{"kind": "tmpfs"}]}),
            ALLOWED,
        ),
        (
            json!({"mounts": [{"kind": "bind", "source": "shop_x"}]}),
            "bind mount",
        ),
        (
            json!({"mounts": [{"kind": "volume", "volume_options": {"o": "bind"}}]}),
            "with options",
        ),
        (
            json!({"mounts": [{"kind": "volume", "volume_driver": "lvm"}]}),
            "volume driver",
        ),
        (json!({"capability_add": ["chown"]}), ALLOWED),
        (json!({"capability_add": ["sys_admin"]}), "CAP_SYS_ADMIN"),
        (json!({"capability_add": ["all"]}), "ALL"),
        (
            json!({"privileges": {"seccomp": {"custom": "{}"}}}),
            "seccomp",
        ),
        (
            json!({"privileges": {"apparmor_disabled": true}}),
            "AppArmor",
        ),
        (json!({"privileges": {"selinux_disabled": true}}), "SELinux"),
        (json!({"oom_score_adj": -1}), "OOM"),
        (json!({"ulimits": [{"name": "rtprio"}]}), "ulimit"),
        (json!({"host": {"privileged": true}}), "privileged"),
        (json!({"host": {"devices": [{"cdi": "a/b=c"}]}}), "device"),
        (json!({"host": {"gpus": "all"}}), "shoal.gpus"),
        (
            json!({"host": {"security": [{"seccomp": "unconfined"}]}}),
            "security",
        ),
        (
            json!({"host": {"security": [{"no_new_privileges": true}]}}),
            ALLOWED,
        ),
        (json!({"labels": member_of("blog")}), "label"),
        (
            json!({"labels": {"com.docker.compose.project": "x"}}),
            "label",
        ),
    ] {
        expect_spec(store(), &with_container(container), expected);
    }
}

#[test]
fn logs_go_to_no_server_of_the_deployers_choice() {
    for (driver, expected) in [
        (
            json!({"name": "local", "options": {"max-size": "1m"}}),
            ALLOWED,
        ),
        (json!({"name": "fluentd"}), "log driver"),
        (
            json!({"options": {"syslog-address": "unix:///x"}}),
            "log driver",
        ),
    ] {
        let spec = running(|task| task.log_driver = serde_json::from_value(driver).unwrap());
        expect_spec(store(), &spec, expected);
    }
}

#[test]
fn a_volume_belongs_to_one_stack() {
    for (source, expected) in [
        ("", ALLOWED),
        ("shop_db_data", ALLOWED),
        ("shop_db-{{.Task.Slot}}", ALLOWED),
        ("{{.Service.Name}}-{{.Task.Slot}}", ALLOWED),
        ("blog_data", "must begin with shop_"),
        ("shopping_data", "must begin with shop_"),
        ("{{.Service.Labels.x}}", "must begin with shop_"),
        ("shop_eu_data", "stack shop_eu"),
        ("shop_{{.Service.Labels.x}}", "stack shop_eu"),
        ("shop_e {{- .Service.Labels.x}}", "stack shop_eu"),
    ] {
        expect_spec(store(), &with_volume(source), expected);
    }

    let store = store_with(&with_volume("shop_eu_data"));
    let longer = Scope {
        stack: "shop_eu",
        user: &UserSpec::default(),
        store: &store,
    };
    assert!(longer.check_volume("shop_eu_data", "shop_eu_one").is_err());
    assert!(longer.check_volume("shop_eu_logs", "shop_eu_one").is_ok());
}

fn on_network(bits: u128) -> ServiceSpec {
    let attachment =
        with(|one: &mut NetworkAttachmentSpec| one.target = NetworkId::from_bits(bits));
    running(|task| task.networks.push(attachment))
}

fn with_secret(bits: u128, name: &str) -> ServiceSpec {
    let secret = SecretReference {
        id: SecretId::from_bits(bits),
        name: name.into(),
        ..SecretReference::default()
    };
    running(|task| task.container.secrets.push(secret))
}

#[test]
fn objects_of_other_stacks_are_used_only_if_they_are_shared() {
    for (bits, name, expected) in [
        (SHOP, "shop_one", ALLOWED),
        (SHARED, "shop_eu_one", ALLOWED),
        (BLOG, "blog_one", "outside stack shop"),
    ] {
        let config = ConfigReference {
            id: ConfigId::from_bits(bits),
            name: name.into(),
            ..ConfigReference::default()
        };
        expect_spec(
            store(),
            &running(|task| task.container.configs.push(config)),
            expected,
        );
        expect_spec(store(), &with_secret(bits, name), expected);
        expect_spec(store(), &on_network(bits), expected);
    }
    expect(&store(), update(&with_secret(BLOG, "shop_one")), "outside");
    expect(
        &store(),
        ControlRequest::RemoveSecret(SecretId::from_bits(SHARED)),
        "not among",
    );
}

#[test]
fn only_plain_overlay_networks_are_created_and_joined() {
    for (settings, expected) in [
        (json!({"driver_options": {"encrypted": ""}}), ALLOWED),
        (json!({"driver_options": {"parent": "eth0"}}), "option"),
        (json!({"driver": "macvlan"}), "driver"),
        (json!({"ingress": true}), "ingress"),
        (json!({"ipam": [{"subnet": "10.0.0.0/8"}]}), "subnet"),
    ] {
        let spec = NetworkSpec {
            name: "shop_new".into(),
            labels: member_of("shop"),
            ..serde_json::from_value(settings).unwrap()
        };
        expect(
            &store(),
            ControlRequest::CreateNetwork(Box::new(spec.clone())),
            expected,
        );
        expect(
            &store(),
            deploy(|file| file.networks = [(NetworkId::default(), spec)].into()),
            expected,
        );
    }

    for driver in ["host", "bridge", "macvlan"] {
        let mut store = store();
        let mut network = Network::clone(store.network(NetworkId::from_bits(SHOP)).unwrap());
        network.spec.driver = driver.into();
        apply(&mut store, &[Change::put(network)]);
        expect_spec(store, &on_network(SHOP), "role admin");
    }
}

#[test]
fn ports_of_the_hosts_are_kept_but_not_taken() {
    use PublishMode::{Host, Ingress};

    for (published, mode, expected) in [
        (0, Ingress, ALLOWED),
        (8080, Ingress, ALLOWED),
        (22, Ingress, "port 22"),
        (2377, Ingress, "port 2377"),
        (5000, Ingress, "port 5000"),
        (8080, Host, "mode host"),
    ] {
        let mut spec = spec_in("shop");
        spec.endpoint.ports.push(PortConfig {
            published,
            mode,
            ..PortConfig::default()
        });
        expect_spec(store(), &spec, expected);

        let granted = store_with(&spec);
        Arc::make_mut(&mut spec.task).container.image = "next".into();
        expect(&granted, update(&spec), ALLOWED);
    }
}

#[test]
fn names_outside_the_stack_stay_free() {
    for (name, expected) in [
        ("shop_key", ALLOWED),
        (shoal_proto::spec::REGISTRY_USERS, "must begin"),
        ("shop_EU_key", "stack shop_eu"),
        ("blog_one", "exists outside"),
    ] {
        let secret = SecretSpec {
            name: name.into(),
            labels: member_of("shop"),
            ..SecretSpec::default()
        };
        expect(
            &store(),
            ControlRequest::CreateSecret(secret.clone()),
            expected,
        );
        expect(&store(), deploy(|file| file.secrets.push(secret)), expected);
        let config = with(|config: &mut ConfigSpec| config.name = name.into());
        expect(&store(), deploy(|file| file.configs.push(config)), expected);
        expect_spec(
            store(),
            &ServiceSpec {
                name: name.into(),
                ..spec_in("shop")
            },
            expected,
        );
    }
}

#[test]
fn labels_neither_move_nor_share_an_object() {
    let relabel = |bits, labels| ControlRequest::UpdateSecret {
        id: SecretId::from_bits(bits),
        version: 0,
        labels,
    };
    let mut shared = member_of("shop");
    shared.insert(SHARED_LABEL.into(), "*".into());
    let moved = ServiceSpec {
        labels: member_of("blog"),
        ..spec_in("shop")
    };

    expect(&store(), relabel(SHOP, member_of("shop")), ALLOWED);
    expect(&store(), relabel(BLOG, member_of("shop")), "not among");
    expect(&store(), relabel(SHOP, Labels::new()), "moving");
    expect(&store(), relabel(SHOP, shared), SHARED_LABEL);
    expect(&store(), update(&moved), "moving");
    expect(
        &store(),
        ControlRequest::RemoveUser("admin".into()),
        "role admin",
    );
}

#[test]
fn a_service_with_access_to_the_host_can_only_be_removed() {
    let mut spec = running(|task| task.container.mounts.push(Mount::default()));
    let store = store_with(&spec);
    spec.mode = ServiceMode::Replicated { replicas: 3 };

    for request in [
        update(&spec),
        update(&spec_in("shop")),
        ControlRequest::RunJob {
            id: OWN,
            replace: false,
        },
        ControlRequest::SteerService {
            id: OWN,
            steering: Steering::Promote,
        },
    ] {
        expect(&store, request, "only remove");
    }
    expect(&store, ControlRequest::RemoveService(OWN), ALLOWED);
}

#[test]
fn a_revision_that_cannot_be_checked_does_not_reach_the_leader() {
    for request in [
        ControlRequest::SteerService {
            id: OWN,
            steering: Steering::RollBackTo(7),
        },
        ControlRequest::RollbackStack {
            name: "shop".into(),
            to: None,
            with_secrets: false,
        },
    ] {
        expect(&store(), request, "does not exist");
    }
}

#[test]
fn the_volume_of_an_outside_service_is_kept_but_not_taken() {
    let wanted = with_volume("shop_db");
    let outsider = Service {
        id: ServiceId::from_bits(BLOG),
        spec: ServiceSpec {
            task: Arc::clone(&wanted.task),
            ..spec_in("blog")
        },
        ..Service::default()
    };
    for (mut store, expected) in [(store(), "blog_one"), (store_with(&wanted), ALLOWED)] {
        apply(&mut store, &[Change::put(outsider.clone())]);
        expect_spec(store, &wanted, expected);
    }
}

#[test]
fn a_stored_login_follows_a_deployer_to_no_other_repository() {
    let [_, deployer, admin] = callers();
    let [known, same, other] = ["a.example/x", "a.example/x:2", "a.example/y"]
        .map(|image| with_container(json!({"image": image})));
    assert!(inherits_login(&deployer, &same, &known));
    assert!(!inherits_login(&deployer, &other, &known));
    assert!(inherits_login(&admin, &other, &known));
}

#[test]
fn a_deployer_decides_only_about_volumes_that_no_other_stack_uses() {
    for (name, stacks, expected) in [
        ("shop_data", &["shop"][..], ALLOWED),
        ("blog_data", &["blog"], "none of the user's stacks"),
        ("shop_eu_data", &["shop_eu"], "stack shop_eu"),
        ("shop_data", &["shop", "blog"], "blog_one"),
    ] {
        let mut store = store_with(&with_volume("shop_data"));
        let id = Vec::from_iter(
            stacks
                .iter()
                .map(|stack| add_volume(&mut store, name, stack)),
        )[0];
        let node = NodeId::default();
        let name = name.to_owned();
        for request in [
            ControlRequest::MoveVolume { id, to: node },
            ControlRequest::CancelVolumeMove(id),
            ControlRequest::UseVolume { name, node },
            ControlRequest::ForgetVolume(id),
        ] {
            expect(&store, request, expected);
        }
    }
}

#[test]
fn no_name_leads_to_data_that_others_have_left() {
    for (stack, expected) in [
        ("shop", ALLOWED),
        ("shop_us", "stack shop_us"),
        ("blog", "blog_one"),
    ] {
        for source in ["shop_us_1", "shop_us_{{.Task.Slot}}"] {
            let mut store = store();
            add_volume(&mut store, "shop_us_1", stack);
            expect_spec(store, &with_volume(source), expected);
        }
    }
}

const NOT_GRANTED: &str = "is not granted";

fn routed(stack: &str, routes: &str) -> ServiceSpec {
    ServiceSpec {
        routes: parse_routes(routes).unwrap(),
        ..spec_in(stack)
    }
}

#[test]
fn a_deployer_routes_only_granted_hosts() {
    for (routes, expected) in [
        ("shop.test:80 http://shop.test/api:81", ALLOWED),
        ("a.eu.shop.test:80 a.b.eu.shop.test:80", ALLOWED),
        ("*.eu.shop.test:80 *.a.eu.shop.test:80", ALLOWED),
        ("shop.test:80,redirect-from=www.eu.shop.test", ALLOWED),
        ("blog.test:80", "--route-host-add 'blog.test' deployer"),
        ("shop.test:80 http://blog.test/login:80", NOT_GRANTED),
        ("shop.test:80,redirect-from=blog.test", NOT_GRANTED),
        ("www.shop.test:80", NOT_GRANTED),
        ("myshop.test:80", NOT_GRANTED),
        ("eu.shop.test:80", NOT_GRANTED),
        ("neu.shop.test:80", NOT_GRANTED),
        ("*.shop.test:80", NOT_GRANTED),
    ] {
        expect_spec(store(), &routed("shop", routes), expected);
    }
}

#[test]
fn a_deployer_brings_no_certificate_for_a_host_of_others() {
    let spec = routed("shop", "shop.test/shop:80,certificate=own");
    let mut store = store();
    expect(&store, update(&spec), ALLOWED);

    let mut other = Service::clone(store.services().find(|one| one.id != OWN).unwrap());
    other.spec.routes = parse_routes("shop.test:80").unwrap();
    apply(&mut store, &[Change::update(other)]);
    expect(&store, update(&spec), "other stacks use");
}

#[test]
fn a_service_keeps_the_route_of_an_admin_but_cannot_widen_it() {
    let present = routed("shop", "all.test/shop:80,redirect-from=old.test");
    for (routes, expected) in [
        ("all.test/shop:80,redirect-from=old.test", ALLOWED),
        ("all.test/shop:81,h2c,strip-prefix shop.test:80", ALLOWED),
        ("all.test:80", NOT_GRANTED),
        ("all.test/shop:80 all.test/login:80", NOT_GRANTED),
        ("http://all.test/shop:80", NOT_GRANTED),
        ("all.test/shop:80,certificate=own", NOT_GRANTED),
        ("all.test/shop:80,redirect-from=blog.test", NOT_GRANTED),
        ("old.test:80", NOT_GRANTED),
    ] {
        let store = store_with(&present);
        let spec = routed("shop", routes);
        expect(&store, update(&spec), expected);
        expect(
            &store,
            deploy(|file| file.services.push(in_file(&spec))),
            expected,
        );
    }
}

#[test]
fn a_deployer_retries_the_certificates_of_its_own_routes() {
    let mut store = store_with(&routed("shop", "all.test:80,redirect-from=old.test"));
    let blog = Service {
        id: ServiceId::from_bits(BLOG),
        spec: routed("blog", "blog.test:80"),
        ..Service::default()
    };
    apply(&mut store, &[Change::put(blog)]);

    for (host, expected) in [
        ("all.test", ALLOWED),
        ("old.test", ALLOWED),
        ("blog.test", "none of the user's stacks"),
        ("shop.test", "none of the user's stacks"),
    ] {
        let retry = CertificateRequest::Retry(host.to_owned());
        expect(&store, ControlRequest::Certificates(retry), expected);
    }
}

#[test]
fn a_deployer_changes_neither_grants_nor_stored_certificates() {
    let store = store_with(&routed("shop", "shop.test:80"));
    for request in [
        ControlRequest::GrantHosts {
            user: "deployer".into(),
            hosts: BTreeSet::new(),
        },
        ControlRequest::Certificates(CertificateRequest::Remove("shop.test".into())),
        ControlRequest::Certificates(CertificateRequest::Store(Box::default())),
        ControlRequest::Certificates(CertificateRequest::StoreKeys(Box::default())),
    ] {
        expect(&store, request, "role admin");
    }
}

const SHORTER: &str = "would remove backups";

/// Reads `TARGET RETENTION`.
fn saved(settings: &str) -> ServiceSpec {
    let (target, keep) = settings.split_once(' ').unwrap_or((settings, ""));
    let mut spec = spec_in("shop");
    spec.backup.target = Some(target.to_owned()).filter(|name| !name.is_empty());
    spec.backup.keep = Retention::parse(keep);
    spec
}

/// Returns a store with the targets `half` for half a year, and `brief` for two days.
fn store_with_targets(present: &str, floor: &str) -> Store {
    let mut store = store_with(&saved(present));
    let mut cluster = Cluster::clone(store.cluster().unwrap());
    cluster.level = shoal_proto::level::LEVEL;
    let floor = Retention::parse(floor).map(|keep| ("shop_one".to_owned(), keep));
    cluster.retention_floors.extend(floor);
    for (name, keep) in [("half", "7d,4w,6m"), ("brief", "2d")] {
        let target = Target {
            node_key: Some("key".into()),
            schedule: "@daily".into(),
            keep: Retention::parse(keep).unwrap(),
            has_state: false,
            ..Target::at(Location::Folder {
                path: name.into(),
                node: None,
            })
        };
        cluster.backup_targets.insert(name.into(), target);
    }
    apply(&mut store, &[Change::put(cluster)]);
    store
}

#[test]
fn a_deployer_shortens_no_retention_below_that_of_the_target_or_an_admin() {
    for (present, floor, wanted, expected) in [
        ("half", "", "half 1d", "set at least 7d,4w,6m"),
        ("half", "", "half 14d,12m", SHORTER),
        ("half", "", "half 14d,4w,12m", ALLOWED),
        ("half", "", "half 365d", ALLOWED),
        ("half 365d", "", "half", ALLOWED),
        ("half 7d,4w,24m", "7d,4w,24m", "half", SHORTER),
        ("half 7d,4w,36m", "7d,4w,24m", "half 7d,4w,23m", SHORTER),
        ("half 7d,4w,36m", "7d,4w,24m", "half 7d,4w,25m", ALLOWED),
        // An admin has gone below the target.
        ("half 3d", "3d", "half 3d", ALLOWED),
        ("half 3d", "3d", "half 4d", ALLOWED),
        ("half 3d", "3d", "half 2d", SHORTER),
        ("half 365d", "3d", "half 4d", SHORTER),
        ("half 365d", "3d", "half 3d", ALLOWED),
        // Other targets
        ("half", "", "brief", SHORTER),
        ("half", "", "brief 7d,4w,6m", ALLOWED),
        ("brief 2d", "", "half 2d", SHORTER),
        ("gone", "", "gone", ALLOWED),
        ("gone", "", "gone 1d", "does not exist"),
        // Backups that end, and begin again
        ("half 7d,4w,24m", "7d,4w,24m", "", ALLOWED),
        (" 1d", "", "half 1d", SHORTER),
        ("", "7d,4w,24m", "half", SHORTER),
    ] {
        expect_change(store_with_targets(present, floor), &saved(wanted), expected);
    }
}

#[test]
fn a_service_that_is_created_again_has_the_floor_of_its_name() {
    let mut store = store_with_targets("half 7d,4w,24m", "7d,4w,24m");
    let mut removed = Service::clone(store.service(OWN).unwrap());
    removed.pending_delete = true;
    apply(&mut store, &[Change::put(removed)]);

    for (name, expected) in [
        ("shop_one", SHORTER),
        ("shop_ONE", SHORTER),
        ("shop_two", ALLOWED),
    ] {
        let spec = ServiceSpec {
            name: name.into(),
            ..saved("half")
        };
        expect(
            &store,
            deploy(|file| file.services.push(in_file(&spec))),
            expected,
        );
        expect(
            &store,
            ControlRequest::CreateService(Box::new(spec)),
            expected,
        );
    }
}

#[test]
fn a_deployer_restores_only_the_output_of_a_service_that_it_may_enter() {
    let [_, deployer, admin] = callers();
    let with_bind = store_with(&running(|task| {
        task.container.mounts.push(Mount::default())
    }));
    for (store, service, is_confined, is_allowed) in [
        (&with_bind, "shop_one", Some(true), true),
        (&store(), "shop_gone", Some(true), true),
        (&store(), "shop_one", Some(false), false),
        (&store(), "shop_one", None, true),
        (&with_bind, "shop_one", None, false),
        (&store(), "shop_gone", None, false),
        (&store(), "blog_one", None, false),
    ] {
        let backup = Snapshot {
            service: service.into(),
            stack: "shop".into(),
            is_confined,
            ..Snapshot::default()
        };
        let verdict = check_output(&deployer, store, &backup);
        assert_eq!(verdict.is_ok(), is_allowed, "{backup:?}: {verdict:?}");
        assert!(check_output(&admin, store, &backup).is_ok());
    }
}
