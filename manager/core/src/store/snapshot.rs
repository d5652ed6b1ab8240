//! Writes the store as a sequence of byte chunks, and reads it back.
//!
//! ## Design notes
//! The size of a chunk is limited, so a snapshot with a million tasks is written and read as a
//! stream. Tasks are ordered by service, and each chunk contains every spec once. After reading,
//! the tasks share their specs again.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::assignment::sparse::Sparse;
use shoal_proto::codec::{self, DecodeError, SerializeSparse};
use shoal_proto::id::{NetworkId, NodeId, ServiceId, StackId, TaskId};
use shoal_proto::level::{LEVEL, NewerFormat, check_format};
use shoal_proto::object::rollout::Move;
use shoal_proto::object::{
    Attachment, Config, Meta, Network, NetworkAttachment, Node, RestartTrack, Secret, Task,
    TaskState, TaskStatus,
};
use shoal_proto::sparse_fields;
use shoal_proto::spec::{EndpointMode, Labels, LogDriver, NamedResources, PortConfig, TaskSpec};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Found;

use super::kinds::{Kind, ROWS};
use super::log::ChangeLog;
use super::{FormerHomes, Home, Store};
use crate::store::change::{ApplyError, Object};

/// Number of tasks in one chunk.
const TASKS: usize = 1_000;

#[derive(Debug, Serialize, Deserialize)]
enum Chunk {
    Header(Header),
    Object(Object),
    Tasks(Tasks),
    /// Homes by service and slot. They exist only at level 3.
    Homes(Vec<((ServiceId, u64), Home)>),
    End {
        chunks: u64,
    },
}

/// State of the store that is not part of an object.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    /// Level of the cluster, which is the format of the other chunks; 0 for release 485eb5d.
    level: u32,
    version: u64,
    port_cursor: u16,
    vni_cursor: u32,
    subnet_cursor: u32,
    address_cursors: Vec<(NetworkId, u32)>,
    /// They exist only at level 3.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    former_homes: Vec<(StackId, Vec<FormerHomes>)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Tasks {
    specs: Vec<Arc<TaskSpec>>,
    #[serde(serialize_with = "SerializeSparse::serialize_sparse")]
    tasks: Vec<TaskRecord>,
}

/// A task whose spec is replaced by its index in `Tasks::specs`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TaskRecord {
    id: TaskId,
    meta: Meta,
    service_id: ServiceId,
    service_name: String,
    slot: u64,
    node_id: Option<NodeId>,
    spec: usize,
    spec_version: u64,
    desired_state: TaskState,
    status: TaskStatus,
    networks: Vec<NetworkAttachment>,
    ports: Vec<PortConfig>,
    not_before: Timestamp,
    restart: RestartTrack,
    endpoint_mode: EndpointMode,
    by_update: bool,
    has_new_image: bool,
    is_on_standby: bool,
    running_since: Timestamp,
    ended_at: Timestamp,
    default_log_driver: Option<Arc<LogDriver>>,
    service_labels: Option<Arc<Labels>>,
    data_left_on: Option<Arc<str>>,
    slot_volumes: Box<[Found]>,
    awaits_port: bool,
    stop_delay_ms: Option<NonZeroU32>,
    by_move: Option<Box<Move>>,
    named_resources: Option<Arc<NamedResources>>,
}

sparse_fields! {
    TaskRecord:
    id => Sparse, meta, service_id => Sparse, service_name, slot, node_id => Sparse, spec,
    spec_version, desired_state, status => Sparse, networks, ports, not_before, restart, has_new_image,
    endpoint_mode, by_update, running_since, ended_at, default_log_driver, service_labels,
    data_left_on, awaits_port, stop_delay_ms, by_move, named_resources, is_on_standby,
    slot_volumes
}

impl TaskRecord {
    fn of(task: &Task, spec: usize) -> Self {
        let Task {
            id,
            meta,
            service_id,
            service_name,
            slot,
            node_id,
            spec: _,
            spec_version,
            desired_state,
            status,
            networks,
            ports,
            not_before,
            restart,
            endpoint_mode,
            by_update,
            has_new_image,
            is_on_standby,
            running_since,
            ended_at,
            default_log_driver,
            service_labels,
            data_left_on,
            slot_volumes,
            awaits_port,
            stop_delay_ms,
            named_resources,
            by_move,
            restraint: _,
        } = task.clone();
        let service_name = service_name.to_string();
        Self {
            id,
            meta,
            service_id,
            service_name,
            slot,
            node_id,
            spec,
            spec_version,
            desired_state,
            status,
            networks,
            ports,
            not_before,
            restart,
            endpoint_mode,
            by_update,
            has_new_image,
            is_on_standby,
            running_since,
            ended_at,
            default_log_driver,
            service_labels,
            data_left_on,
            slot_volumes,
            awaits_port,
            stop_delay_ms,
            named_resources,
            by_move,
        }
    }

