//! Updates whose new tasks find no node.

use shoal_proto::spec::{Availability, ServiceMode};

use super::*;

const MODES: [ServiceMode; 3] = [
    ServiceMode::Replicated { replicas: 1 },
    ServiceMode::Replicated { replicas: 3 },
    ServiceMode::Global,
];
const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];

fn constrain(spec: &mut ServiceSpec, value: &str) {
    task(spec).placement.constraints = vec![format!("node.labels.disk=={value}")];
}

fn mistype(spec: &mut ServiceSpec) {
    constrain(spec, "sdd");
}

fn reserve(spec: &mut ServiceSpec, gibibytes: i64) {
    task(spec).resources.reservations.memory_bytes = gibibytes << 30;
}

fn overbook(spec: &mut ServiceSpec) {
    reserve(spec, 512);
}

fn start(
    nodes: u128,
    mode: ServiceMode,
    order: UpdateOrder,
    prepare: impl FnOnce(&mut ServiceSpec),
) -> (World, ServiceId) {
    let mut world = World::new(nodes);
    (1..=nodes).for_each(|node| world.label(node, "disk", "ssd"));
    let update = UpdateConfig { order, ..config() };
    let mut spec = ServiceSpec {
        mode,
        rollback: Some(update.clone()),
        ..with(update, 0)
    };
    prepare(&mut spec);
    let web = world.create(spec);
    world.run();
    world.pass(100);
    (world, web)
}

fn each_case() -> impl Iterator<Item = (ServiceMode, UpdateOrder)> {
    MODES
        .into_iter()
        .flat_map(|mode| ORDERS.map(|order| (mode, order)))
}

fn assert_waits(world: &World, web: ServiceId, before: &[Arc<Task>], cause: &str) {
    assert_eq!(world.running(web), before, "{}", world.show(web));
    assert_eq!(world.problems(), ["update:web"], "{}", world.show(web));
    let problem = &world.find_problems()[0];
    assert!(problem.cause().contains(cause), "{problem:?}");
}

#[test]
fn an_update_that_fits_nowhere_stops_nothing_and_is_a_problem_at_once() {
    let mistakes: [(fn(&mut ServiceSpec), _); 2] = [
        (mistype, "node.labels.disk==sdd"),
        (overbook, "insufficient memory"),
    ];
    for (mode, order) in each_case() {
        for (mistake, cause) in mistakes {
            let (mut world, web) = start(2, mode, order, |_| ());
            let before = world.running(web);
            world.update(web, mistake);
            for state in ["updating", "paused"] {
                world.run();
                assert_eq!(world.update_state(web), state);
                assert_waits(&world, web, &before, cause);
                world.pass(700);
            }
        }
    }
}

#[test]
fn the_failure_action_continue_stops_nothing_and_hides_nothing() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(2, mode, order, |spec| {
            spec.update.get_or_insert_default().failure_action = FailureAction::Continue;
        });
        let before = world.running(web);
        world.update(web, mistype);
        for _ in 0..3 {
            world.run();
            assert_waits(&world, web, &before, "sdd");
            world.pass(700);
        }

        world.add_node(3);
        world.label(3, "disk", "sdd");
        for _ in 0..30 {
            world.turn();
            let least = before.len().saturating_sub(1);
            let is_kept = mode.is_global() || world.running(web).len() >= least;
            assert!(is_kept, "{}", world.show(web));
        }
        assert_eq!(Vec::from_iter(world.on_nodes(web).into_keys()), [3]);
    }
}

#[test]
fn a_global_service_returns_to_its_nodes_while_its_update_waits() {
    for seconds in [0, 700] {
        let (mut world, web) = start(2, ServiceMode::Global, UpdateOrder::StopFirst, |_| ());
        world.update(web, mistype);
        world.run();
        world.pass(seconds);
        for availability in [Availability::Drain, Availability::Active] {
            world.run();
            (1..=2).for_each(|node| world.availability(node, availability));
        }
        world.run();
        assert_eq!(world.running(web).len(), 2, "{}", world.show(web));
        assert_eq!(world.problems(), ["update:web"], "{}", world.show(web));
    }
}

