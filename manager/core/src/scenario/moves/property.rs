//! Random events lose no write, and the services run again when the failures have ended.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::TaskState;
use shoal_proto::spec::{Availability, FailureAction, UpdateConfig, UpdateOrder};
use shoal_proto::volume::CopyState;

use super::{Site, constrain, mounting, node};
use crate::store::constraint::all_match;
use crate::testing::{Link, image};

#[derive(Debug, Clone, Copy)]
enum Event {
    Move,
    Cancel,
    Drain,
    Keep,
    Activate,
    Lose,
    Back,
    Exclude,
    Image,
    Scale,
    Crash,
    Link,
    Pass,
    FailOver,
}

/// An event, the number of its node, and the number of turns after it.
fn step() -> impl Strategy<Value = (Event, u8, u8)> {
    use Event::*;
    let events = vec![
        Move, Move, Move, Cancel, Drain, Keep, Activate, Activate, Lose, Back, Back, Exclude,
        Image, Scale, Crash, Link, Pass, FailOver,
    ];
    (select(events), 1..=3u8, 0..4u8)
}

fn happen(site: &mut Site, event: Event, number: u8) {
    let id = u128::from(number);
    match event {
        Event::Move => drop(site.move_to(id)),
        Event::Cancel => drop(site.cancel()),
        Event::Drain => site.world.availability(id, Availability::Drain),
        Event::Keep => site
            .ask(ControlRequest::DrainNode {
                id: node(id),
                deadline: None,
                keeps_volumes: true,
            })
            .unwrap(),
        Event::Activate => site.world.availability(id, Availability::Active),
        Event::Lose => site.world.lose(id),
        Event::Back => site.world.back(id),
        Event::Exclude => site.world.update(site.db, |db| {
            constrain(db, &format!("node.hostname!=n{id}"))
        }),
        Event::Image => site
            .world
            .update(site.db, |db| image(db, &format!("web:{id}"))),
        Event::Scale => site.world.scale(site.db, u64::from(number % 2)),
        Event::Crash => {
            for task in site.world.running(site.db) {
                site.world.report(task.id, TaskState::Failed);
            }
        }
        Event::Link => {
            site.disks().link =
                [Link::Works, Link::Fails, Link::FailsInLastPass][usize::from(number - 1)]
        }
        Event::Pass => site.world.pass(10u64.pow(number.into())),
        Event::FailOver => site.world.fail_over(),
    }
}

/// Lets each running container check its volumes, and add a row to them.
fn write(site: &mut Site, written: &mut BTreeMap<String, u64>) {
    let store = site.world.store.clone();
    assert_eq!(store.volumes_on(site.volume().node).count(), 2);
    for task in store
        .tasks()
        .filter(|task| task.status.state == TaskState::Running)
    {
        let node = task.node_id.unwrap();
        for (name, _) in store.volume_names(task, node) {
            let rows = written.entry(name.clone()).or_default();
            let copy = site.disks().copies.get_mut(&(node, name)).unwrap();
            assert_eq!((copy.state, copy.rows), (CopyState::Open, *rows));
            copy.rows += 1;
            *rows += 1;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(32) })]

    #[test]
    fn no_write_is_lost(
        order in select(vec![UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
        steps in prop::collection::vec(step(), 0..30),
    ) {
        check(order, &steps);
    }
}

#[test]
fn the_planners_rest_while_neither_spec_can_reach_the_volume() {
    let steps = [
        (Event::Crash, 1, 1),
        (Event::Lose, 1, 0),
        (Event::Exclude, 1, 1),
    ];
    check(UpdateOrder::StopFirst, &steps);
}

fn check(order: UpdateOrder, steps: &[(Event, u8, u8)]) {
    let mut site = Site::with(|db| {
        db.update = Some(UpdateConfig {
            order,
            failure_action: FailureAction::Continue,
            ..UpdateConfig::default()
        })
    });
    let app = site.add(mounting("app", &["rows", "files"]));
    site.world.add_node(3);
    let mut written = BTreeMap::new();
    for (event, number, turns) in steps {
        happen(&mut site, *event, *number);
        for _ in 0..*turns {
            site.world.pass(1);
            site.world.turn();
            write(&mut site, &mut written);
        }
    }

    site.disks().link = Link::Works;
    site.world.scale(site.db, 1);
    for number in 1..=3 {
        site.world.back(number);
        site.world.availability(number, Availability::Active);
    }
    site.after(40_000);
    site.after(60);
    write(&mut site, &mut written);
    let volume = site.volume();
    assert_eq!(
        [site.db, app].map(|id| site.places(id)),
        [&*volume.node_name; 2],
        "{}",
        site.world.show(site.db)
    );
    assert_eq!(volume.moving, None);
    let constraints = &site.world.service(site.db).spec.task.placement.constraints;
    assert!(all_match(
        constraints,
        site.world.store.node(volume.node).unwrap()
    ));
}
