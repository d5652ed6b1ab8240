//! Rebalancing.

use std::time::Duration;

use proptest::prelude::*;
use shoal_proto::object::TaskState;
use shoal_proto::object::rollout::{Rebalance, Steering};
use shoal_proto::spec::{Availability, Mount, MountKind, UpdateOrder, VolumeAffinity};

use super::{ORDERS, Web, spec};
use crate::testing::{per_node, with_task};

fn rebalance(web: &mut Web) -> Rebalance {
    web.steer(Steering::Rebalance);
    web.world.service(web.id).rebalance.clone().unwrap()
}

#[test]
fn preferences_constraints_and_room_decide_where_tasks_go() {
    let zoned = with_task(spec(8, UpdateOrder::StopFirst), |task| {
        task.placement.spread = vec!["node.labels.zone".into()];
        task.placement.constraints = vec!["node.hostname!=n4".into()];
        task.resources.reservations.memory_bytes = 1 << 30;
    });
    let mut web = Web::crowded(zoned, 4);
    (2..=4).for_each(|node| web.world.label(node, "zone", "b"));
    web.world.change_node(3, |node| {
        node.description.as_mut().unwrap().resources.memory_bytes = 1 << 30
    });
    assert_eq!(rebalance(&mut web).moved, 4);
    assert_eq!(web.spread(), [4, 3, 1, 0]);
}

#[test]
fn no_task_leaves_its_volume_or_a_paused_node() {
    let mount = Mount {
        kind: MountKind::Volume,
        source: "rows".into(),
        target: "/data".into(),
        ..Mount::default()
    };
    let stateful = with_task(spec(4, UpdateOrder::StopFirst), |task| {
        task.container.mounts = vec![mount]
    });
    let mut web = Web::crowded(per_node(stateful), 2);
    assert_eq!(rebalance(&mut web).moved, 0);

    web.world.update(web.id, |spec| {
        spec.volume_affinity = Some(VolumeAffinity::None)
    });
    web.world.availability(1, Availability::Pause);
    assert_eq!(rebalance(&mut web).moved, 0);
    web.world.availability(1, Availability::Active);
    assert_eq!(rebalance(&mut web).moved, 2);
}

#[test]
fn no_task_leaves_a_writable_folder_or_data_that_its_node_cannot_report() {
    for (kind, source, level) in [(MountKind::Volume, "", 5), (MountKind::Bind, "/srv", 6)] {
        let mount = Mount {
            kind,
            source: source.into(),
            target: "/data".into(),
            ..Mount::default()
        };
        let stateful = with_task(spec(2, UpdateOrder::StopFirst), |task| {
            task.container.mounts = vec![mount]
        });
        let mut web = Web::crowded(stateful, 2);
        web.world
            .change_node(1, |node| node.description.as_mut().unwrap().level = level);
        assert_eq!(rebalance(&mut web).moved, 0);
    }
}

#[test]
fn the_only_healthy_task_is_not_stopped() {
    let mut web = Web::crowded(spec(2, UpdateOrder::StopFirst), 1);
    web.world
        .report(web.world.running(web.id)[0].id, TaskState::Failed);
    web.world.run();
    web.world.add_node(2);
    assert!(rebalance(&mut web).error.contains("do not run"));
    assert_eq!(web.spread(), [1, 0]);
}

#[test]
fn the_first_failure_ends_a_rebalancing() {
    for order in ORDERS {
        let mut web = Web::crowded(spec(4, order), 2);
        web.ask(Steering::Rebalance).unwrap();
        web.reject_next();
        let end = web.world.service(web.id).rebalance.clone().unwrap();
        assert!(
            !end.is_running && end.error.contains("a full disk"),
            "{end:?}"
        );
        assert_eq!(web.world.on_nodes(web.id), [(1, 4)].into());
    }
}

#[test]
fn a_node_that_joins_or_returns_gets_tasks_when_it_is_steady() {
    let mut automatic = spec(4, UpdateOrder::StartFirst);
    automatic.rebalances = true;
    automatic.update.as_mut().unwrap().delay = Duration::from_secs(3);
    let mut web = Web::crowded(automatic, 2);
    for _ in 0..2 {
        for (seconds, expected) in [(9, [4, 0]), (1, [3, 1]), (3, [2, 2]), (3, [2, 2])] {
            web.world.fail_over();
            web.after(seconds);
            assert_eq!(web.spread(), expected);
        }
        web.world.lose(2);
        web.after(60);
        web.world.back(2);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_fewest_tasks_move(added in prop::collection::vec(0..6u64, 1..5), parallelism in 0..3u64) {
        let mut spec = spec(7, UpdateOrder::StopFirst);
        spec.update.as_mut().unwrap().parallelism = parallelism;
        let mut web = Web::crowded(spec, 1);
        let mut replicas = 7;
        for (node, more) in (2..).zip(added) {
            replicas += more;
            web.world.add_node(node);
            web.world.scale(web.id, replicas);
            web.world.run();
        }

        // The fullest nodes keep the tasks that are left over after an equal share.
        let mut before = web.spread();
        before.sort_by(|a, b| b.cmp(a));
        let nodes = before.len() as u64;
        let share = |rank: u64| replicas / nodes + u64::from(rank < replicas % nodes);
        let surplus = (0..).zip(before).map(|(rank, tasks)| (tasks as u64).saturating_sub(share(rank)));
        prop_assert_eq!(rebalance(&mut web).moved, surplus.sum::<u64>());
        let after = web.spread();
        prop_assert!(after.iter().max().unwrap() - after.iter().min().unwrap() <= 1);
    }
}
