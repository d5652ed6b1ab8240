//! Users learn of each danger to their data.

use shoal_proto::control::{ControlRequest, ControlResponse, StackRequest};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::level::LEVEL;
use shoal_proto::object::stack::StackService;
use shoal_proto::object::{MoveCause, MoveFailure, Volume};
use shoal_proto::spec::{Mount, MountKind, ServiceSpec, UpdateOrder, VolumeAffinity};

use crate::report::diagnosis::Kind;
use crate::report::health::{Condition, NodeHealth, Urgency, volume_urgency};
use crate::report::trouble::data;
use crate::store::change::Change;
use crate::store::migrate::raise;
use crate::testing::{World, image, per_node, replicated, with_task};
use crate::volumes;

const N1: NodeId = NodeId::from_bits(1);

fn writer(name: &str, replicas: u64, volume: &str) -> ServiceSpec {
    with_task(replicated(name, replicas), |task| {
        task.container.mounts.push(Mount {
            target: "/rows".into(),
            source: volume.into(),
            kind: MountKind::Volume,
            ..Mount::default()
        });
    })
}

/// Returns a cluster of two nodes with a database on n1.
fn database(affinity: VolumeAffinity) -> (World, ServiceId) {
    let mut world = World::new(1);
    let id = world.create(ServiceSpec {
        volume_affinity: Some(affinity),
        ..writer("db", 1, "rows")
    });
    world.run();
    world.add_node(2);
    (world, id)
}

fn wait(world: &mut World) {
    for _ in 0..3 {
        world.pass(600);
        world.run();
    }
}

fn rows(world: &World) -> Volume {
    Volume::clone(world.store.volume_at("rows", N1).unwrap())
}

fn urgency(world: &World) -> Urgency {
    let volume = rows(world);
    volume_urgency(
        &world.store,
        &volume,
        volumes::state(&world.store, &volume).0,
    )
}

/// Checks the summary, `service why` and the facts for the doctor.
#[track_caller]
fn assert_told(world: &World, id: ServiceId, condition: Condition, kind: Kind, cure: &str) {
    assert_eq!(world.health(id).health.condition, condition);

    let found = world.diagnosis(id);
    assert!(!found.is_as_wanted());
    assert!(
        found
            .findings
            .iter()
            .any(|one| one.kind == kind && one.advice.contains(cure)),
        "{found:?}"
    );
    assert!(data::all(&world.store)[0].advice.contains(cure));
}

#[test]
fn data_that_was_left_outlasts_its_task_and_its_service_until_a_user_settles_it() {
    let (mut world, id) = database(VolumeAffinity::Preferred);
    world.limit_history(0);
    world.lose(1);
    wait(&mut world);
    world.back(1);
    world.update(id, |spec| image(spec, "db:2"));
    wait(&mut world);
    assert_told(
        &world,
        id,
        Condition::DataLeft,
        Kind::DataLeft,
        "volume use rows n1",
    );

    assert_eq!(world.problems(), ["data-left:rows"]);
    assert_eq!(urgency(&world), Urgency::Warn);

    let of_node = |world: &World| {
        NodeHealth::of(&world.store, world.store.node(N1).unwrap(), None)
            .health
            .condition
    };
    assert_eq!(of_node(&world), Condition::Ready);
    world.remove(id);
    world.run();
    assert_eq!(of_node(&world), Condition::DataLeft);

    world
        .request(ControlRequest::ForgetVolume(rows(&world).id))
        .unwrap();
    assert_eq!(of_node(&world), Condition::Ready);
    assert!(world.problems().is_empty());
}

#[test]
fn the_wait_for_a_lost_volume_names_its_cure() {
    let (mut world, id) = database(VolumeAffinity::Follow);
    world.lose(1);
    wait(&mut world);
    assert_told(
        &world,
        id,
        Condition::Down,
        Kind::Volume,
        "volume forget rows n1",
    );
    assert_eq!(
        world.problems(),
        ["node-lost:n1", "data-awaited:rows", "replicas:db"]
    );

    world.back(1);
    wait(&mut world);
    assert!(world.problems().is_empty());
}

