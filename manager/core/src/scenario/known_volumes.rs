//! The cluster's knowledge of volumes. The tests write the disks of the nodes, and no volume moves.

mod backups;
mod census;
mod decisions;
mod placement;
mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::assignment::{AssignmentItem, AssignmentKey};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::level::LEVEL;
use shoal_proto::object::{Cluster, TaskState, Volume};
use shoal_proto::spec::{Mount, MountKind, ServiceMode, ServiceSpec, VolumeAffinity};
use shoal_proto::volume::{
    CopyReport, CopyState, Duty, Origin, Storage, VolumeRecord, VolumeReport,
};

use crate::dispatch::Hub;
use crate::store::change::Change;
use crate::store::check_indexes;
use crate::testing::{World, replicated, with_task};
use crate::volumes::{self, State, records};

const fn node(number: u128) -> NodeId {
    NodeId::from_bits(number)
}

/// Adds mounts such as `rows` or `rows:ro`.
fn mounting(spec: ServiceSpec, sources: &[&str]) -> ServiceSpec {
    let known = spec.task.container.mounts.len();
    let mounts = (known..).zip(sources).map(|(index, source)| Mount {
        kind: MountKind::Volume,
        source: source.trim_end_matches(":ro").into(),
        target: format!("/{index}"),
        read_only: source.ends_with(":ro"),
        ..Mount::default()
    });
    with_task(spec, |task| task.container.mounts.extend(mounts))
}

fn single(name: &str) -> ServiceSpec {
    mounting(replicated(name, 1), &["rows"])
}

fn with_affinity(spec: ServiceSpec, affinity: VolumeAffinity) -> ServiceSpec {
    ServiceSpec {
        volume_affinity: Some(affinity),
        ..spec
    }
}

fn pinned(spec: ServiceSpec, number: u128) -> ServiceSpec {
    with_task(spec, |task| {
        task.placement.constraints = vec![format!("node.hostname==n{number}")]
    })
}

fn backup(completions: u64) -> ServiceSpec {
    let mode = ServiceMode::ReplicatedJob {
        completions,
        max_concurrent: completions,
    };
    mounting(
        ServiceSpec {
            mode,
            ..replicated("backup", 0)
        },
        &["rows:ro"],
    )
}

fn unmarked(name: &str) -> CopyReport {
    CopyReport {
        name: name.into(),
        mark: None,
        state: CopyState::Open,
        storage: Storage::Folder,
    }
}

struct Site {
    world: World,
    hub: Hub,
    disks: BTreeMap<u128, Vec<CopyReport>>,
    /// The records that each node has got from the hub.
    told: BTreeMap<NodeId, BTreeMap<AssignmentKey, VolumeRecord>>,
}

impl Site {
    /// Returns a new cluster whose node n1 is busy, so that only volumes lead tasks there.
    fn new(nodes: u128) -> Self {
        Self::with_level(nodes, LEVEL)
    }

    fn with_level(nodes: u128, level: u32) -> Self {
        let mut world = World::with_level(nodes, level);
        let cluster = Cluster::clone(world.store.cluster().unwrap());
        world.apply(&[Change::update(Cluster {
            first_level: level,
            ..cluster
        })]);
        world.create(pinned(replicated("neighbour", 5), 1));
        let mut hub = Hub::new(world.store.clone());
        (1..=4).for_each(|number| drop(hub.attach(node(number))));
        let mut site = Self {
            world,
            hub,
            disks: BTreeMap::new(),
            told: BTreeMap::new(),
        };
        site.run();
        site
    }

    /// Returns a service that runs on n1, while n2 is idle.
    fn with(spec: ServiceSpec) -> (Self, ServiceId) {
        let mut site = Self::new(1);
        let id = site.start(spec);
        site.world.add_node(2);
        (site, id)
    }

    fn start(&mut self, spec: ServiceSpec) -> ServiceId {
        let id = self.world.create(spec);
        self.run();
        id
    }

    fn remove(&mut self, id: ServiceId) {
        self.world.remove(id);
        self.run();
    }

    fn disk(&mut self, number: u128) -> &mut Vec<CopyReport> {
        self.disks.entry(number).or_default()
    }

