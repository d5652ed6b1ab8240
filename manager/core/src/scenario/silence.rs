//! Nodes that fall silent, alone or together.

use shoal_proto::object::NodeState;

use crate::testing::{World, global, replicated};

fn down(world: &World) -> usize {
    world
        .store
        .nodes()
        .filter(|node| node.status.state == NodeState::Down)
        .count()
}

#[test]
fn a_suspect_node_keeps_its_tasks_and_gets_no_new_ones_until_it_returns() {
    let mut world = World::new(2);
    let web = world.create(replicated("web", 2));
    world.run();
    let before = world.show(web);
    world.silence([2], false);
    let late = world.create(replicated("late", 2));
    let everywhere = world.create(global("everywhere"));
    world.run();
    assert_eq!(world.on_nodes(late), [(1, 2)].into());
    assert_eq!(world.on_nodes(everywhere), [(1, 1)].into());

    world.back(2);
    world.run();
    assert_eq!(world.running(everywhere).len(), 2);
    assert_eq!(world.show(web), before);
}

#[test]
fn a_few_overdue_nodes_are_down_at_once_unless_they_have_returned() {
    let mut world = World::new(20);
    world.silence(1..=4, false);
    world.back(4);
    world.silence(1..=4, true);
    assert_eq!(down(&world), 3);
}

#[test]
fn many_silent_nodes_go_down_at_a_limited_rate_and_say_why() {
    let mut world = World::new(40);
    world.silence(1..=10, false);
    for expected in [2, 2, 4, 4, 6, 6, 8, 8, 10] {
        world.silence(1..=10, true);
        assert_eq!(down(&world), expected);
        for node in world.store.nodes().filter(|node| node.status.is_suspect()) {
            assert!(
                node.status
                    .message
                    .contains("only 2 of these nodes down every 10 s")
            );
        }
        world.pass(5);
        world.fail_over();
    }
}

#[test]
fn announced_shutdowns_are_no_outage() {
    let mut world = World::new(10);
    (1..=6).for_each(|node| world.lose(node));
    world.silence(7..=8, false);
    world.silence(7..=8, true);
    assert_eq!(down(&world), 8);
}

#[test]
fn scaling_down_removes_the_tasks_of_suspect_nodes_first() {
    for (silent, kept) in [(1, 2), (2, 1)] {
        let mut world = World::new(2);
        let web = world.create(replicated("web", 2));
        world.run();
        world.silence([silent], false);
        world.scale(web, 1);
        world.run();
        assert_eq!(world.on_nodes(web), [(kept, 1)].into());
    }
}
