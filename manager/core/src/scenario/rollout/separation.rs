//! Replicas that share one node: the finding, and the move in new clusters.

use std::sync::Arc;

use shoal_proto::extension::REBALANCE;
use shoal_proto::id::NodeId;
use shoal_proto::level::LEVEL;
use shoal_proto::object::rollout::Steering;
use shoal_proto::object::{Cluster, Task, TaskState};
use shoal_proto::spec::{
    Availability, Mount, MountKind, RestartCondition, RestartPolicy, ServiceSpec, UpdateOrder,
};

use super::{ORDERS, Web, spec};
use crate::services::crowding::Crowding;
use crate::store::change::Change;
use crate::testing::{World, image, per_node, replicated, with_task};

fn pair() -> ServiceSpec {
    spec(2, UpdateOrder::StopFirst)
}

fn large(spec: ServiceSpec, gib: i64) -> ServiceSpec {
    with_task(spec, |task| {
        task.resources.reservations.memory_bytes = gib << 30
    })
}

impl Web {
    /// Starts all tasks on the only node of a cluster that was founded at this level. Then n2 joins.
    fn founded_at(first_level: u32, spec: ServiceSpec) -> Self {
        let mut world = World::new(0);
        let cluster = Cluster::clone(world.store.cluster().unwrap());
        world.apply(&[Change::update(Cluster {
            first_level,
            ..cluster
        })]);
        world.add_node(1);
        let id = world.create(spec);
        let mut web = Self { world, id };
        web.after(100);
        web.world.add_node(2);
        web.world.run();
        web
    }

    fn founded(spec: ServiceSpec) -> Self {
        Self::founded_at(LEVEL, spec)
    }

    fn crowding(&self) -> Option<Crowding> {
        let service = self.world.service(self.id);
        Crowding::of(&self.world.store, &service, self.world.now)
    }

    /// Waits until the separation has placed its task, and returns that.
    fn new_task(&mut self) -> Arc<Task> {
        self.world.pass(60);
        self.world.settle();
        let mut tasks = self.world.runnable(self.id).into_iter();
        tasks.find(|task| !task.is_serving()).unwrap()
    }

    #[track_caller]
    fn assert_rests(&mut self) {
        for seconds in [1, 10, 60, 600, 3600] {
            self.world.pass(seconds);
            assert_eq!(self.world.plan(), 0);
        }
        self.world.fail_over();
        assert_eq!(self.world.plan(), 0);
        assert_eq!(self.world.planner.wake_at(), None);
    }
}

#[test]
fn one_task_moves_a_minute_after_a_node_joins_or_returns() {
    let mut web = Web::founded(spec(4, UpdateOrder::StopFirst));
    for fails_over in [false, true] {
        assert_eq!(web.crowding().unwrap().vacant_node, NodeId::from_bits(2));
        for (seconds, expected) in [(59, [4, 0]), (1, [3, 1]), (60, [3, 1])] {
            if fails_over {
                web.world.fail_over();
            }
            web.after(seconds);
            assert_eq!(web.spread(), expected);
        }
        assert_eq!(web.crowding(), None);
        web.assert_rests();

        web.world.lose(2);
        web.after(600);
        assert_eq!(web.crowding(), None);
        web.world.back(2);
        web.world.run();
    }
}

#[test]
fn the_old_task_runs_until_the_new_one_does() {
    for order in ORDERS {
        let mut web = Web::founded(spec(2, order));
        let new = web.new_task();
        for state in [TaskState::Ready, TaskState::Starting] {
            web.world.report(new.id, state);
            web.world.fail_over();
            web.world.settle();
            assert_eq!(web.world.runnable(web.id).len(), 3);
        }
        web.after(1);
        assert_eq!(web.spread(), [1, 1]);
        assert!(!web.world.service(web.id).is_rebalancing());
    }
}

#[test]
fn older_clusters_and_manual_services_are_only_reported() {
    let mut manual = pair();
    manual.labels.insert(REBALANCE.into(), "Manual".into());
    for mut web in [Web::founded_at(4, pair()), Web::founded(manual)] {
        web.assert_rests();
        assert!(web.crowding().unwrap().can_rebalance);
        web.steer(Steering::Rebalance);
        assert_eq!(web.crowding(), None);
    }
}

#[test]
fn a_task_that_must_not_start_again_is_only_reported() {
    let policy = RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    };
    let mut web = Web::founded(with_task(pair(), |task| task.restart = Some(policy)));
    web.assert_rests();
    assert!(!web.crowding().unwrap().can_rebalance);
}

