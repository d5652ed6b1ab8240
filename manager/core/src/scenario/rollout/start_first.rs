//! The last old task of a start-first update, and host ports that both tasks need.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::object::TaskState;
use shoal_proto::spec::{
    FailureAction, Mount, MountKind, PublishMode, ServiceMode, ServiceSpec, UpdateOrder,
};

use super::{Web, spec};
use crate::testing::{Fate, World, image, port};

fn monitored(replicas: u64) -> ServiceSpec {
    let mut spec = spec(replicas, UpdateOrder::StartFirst);
    let update = spec.update.as_mut().unwrap();
    update.monitor = Duration::from_secs(30);
    update.parallelism = 0;
    spec
}

fn with_host_port() -> ServiceSpec {
    let mut spec = spec(1, UpdateOrder::StartFirst);
    spec.endpoint.ports = vec![port(80, 80)];
    spec.endpoint.ports[0].mode = PublishMode::Host;
    spec
}

#[test]
fn the_last_old_task_stays_for_the_monitoring_period() {
    let mut web = Web::crowded(monitored(3), 2);
    web.deploy("web:2");
    web.world.fail_over();
    web.after(28);
    assert_eq!(web.state(), "updating 1 2 2 2");
    web.after(1);
    assert_eq!(web.state(), "completed 2 2 2");
}

#[test]
fn a_crashing_version_never_displaces_the_last_old_task() {
    for action in [
        FailureAction::Pause,
        FailureAction::Rollback,
        FailureAction::Continue,
    ] {
        let mut spec = monitored(1);
        spec.update.as_mut().unwrap().failure_action = action;
        let mut web = Web::crowded(spec, 1);
        let old = web.world.running(web.id);
        web.world.fates.insert("web:2".into(), Fate::Fails);
        web.deploy("web:2");
        (0..3).for_each(|_| web.after(60));
        assert_eq!(web.world.running(web.id), old, "{action:?}");
    }
}

#[test]
fn a_further_update_and_a_drain_spare_the_last_old_task() {
    let mut web = Web::crowded(monitored(1), 2);
    web.deploy("web:2");
    web.deploy("web:3");
    web.drain(2);
    assert_eq!(web.state(), "updating 1 3");
    (0..2).for_each(|_| web.after(30));
    assert_eq!(web.state(), "completed 3");
    assert_eq!(web.spread(), [1, 0]);
}

#[test]
fn an_old_task_on_the_same_volume_stops_at_once() {
    let mut spec = monitored(1);
    Arc::make_mut(&mut spec.task).container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        ..Mount::default()
    }];
    spec.volume_share = Some(shoal_proto::spec::VolumeShare::Together);
    spec.stop_delay_ms = std::num::NonZeroU32::new(20_000);
    let mut web = Web::crowded(spec, 2);
    web.deploy("web:2");
    assert!(
        web.world
            .store
            .tasks()
            .all(|task| task.stop_delay_ms.is_none())
    );
    assert_eq!(web.state(), "updating 2");
}

#[test]
fn a_host_port_stops_the_old_task_first_only_on_its_own_node() {
    let one = ServiceMode::default();
    for (mode, nodes, most) in [(ServiceMode::Global, 1, 1), (one, 1, 1), (one, 2, 2)] {
        let mut web = Web::crowded(
            ServiceSpec {
                mode,
                ..with_host_port()
            },
            nodes,
        );
        web.world.update(web.id, |spec| image(spec, "web:2"));
        web.world.stubborn = true;
        web.after(1);
        let tasks = web.world.store.tasks_of_service(web.id);
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        assert_eq!(running.count(), most, "{mode:?} on {nodes}");

        web.world.stubborn = false;
        web.after(1);
        assert_eq!(web.state(), "completed 2");
    }
}

#[test]
fn a_host_port_gets_a_warning() {
    let request = ControlRequest::CreateService(Box::new(with_host_port()));
    let Ok(ControlResponse::Service(_, warnings)) = World::new(1).request(request) else {
        panic!("no service");
    };
    assert!(warnings[0].contains("80/tcp, so a start-first update is stop-first"));
}

#[test]
fn a_task_on_a_silent_node_does_not_release_the_last_old_one() {
    let mut web = Web::crowded(monitored(1), 2);
    web.deploy("web:2");
    web.world.silence([2], false);
    web.after(30);
    assert_eq!(web.state(), "updating 1 2");
}

#[test]
fn a_returning_node_keeps_a_task_whose_successor_has_no_room() {
    let mut spec = monitored(1);
    Arc::make_mut(&mut spec.task).placement.max_replicas = 1;
    let mut web = Web::crowded(spec, 1);
    web.deploy("web:2");
    web.world.cut_off([1]);
    web.after(15);
    web.world.back(1);
    web.after(1);
    assert_eq!(web.state(), "updating 1");
}
