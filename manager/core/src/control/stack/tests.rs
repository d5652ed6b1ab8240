use std::sync::Arc;

use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::ErrorKind;
use shoal_proto::id::{NetworkId, TaskId};
use shoal_proto::object::stack::StackService;
use shoal_proto::spec::{
    ConfigSpec, DnsConfig, FileTarget, HostOptions, SecretReference, SecretSpec, ServiceMode,
    ServiceSpec, TaskSpec,
};

use super::*;
use crate::testing::{World, attachable, on, overlay, port, replicated, with_task};

const PROVISIONAL: NetworkId = NetworkId::from_bits(u128::MAX);

fn member(spec: ServiceSpec) -> StackService {
    StackService {
        spec,
        ..StackService::default()
    }
}

/// Returns a stack whose service has two replicas, a network and a secret.
fn shop(password: &str) -> StackRequest {
    let web = with_task(replicated("shop_web", 2), |task| {
        task.networks = vec![on(PROVISIONAL)];
        task.container.env = vec!["A=1".into(), "B=2".into()];
        task.container.secrets = vec![SecretReference {
            name: "shop_key".into(),
            target: FileTarget {
                name: "key".into(),
                ..FileTarget::default()
            },
            ..SecretReference::default()
        }];
    });
    StackRequest {
        name: "shop".into(),
        services: vec![member(web)],
        networks: [(PROVISIONAL, overlay("shop_default"))].into(),
        secrets: vec![SecretSpec {
            name: "shop_key".into(),
            data: password.into(),
            ..SecretSpec::default()
        }],
        ..StackRequest::default()
    }
}

fn web(request: &mut StackRequest) -> &mut TaskSpec {
    Arc::make_mut(&mut request.services[0].spec.task)
}

fn send(world: &mut World, request: &StackRequest) -> Result<ControlResponse, Failure> {
    let response = world.request(ControlRequest::DeployStack(Box::new(request.clone())))?;
    for _ in 0..4 {
        world.run();
        world.pass(10);
    }
    Ok(response)
}

fn deployed(request: &StackRequest) -> World {
    let mut world = World::new(2);
    send(&mut world, request).unwrap();
    world
}

fn look(world: &mut World, request: &StackRequest) -> Preview {
    preview(&world.store, request, &mut world.ids, world.now, &|| false).unwrap()
}

/// Returns the actions for the network, the secret and the service.
fn actions(world: &mut World, request: &StackRequest) -> Vec<Action> {
    let found = look(world, request);
    let resources = found.resources.iter().map(|effect| effect.action);
    resources
        .chain(found.services.iter().map(|(_, action)| *action))
        .collect()
}

fn task_ids(world: &World) -> BTreeSet<TaskId> {
    world.store.tasks().map(|task| task.id).collect()
}

fn secret_of_web(world: &World) -> &str {
    let service = world.store.service_by_name("shop_web").unwrap();
    &service.spec.task.container.secrets[0].name
}

#[test]
fn changed_data_gets_a_new_version_and_earlier_data_its_old_one() {
    let mut world = World::new(2);
    assert_eq!(actions(&mut world, &shop("one")), [Action::Create; 3]);
    send(&mut world, &shop("one")).unwrap();
    assert_eq!(secret_of_web(&world), "shop_key");

    for (password, name) in [
        ("two", "shop_key.v2"),
        ("one", "shop_key"),
        ("three", "shop_key.v3"),
    ] {
        let request = shop(password);
        assert_eq!(
            actions(&mut world, &request),
            [Action::Unchanged, Action::Change, Action::Restart]
        );
        send(&mut world, &request).unwrap();
        assert_eq!(secret_of_web(&world), name);
        assert_eq!(actions(&mut world, &request), [Action::Unchanged; 3]);
    }
}

#[test]
fn versions_of_the_longest_names_fit_and_stay_apart() {
    let with_configs = |data: &str| {
        let config = |end| ConfigSpec {
            name: format!("{}{end}", "c".repeat(63)),
            data: data.into(),
            ..ConfigSpec::default()
        };
        StackRequest {
            configs: vec![config('a'), config('b')],
            ..shop("one")
        }
    };
    let mut world = deployed(&with_configs("old"));
    send(&mut world, &with_configs("new")).unwrap();

    let ends = BTreeSet::from_iter(world.store.configs().map(|one| &one.spec.name[60..]));
    assert_eq!(ends, BTreeSet::from(["ccca", "cccb", "c.v2", "c.v3"]));
}

