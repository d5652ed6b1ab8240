//! Drains, rebalancing, canaries and the history, and the budget that they share with updates.

mod autoscaling;
mod canary;
mod drain;
mod history;
mod previous;
mod proven;
mod rebalance;
mod separation;
mod sites;
mod start_first;
mod verdicts;

use std::time::Duration;

use proptest::prelude::*;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{Availability, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder};

use crate::testing::{World, global, image, replicated};

const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];

fn spec(replicas: u64, order: UpdateOrder) -> ServiceSpec {
    let config = UpdateConfig {
        order,
        monitor: Duration::ZERO,
        ..UpdateConfig::default()
    };
    ServiceSpec {
        update: Some(config.clone()),
        rollback: Some(config),
        ..replicated("web", replicas)
    }
}

impl World {
    pub(super) fn try_scale(&mut self, id: ServiceId, replicas: u64) -> Result<(), Failure> {
        let service = self.service(id);
        let version = service.meta.version;
        let mut spec = Box::new(service.spec.clone());
        spec.mode = ServiceMode::Replicated { replicas };
        self.request(ControlRequest::UpdateService {
            id,
            version,
            spec,
            edit: None,
        })
        .map(drop)
    }
}

/// A cluster with one service.
struct Web {
    world: World,
    id: ServiceId,
}

impl Web {
    /// Starts all tasks on n1, and then adds the other nodes.
    fn crowded(spec: ServiceSpec, nodes: u128) -> Self {
        let mut world = World::new(1);
        let id = world.create(spec);
        world.run();
        world.pass(100);
        for number in 2..=nodes {
            world.add_node(number);
        }
        Self { world, id }
    }

    fn after(&mut self, seconds: u64) {
        self.world.run();
        self.world.pass(seconds);
        self.world.run();
    }

    fn deploy(&mut self, name: &str) {
        self.world.update(self.id, |spec| image(spec, name));
        self.after(1);
    }

    /// Lets all running tasks with an image fail, and waits for their restart.
    fn kill(&mut self, name: &str) {
        for task in self.world.running(self.id) {
            if task.spec.container.image == name {
                self.world.report(task.id, TaskState::Failed);
            }
        }
        self.after(60);
    }

    fn scale(&mut self, replicas: u64) {
        self.world.scale(self.id, replicas);
        self.after(1);
    }

    fn relabel(&mut self) {
        let value = self.world.store.version().to_string();
        self.world.update(self.id, |spec| {
            drop(spec.labels.insert("note".into(), value))
        });
        self.after(1);
    }

    fn drain(&mut self, node: u128) {
        self.world.availability(node, Availability::Drain);
        self.world.run();
    }

    /// Lets the next task that the leader places fail on its node.
    fn reject_next(&mut self) {
        self.world.settle();
        let mut tasks = self.world.runnable(self.id).into_iter();
        let placed = tasks.find(|task| task.status.state == TaskState::Assigned);
        self.world
            .report_error(placed.unwrap().id, TaskState::Rejected, "a full disk");
        self.world.run();
    }

    fn ask(&mut self, steering: Steering) -> Result<(), String> {
        let id = self.id;
        let answer = self
            .world
            .request(ControlRequest::SteerService { id, steering });
        answer.map(drop).map_err(|failure| failure.message)
    }

    fn steer(&mut self, steering: Steering) {
        self.ask(steering).unwrap();
        self.after(1);
    }

    /// Returns the number of running tasks on each node.
    fn spread(&self) -> Vec<usize> {
        let running = self.world.running(self.id);
        let on = |id| {
            running
                .iter()
                .filter(|task| task.node_id == Some(id))
                .count()
        };
        self.world.store.nodes().map(|node| on(node.id)).collect()
    }

    /// Returns the state of the update and the sorted tags of the running tasks, such as `paused 1 1 2`.
    fn state(&self) -> String {
        let running = self.world.running(self.id);
        let mut tags = Vec::from_iter(
            running
                .iter()
                .map(|task| task.spec.container.image.replace("web:", "")),
        );
        tags.sort();
        format!("{} {}", self.world.update_state(self.id), tags.join(" "))
    }
}

#[test]
fn commands_are_refused_where_they_cannot_work() {
    let mut web = Web::crowded(global("web"), 1);
    for (steering, reason) in [
        (Steering::Pause, "no running update"),
        (Steering::Resume, "no paused update"),
        (Steering::Promote, "no canaries"),
        (Steering::Rebalance, "not replicated"),
        (Steering::RollBackTo(7), "no earlier revision 7"),
        (Steering::RollBackToLastGood, "no earlier revision"),
    ] {
        let refusal = web.ask(steering).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn updates_drains_and_rebalancing_keep_to_one_parallelism(
        parallelism in 1..4usize,
        order in prop::sample::select(ORDERS.to_vec()),
        steps in prop::collection::vec(0..12u8, 40),
    ) {
        let mut spec = spec(8, order);
        spec.update.as_mut().unwrap().parallelism = parallelism as u64;
        let mut web = Web::crowded(spec, 4);
        let least = if order == UpdateOrder::StartFirst { 8 } else { 8 - parallelism };
        for step in steps {
            match step {
                0 | 1 => web.world.availability(u128::from(step) + 1, Availability::Drain),
                2 => web.world.availability(1, Availability::Active),
                3 => web.world.update(web.id, |spec| image(spec, "web:2")),
                4 => web.ask(Steering::Rebalance).unwrap(),
                5 => drop(web.ask(Steering::Pause)),
                6 => drop(web.ask(Steering::Resume)),
                7 => web.world.fail_over(),
                _ => web.world.agents(),
            }
            web.world.pass(1);
            web.world.settle();
            prop_assert!(web.world.running(web.id).len() >= least, "{}", web.world.show(web.id));
        }

        web.drain(1);
        prop_assert_eq!(web.spread()[0], 0);
        prop_assert_eq!(web.world.running(web.id).len(), 8);
    }
}
