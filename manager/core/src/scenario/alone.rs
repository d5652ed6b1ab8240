//! The managers' side of nodes that restart and boot tasks without them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use shoal_proto::assignment::AssignmentItem;
use shoal_proto::control::ControlRequest;
use shoal_proto::extension::BOOT_ALONE;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::alone::Restraint;
use shoal_proto::object::rollout::Outcome;
use shoal_proto::object::{Cluster, StandbyCopy, TaskState, Volume};
use shoal_proto::spec::{
    FailureAction, FileTarget, Mount, MountKind, RestartCondition, SecretReference, SecretSpec,
    SecretStorage, ServiceSpec, UpdateConfig, UpdateOrder, VolumeAffinity,
};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Origin;

use super::job::{job, restarting, started};
use crate::dispatch::{Hub, full};
use crate::report::boot::obstacles;
use crate::services::revision;
use crate::store::change::Change;
use crate::store::migrate::raise;
use crate::testing::{Disks, World, global, image, on, overlay, per_node, replicated, with_task};

fn writing(spec: ServiceSpec, affinity: Option<VolumeAffinity>) -> ServiceSpec {
    let mount = Mount {
        kind: MountKind::Volume,
        source: "rows".into(),
        target: "/rows".into(),
        ..Mount::default()
    };
    ServiceSpec {
        volume_affinity: affinity,
        ..with_task(spec, |task| task.container.mounts = vec![mount])
    }
}

fn change_cluster(world: &mut World, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::clone(world.store.cluster().unwrap());
    change(&mut cluster);
    world.apply(&[Change::update(cluster)]);
}

/// Returns a cluster with the defaults of this release.
fn new_cluster(nodes: u128) -> World {
    let mut world = World::new(nodes);
    world.disks = Some(Disks::default());
    change_cluster(&mut world, |cluster| cluster.first_level = 5);
    world
}

fn change_volume(world: &mut World, change: impl FnOnce(&mut Volume)) {
    let first = world.store.volumes().next().map(|one| Volume::clone(one));
    if let Some(mut volume) = first {
        change(&mut volume);
        world.apply(&[Change::update(volume)]);
    }
}

fn standby(node: u128) -> Vec<StandbyCopy> {
    vec![StandbyCopy {
        node: NodeId::from_bits(node),
        points: Vec::new(),
    }]
}

fn restraints(items: Vec<AssignmentItem>) -> impl Iterator<Item = (TaskId, Option<Restraint>)> {
    items.into_iter().filter_map(|item| match item {
        AssignmentItem::Task(task) => Some((task.id, task.restraint)),
        _ => None,
    })
}

/// Returns the restraint that the first task of a service has in the complete set of its node.
fn sent(world: &World, id: ServiceId) -> Option<Restraint> {
    let task = &world.running(id)[0];
    let mut all = restraints(full(&world.store, task.node_id.unwrap()).put);
    all.find(|(id, _)| *id == task.id).unwrap().1
}

#[test]
fn a_task_is_restrained_only_if_the_cluster_could_start_another_writer() {
    use VolumeAffinity::{Preferred, Required};

    let db = |replicas, affinity| writing(replicated("db", replicas), affinity);
    let mut opted_out = replicated("web", 1);
    opted_out.needs_manager_to_boot = true;
    let mut reader = db(1, Some(Preferred));
    Arc::make_mut(&mut reader.task).container.mounts[0].read_only = true;
    for (spec, expected) in [
        (replicated("web", 1), None),
        (job(1, 1), Some(Restraint::Job)),
        (opted_out, Some(Restraint::Setting)),
        (db(1, None), None),
        (db(1, Some(Required)), None),
        (db(1, Some(Preferred)), Some(Restraint::Volume)),
        (db(1, Some(VolumeAffinity::None)), Some(Restraint::Volume)),
        (per_node(db(2, Some(Preferred))), None),
        (writing(global("db"), None), None),
        (reader, None),
    ] {
        let mut world = new_cluster(2);
        let id = world.create(spec.clone());
        world.run();
        assert_eq!(sent(&world, id), expected, "{spec:?}");
    }
}