#[test]
fn a_global_service_moves_by_its_constraints_alone() {
    for is_labelled_first in [true, false] {
        let old = |spec: &mut ServiceSpec| constrain(spec, "ssd");
        let (mut world, web) = start(2, ServiceMode::Global, UpdateOrder::StopFirst, old);
        world.add_node(3);
        if is_labelled_first {
            world.label(3, "disk", "sdd");
        }
        world.update(web, mistype);
        world.run();
        world.label(3, "disk", "sdd");
        world.run();
        assert_eq!(world.update_state(web), "completed", "{}", world.show(web));
        assert_eq!(world.on_nodes(web), [(3, 1)].into());
        assert_eq!(world.running(web).len(), 1);
    }
}

#[test]
fn an_evicted_task_starts_elsewhere_while_its_successor_waits() {
    for order in ORDERS {
        let (mut world, web) = start(1, MODES[0], order, |spec| constrain(spec, "ssd"));
        world.update(web, mistype);
        world.run();
        world.add_node(2);
        world.label(2, "disk", "ssd");
        world.label(1, "disk", "hdd");
        world.run();
        assert_eq!(world.running(web).len(), 1, "{}", world.show(web));
    }
}

#[test]
fn the_old_spec_never_returns_beside_a_successor_that_may_start() {
    let old = |spec: &mut ServiceSpec| constrain(spec, "ssd");
    let (mut world, web) = start(1, MODES[0], UpdateOrder::StopFirst, old);
    world.update(web, mistype);
    world.run();
    world.label(1, "disk", "hdd");
    for _ in 0..10 {
        world.plan();
        world.agents();
        let mut tasks = world.runnable(web);
        tasks.retain(|task| task.desired_state == TaskState::Running);
        assert!(tasks.len() <= 1, "{}", world.show(web));
    }

    world.run();
    world.label(1, "disk", "ssd");
    world.run();
    assert_eq!(world.running(web)[0].spec_version, 1);
}

#[test]
fn new_replicas_start_while_an_update_waits() {
    for order in ORDERS {
        let (mut world, web) = start(2, MODES[0], order, |spec| {
            spec.update.get_or_insert_default().parallelism = 0;
        });
        world.update(web, mistype);
        world.run();
        world.scale(web, 3);
        world.run();
        assert_eq!(world.running(web).len(), 3, "{}", world.show(web));
    }
}

#[test]
fn a_successor_that_has_waited_long_still_waits_for_the_stop() {
    let old = |spec: &mut ServiceSpec| constrain(spec, "ssd");
    let (mut world, web) = start(1, MODES[0], UpdateOrder::StopFirst, old);
    world.update(web, mistype);
    world.run();
    world.pass(300);
    world.stubborn = true;
    world.label(1, "disk", "hdd");
    world.run();
    world.add_node(2);
    world.label(2, "disk", "sdd");
    world.run();
    assert!(world.running(web).is_empty(), "{}", world.show(web));
}

#[test]
fn a_waiting_update_goes_on_when_a_node_fits() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(2, mode, order, |_| ());
        world.update(web, mistype);
        world.run();
        world.add_node(3);
        world.label(3, "disk", "sdd");
        world.run();
        assert_eq!(world.update_state(web), "completed", "{}", world.show(web));
        assert_eq!(Vec::from_iter(world.on_nodes(web).into_keys()), [3]);
        assert!(world.problems().is_empty());
    }
}

#[test]
fn taking_the_mistake_back_replaces_no_task() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(2, mode, order, |spec| constrain(spec, "ssd"));
        let before = world.running(web);
        world.update(web, mistype);
        world.run();
        world.update(web, |spec| constrain(spec, "ssd"));
        world.run();
        assert_eq!(world.runnable(web), before, "{}", world.show(web));
        assert!(world.problems().is_empty(), "{}", world.show(web));
    }
}

#[test]
fn a_rollback_that_fits_nowhere_stops_nothing() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(2, mode, order, |spec| constrain(spec, "ssd"));
        world.update(web, |spec| {
            image(spec, "web:2");
            task(spec).placement.constraints.clear();
        });
        world.run();
        (1..=2).for_each(|node| world.label(node, "disk", "hdd"));
        world.run();

        let before = world.running(web);
        let version = world.service(web).meta.version;
        let request = ControlRequest::RollbackService { id: web, version };
        world.request(request).expect("accepted");
        world.run();
        assert_waits(&world, web, &before, "node.labels.disk==ssd");
    }
}

