//! Tasks that keep running for a while after they were told to stop.

use std::num::NonZeroU32;

use shoal_proto::object::TaskState;

use crate::testing::{World, replicated, with_task};

const DELAY_MS: Option<NonZeroU32> = NonZeroU32::new(300_000);

#[test]
fn a_new_delay_covers_the_running_task_and_its_successor_waits() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    world.run();
    let old = world.running(web)[0].id;
    world.update(web, |spec| spec.stop_delay_ms = DELAY_MS);
    world.run();
    world.update(web, |spec| {
        *spec = with_task(spec.clone(), |task| task.force_update = 1)
    });
    world.settle();
    assert_eq!(world.store.task(old).unwrap().stop_delay_ms, DELAY_MS);

    for (seconds, desired) in [(360, TaskState::Ready), (20, TaskState::Running)] {
        world.pass(seconds);
        world.settle();
        assert_eq!(world.runnable(web)[0].desired_state, desired);
    }
}

#[test]
fn tasks_on_lost_nodes_and_those_of_level_3_get_no_delay() {
    let mut world = World::new(3);
    world.change_node(2, |node| node.description.as_mut().unwrap().level = 3);
    let web = world.create(replicated("web", 3));
    world.update(web, |spec| spec.stop_delay_ms = DELAY_MS);
    world.run();
    world.lose(3);
    world.remove(web);
    world.settle();
    let delayed = world
        .store
        .tasks()
        .filter(|task| task.stop_delay_ms.is_some());
    assert!(delayed.map(|task| task.node_id.unwrap().bits()).eq([1]));
}