#[test]
fn an_unavailable_volume_is_bad_only_while_a_service_needs_it() {
    let (mut world, id) = database(VolumeAffinity::Follow);
    world.lose(1);
    wait(&mut world);
    assert_eq!(urgency(&world), Urgency::Bad);

    world.remove(id);
    wait(&mut world);
    assert_eq!(urgency(&world), Urgency::Idle);
}

#[test]
fn a_failed_move_is_a_problem_although_the_task_runs() {
    let (mut world, id) = database(VolumeAffinity::Follow);
    let move_failure = Some(MoveFailure {
        cause: MoveCause::User,
        reason: "the disk is full".into(),
        at: world.now,
        targets: vec![NodeId::from_bits(2)],
        stops: 0,
    });
    world.apply(&[Change::update(Volume {
        move_failure,
        ..rows(&world)
    })]);
    assert_told(
        &world,
        id,
        Condition::MoveFailed,
        Kind::VolumeMove,
        "volume move rows n2",
    );
    assert_eq!(world.problems(), ["move:rows"]);
    assert_eq!(urgency(&world), Urgency::Warn);

    let cancel = ControlRequest::CancelVolumeMove(rows(&world).id);
    world.request(cancel).unwrap();
    assert_eq!(urgency(&world), Urgency::Good);
    assert!(world.problems().is_empty());
}

#[test]
fn a_pruned_writer_stops_before_its_successor_starts() {
    let mut world = World::new(1);
    let deploy = |world: &mut World, name| {
        let request = StackRequest {
            name: "shop".into(),
            services: vec![StackService {
                spec: writer(name, 1, "rows"),
                ..StackService::default()
            }],
            prune: true,
            ..StackRequest::default()
        };
        world
            .request(ControlRequest::DeployStack(Box::new(request)))
            .unwrap();
        world.run();
        world.store.service_by_name(name).unwrap().id
    };
    deploy(&mut world, "db");
    let sharer = world.create(per_node(writer("web", 2, "rows")));
    world.run();

    world.stubborn = true;
    let successor = deploy(&mut world, "postgres");
    let stranger = world.create(writer("cache", 1, "keys"));
    world.scale(sharer, 3);
    world.run();
    assert_eq!(
        [successor, stranger, sharer].map(|id| world.running(id).len()),
        [0, 1, 3]
    );
    assert!(
        world.runnable(successor)[0]
            .status
            .error
            .contains("removed service db")
    );

    world.stubborn = false;
    world.run();
    assert_eq!(world.running(successor).len(), 1);
}

#[test]
fn a_warning_tells_that_start_first_stops_first() {
    for (replicas, volume, warns) in [
        (1, "rows", true),
        (2, "rows{{.Task.ID}}", false),
        (2, "rows{{.Task.Slot}}", true),
        (1, "", false),
    ] {
        let mut spec = writer("db", replicas, volume);
        spec.update.get_or_insert_default().order = UpdateOrder::StartFirst;
        let answer = World::new(1).request(ControlRequest::CreateService(Box::new(spec)));
        let Ok(ControlResponse::Service(_, warnings)) = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(
            warnings.concat().contains("despite start-first"),
            warns,
            "{replicas} {volume}"
        );
    }
}

#[test]
fn a_reader_on_a_namesake_is_told_unless_a_constraint_keeps_it_there() {
    // Level 5 gives such a reader a volume of its own.
    let mut world = World::with_level(1, 5);
    world.create(writer("db", 1, "rows"));
    world.run();
    world.add_node(2);
    let id = world.create(with_task(writer("backup", 1, "rows"), |task| {
        task.container.mounts[0].read_only = true;
        task.placement.constraints = vec!["node.hostname==n2".into()];
    }));
    wait(&mut world);
    world.apply(&raise(&world.store, LEVEL));
    wait(&mut world);
    assert!(data::all(&world.store).is_empty());

    world.update(id, |spec| {
        *spec = with_task(spec.clone(), |task| task.placement.constraints.clear())
    });
    wait(&mut world);
    assert_told(
        &world,
        id,
        Condition::DataLeft,
        Kind::DataLeft,
        "volume use rows n1",
    );

    world
        .request(ControlRequest::UseVolume {
            name: "rows".into(),
            node: N1,
        })
        .unwrap();
    wait(&mut world);
    assert!(data::all(&world.store).is_empty());
}
