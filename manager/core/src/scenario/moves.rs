//! Volumes that move with their tasks.

mod binds;
mod drains;
mod failures;
mod groups;
mod property;
mod stacks;
mod unnamed;
mod updates;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::rollout::Steering;
use shoal_proto::object::{MovePhase, TaskState, Volume};
use shoal_proto::spec::{
    Mount, MountKind, RestartCondition, RestartPolicy, ServiceSpec, UpdateOrder, VolumeAffinity,
};

use crate::cluster::images::may_load;
use crate::report::incident::{Incident, incidents};
use crate::report::trouble::data;
use crate::testing::{Disks, Link, World, image, per_node, replicated, with_task};

const PHASES: [MovePhase; 3] = [
    MovePhase::Copying,
    MovePhase::Stopping,
    MovePhase::Finishing,
];

const fn node(number: u128) -> NodeId {
    NodeId::from_bits(number)
}

fn mounting(name: &str, volumes: &[&str]) -> ServiceSpec {
    let mounts = volumes.iter().enumerate().map(|(index, source)| Mount {
        kind: MountKind::Volume,
        source: (*source).into(),
        target: format!("/data{index}"),
        ..Mount::default()
    });
    let mut spec = with_task(replicated(name, 1), |task| {
        task.container.mounts = mounts.collect()
    });
    spec.volume_affinity = Some(VolumeAffinity::Follow);
    per_node(spec)
}

fn constrain(spec: &mut ServiceSpec, constraint: &str) {
    Arc::make_mut(&mut spec.task).placement.constraints = vec![constraint.into()];
}

fn reserve(spec: &mut ServiceSpec, gibibytes: i64) {
    Arc::make_mut(&mut spec.task)
        .resources
        .reservations
        .memory_bytes = gibibytes << 30;
}

fn never_restart(spec: &mut ServiceSpec) {
    Arc::make_mut(&mut spec.task).restart = Some(RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    });
}

fn start_first(spec: &mut ServiceSpec) {
    spec.update.get_or_insert_default().order = UpdateOrder::StartFirst;
}

fn prefer(spec: &mut ServiceSpec) {
    spec.volume_affinity = Some(VolumeAffinity::Preferred);
}

/// The service `db` with the volume `rows` on n1, and an idle n2.
struct Site {
    world: World,
    db: ServiceId,
}

impl Site {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut ServiceSpec)) -> Self {
        let mut world = World::new(1);
        world.disks = Some(Disks::default());
        let mut spec = mounting("db", &["rows"]);
        change(&mut spec);
        let db = world.create(spec);
        world.run();
        world.add_node(2);
        world.pass(100);
        Self { world, db }
    }

    fn add(&mut self, spec: ServiceSpec) -> ServiceId {
        let id = self.world.create(spec);
        self.world.run();
        id
    }

    /// Returns a site whose service has only default settings.
    fn plain(change: impl FnOnce(&mut ServiceSpec)) -> Self {
        Self::with(|db| {
            *db = replicated("db", 1);
            change(db);
        })
    }

    /// Updates the database while its node is the busiest one.
    fn release(&mut self, name: &str) -> String {
        let mut neighbour = replicated("neighbour", 5);
        constrain(&mut neighbour, "node.hostname==n1");
        drop(self.ask(ControlRequest::CreateService(Box::new(neighbour))));
        self.world.run();
        self.world.pass(1);
        self.world.update(self.db, |spec| image(spec, name));
        self.after(60)
    }

    /// Returns the details of the troubles with data.
    fn troubles(&self) -> String {
        let all = data::all(&self.world.store).into_iter();
        Vec::from_iter(all.map(|one| one.detail)).join("; ")
    }

    /// Returns the highest number of the database's tasks that have run at a time in an update with start-first.
    fn overlap(&mut self) -> usize {
        self.world.pass(1);
        self.world.update(self.db, |spec| {
            start_first(spec);
            Arc::make_mut(&mut spec.task).force_update += 1;
        });
        let mut most = 0;
        for _ in 0..20 {
            self.world.settle();
            let tasks = self.world.store.tasks_of_service(self.db);
            let may_run = tasks.filter(|task| {
                task.desired_state == TaskState::Running || task.status.state == TaskState::Running
            });
            most = most.max(may_run.count());
            self.world.agents();
            self.world.pass(5);
        }
        assert_eq!(self.world.update_state(self.db), "completed");
        most
    }

    fn disks(&mut self) -> &mut Disks {
        self.world.disks.as_mut().unwrap()
    }

    fn volume(&self) -> Arc<Volume> {
        let volumes = self.world.store.volumes_of_slot("db", 1);
        volumes.min_by_key(|volume| volume.node).unwrap().clone()
    }

    fn phase(&self) -> Option<MovePhase> {
        self.volume().moving.as_ref().map(|moving| moving.phase)
    }

    fn failure(&self) -> String {
        self.volume()
            .move_failure
            .clone()
            .map(|failure| failure.reason)
            .unwrap_or_default()
    }

    fn ask(&mut self, request: ControlRequest) -> Result<(), String> {
        self.world
            .request(request)
            .map(drop)
            .map_err(|failure| failure.message)
    }

    fn move_to(&mut self, number: u128) -> Result<(), String> {
        self.ask(ControlRequest::MoveVolume {
            id: self.volume().id,
            to: node(number),
        })
    }

    fn cancel(&mut self) -> Result<(), String> {
        self.ask(ControlRequest::CancelVolumeMove(self.volume().id))
    }

    fn drain(&mut self, seconds: Option<u64>, keeps_volumes: bool) {
        let deadline = seconds.map(Duration::from_secs);
        self.ask(ControlRequest::DrainNode {
            id: node(1),
            deadline,
            keeps_volumes,
        })
        .unwrap();
    }

    #[track_caller]
    fn reach(&mut self, phase: MovePhase) {
        self.world.settle();
        for _ in 0..10 {
            if self.phase() == Some(phase) {
                return;
            }
            self.world.turn();
        }
        panic!("not {phase:?}: {:#?}", self.volume());
    }

    /// Returns the nodes on which a service runs.
    fn places(&self, id: ServiceId) -> String {
        let mut places = Vec::new();
        for task in self.world.running(id) {
            let loss = if task.data_left_on.is_some() {
                " without data"
            } else {
                ""
            };
            places.push(format!("n{}{loss}", task.node_id.unwrap().bits()));
        }
        places.sort();
        places.join(" ")
    }

    /// Returns the nodes on which the database runs after so many seconds.
    fn after(&mut self, seconds: u64) -> String {
        self.world.run();
        self.world.pass(seconds);
        self.world.run();
        self.places(self.db)
    }

    #[track_caller]
    fn assert_undisturbed(&mut self, seconds: u64) {
        self.after(seconds);
        let tasks = self.world.show(self.db);
        assert!(tasks.starts_with("1 n1 running/running"), "{tasks}");
    }

    fn told(&self) -> Vec<&str> {
        let name = |incident| match incident {
            Incident::VolumeMoveStarted(_) => Some("started"),
            Incident::VolumeMoved(_) => Some("moved"),
            Incident::VolumeMoveFailed(_, reason) | Incident::UpdateFailed(_, reason) => {
                Some(reason)
            }
            Incident::TaskRestarted(..) => Some("restarted"),
            _ => None,
        };
        let changes = self.world.store.changes_since(0).unwrap();
        changes
            .into_iter()
            .flat_map(incidents)
            .filter_map(name)
            .collect()
    }
}