    fn into_task(self, spec: Arc<TaskSpec>, service_name: Arc<str>) -> Task {
        Task {
            id: self.id,
            meta: self.meta,
            service_id: self.service_id,
            service_name,
            slot: self.slot,
            node_id: self.node_id,
            spec,
            spec_version: self.spec_version,
            desired_state: self.desired_state,
            status: self.status,
            networks: self.networks,
            ports: self.ports,
            not_before: self.not_before,
            restart: self.restart,
            endpoint_mode: self.endpoint_mode,
            by_update: self.by_update,
            has_new_image: self.has_new_image,
            is_on_standby: self.is_on_standby,
            running_since: self.running_since,
            ended_at: self.ended_at,
            default_log_driver: self.default_log_driver,
            service_labels: self.service_labels,
            data_left_on: self.data_left_on,
            slot_volumes: self.slot_volumes,
            awaits_port: self.awaits_port,
            stop_delay_ms: self.stop_delay_ms,
            named_resources: self.named_resources,
            by_move: self.by_move,
            restraint: None,
        }
    }
}

/// Iterator over the chunks of a snapshot. It holds a clone of the store, so the store can change
/// while the snapshot is being written.
pub struct SnapshotChunks {
    store: Store,
    stage: Stage,
    chunks: u64,
}

enum Stage {
    Header,
    Objects(std::vec::IntoIter<Object>),
    Tasks {
        after: Option<(ServiceId, u64, TaskId)>,
    },
    Homes {
        after: Bound<(ServiceId, u64)>,
    },
    End,
    Done,
}

impl Store {
    /// Returns the whole store as an iterator of chunks.
    pub fn snapshot(&self) -> SnapshotChunks {
        SnapshotChunks {
            store: self.clone(),
            stage: Stage::Header,
            chunks: 0,
        }
    }

    fn header(&self) -> Header {
        let index = &self.index;
        Header {
            level: self.level(),
            version: self.version,
            port_cursor: index.port_cursor,
            vni_cursor: index.vni_cursor,
            subnet_cursor: index.subnet_cursor,
            former_homes: self.former_homes.clone().into_iter().collect(),
            address_cursors: index
                .spaces
                .iter()
                .map(|(id, space)| (*id, space.cursor))
                .collect(),
        }
    }

    /// Returns all objects except tasks, ordered so that each follows the objects that it refers
    /// to.
    pub(crate) fn small_objects(&self) -> Vec<Object> {
        let first = [
            Network::ROW,
            Node::ROW,
            Attachment::ROW,
            Secret::ROW,
            Config::ROW,
        ];
        let rest = (0..ROWS).filter(|row| !first.contains(row));
        let objects = first
            .into_iter()
            .chain(rest)
            .flat_map(|row| self.tables[row].values());
        let cluster = self.cluster.clone().map(Object::Cluster);
        cluster.into_iter().chain(objects.cloned()).collect()
    }

    fn task_chunk(
        &self,
        after: Option<(ServiceId, u64, TaskId)>,
    ) -> Option<(Tasks, (ServiceId, u64, TaskId))> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut chunk = Tasks::default();
        let mut places: BTreeMap<*const TaskSpec, usize> = BTreeMap::new();
        let mut last = None;
        for key in self
            .index
            .by_slot
            .range((start, Bound::Unbounded))
            .take(TASKS)
        {
            last = Some(*key);
            let Some(task) = self.tasks.get(&key.2) else {
                continue;
            };
            let place = *places.entry(Arc::as_ptr(&task.spec)).or_insert_with(|| {
                chunk.specs.push(Arc::clone(&task.spec));
                chunk.specs.len() - 1
            });
            chunk.tasks.push(TaskRecord::of(task, place));
        }

        last.map(|last| (chunk, last))
    }
}

impl Iterator for SnapshotChunks {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let chunk = loop {
            match &mut self.stage {
                Stage::Header => {
                    self.stage = Stage::Objects(self.store.small_objects().into_iter());
                    break Chunk::Header(self.store.header());
                }
                Stage::Objects(objects) => match objects.next() {
                    Some(object) => break Chunk::Object(object),
                    None => self.stage = Stage::Tasks { after: None },
                },
                Stage::Tasks { after } => match self.store.task_chunk(*after) {
                    Some((tasks, last)) => {
                        *after = Some(last);
                        break Chunk::Tasks(tasks);
                    }
                    None => {
                        self.stage = Stage::Homes {
                            after: Bound::Unbounded,
                        }
                    }
                },
                Stage::Homes { after } => {
                    let homes = self
                        .store
                        .homes
                        .range((*after, Bound::Unbounded))
                        .take(TASKS);
                    let homes: Vec<_> = homes.map(|(key, home)| (*key, home.clone())).collect();
                    if let Some((last, _)) = homes.last() {
                        *after = Bound::Excluded(*last);
                        break Chunk::Homes(homes);
                    }
                    self.stage = Stage::End;
                }
                Stage::End => {
                    self.stage = Stage::Done;
                    break Chunk::End {
                        chunks: self.chunks,
                    };
                }
                Stage::Done => return None,
            }
        };
        self.chunks += 1;
        Some(codec::encode(&chunk))
    }
}

