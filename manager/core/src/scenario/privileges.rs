//! The options of `run` for services, and the setting of the cluster that some of them need.

use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::Extended;
use shoal_proto::extension::host::{DEVICE, GPUS, PRIVILEGED, SERVICE_PRIVILEGES};
use shoal_proto::level::LEVEL;
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::{FailureAction, Mount, MountKind, ServiceSpec, UpdateConfig};

use crate::services::revision::{Rollback, roll_back};
use crate::store::change::Change;
use crate::store::migrate::raise;
use crate::testing::{Fate, World, image, replicated, with_task};

fn labelled(label: &str, value: &str) -> ServiceSpec {
    let mut spec = replicated("web", 1);
    spec.labels.insert(label.into(), value.into());
    spec.with_extensions().unwrap()
}

fn with_tmpfs(option: &str) -> ServiceSpec {
    let mount = Mount {
        kind: MountKind::Tmpfs,
        target: "/scratch".into(),
        tmpfs_options: vec![option.into()],
        ..Mount::default()
    };
    with_task(replicated("web", 1), |task| {
        task.container.mounts = vec![mount]
    })
}

fn refusal(world: &mut World, spec: ServiceSpec) -> String {
    world
        .request(ControlRequest::CreateService(Box::new(spec)))
        .unwrap_err()
        .message
}

fn cluster(world: &World) -> Cluster {
    Cluster::clone(world.store.cluster().unwrap())
}

fn allow(world: &mut World, value: &str) -> Result<(), Failure> {
    let Cluster { mut spec, meta, .. } = cluster(world);
    spec.labels.insert(SERVICE_PRIVILEGES.into(), value.into());
    let request = ControlRequest::UpdateCluster {
        version: meta.version,
        spec: Box::new(spec.with_extensions()?),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    };
    world.request(request).map(drop)
}

#[test]
fn the_leader_checks_the_fields_and_not_the_labels() {
    let mut world = World::new(1);
    assert!(refusal(&mut world, labelled(DEVICE, "/dev/fuse")).contains("privileges=devices"));
    allow(&mut world, "devices").unwrap();
    let mut spec = labelled(PRIVILEGED, "true");
    spec.labels.clear();
    assert!(refusal(&mut world, spec).contains("privileges=all"));
    assert!(refusal(&mut world, labelled(GPUS, "reserved")).contains("--generic-resource"));
    for option in ["bind", "uid=0,bind", "mode=9"] {
        assert!(refusal(&mut world, with_tmpfs(option)).contains(option));
    }

    let web = world.create(labelled(DEVICE, "/dev/fuse"));
    world.run();
    assert_eq!(world.running(web).len(), 1);
}

#[test]
fn no_rollback_brings_a_forbidden_spec_back() {
    let mut world = World::new(1);
    allow(&mut world, "all").unwrap();
    let id = world.create(labelled(PRIVILEGED, "true"));
    world.run();
    world.update(id, |spec| {
        *spec = replicated("web", 1);
        image(spec, "web:2");
        spec.update = Some(UpdateConfig {
            failure_action: FailureAction::Rollback,
            ..UpdateConfig::default()
        });
    });
    let in_use = allow(&mut world, "devices").unwrap_err();
    assert!(
        in_use.message.ends_with("web (shoal.privileged)"),
        "the old task still runs"
    );
    world.run();
    allow(&mut world, "none").unwrap();

    world.fates.insert("web:2".into(), Fate::Fails);
    world.run();
    assert_eq!(world.update_state(id), "paused");
    let version = world.service(id).meta.version;
    let refused = world.request(ControlRequest::RollbackService { id, version });
    assert_eq!(refused.unwrap_err().kind, ErrorKind::PermissionDenied);

    let service = world.service(id);
    assert_eq!(service.spec.task.container.host, None);
    let refused = roll_back(
        &world.store,
        &service,
        Rollback::To(&service.history[0]),
        world.now,
    );
    assert_eq!(refused.unwrap_err().kind, ErrorKind::PermissionDenied);
}

#[test]
fn a_service_that_was_created_while_the_setting_fell_gets_no_node() {
    let mut world = World::new(1);
    let forbidding = cluster(&world);
    allow(&mut world, "all").unwrap();
    let web = world.create(labelled(PRIVILEGED, "true"));
    world.apply(&[Change::put(forbidding)]);
    world.run();
    assert!(world.on_nodes(web).is_empty());
    assert!(
        world.runnable(web)[0]
            .status
            .error
            .contains(SERVICE_PRIVILEGES)
    );

    allow(&mut world, "all").unwrap();
    world.run();
    assert_eq!(world.running(web).len(), 1);
}

#[test]
fn a_rise_from_level_3_repeats_no_migration() {
    let mut world = World::with_level(1, 3);
    allow(&mut world, "all").unwrap();
    let web = world.create(labelled(PRIVILEGED, "true"));
    world.run();
    let state = |world: &World| {
        let tasks = Vec::from_iter(
            world
                .store
                .tasks()
                .map(|task| (task.id, task.desired_state)),
        );
        (cluster(world).spec, world.service(web).spec.clone(), tasks)
    };
    let before = state(&world);

    let changes = raise(&world.store, LEVEL);
    assert!(!changes.iter().any(|one| matches!(one, Change::Node { .. })));
    world.apply(&changes);
    world.run();
    assert_eq!(state(&world), before);
}

#[test]
fn labels_from_an_older_release_never_take_effect() {
    let mut world = World::with_level(1, 2);
    let web = world.create(replicated("web", 1));
    let mut service = Service::clone(&world.service(web));
    service.spec.labels.insert(PRIVILEGED.into(), "true".into());
    service.previous_spec = Some(Arc::new(service.spec.clone()));
    let mut old = cluster(&world);
    old.spec
        .labels
        .insert(SERVICE_PRIVILEGES.into(), "all".into());
    world.apply(&[Change::put(service), Change::put(old)]);

    world.apply(&raise(&world.store, LEVEL));

    // A client sends the labels back with each update, and the API parses them.
    let resend = |spec: &mut ServiceSpec| *spec = spec.clone().with_extensions().unwrap();
    world.update(web, resend);

    assert_eq!(
        cluster(&world)
            .spec
            .with_extensions()
            .unwrap()
            .service_privileges,
        None
    );
    let service = world.service(web);
    assert_eq!(service.spec_version, 1);
    let former = service.history.iter().map(|former| &former.spec);
    for spec in former.chain([&service.spec, service.previous_spec.as_deref().unwrap()]) {
        assert_eq!(spec.task.container.host, None);
        assert_eq!(
            Vec::from_iter(spec.labels.keys()),
            ["ignored.shoal.privileged"]
        );
    }
}