#[test]
fn another_copy_of_a_volume_restrains_all_its_writers() {
    let changes: [fn(&mut World, ServiceId); 6] = [
        |world, db| world.update(db, |spec| spec.backup.copies = 1),
        |world, _| change_volume(world, |volume| volume.standbys = standby(2)),
        |world, _| change_volume(world, |volume| volume.former_standbys = standby(2)),
        |world, _| {
            change_volume(world, |volume| {
                volume.origin = Origin::Point { at: Timestamp(1) }
            })
        },
        |world, _| change_volume(world, |volume| volume.node = NodeId::from_bits(2)),
        |world, _| {
            let id = world.store.volumes().next().unwrap().id;
            let to = NodeId::from_bits(2);
            world
                .request(ControlRequest::MoveVolume { id, to })
                .unwrap();
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut world = new_cluster(1);
        let both = ["db", "app"].map(|name| world.create(writing(replicated(name, 1), None)));
        world.run();
        world.add_node(2);
        let mut hub = Hub::new(world.store.clone());
        hub.attach(NodeId::from_bits(1));

        change(&mut world, both[0]);
        let (_, message) = hub.advance(&world.store).remove(0);
        let told = Vec::from_iter(restraints(message.decoded().put).map(|(_, one)| one));
        assert_eq!(told, [Some(Restraint::Volume); 2], "change {number}");
    }
}

#[test]
fn a_task_without_a_restraint_is_not_copied() {
    let (world, web) = started(1, replicated("web", 1));
    let stored = &world.running(web)[0];
    let is_shared = |item: &AssignmentItem| matches!(item, AssignmentItem::Task(task) if Arc::ptr_eq(task, stored));
    assert!(
        full(&world.store, NodeId::from_bits(1))
            .put
            .iter()
            .any(is_shared)
    );
}

#[test]
fn a_service_that_has_opted_out_at_level_4_does_not_boot_alone() {
    let mut world = World::with_level(1, 4);
    let mut spec = replicated("web", 1);
    spec.labels.insert(BOOT_ALONE.into(), "false".into());
    let web = world.create(spec);
    world.run();
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    assert_eq!(sent(&world, web), None);

    world.apply(&raise(&world.store, 5));
    assert_eq!(sent(&world, web), Some(Restraint::Setting));
    let service = world.service(web);
    assert!(service.history[0].spec.needs_manager_to_boot);
    assert!(service.proven.as_ref().unwrap().spec.needs_manager_to_boot);
}

#[derive(Debug, Clone, Copy)]
enum Event {
    OptOut,
    Scale,
    Affinity,
    DefaultAffinity,
    Copies,
    Standby,
    Move,
    Image,
    Turn,
}

fn happen(world: &mut World, id: ServiceId, event: Event, is_on: bool) {
    let affinity = is_on.then_some(VolumeAffinity::Preferred);
    let number = 1 + u8::from(is_on);
    match event {
        Event::OptOut => world.update(id, |spec| spec.needs_manager_to_boot = is_on),
        Event::Scale => drop(world.try_scale(id, number.into())),
        Event::Affinity => world.update(id, |spec| spec.volume_affinity = affinity),
        Event::DefaultAffinity => {
            change_cluster(world, |one| one.spec.default_volume_affinity = affinity)
        }
        Event::Copies => world.update(id, |spec| spec.backup.copies = is_on.into()),
        Event::Standby => change_volume(world, |volume| {
            volume.former_standbys = if is_on { standby(3) } else { Vec::new() };
        }),
        Event::Move => {
            let to = NodeId::from_bits(number.into());
            let first = world.store.volumes().next().map(|volume| volume.id);
            drop(first.map(|id| world.request(ControlRequest::MoveVolume { id, to })));
        }
        Event::Image => world.update(id, |spec| image(spec, &format!("web:{number}"))),
        Event::Turn => {
            world.pass(10);
            world.plan();
            world.agents();
        }
    }
}

/// An event, its service, its direction, and whether the hub looks at the store afterwards.
fn step() -> impl Strategy<Value = (Event, usize, bool, bool)> {
    use Event::*;
    let events = vec![
        OptOut,
        Scale,
        Affinity,
        DefaultAffinity,
        Copies,
        Standby,
        Move,
        Image,
        Turn,
        Turn,
        Turn,
        Turn,
    ];
    (select(events), 0..2usize, any::<bool>(), any::<bool>())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn the_differences_carry_every_change_of_a_restraint(steps in prop::collection::vec(step(), 0..50)) {
        let mut world = new_cluster(3);
        let nodes = [1, 2, 3].map(NodeId::from_bits);
        let mut hub = Hub::new(world.store.clone());
        for node in nodes {
            hub.attach(node);
        }
        let services = ["db", "app"].map(|name| world.create(writing(replicated(name, 1), None)));
        world.run();

        let mut known = BTreeMap::new();
        for (event, service, is_on, is_dispatched) in steps {
            happen(&mut world, services[service], event, is_on);
            if !is_dispatched {
                continue;
            }
            for (_, message) in hub.advance(&world.store) {
                known.extend(restraints(message.decoded().put));
            }
            for (id, expected) in nodes.iter().flat_map(|node| restraints(full(&world.store, *node).put)) {
                prop_assert_eq!(known.get(&id), Some(&expected));
            }
        }
    }
}

#[test]
fn the_count_of_restarts_never_falls() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    world.run();
    for restarts in [2, 1] {
        world.report_change(&world.running(web)[0], |status| {
            status.listens = true;
            status.restarts = restarts;
        });
        assert_eq!(world.running(web)[0].status.restarts, 2);
    }
}