#[test]
fn new_labels_of_networks_and_secrets_restart_nothing() {
    let mut request = shop("one");
    let mut world = deployed(&request);
    request.secrets[0].labels = [("team".into(), "red".into())].into();
    request.networks.get_mut(&PROVISIONAL).unwrap().labels = request.secrets[0].labels.clone();

    assert_eq!(
        actions(&mut world, &request),
        [Action::Change, Action::Change, Action::Unchanged]
    );
    send(&mut world, &request).unwrap();
    assert_eq!(actions(&mut world, &request), [Action::Unchanged; 3]);
}

#[test]
fn a_takeover_keeps_tasks_whose_spec_differs_only_in_form() {
    let mut of_docker = shop("one");
    web(&mut of_docker).container.env.reverse();
    web(&mut of_docker).container.dns = Some(DnsConfig::default());
    let mut world = deployed(&of_docker);
    let id = world.store.stack_by_name("shop").unwrap().id();
    world.apply(&[Change::delete(ObjectKey::Stack(id))]);
    let before = task_ids(&world);

    for _ in 0..2 {
        send(&mut world, &shop("one")).unwrap();
        assert_eq!(task_ids(&world), before);
    }
    assert_eq!(before.len(), 2);
}

#[test]
fn plan_and_deployment_refuse_the_same_requests() {
    let mut world = deployed(&shop("one"));
    world.create_network(overlay("other"));
    let mut refuses = |expected: &str, change: fn(&mut StackRequest)| {
        let mut request = shop("two");
        change(&mut request);
        let planned = preview(&world.store, &request, &mut world.ids, world.now, &|| false).err();
        for failure in [planned, send(&mut world, &request).err()] {
            let message = failure.expect(expected).message;
            assert!(message.contains(expected), "{message}");
        }
        assert_eq!(world.store.secrets().len(), 1);
    };

    refuses("invalid stack name", |all| all.name = "a/b".into());
    refuses("service shop_web is defined more than once", |all| {
        all.services.extend_from_within(..)
    });
    refuses("secret shop_key: secret data", |all| {
        all.secrets[0].data.clear()
    });
    refuses("external secret gone", |all| {
        web(all).container.secrets[0].name = "gone".into()
    });
    refuses("network other: the name is in use", |all| {
        all.networks = [(PROVISIONAL, overlay("other"))].into()
    });
    refuses("cannot change 'attachable'", |all| {
        all.networks = [(PROVISIONAL, attachable("shop_default"))].into()
    });
    refuses("invalid memory value", |all| {
        web(all).resources.limits.memory_bytes = 1
    });
    refuses("--service-privileges", |all| {
        let host = HostOptions {
            privileged: true,
            ..HostOptions::default()
        };
        web(all).container.host = Some(Box::new(host));
    });
    refuses("port '80' is already in use", |all| {
        all.services.push(member(replicated("shop_next", 1)));
        for service in &mut all.services {
            service.spec.endpoint.ports = vec![port(80, 80)];
        }
    });
}

#[test]
fn a_foreign_secret_is_shared_but_never_changed_or_removed() {
    let mut world = World::new(1);
    world
        .request(ControlRequest::CreateSecret(shop("one").secrets.remove(0)))
        .unwrap();
    assert_eq!(
        send(&mut world, &shop("two")).unwrap_err().kind,
        ErrorKind::Conflict
    );

    send(&mut world, &shop("one")).unwrap();
    world
        .request(ControlRequest::RemoveStack("shop".into()))
        .unwrap();
    assert!(world.store.secret_by_name("shop_key").is_some());
}

