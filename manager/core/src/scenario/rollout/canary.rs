//! Canaries, and updates that a user pauses.

use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::object::TaskState;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{FailureAction, ServiceMode, UpdateOrder};

use super::{ORDERS, Web, spec};
use crate::testing::Fate;

fn waiting(order: UpdateOrder) -> Web {
    let mut spec = spec(4, order);
    spec.canaries = Some(1);
    spec.update.as_mut().unwrap().failure_action = FailureAction::Rollback;
    let mut web = Web::crowded(spec, 1);
    web.deploy("web:2");
    web
}

#[test]
fn canaries_wait_for_their_promotion_at_each_update() {
    for order in ORDERS {
        let mut web = waiting(order);
        web.world.fail_over();
        web.after(86_400);
        assert_eq!(web.state(), "paused 1 1 1 2");
        assert!(web.ask(Steering::Resume).is_err());

        web.world.update(web.id, |spec| spec.canaries = Some(2));
        web.after(1);
        assert_eq!(web.state(), "paused 1 1 2 2");
        web.steer(Steering::Promote);
        assert_eq!(web.state(), "completed 2 2 2 2");
        web.deploy("web:3");
        assert_eq!(web.state(), "paused 2 2 3 3");
    }
}

#[test]
fn crashes_scaling_drains_and_rebalancing_do_not_spread_a_canary() {
    for order in ORDERS {
        let mut web = waiting(order);
        web.after(60);
        web.world
            .report(web.world.running(web.id)[3].id, TaskState::Failed);
        web.world.scale(web.id, 6);
        web.after(5);
        web.world.add_node(2);
        web.steer(Steering::Rebalance);
        assert_eq!(web.spread(), [3, 3]);
        web.drain(1);
        assert_eq!(web.spread(), [0, 6]);
        assert_eq!(web.state(), "paused 1 1 1 1 1 2");
    }
}

#[test]
fn a_rollback_never_leads_to_an_earlier_canary() {
    let mut web = waiting(UpdateOrder::StartFirst);
    web.world.scale(web.id, 5);
    web.deploy("web:3");
    assert_eq!(web.state(), "paused 1 1 1 1 3");

    let id = web.id;
    let version = web.world.service(id).meta.version;
    web.world
        .request(ControlRequest::RollbackService { id, version })
        .unwrap();
    web.after(1);
    assert_eq!(web.state(), "rollback_completed 1 1 1 1 1");
}

#[test]
fn a_waiting_canary_that_keeps_crashing_fails_the_update() {
    let mut web = waiting(UpdateOrder::StopFirst);
    web.world.fates.insert("web:2".into(), Fate::Fails);
    web.after(5);
    assert_eq!(web.state(), "rollback_completed 1 1 1 1");
}

#[test]
fn new_and_returning_nodes_of_a_global_service_get_the_old_spec_until_the_promotion() {
    let mut spec = spec(0, UpdateOrder::StopFirst);
    spec.mode = ServiceMode::Global;
    spec.canaries = Some(1);
    let mut web = Web::crowded(spec, 2);
    web.after(1);
    web.deploy("web:2");
    web.world.lose(2);
    web.after(60);
    web.world.back(2);
    web.world.add_node(3);
    web.after(1);
    assert_eq!(web.state(), "paused 1 1 2");
    web.steer(Steering::Promote);
    assert_eq!(web.state(), "completed 2 2 2");
}

#[test]
fn a_paused_update_holds_up_no_drain_and_goes_on_where_it_was() {
    let mut spec = spec(3, UpdateOrder::StopFirst);
    spec.update.as_mut().unwrap().delay = Duration::from_secs(60);
    let mut web = Web::crowded(spec, 2);
    web.deploy("web:2");
    web.steer(Steering::Pause);
    web.drain(1);
    assert_eq!(web.spread(), [0, 3]);
    web.deploy("web:2");
    web.after(1000);
    assert_eq!(web.state(), "paused 1 1 2");
    web.steer(Steering::Resume);
    assert_eq!(web.state(), "updating 1 2 2");
}

#[test]
fn a_failed_update_is_not_spread_by_a_drain_and_can_be_resumed() {
    for order in ORDERS {
        let mut web = Web::crowded(spec(3, order), 2);
        web.world.fates.insert("web:2".into(), Fate::NoImage);
        web.deploy("web:2");
        web.drain(1);
        assert_eq!(web.spread(), [0, 3]);
        assert_eq!(web.state(), "paused 1 1 1");
        web.world.fates.clear();
        web.after(60);
        web.steer(Steering::Resume);
        assert_eq!(web.state(), "completed 2 2 2");
    }
}

#[test]
fn scaling_the_old_tasks_away_promotes_nothing() {
    let mut web = waiting(UpdateOrder::StopFirst);
    for (replicas, state) in [
        (1, "paused 1"),
        (3, "paused 1 1 2"),
        (0, "paused "),
        (3, "paused 1 1 2"),
    ] {
        web.world.scale(web.id, replicas);
        web.after(1);
        assert_eq!(web.state(), state);
    }
}

#[test]
fn growth_beyond_the_canaries_is_refused_without_an_old_spec() {
    let mut web = waiting(UpdateOrder::StopFirst);
    web.scale(0);
    let mut service = (*web.world.service(web.id)).clone();
    service.proven = None;
    web.world
        .apply(&[crate::store::change::Change::update(service)]);
    let refusal = web.world.try_scale(web.id, 3).unwrap_err();
    assert!(refusal.message.contains("promote"), "{refusal}");
}