#[test]
fn a_leaving_task_loses_its_requests_but_neither_its_connections_nor_its_slot() {
    let mut world = World::new(1);
    let net = world.create_network(overlay("net"));
    let web = world.create(with_task(replicated("web", 1), |task| {
        task.networks = vec![on(net)]
    }));
    world.run();
    let before = world.show(web);
    let mut hub = Hub::new(world.store.clone());
    hub.attach(NodeId::from_bits(1));

    for is_out_of_service in [true, false, true] {
        world.report_change(&world.running(web)[0], |status| {
            status.listens = true;
            status.is_out_of_service = is_out_of_service;
        });
        world.settle();
        let set = hub.advance(&world.store).remove(0).1.decoded();
        let [AssignmentItem::Endpoint(endpoint)] = &set.put[..] else {
            panic!("{set:?}");
        };
        assert_eq!(
            (endpoint.serving, endpoint.lost),
            (!is_out_of_service, false)
        );
        assert_eq!(world.show(web), before);
    }

    let task = world.running(web).remove(0);
    world.report_change(&task, |status| status.state = TaskState::Failed);
    assert!(!world.store.task(task.id).unwrap().status.is_out_of_service);
}

/// Returns a service of one replica whose new task has just begun its monitoring period.
fn updating(failure_action: FailureAction, order: UpdateOrder) -> (World, ServiceId) {
    let mut spec = replicated("web", 1);
    spec.update = Some(UpdateConfig {
        failure_action,
        order,
        ..UpdateConfig::default()
    });
    let (mut world, web) = started(1, spec);
    world.pass(60);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    (world, web)
}

fn report_new(world: &mut World, id: ServiceId, restarts: u32, is_out_of_service: bool) {
    let new = world.running(id).into_iter().find(|task| task.by_update);
    world.report_change(&new.unwrap(), |status| {
        status.restarts = restarts;
        status.is_out_of_service = is_out_of_service;
    });
}

/// Plans as a leader that has had its majority for so many seconds.
fn plan_after_outage(world: &mut World, seconds: u64) {
    world.planner.set_contact(Duration::from_secs(seconds));
    while world.plan() > 0 {}
}

#[test]
fn an_outage_does_not_use_up_the_wait_for_a_predecessor() {
    let (mut world, web) = started(1, replicated("web", 1));
    world.pass(60);
    world.update(web, |spec| image(spec, "web:2"));
    world.settle();
    let new = world.runnable(web).into_iter().find(|task| task.by_update);
    let new = new.unwrap().id;
    world.report(new, TaskState::Ready);
    world.settle();

    world.pass(600);
    world.fail_over();
    plan_after_outage(&mut world, 0);
    let desired = |world: &World| world.store.task(new).unwrap().desired_state;
    assert_eq!(desired(&world), TaskState::Ready);
    world.pass(100);
    plan_after_outage(&mut world, 100);
    assert_eq!(desired(&world), TaskState::Running);
}

#[test]
fn a_restart_in_place_fails_an_update_and_proves_no_spec() {
    for (action, expected) in [
        (FailureAction::Pause, "paused"),
        (FailureAction::Rollback, "rollback_started"),
        (FailureAction::Continue, "completed"),
    ] {
        let (mut world, web) = updating(action, UpdateOrder::StopFirst);
        world.pass(600);
        world.fail_over();
        plan_after_outage(&mut world, 0);
        report_new(&mut world, web, 1, false);
        plan_after_outage(&mut world, 0);
        assert_eq!(world.update_state(web), expected);
        if action == FailureAction::Rollback {
            continue;
        }

        world.pass(600);
        let revision = revision::current(&world.store, &world.service(web), world.now);
        assert_eq!(revision.outcome, Outcome::Failed);
        world.update(web, |spec| image(spec, "web:3"));
        let proven = world.service(web).proven.clone();
        assert!(proven.is_none_or(|one| one.spec.task.container.image == "web:1"));
    }
}

#[test]
fn a_restart_long_after_the_monitoring_does_not_count_against_the_spec() {
    let (mut world, web) = updating(FailureAction::Rollback, UpdateOrder::StopFirst);
    let new = world.running(web).into_iter().find(|task| task.by_update);
    world.report_change(&new.unwrap(), |status| {
        status.restarts = 1;
        status.first_run = Duration::from_secs(500);
    });
    world.pass(600);
    world.settle();
    assert_eq!(world.update_state(web), "completed");
    let revision = revision::current(&world.store, &world.service(web), world.now);
    assert_ne!(revision.outcome, Outcome::Failed);
}