#[test]
fn an_old_task_is_restarted_while_its_successor_waits() {
    for (mode, order) in each_case() {
        for mistake in [mistype, overbook] {
            let (mut world, web) = start(2, mode, order, |_| ());
            let count = world.running(web).len();
            world.update(web, mistake);
            for _ in 0..2 {
                world.run();
                for old in world.running(web) {
                    world.report(old.id, TaskState::Failed);
                }
                world.run();
                world.pass(30);
                world.run();
                assert_eq!(world.running(web).len(), count, "{}", world.show(web));
            }
        }
    }
}

#[test]
fn an_old_task_that_is_still_starting_stays() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(2, mode, order, |_| ());
        let count = world.running(web).len();
        for old in world.running(web) {
            world.report(old.id, TaskState::Failed);
        }
        world.settle();
        world.update(web, overbook);
        world.run();
        world.pass(30);
        world.run();
        assert_eq!(world.running(web).len(), count, "{}", world.show(web));
    }
}

#[test]
fn a_full_node_gets_its_stop_first_update_also_after_a_start_first_one_has_waited() {
    for (mode, order) in [MODES[0], MODES[2]]
        .into_iter()
        .zip(ORDERS)
        .chain([(MODES[0], ORDERS[1])])
    {
        let (mut world, web) = start(1, mode, order, |spec| reserve(spec, 8));
        let before = world.running(web);
        world.update(web, |spec| task(spec).force_update += 1);
        world.run();
        if order == UpdateOrder::StartFirst {
            assert_waits(&world, web, &before, "insufficient memory");
            world.update(web, |spec| spec.update = Some(config()));
            world.run();
        }
        assert_eq!(world.update_state(web), "completed", "{}", world.show(web));
        assert_ne!(world.running(web)[0].id, before[0].id);
    }
}

#[test]
fn a_crashing_task_gives_its_room_to_the_cure() {
    for order in ORDERS {
        let (mut world, web) = start(1, MODES[0], order, |spec| reserve(spec, 8));
        world.report(world.running(web)[0].id, TaskState::Failed);
        world.turn();
        world.update(web, |spec| image(spec, "web:2"));
        world.run();
        assert_eq!(world.update_state(web), "completed", "{}", world.show(web));
    }
}

#[test]
fn a_paused_node_keeps_its_task_if_no_other_fits() {
    let (mut world, web) = start(1, MODES[0], UpdateOrder::StopFirst, |_| ());
    world.availability(1, Availability::Pause);
    let before = world.running(web);
    world.update(web, |spec| task(spec).force_update += 1);
    world.run();
    assert_waits(&world, web, &before, "not available");
}

#[test]
fn a_node_that_fits_neither_spec_loses_its_task() {
    for (mode, order) in each_case() {
        let (mut world, web) = start(1, mode, order, |spec| constrain(spec, "ssd"));
        world.update(web, mistype);
        world.run();
        world.label(1, "disk", "hdd");
        world.run();
        assert!(world.running(web).is_empty(), "{}", world.show(web));
    }
}

#[test]
fn a_global_service_leaves_its_nodes_only_when_it_runs_on_the_new_one() {
    for fate in [Fate::Runs, Fate::NoImage] {
        let old = |spec: &mut ServiceSpec| constrain(spec, "ssd");
        let (mut world, web) = start(2, ServiceMode::Global, UpdateOrder::StopFirst, old);
        world.add_node(3);
        world.label(3, "disk", "sdd");
        world.fates.insert("web:2".into(), fate);
        world.update(web, |spec| {
            mistype(spec);
            image(spec, "web:2");
        });
        for _ in 0..20 {
            world.turn();
            assert!(!world.running(web).is_empty(), "{}", world.show(web));
        }

        let nodes = world
            .running(web)
            .into_iter()
            .filter_map(|task| task.node_id);
        let has_moved = Vec::from_iter(nodes.map(|id| id.bits())) == [3];
        assert_eq!(has_moved, fate == Fate::Runs, "{}", world.show(web));
    }
}

#[test]
fn an_update_before_the_first_task_is_judged_by_the_first_tasks() {
    let fates = [(Fate::Runs, "completed"), (Fate::NoImage, "paused")];
    for (mode, (fate, state)) in MODES
        .into_iter()
        .flat_map(|mode| fates.map(|one| (mode, one)))
    {
        let mut world = World::new(2);
        world.fates.insert("web:2".into(), fate);
        let web = world.create(ServiceSpec {
            mode,
            ..with(config(), 0)
        });
        world.update(web, |spec| image(spec, "web:2"));
        world.settle();
        assert_eq!(world.update_state(web), "updating");
        world.run();
        assert_eq!(world.update_state(web), state);
    }
}
