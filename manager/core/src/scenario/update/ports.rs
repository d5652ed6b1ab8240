//! Updates of a service whose tasks each need a port of their node.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::spec::{
    Availability, FailureAction, PortConfig, PublishMode, UpdateConfig, UpdateOrder,
};

use super::{config, with};
use crate::testing::{Fate, World, image, port};

fn ordered(order: UpdateOrder, failure_action: FailureAction) -> UpdateConfig {
    UpdateConfig {
        order,
        failure_action,
        ..config()
    }
}

/// Starts the service on two nodes, or three.
fn start(update: UpdateConfig, replicas: u8) -> (World, ServiceId) {
    let mut world = World::new((replicas + 1).into());
    let mut spec = with(update, replicas.into());
    spec.endpoint.ports = vec![PortConfig {
        mode: PublishMode::Host,
        ..port(80, 80)
    }];
    let web = world.create(spec);
    world.run();
    (world, web)
}

/// Returns whether two tasks are told to run on one node.
fn has_clash(world: &World, web: ServiceId) -> bool {
    let mut nodes = BTreeSet::new();
    let tasks = world.store.tasks_of_service(web);
    tasks
        .filter(|task| task.desired_state == TaskState::Running)
        .filter(|task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state))
        .any(|task| !nodes.insert(task.node_id))
}

#[test]
fn a_start_first_update_over_an_unfinished_one_waits_for_a_free_port() {
    let (mut world, web) = start(ordered(UpdateOrder::StartFirst, FailureAction::Pause), 1);
    let old_node = world.running(web)[0].node_id;
    world.fates.insert("web:2".into(), Fate::Hangs);
    for name in ["web:2", "web:3"] {
        world.update(web, |spec| image(spec, name));
        world.run();
    }
    assert_eq!(world.update_state(web), "completed", "{}", world.show(web));
    assert_ne!(world.running(web)[0].node_id, old_node);
}

#[test]
fn a_start_first_task_that_loses_its_node_takes_over_no_port() {
    let (mut world, web) = start(ordered(UpdateOrder::StartFirst, FailureAction::Continue), 1);
    let old_node = world.running(web)[0].node_id.unwrap().bits();
    world.fates.insert("web:2".into(), Fate::Hangs);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    world.availability(3 - old_node, Availability::Drain);
    for _ in 0..3 {
        world.run();
        assert!(!has_clash(&world, web), "{}", world.show(web));
        world.pass(10);
    }
    assert_eq!(world.running(web).len(), 1, "{}", world.show(web));
}

#[test]
fn a_task_that_was_placed_for_stop_first_still_waits_for_its_port() {
    let (mut world, web) = start(ordered(UpdateOrder::StopFirst, FailureAction::Pause), 1);
    for name in ["web:2", "web:3"] {
        world.pass(1);
        world.update(web, |spec| image(spec, name));
        world.settle();
    }
    let start_first = ordered(UpdateOrder::StartFirst, FailureAction::Pause);
    world.update(web, |spec| spec.update = Some(start_first));
    for _ in 0..10 {
        world.agents();
        world.settle();
        assert!(!has_clash(&world, web), "{}", world.show(web));
    }
    world.run();
    assert_eq!(world.running(web)[0].spec.container.image, "web:3");
}

#[derive(Debug, Clone)]
enum Event {
    Image(u8),
    Order(UpdateOrder),
    RollbackOrder(UpdateOrder),
    Agents,
    Settle,
    Run,
}

fn order() -> impl Strategy<Value = UpdateOrder> {
    select(vec![UpdateOrder::StopFirst, UpdateOrder::StartFirst])
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..5u8).prop_map(Event::Image),
        1 => order().prop_map(Event::Order),
        1 => order().prop_map(Event::RollbackOrder),
        3 => Just(Event::Agents),
        4 => Just(Event::Settle),
        1 => Just(Event::Run),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn no_update_gives_a_port_to_two_tasks(
        events in prop::collection::vec(event(), 0..20),
        first in order(),
        action in select(vec![FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback]),
        fate in select(Fate::BROKEN.to_vec()),
        replicas in 1..3u8,
    ) {
        let (mut world, web) = start(ordered(first, action), replicas);
        world.fates.insert("web:2".into(), fate);
        for event in events {
            world.pass(1);
            match event {
                Event::Image(number) => world.update(web, |spec| image(spec, &format!("web:{number}"))),
                Event::Order(order) => world.update(web, |spec| spec.update = Some(ordered(order, action))),
                Event::RollbackOrder(order) => {
                    world.update(web, |spec| spec.rollback = Some(ordered(order, FailureAction::Pause)));
                }
                Event::Agents => world.agents(),
                Event::Settle => world.settle(),
                Event::Run => world.run(),
            }
            prop_assert!(!has_clash(&world, web), "{}", world.show(web));
        }
    }
}