#[test]
fn after_an_outage_an_update_keeps_its_old_task_until_the_node_could_report() {
    let (mut world, web) = updating(FailureAction::Pause, UpdateOrder::StartFirst);
    world.pass(600);
    world.fail_over();
    plan_after_outage(&mut world, 0);
    let state = |world: &World| (world.update_state(web), world.runnable(web).len());
    assert_eq!(state(&world), ("updating", 2));

    // The node returns late, and its statuses follow.
    world.silence([1], false);
    world.pass(20);
    world.back(1);
    plan_after_outage(&mut world, 20);
    assert_eq!(state(&world), ("updating", 2));
    world.pass(2);
    plan_after_outage(&mut world, 22);
    assert_eq!(state(&world), ("completed", 1));
}

#[test]
fn a_request_after_an_outage_proves_no_spec_by_the_clock() {
    let (mut world, web) = updating(FailureAction::Pause, UpdateOrder::StopFirst);
    world.pass(600);
    world.update(web, |spec| image(spec, "web:3"));
    let proven = world.service(web).proven.clone().unwrap();
    assert_eq!(proven.spec.task.container.image, "web:1");
}

#[test]
fn an_update_waits_for_a_leaving_task_and_counts_no_failure() {
    let (mut world, web) = updating(FailureAction::Rollback, UpdateOrder::StopFirst);
    for (is_out_of_service, expected) in [(true, "updating"), (false, "completed")] {
        report_new(&mut world, web, 0, is_out_of_service);
        world.settle();
        world.pass(60);
        world.settle();
        assert_eq!(world.update_state(web), expected);
    }
}

#[test]
fn the_report_names_what_would_not_come_back_unless_a_user_has_chosen_so() {
    let mut world = new_cluster(2);
    world.make_manager(1);
    let secret = SecretSpec {
        name: "key".into(),
        data: b"x".to_vec(),
        ..SecretSpec::default()
    };
    world.request(ControlRequest::CreateSecret(secret)).unwrap();
    let reference = SecretReference {
        id: world.store.secret_by_name("key").unwrap().id,
        name: "key".into(),
        target: FileTarget {
            name: "key".into(),
            ..FileTarget::default()
        },
    };
    let with_secret = |name: &str, node: u8| {
        with_task(replicated(name, 1), |task| {
            task.container.secrets = vec![reference.clone()];
            task.placement.constraints = vec![format!("node.hostname==n{node}")];
        })
    };
    let mut site = replicated("site", 1);
    site.routes = parse_routes("a.test:80").unwrap();
    let mut chosen = with_secret("chosen", 2);
    chosen.needs_manager_to_boot = true;
    let mut nfs = writing(replicated("nfs", 1), None);
    let mount = &mut Arc::make_mut(&mut nfs.task).container.mounts[0];
    mount.source = "far".into();
    mount.volume_options = [("type".into(), "nfs".into())].into();
    for spec in [
        with_secret("on-manager", 1),
        with_secret("on-worker", 2),
        restarting(with_secret("once", 2), RestartCondition::None, 0),
        writing(replicated("loose", 1), Some(VolumeAffinity::Preferred)),
        chosen,
        site,
        nfs,
    ] {
        world.create(spec);
    }
    world.run();

    let found = |world: &World| {
        let all = obstacles(&world.store).into_iter();
        Vec::from_iter(all.map(|(name, own)| format!("{name} {own:?}"))).join(", ")
    };
    let of_volumes = "loose {LooseVolume}, nfs {SharedVolume}";
    assert_eq!(
        found(&world),
        format!("{of_volumes}, on-worker {{Secrets}}, site {{RouteKeys}}")
    );
    change_cluster(&mut world, |one| {
        one.spec.secret_storage = Some(SecretStorage::All)
    });
    assert_eq!(found(&world), of_volumes);
    change_cluster(&mut world, |one| one.spec.boots_alone = Some(false));
    assert_eq!(found(&world), "");
}

#[test]
fn a_late_announcement_of_an_exit_leaves_a_restarted_task_in_service() {
    let (mut world, id) = started(1, replicated("web", 1));
    let task = world.running(id).remove(0);
    world.report_change(&task, |status| status.restarts = 1);
    world.report_change(&task, |status| {
        status.is_out_of_service = true;
        status.container.get_or_insert_default().exit_code = Some(1);
    });
    assert!(world.store.task(task.id).unwrap().status.can_serve());
}
