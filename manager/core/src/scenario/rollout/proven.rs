//! Restarts, scaling and new labels while an update has not succeeded.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::object::TaskState;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{
    Availability, FailureAction, Mount, MountKind, ServiceMode, ServiceSpec, UpdateOrder,
};

use super::{ORDERS, Web, spec};
use crate::testing::{Fate, image, on, overlay};

const UNHEALTHY: Fate = Fate::EndsUnseen(TaskState::Failed);

/// The reasons why an update waits after its first slot.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Wait {
    Failure,
    Canary,
    User,
    Delay,
}

const WAITS: [Wait; 4] = [Wait::Failure, Wait::Canary, Wait::User, Wait::Delay];

impl Wait {
    /// Returns a service of three replicas whose update to `web:2` waits for this reason.
    fn enter(self, order: UpdateOrder) -> Web {
        let mut spec = spec(3, order);
        spec.canaries = (self == Self::Canary).then_some(1);
        if self == Self::Delay {
            spec.update.as_mut().unwrap().delay = Duration::from_secs(1000);
        }
        let mut web = Web::crowded(spec, 2);
        web.world.limit_history(0);
        if self == Self::Failure {
            web.world.fates.insert("web:2".into(), UNHEALTHY);
        }
        web.world.update(web.id, |spec| image(spec, "web:2"));
        web.world.settle();
        if self == Self::User {
            web.steer(Steering::Pause);
        }
        web.after(1);
        web
    }

    fn state(self) -> &'static str {
        if self == Self::Delay {
            "updating"
        } else {
            "paused"
        }
    }
}

fn in_each_wait(check: impl Fn(Wait, Web)) {
    for wait in WAITS {
        for order in ORDERS {
            println!("{wait:?}, {order:?}");
            check(wait, wait.enter(order));
        }
    }
}

fn failed(spec: ServiceSpec) -> Web {
    let mut web = Web::crowded(spec, 1);
    web.world.fates.insert("web:2".into(), UNHEALTHY);
    web.deploy("web:2");
    web
}

#[test]
fn restarts_get_the_proven_spec_in_each_wait() {
    in_each_wait(|_, mut web| {
        let before = web.state();
        web.world.fail_over();
        web.kill("web:1");
        assert_eq!(web.state(), before);
    });
}

#[test]
fn scaling_up_and_labels_stop_no_task_in_each_wait() {
    in_each_wait(|wait, mut web| {
        let before = web.world.running(web.id);
        let expected = web.state().replacen(" 1", " 1 1 1", 1);
        web.scale(4);
        web.relabel();
        web.scale(5);
        assert_eq!(web.state(), expected);
        assert_eq!(web.world.update_state(web.id), wait.state());
        let after = web.world.running(web.id);
        assert!(before.iter().all(|task| after.contains(task)));

        let version = web.world.service(web.id).meta.version;
        let id = web.id;
        web.world
            .request(ControlRequest::RollbackService { id, version })
            .unwrap();
        web.after(1);
        assert_eq!(web.state(), "rollback_completed 1 1 1 1 1");
    });
}

#[test]
fn scaling_down_keeps_the_pause_and_an_old_task() {
    in_each_wait(|wait, mut web| {
        web.scale(1);
        assert_eq!(web.world.update_state(web.id), wait.state());
        if wait != Wait::Delay {
            assert_eq!(web.state(), "paused 1");
            web.scale(0);
            web.scale(1);
            assert_eq!(web.state(), "paused 1");
        }
    });
}

#[test]
fn the_delay_outlasts_the_removal_of_its_slot() {
    let mut web = Wait::Delay.enter(UpdateOrder::StopFirst);
    web.world.silence([2], false);
    web.scale(2);
    web.after(900);
    assert_eq!(web.state(), "updating 1 1");
    web.after(100);
    assert_eq!(web.state(), "updating 1 2");
}

#[test]
fn a_completed_update_drops_the_proven_spec() {
    let mut web = Wait::Canary.enter(UpdateOrder::StopFirst);
    web.steer(Steering::Promote);
    assert_eq!(web.world.service(web.id).proven, None);
    web.scale(4);
    assert_eq!(web.state(), "none 2 2 2 2");
}

#[test]
fn the_proven_spec_outlasts_several_failed_updates() {
    let mut web = failed(spec(1, UpdateOrder::StopFirst));
    web.world.fates.insert("web:3".into(), UNHEALTHY);
    web.deploy("web:3");
    web.scale(2);
    assert_eq!(web.state(), "paused 1");

    web.world.update(web.id, |spec| {
        spec.update.as_mut().unwrap().failure_action = FailureAction::Rollback;
        image(spec, "web:2");
    });
    web.after(1);
    assert_eq!(web.state(), "rollback_completed 1 1");
}