    fn run(&mut self) {
        for _ in 0..20 {
            let version = self.world.store.version();
            self.world.settle();
            self.dispatch();
            let store = self.world.store.clone();
            for live in store.nodes().filter(|one| one.status.is_responsive()) {
                self.mark(live.id);
                let copies = self.disk(live.id.bits()).clone();
                self.report(live.id.bits(), store.version(), copies);
                self.step_tasks(live.id);
            }
            if self.world.store.changes_since(version).unwrap().is_empty() {
                return check_indexes(&self.world.store);
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Checks that the hub's differences add up to the records of each node.
    fn dispatch(&mut self) {
        for (node, message) in self.hub.advance(&self.world.store) {
            let set = message.decoded();
            let told = self.told.entry(node).or_default();
            told.retain(|key, _| !set.remove.contains(key));
            for item in set.put {
                if let AssignmentItem::Volume(record) = &item {
                    told.insert(item.key(), record.clone());
                }
            }
        }
        for id in (1..=4).map(node) {
            let told = Vec::from_iter(self.told.entry(id).or_default().values().cloned());
            assert_eq!(told, Vec::from_iter(records(&self.world.store, id)));
        }
    }

    fn mark(&mut self, node: NodeId) {
        let disk = self.disks.entry(node.bits()).or_default();
        for record in self.told[&node].values() {
            let Duty::Hold { origin, .. } = record.duty else {
                continue;
            };
            let is_it = |copy: &&mut CopyReport| {
                copy.name == record.name && copy.state != CopyState::Removed
            };
            if origin == Origin::New && !disk.iter_mut().any(|copy| is_it(&copy)) {
                disk.push(unmarked(&record.name));
            }
            let expected = match origin {
                Origin::Copy { epoch } => Some(epoch),
                _ => None,
            };
            let found = disk.iter_mut().find(is_it);
            if let Some(copy) = found.filter(|copy| copy.mark.map(|mark| mark.epoch) == expected) {
                copy.mark = Some(record.mark);
            }
        }
    }

    fn step_tasks(&mut self, node: NodeId) {
        let store = self.world.store.clone();
        for task in store.tasks_of_node(node) {
            let next = match task.desired_state {
                TaskState::Running if &*task.service_name == "backup" => TaskState::Complete,
                desired => desired.min(TaskState::Shutdown),
            };
            if (TaskState::Assigned..next).contains(&task.status.state) {
                self.world.report(task.id, next);
            }
        }
    }

    fn report(&mut self, number: u128, seen_version: u64, copies: Vec<CopyReport>) {
        let report = VolumeReport {
            seen_version,
            copies,
            transfers: Vec::new(),
        };
        self.world
            .request(ControlRequest::ReportVolumes {
                node: node(number),
                report,
            })
            .unwrap();
    }

    /// Returns the nodes of a service's newest tasks after five minutes, or their reasons for waiting.
    fn place(&mut self, id: ServiceId) -> String {
        self.run();
        self.world.pass(300);
        self.run();
        let tasks = self.world.store.tasks_of_service(id);
        let newest = BTreeMap::from_iter(tasks.map(|task| (task.slot(), task)));
        let places = newest.values().map(|task| match task.node_id {
            Some(node) => format!("n{}", node.bits()),
            None => task.status.error.clone(),
        });
        Vec::from_iter(places).join(" ")
    }

    #[track_caller]
    fn waits(&mut self, id: ServiceId, reason: &str) {
        let place = self.place(id);
        assert!(
            place.starts_with("waiting") && place.contains(reason),
            "{place}"
        );
    }

    fn crash(&mut self, id: ServiceId) {
        for task in self.world.running(id) {
            self.world.report(task.id, TaskState::Failed);
        }
    }

    fn rows(&self, number: u128) -> Arc<Volume> {
        self.world
            .store
            .volume_at("rows", node(number))
            .cloned()
            .unwrap()
    }

    fn state(&self, number: u128) -> State {
        volumes::state(&self.world.store, &self.rows(number)).0
    }

    fn duties(&self, number: u128) -> Vec<Duty> {
        records(&self.world.store, node(number))
            .map(|record| record.duty)
            .collect()
    }

    fn is_spared(&self, number: u128) -> bool {
        matches!(
            self.duties(number)[..],
            [Duty::Hold {
                is_needed: true,
                ..
            }]
        )
    }

    fn choose(&mut self, number: u128) -> Result<(), Failure> {
        self.world
            .request(ControlRequest::UseVolume {
                name: "rows".into(),
                node: node(number),
            })
            .map(drop)
    }

    fn forget(&mut self, number: u128) -> Result<(), Failure> {
        self.world
            .request(ControlRequest::ForgetVolume(self.rows(number).id))
            .map(drop)
    }

    fn remove_node(&mut self, number: u128) {
        self.world
            .request(ControlRequest::RemoveNode {
                id: node(number),
                force: true,
            })
            .unwrap();
    }
}