#[test]
fn a_task_runs_during_the_copy_and_its_stop_is_no_restart() {
    let mut site = Site::with(never_restart);
    site.disks().link = Link::Slow;
    assert!(!may_load(&site.world.store, node(2), "web:1"));
    site.move_to(2).unwrap();
    site.assert_undisturbed(86_400);
    assert!(may_load(&site.world.store, node(2), "web:1"));

    site.disks().link = Link::Works;
    assert_eq!(site.after(0), "n2");
    assert_eq!(site.world.running(site.db)[0].restart.attempts, 0);
    assert_eq!(site.told(), ["started", "moved"]);
    site.move_to(1).unwrap();
    assert_eq!(site.after(0), "n1");
    assert_eq!(site.volume().epoch, 3);
}

#[test]
fn a_user_cancels_a_move_in_each_phase() {
    for phase in PHASES {
        let mut site = Site::with(never_restart);
        site.move_to(2).unwrap();
        site.reach(phase);
        site.cancel().unwrap();
        assert_eq!(site.after(600), "n1");
        assert_eq!(site.told(), ["started", "the move was cancelled"]);
        assert!(site.cancel().unwrap_err().contains("is not moving"));
    }
}

#[test]
fn a_move_takes_another_target_only_while_it_copies() {
    let mut site = Site::new();
    site.world.add_node(3);
    site.move_to(2).unwrap();
    site.move_to(3).unwrap();
    site.reach(MovePhase::Stopping);
    assert!(site.move_to(2).unwrap_err().contains("moving to n3"));
    assert_eq!(site.after(0), "n3");
}

#[test]
fn the_volumes_of_a_stopped_or_removed_service_move_together() {
    let spec = mounting("db", &["rows", "log"]);
    let mut site = Site::with(|db| *db = spec.clone());
    site.world.scale(site.db, 0);
    site.move_to(2).unwrap();
    assert_eq!(site.after(0), "");
    site.world.scale(site.db, 1);
    assert_eq!(site.after(0), "n2");

    site.world.remove(site.db);
    site.world.run();
    site.move_to(1).unwrap();
    site.world.run();
    site.db = site.add(spec);
    assert_eq!(site.after(0), "n1");
}

#[test]
fn a_rebalancing_moves_no_volume() {
    let mut site = Site::with(|db| *db = mounting("db", &["rows{{.Task.Slot}}"]));
    site.world.lose(2);
    site.world.scale(site.db, 2);
    site.world.run();
    site.world.back(2);
    site.ask(ControlRequest::SteerService {
        id: site.db,
        steering: Steering::Rebalance,
    })
    .unwrap();
    assert_eq!(site.after(60), "n1 n1");
}