#[test]
fn a_repeated_update_tries_its_failed_slot_first() {
    let mut spec = spec(6, UpdateOrder::StopFirst);
    spec.update = None;
    let mut web = failed(spec);
    web.world.fates.insert("web:2".into(), Fate::Fails);
    for _ in 0..3 {
        web.after(1);
        web.deploy("web:2");
        web.after(60);
        web.after(1);
        web.steer(Steering::Resume);
        web.after(60);
        assert_eq!(web.state(), "paused 1 1 1 1 1");
    }

    web.world.fates.clear();
    web.after(1);
    web.steer(Steering::Resume);
    (0..3).for_each(|_| web.after(60));
    assert_eq!(web.state(), "completed 2 2 2 2 2 2");
}

#[test]
fn a_spec_that_has_recovered_in_all_slots_counts_as_proven() {
    let mut web = failed(spec(1, UpdateOrder::StopFirst));
    web.world.fates.clear();
    (0..2).for_each(|_| web.after(60));
    web.scale(2);
    assert_eq!(web.state(), "paused 2 2");
}

#[test]
fn a_new_node_gets_the_proven_spec_of_a_global_service() {
    let mut spec = spec(0, UpdateOrder::StopFirst);
    spec.mode = ServiceMode::Global;
    let mut web = failed(spec);
    web.world.add_node(2);
    web.after(1);
    assert_eq!(web.state(), "paused 1");
}

#[test]
fn a_failed_rollback_keeps_the_spec_that_works() {
    let mut web = Web::crowded(spec(3, UpdateOrder::StopFirst), 1);
    web.deploy("web:2");
    web.world.fates.insert("web:1".into(), UNHEALTHY);
    web.steer(Steering::RollBackTo(1));
    web.kill("web:2");
    web.scale(4);
    assert_eq!(web.state(), "rollback_paused 2 2 2");
}

#[test]
fn a_stopped_service_starts_only_its_new_version() {
    let mut web = Web::crowded(spec(1, UpdateOrder::StopFirst), 1);
    web.scale(0);
    web.world.update(web.id, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 2 };
        image(spec, "web:2");
    });
    web.world.settle();
    let mut tasks = web.world.store.tasks_of_service(web.id);
    assert!(tasks.all(|task| task.spec_version == 2));
}

fn with_volume() -> ServiceSpec {
    let mut spec = spec(3, UpdateOrder::StopFirst);
    Arc::make_mut(&mut spec.task).container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: "data-{{.Task.Slot}}".into(),
        target: "/data".into(),
        ..Mount::default()
    }];
    spec
}

#[test]
fn a_version_that_failed_on_a_volume_keeps_its_slot_over_a_drain() {
    let mut spec = with_volume();
    spec.mode = ServiceMode::Global;
    let mut web = failed(spec);
    web.drain(1);
    web.world.availability(1, Availability::Active);
    web.after(1);
    assert_eq!(web.world.runnable(web.id)[0].spec_version, 2);
}

#[test]
fn a_slot_with_a_volume_does_not_return_to_an_older_version() {
    let mut spec = with_volume();
    spec.canaries = Some(2);
    let mut web = Web::crowded(spec, 1);
    web.deploy("web:2");
    web.world.fates.insert("web:3".into(), UNHEALTHY);
    web.deploy("web:3");
    web.kill("web:2");
    assert_eq!(web.state(), "paused 1 2");
}

#[test]
fn new_replicas_get_the_current_spec_if_the_proven_one_has_lost_its_network() {
    let mut web = Web::crowded(spec(1, UpdateOrder::StopFirst), 1);
    let network = web.world.create_network(overlay("old"));
    web.world.update(web.id, |spec| {
        Arc::make_mut(&mut spec.task).networks = vec![on(network)]
    });
    web.after(1);
    web.world.fates.insert("web:2".into(), UNHEALTHY);
    web.world.update(web.id, |spec| {
        Arc::make_mut(&mut spec.task).networks.clear();
        image(spec, "web:2");
    });
    web.after(1);

    web.world
        .request(ControlRequest::RemoveNetwork(network))
        .unwrap();
    web.world.fates.clear();
    web.scale(2);
    assert_eq!(web.state(), "paused 2");
}

#[test]
fn a_task_that_ends_beside_a_blocked_rollback_gets_no_second_successor() {
    let mut spec = spec(1, UpdateOrder::StopFirst);
    spec.update.as_mut().unwrap().monitor = Duration::from_secs(1000);
    let mut web = Web::crowded(spec, 0);
    web.world.update(web.id, |spec| image(spec, "web:2"));
    web.after(1);
    web.world
        .change_node(1, |node| node.spec.availability = Availability::Pause);
    web.steer(Steering::RollBackTo(1));
    web.after(1);

    let task = web.world.running(web.id)[0].id;
    web.world.report(task, TaskState::Failed);
    web.world.plan();
    assert_eq!(web.world.runnable(web.id).len(), 1);
}