#[test]
fn a_plan_counts_the_room_that_the_deployment_releases() {
    // Each of the two nodes has room for one such task.
    let large = |name, replicas| {
        member(with_task(replicated(name, replicas), |task| {
            task.resources.reservations.memory_bytes = 5 << 30
        }))
    };
    let stack = |services| StackRequest {
        services,
        prune: true,
        ..shop("one")
    };
    let mut world = deployed(&stack(vec![large("shop_a", 2)]));

    let mut updated = stack(vec![large("shop_a", 2)]);
    web(&mut updated).container.image = "web:2".into();
    let mut job = large("shop_job", 1);
    job.spec.mode = ServiceMode::GlobalJob;
    let shared = stack(vec![large("shop_a", 1), large("shop_b", 1)]);
    for request in [updated, shared, stack(vec![large("shop_b", 2), job])] {
        assert_eq!(look(&mut world, &request).shortages, BTreeMap::new());
    }

    let found = look(&mut world, &stack(vec![large("shop_a", 5)])).shortages;
    assert_eq!(found["shop_a"].tasks, 3);
    assert!(
        found["shop_a"].reason.contains("insufficient memory"),
        "{found:?}"
    );
}

#[test]
fn a_plan_warns_of_an_update_that_would_wait() {
    for mode in [ServiceMode::Replicated { replicas: 2 }, ServiceMode::Global] {
        let mut request = shop("one");
        request.services[0].spec.mode = mode;
        web(&mut request).resources.reservations.memory_bytes = 5 << 30;
        let mut world = deployed(&request);
        let mut warnings = |request: &StackRequest| look(&mut world, request).warnings.join("\n");

        web(&mut request).container.image = "web:2".into();
        assert_eq!(warnings(&request), "");

        let mut overlapping = request.clone();
        let update = overlapping.services[0].spec.update.get_or_insert_default();
        update.order = shoal_proto::spec::UpdateOrder::StartFirst;
        web(&mut request).placement.constraints = vec!["node.labels.disk==sdd".into()];
        for (request, cause) in [(overlapping, "insufficient memory"), (request, "sdd")] {
            let said = warnings(&request);
            assert!(
                said.contains("would wait") && said.contains(cause),
                "{said}"
            );
        }
    }
}

#[test]
fn a_plan_of_a_million_replicas_places_few_and_counts_all() {
    let large = |name, replicas| {
        member(with_task(replicated(name, replicas), |task| {
            task.resources.reservations.memory_bytes = 3 << 30
        }))
    };
    let request = StackRequest {
        services: vec![
            large("shop_large", 1_000_000),
            member(replicated("shop_light", 1_000_000)),
            member(replicated("shop_small", 10)),
        ],
        ..shop("one")
    };

    let mut world = World::new(2);
    let found = look(&mut world, &request);
    assert_eq!(Vec::from_iter(found.shortages.keys()), ["shop_large"]);
    assert_eq!(found.shortages["shop_large"].tasks, 1_000_000 - 4);
    let [warning] = &found.warnings[..] else {
        panic!("{:?}", found.warnings);
    };
    assert!(warning.starts_with("service shop_light: the room for 995005 of its tasks"));
}

#[test]
fn a_plan_ends_with_its_client() {
    let mut world = World::new(1);
    let found = preview(
        &world.store,
        &shop("one"),
        &mut world.ids,
        world.now,
        &|| true,
    );
    assert_eq!(found.err().unwrap().kind, ErrorKind::Unavailable);
}

#[test]
fn tasks_on_a_new_network_have_room() {
    assert_eq!(
        look(&mut World::new(1), &shop("one")).shortages,
        BTreeMap::new()
    );
}

#[test]
fn a_removal_spares_the_network_of_another_service() {
    let mut world = deployed(&shop("one"));
    let network = world.store.network_by_name("shop_default").unwrap().id;
    let guest = world.create(with_task(replicated("guest", 1), |task| {
        task.networks = vec![on(network)]
    }));
    let removal = ControlRequest::RemoveStack("shop".into());

    let warnings = vec!["not removed: network shop_default is in use by service guest".to_owned()];
    assert_eq!(
        world.request(removal.clone()),
        Ok(ControlResponse::Stack {
            revision: 0,
            warnings
        })
    );
    world.run();
    assert_eq!(world.store.stack_members("shop").count(), 1);

    world.remove(guest);
    world.request(removal.clone()).unwrap();
    world.run();
    assert_eq!(world.request(removal), Err(not_found("shop")));
}