/// The reason why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    #[error("chunk {number} of the snapshot is malformed")]
    Malformed {
        /// Number of the chunk, from 0.
        number: u64,
        #[source]
        source: DecodeError,
    },
    #[error("chunk {number} of the snapshot does not match the previous chunks")]
    Contradiction {
        /// Number of the chunk, from 0.
        number: u64,
        #[source]
        source: ApplyError,
    },
    /// A task refers to a spec that is missing in its chunk.
    #[error("chunk {number} of the snapshot lacks a task spec")]
    MissingSpec {
        /// Number of the chunk, from 0.
        number: u64,
    },
    /// The snapshot ends too early, or its chunks are in the wrong order.
    #[error("the snapshot is incomplete after {chunks} chunks")]
    Incomplete {
        /// Number of chunks that were read.
        chunks: u64,
    },
}

/// Reads a snapshot, chunk by chunk.
#[derive(Default)]
pub struct Restore {
    store: Store,
    header: Option<Header>,
    chunks: u64,
    complete: bool,
    specs: BTreeMap<ServiceId, Vec<Arc<TaskSpec>>>,
}

impl Restore {
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads the next chunk. After an error, the snapshot is unusable.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let number = self.chunks;
        let chunk: Chunk =
            codec::decode(bytes).map_err(|source| RestoreError::Malformed { number, source })?;
        if self.complete || (self.header.is_some() == matches!(chunk, Chunk::Header(_))) {
            return Err(RestoreError::Incomplete { chunks: number });
        }

        self.chunks += 1;
        let contradiction = |source| RestoreError::Contradiction { number, source };
        match chunk {
            Chunk::Header(header) => {
                check_format(header.level, LEVEL)?;
                self.header = Some(header);
            }
            Chunk::Object(object) => self.store.restore_object(object).map_err(contradiction)?,
            Chunk::Tasks(chunk) => {
                for record in chunk.tasks {
                    let spec = chunk
                        .specs
                        .get(record.spec)
                        .ok_or(RestoreError::MissingSpec { number })?;
                    let spec = self.shared_spec(record.service_id, spec);
                    let name = self
                        .store
                        .shared_name(record.service_id, &record.service_name);
                    let task = Arc::new(record.into_task(spec, name));
                    self.store
                        .restore_object(Object::Task(task))
                        .map_err(contradiction)?;
                }
            }
            Chunk::Homes(homes) => self.store.homes.extend(homes),
            Chunk::End { chunks } if chunks == number => self.complete = true,
            Chunk::End { .. } => return Err(RestoreError::Incomplete { chunks: number }),
        }

        Ok(())
    }

    /// Returns the store. Fails if the last chunk is missing.
    pub fn finish(self) -> Result<Store, RestoreError> {
        let incomplete = RestoreError::Incomplete {
            chunks: self.chunks,
        };
        let (Some(header), true) = (self.header, self.complete) else {
            return Err(incomplete);
        };
        let mut store = self.store;
        store.version = header.version;
        store.former_homes.extend(header.former_homes);
        store.log = ChangeLog::starting_at(header.version);
        store.index.port_cursor = header.port_cursor;
        store.index.vni_cursor = header.vni_cursor;
        store.index.subnet_cursor = header.subnet_cursor;
        for (id, cursor) in header.address_cursors {
            if let Some(space) = store.index.spaces.get_mut(&id) {
                space.cursor = cursor;
            }
        }

        Ok(store)
    }

    /// Lets the tasks of a service share equal specs: returns a known spec that is equal to `spec`,
    /// or `spec` itself if there is none.
    fn shared_spec(&mut self, service: ServiceId, spec: &Arc<TaskSpec>) -> Arc<TaskSpec> {
        let known = self.specs.entry(service).or_insert_with(|| {
            self.store
                .service(service)
                .map(|service| Arc::clone(&service.spec.task))
                .into_iter()
                .collect()
        });
        if let Some(same) = known
            .iter()
            .find(|known| Arc::ptr_eq(known, spec) || ***known == **spec)
        {
            return Arc::clone(same);
        }

        known.push(Arc::clone(spec));
        Arc::clone(spec)
    }
}

impl Store {
    fn shared_name(&self, service: ServiceId, name: &str) -> Arc<str> {
        match self.index.shared_names.get(&service) {
            Some(shared) if **shared == *name => Arc::clone(shared),
            _ => Arc::from(name),
        }
    }

    /// Inserts an object unchanged, including its version and times.
    fn restore_object(&mut self, mut object: Object) -> Result<(), ApplyError> {
        if let Object::Service(service) = &mut object
            && let Some(previous) = &service.previous_spec
            && !Arc::ptr_eq(&previous.task, &service.spec.task)
            && previous.task == service.spec.task
        {
            let mut shared = (**previous).clone();
            shared.task = Arc::clone(&service.spec.task);
            Arc::make_mut(service).previous_spec = Some(Arc::new(shared));
        }

        self.index.changed(None, Some(&object))?;
        self.track(None, Some(&object));
        self.insert(object.clone());
        if let Object::Task(task) = &object {
            self.review_slot(task);
        }
        Ok(())
    }
}