#[test]
fn data_and_nodes_that_do_not_fit_give_no_finding_and_no_move() {
    let mounting = |kind| {
        let mount = Mount {
            kind,
            target: "/data".into(),
            source: if kind == MountKind::Bind {
                "/srv"
            } else {
                "rows"
            }
            .into(),
            ..Mount::default()
        };
        with_task(pair(), |task| task.container.mounts = vec![mount])
    };
    let pinned = with_task(pair(), |task| {
        task.placement.constraints = vec!["node.hostname==n1".into()]
    });
    let single = spec(1, UpdateOrder::StopFirst);
    let specs = [
        per_node(mounting(MountKind::Volume)),
        mounting(MountKind::Bind),
        pinned,
        single,
    ];
    let mut webs = Vec::from(specs.map(Web::founded));

    let obstacles: [fn(&mut World); 3] = [
        |world| world.availability(2, Availability::Pause),
        |world| world.disk_pressure(2, true),
        |world| world.silence([2], false),
    ];
    for obstacle in obstacles {
        let mut web = Web::founded(pair());
        obstacle(&mut web.world);
        webs.push(web);
    }

    for mut web in webs {
        web.after(60);
        assert_eq!((web.crowding(), web.spread()[1]), (None, 0));
    }
}

#[test]
fn no_task_moves_from_or_to_a_flapping_node() {
    for node in [1, 2] {
        let mut web = Web::founded(pair());
        for _ in 0..5 {
            web.world.silence([node], false);
            web.after(1);
            web.world.back(node);
            web.after(59);
            assert_eq!(web.spread(), [2, 0]);
        }
        web.after(1);
        assert_eq!(web.spread(), [1, 1]);
    }
}

#[test]
fn a_failed_move_changes_nothing_and_is_repeated_only_for_a_new_turn() {
    let mut web = Web::founded(pair());
    let before = web.world.running(web.id);
    let new = web.new_task();
    web.world
        .report_error(new.id, TaskState::Rejected, "No such image: web:1");
    web.world.settle();

    web.assert_rests();
    assert_eq!(web.world.runnable(web.id), before);
    assert!(web.crowding().is_some());
    let last = web.world.service(web.id).rebalance.clone().unwrap();
    assert!(last.error.contains("No such image"), "{last:?}");

    web.world.add_node(3);
    web.after(60);
    assert_eq!(web.spread(), [1, 0, 1]);
}

#[test]
fn a_new_task_that_hangs_or_loses_its_node_is_given_up() {
    for is_lost in [false, true] {
        let mut web = Web::founded(pair());
        let before = web.world.running(web.id);
        web.new_task();
        if is_lost {
            web.world.lose(2);
        }
        for _ in 0..3 {
            web.world.settle();
            web.world.pass(3600);
        }
        assert_eq!(web.world.runnable(web.id), before);
        assert!(!web.world.service(web.id).is_rebalancing());
    }
}

#[test]
fn a_task_that_comes_back_after_crashes_does_not_move_again() {
    let mut web = Web::founded(pair());
    web.after(60);
    for _ in 0..10 {
        let mut tasks = web.world.running(web.id).into_iter();
        if let Some(task) = tasks.find(|task| task.node_id == Some(NodeId::from_bits(2))) {
            web.world.report(task.id, TaskState::Failed);
        }
        web.world.run();
        while web.world.running(web.id).len() < 2 {
            web.after(1);
        }
    }
    web.assert_rests();
    assert_eq!(web.spread(), [2, 0]);
}

#[test]
fn a_move_waits_for_room() {
    let mut web = Web::founded(large(pair(), 2));
    let neighbour = web.world.create(large(replicated("db", 1), 7));
    web.after(100);
    assert_eq!((web.crowding(), web.spread()), (None, vec![2, 0]));

    web.world.remove(neighbour);
    web.world.run();
    assert_eq!(web.spread(), [1, 1]);
}

#[test]
fn of_two_services_only_one_gets_the_last_room() {
    let mut web = Web::founded(large(pair(), 2));
    web.world.availability(2, Availability::Pause);
    let other = web.world.create(large(replicated("api", 2), 2));
    web.world.run();
    web.world.change_node(2, |node| {
        node.spec.availability = Availability::Active;
        node.description.as_mut().unwrap().resources.memory_bytes = 3 << 30;
    });

    web.after(60);
    web.assert_rests();
    let used = [web.id, other].map(|id| web.world.on_nodes(id).len());
    assert_eq!(used.iter().sum::<usize>(), 3);
    assert_eq!(
        web.world.running(web.id).len() + web.world.running(other).len(),
        4
    );
}

#[test]
fn nothing_moves_during_an_update() {
    let mut canary = pair();
    canary.canaries = Some(1);
    let mut web = Web::founded(canary);
    web.world.availability(2, Availability::Pause);
    web.world.update(web.id, |spec| image(spec, "web:2"));
    web.after(1);
    web.world.availability(2, Availability::Active);
    web.after(600);
    assert_eq!(web.spread(), [2, 0]);
}

#[test]
fn a_user_turns_a_separation_into_a_whole_rebalancing() {
    let mut web = Web::founded(spec(4, UpdateOrder::StopFirst));
    web.new_task();
    web.steer(Steering::Rebalance);
    assert_eq!(web.spread(), [2, 2]);
}

#[test]
fn no_separation_repeats_the_failed_move_of_a_user() {
    let mut web = Web::founded(pair());
    web.world.pass(60);
    web.ask(Steering::Rebalance).unwrap();
    web.reject_next();
    web.assert_rests();
    assert_eq!(web.spread(), [2, 0]);
}
