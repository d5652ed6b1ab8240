//! Drains.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::spec::{Availability, UpdateOrder};
use shoal_proto::time::Timestamp;

use super::{ORDERS, Web, spec};
use crate::services::timeline::corrections;
use crate::slot::drain::{Step, progress};
use crate::testing::{global, image, with_task};

const N1: NodeId = NodeId::from_bits(1);

fn steps(web: &Web) -> Vec<Step> {
    let remaining = progress(&web.world.store, N1);
    remaining.into_iter().map(|(_, step)| step).collect()
}

/// Returns a service whose only node is being drained.
fn stuck(order: UpdateOrder) -> Web {
    let pinned = with_task(spec(2, order), |task| {
        task.placement.constraints = vec!["node.hostname==n1".into()]
    });
    let mut web = Web::crowded(pinned, 2);
    web.drain(1);
    web
}

#[test]
fn tasks_move_one_by_one_in_the_order_of_their_service() {
    for (order, successor) in ORDERS.into_iter().zip(["ready/ready", "running/running"]) {
        let mut web = Web::crowded(spec(2, order), 2);
        web.world.availability(1, Availability::Drain);
        web.world.settle();
        assert_eq!(steps(&web), [Step::Moving("n2".into()), Step::Queued]);

        web.world.fail_over();
        web.world.turn();
        let shown = web.world.show(web.id);
        let expected =
            format!("1 n1 shutdown/running v1\n1 n2 {successor} v1\n2 n1 running/running");
        assert!(shown.starts_with(&expected), "{shown}");
        web.world.run();
        assert_eq!((web.spread(), steps(&web)), (vec![0, 2], vec![]));
    }
}

#[test]
fn without_room_the_drain_says_so_and_stops_the_tasks_at_its_deadline() {
    for order in ORDERS {
        let mut web = stuck(order);
        assert!(matches!(&steps(&web)[0], Step::Unplaced(why) if why.contains("constraint")));
        web.world.fail_over();
        web.after(599);
        assert_eq!(web.spread(), [2, 0]);
        web.after(1);
        assert_eq!(steps(&web), []);

        web.world.availability(1, Availability::Active);
        web.world.run();
        assert_eq!(web.spread(), [2, 0]);
    }
}

#[test]
fn another_deadline_counts_from_its_request_also_after_a_step_of_the_clock() {
    let mut web = stuck(UpdateOrder::StartFirst);
    let drain = |seconds| ControlRequest::DrainNode {
        keeps_volumes: false,
        id: N1,
        deadline: Some(Duration::from_secs(seconds)),
    };
    assert!(web.world.request(drain(100_000)).is_err());
    web.world.request(drain(30)).unwrap();
    web.world.now = Timestamp::from_seconds(900_000);
    web.world
        .apply(&corrections(&web.world.store, web.world.now));
    web.after(29);
    assert_eq!(web.spread(), [2, 0]);
    web.after(1);
    assert_eq!(web.spread(), [0, 0]);
}

#[test]
fn a_cancelled_drain_keeps_the_tasks_that_have_not_moved() {
    let mut web = stuck(UpdateOrder::StartFirst);
    let before = web.world.running(web.id);
    web.world.availability(1, Availability::Active);
    web.after(700);
    assert_eq!(web.world.runnable(web.id), before);
}

#[test]
fn a_stalled_drain_does_not_block_the_update_that_cures_it() {
    for name in ["web:1", "web:2"] {
        let mut web = stuck(UpdateOrder::StartFirst);
        web.world.update(web.id, |spec| {
            image(spec, name);
            Arc::make_mut(&mut spec.task).placement.constraints.clear();
        });
        web.world.run();
        assert_eq!(web.spread(), [0, 2], "{name}");
    }
}

#[test]
fn a_replacement_that_fails_stops_nothing_and_is_tried_again() {
    for order in ORDERS {
        let mut web = Web::crowded(spec(2, order), 2);
        web.world.availability(1, Availability::Drain);
        web.reject_next();
        web.after(4);
        assert_eq!(
            steps(&web),
            [Step::Retrying("a full disk".into()), Step::Queued]
        );
        web.after(1);
        assert_eq!(web.spread(), [0, 2]);
    }
}

#[test]
fn a_silent_node_is_drained_at_once() {
    let mut web = Web::crowded(spec(3, UpdateOrder::StartFirst), 2);
    web.world.silence([1], false);
    web.world.availability(1, Availability::Drain);
    web.world.settle();
    assert_eq!(web.world.on_nodes(web.id), [(2, 3)].into());
}

#[test]
fn global_tasks_stop_last_but_do_not_wait_for_ever() {
    for is_stubborn in [false, true] {
        let mut web = Web::crowded(spec(1, UpdateOrder::StopFirst), 1);
        let shipper = web.world.create(global("shipper"));
        web.world.run();
        web.world.stubborn = true;
        web.drain(1);
        web.world.update(shipper, |spec| image(spec, "web:2"));
        web.after(669);
        assert_eq!(steps(&web), [Step::Last, Step::Stopping]);

        web.world.stubborn = is_stubborn;
        web.after(is_stubborn.into());
        assert!(web.world.runnable(shipper).is_empty());
    }
}
