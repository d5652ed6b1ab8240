//! The changes that a raft entry can make to the store.
//!
//! ## Design notes
//! A change that replaces a whole object names the version that the object was read at, so no
//! concurrent update is lost. Planners and agents change some fields all the time; for these fields
//! there are patches. Patches are small, and their order does not matter, because task states only
//! move forward.
//!
//! A patch of a deleted task does nothing. Reports may arrive after the task was deleted, and one
//! late report must not fail a whole batch.

mod sparse;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{NetworkId, NodeId, ServiceId, StackId, TaskId};
use shoal_proto::object::rollout::{Move, Rebalance};
use shoal_proto::object::stack::{StackState, Step};
use shoal_proto::object::{
    Endpoint, ManagerMember, NetworkAttachment, NodeDescription, NodeStatus, RestartTrack, Task,
    TaskState, TaskStatus, UpdateStatus,
};
use shoal_proto::spec::{NamedResources, NodeRole, NodeSpec, Protocol};
use shoal_proto::time::Timestamp;

pub use super::kinds::{Object, ObjectKey};

/// Condition on the present object; the store refuses a change whose condition is not met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Expect {
    /// No condition.
    #[default]
    Any,
    /// The object does not exist yet.
    Absent,
    /// The object exists at this version.
    Version(u64),
}

/// One change of the store. A batch of changes is applied completely or not at all.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Change {
    /// Creates or replaces an object. The store sets the object's `meta`.
    Put { object: Object, expect: Expect },
    /// Deletes an object. If the object does not exist, the change has no effect, or is refused if
    /// `expect` names a version.
    Delete { key: ObjectKey, expect: Expect },
    /// Creates a task from the current spec of a service.
    NewTask(Box<NewTask>),
    /// Changes a task. Does nothing if the task was deleted.
    Task { id: TaskId, patch: Box<TaskPatch> },
    /// Changes the endpoint or the update status of a service.
    Service {
        id: ServiceId,
        patch: Box<ServicePatch>,
        expect: Expect,
    },
    /// Changes a node. If the node was removed, the change has no effect, or is refused if `expect`
    /// names a version.
    Node {
        id: NodeId,
        patch: Box<NodePatch>,
        expect: Expect,
    },
    /// Advances the deployment of a stack that still has this version.
    Stack {
        id: StackId,
        patch: Box<StackPatch>,
        version: u64,
    },
}

shoal_proto::shared_codec!(Change);

impl Change {
    /// Returns a change that creates an object. The store refuses the change if the object exists.
    pub fn create(object: impl Into<Object>) -> Self {
        Self::Put {
            object: object.into(),
            expect: Expect::Absent,
        }
    }

    /// Returns a change that replaces an object. The store refuses the change if the version of the
    /// stored object differs from the one in `object.meta`.
    pub fn update(object: impl Into<Object>) -> Self {
        let object = object.into();
        let expect = Expect::Version(object.meta().version);
        Self::Put { object, expect }
    }

    /// Returns an unconditional change that creates or replaces an object.
    pub fn put(object: impl Into<Object>) -> Self {
        Self::Put {
            object: object.into(),
            expect: Expect::Any,
        }
    }

    /// Returns an unconditional change that deletes an object.
    pub const fn delete(key: ObjectKey) -> Self {
        Self::Delete {
            key,
            expect: Expect::Any,
        }
    }

    pub fn key(&self) -> ObjectKey {
        match self {
            Self::Put { object, .. } => object.key(),
            Self::Delete { key, .. } => *key,
            Self::NewTask(task) => ObjectKey::Task(task.id),
            Self::Task { id, .. } => ObjectKey::Task(*id),
            Self::Service { id, .. } => ObjectKey::Service(*id),
            Self::Node { id, .. } => ObjectKey::Node(*id),
            Self::Stack { id, .. } => ObjectKey::Stack(*id),
        }
    }
}

/// A task to create from the current spec of its service. The store refuses the task if the
/// `spec_version` of the service has changed in the meantime.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NewTask {
    pub id: TaskId,
    pub service_id: ServiceId,
    /// Slot of the task; 0 for global services.
    pub slot: u64,
    /// Node of the task, if it is fixed from the start, as for global services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    pub spec_version: u64,
    pub desired_state: TaskState,
    pub status: TaskStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkAttachment>,
    /// Earliest start time.
    pub not_before: Timestamp,
    /// Restart counters of the slot.
    pub restart: RestartTrack,
    /// Whether an update created the task.
    pub by_update: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_move: Option<Box<Move>>,
    /// A task whose older spec the new one gets; `None` selects the current spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec_of: Option<TaskId>,
    /// Whether the task gets the proven spec of its service instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_proven_spec: bool,
    /// Set together with the state `ASSIGNED`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_resources: Option<Arc<NamedResources>>,
}

/// A change of [`Task::is_on_standby`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standby {
    Begin,
    /// The task is wanted again. Only this change moves a desired state backwards.
    Resume,
    GiveUp,
}

/// The place from which a new task takes its spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Current,
    Proven,
    Task(TaskId),
}

impl Source {
    pub(crate) fn mark(self, task: &mut NewTask) {
        match self {
            Self::Current => return,
            Self::Proven => task.has_proven_spec = true,
            Self::Task(id) => task.spec_of = Some(id),
        }
        // The older spec may need addresses although the current one does not.
        task.status.state = TaskState::New;
    }
}

/// Changes of one task. `None` leaves a field unchanged. States never move backwards: an older
/// state is ignored.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskPatch {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired_state: Option<TaskState>,
    /// Applied before `desired_state`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<TaskStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<NetworkAttachment>>,
    /// Set together with the state `ASSIGNED`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_resources: Option<Arc<NamedResources>>,
}

/// Changes of the fields of a service that the planners maintain. `None` leaves a field unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicePatch {
    /// Published ports and virtual IP addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_status: Option<UpdateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,
}

/// Progress of a deployment. The patch is small, because it leaves out the revisions of the stack.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackPatch {
    pub state: StackState,
    pub message: String,
    /// The steps that have changed.
    pub steps: BTreeMap<String, Step>,
    /// The changes that these steps make to other objects. A plan may be split into several entries, and a
    /// separate change could then run a job twice, or create a service of a removed stack.
    pub changes: Vec<Change>,
}

/// Changes of one node. `None` leaves a field unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePatch {
    /// Raft id of a manager. The patch does nothing unless this manager holds the node's session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_session_manager: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<NodeSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<NodeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<NodeDescription>,
    /// Address of the node on the routing mesh; `Some(None)` removes it.
    #[serde(skip_serializing_if = "Option::is_none", with = "nested_option")]
    pub ingress_address: Option<Option<Ipv4Addr>>,
    /// Role in the newest certificate of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_role: Option<NodeRole>,
    /// Raft membership of the node; `Some(None)` removes it.
    #[serde(skip_serializing_if = "Option::is_none", with = "nested_option")]
    pub manager: Option<Option<ManagerMember>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_after: Option<u64>,
}

/// Returns the change that stops a task for good, so that its slot gets a new one.
pub(crate) fn stop(task: &Task) -> Change {
    let patch = TaskPatch {
        desired_state: Some(TaskState::Shutdown),
        standby: Some(Standby::GiveUp),
        ..TaskPatch::default()
    };
    Change::Task {
        id: task.id,
        patch: Box::new(patch),
    }
}

/// Stores `Some(None)` as an empty list, because the codec cannot distinguish the two levels of
/// `None`.
mod nested_option {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[expect(
        clippy::option_option,
        clippy::ref_option,
        reason = "serde requires this type"
    )]
    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &Option<Option<T>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let list: Option<Vec<&T>> = value.as_ref().map(|inner| inner.iter().collect());
        list.serialize(serializer)
    }

    #[expect(clippy::option_option, reason = "serde requires this type")]
    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Option<T>>, D::Error> {
        let list: Option<Vec<T>> = Option::deserialize(deserializer)?;
        Ok(list.map(|mut list| list.pop()))
    }
}

/// The reason why a batch was refused. No change of the batch was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ApplyError {
    /// The change was based on another version of the object.
    #[error(
        "update out of sequence: {key} is at version {found}, the change was based on {expected}"
    )]
    Stale {
        key: ObjectKey,
        expected: u64,
        /// Current version; 0 if the object does not exist.
        found: u64,
    },
    #[error("{key} not found")]
    Missing { key: ObjectKey },
    #[error("{key} already exists")]
    Exists { key: ObjectKey },
    #[error("name conflicts with an existing object: {kind} {name} already exists")]
    NameTaken {
        /// Kind of the objects, such as "service".
        kind: String,
        name: String,
    },
    /// Another object already uses the address.
    #[error(
        "address {addr} of {network} is already in use",
        network = ObjectKey::Network(*network)
    )]
    AddressTaken { network: NetworkId, addr: Ipv4Addr },
    #[error(
        "port '{port}/{}' is already in use by {} as an ingress port",
        protocol.into_str(),
        ObjectKey::Service(*service)
    )]
    PortTaken {
        protocol: Protocol,
        port: u16,
        /// The service that publishes the port.
        service: ServiceId,
    },
    #[error("VXLAN identifier {vni} is already in use")]
    VniTaken { vni: u32 },
    /// The object cannot be deleted while another object refers to it.
    #[error("{key} is in use by {user}")]
    InUse {
        key: ObjectKey,
        /// An object that refers to the object `key`.
        user: ObjectKey,
    },
    /// The raft entry is not newer than the store.
    #[error("entry {version} was applied already: the store is at {at}")]
    OldEntry {
        version: u64,
        /// Version of the store.
        at: u64,
    },
}

impl From<ApplyError> for Failure {
    fn from(error: ApplyError) -> Self {
        let kind = match &error {
            ApplyError::Stale { .. } => {
                return Self::new(ErrorKind::StaleVersion, "update out of sequence");
            }
            ApplyError::Missing { .. } => ErrorKind::NotFound,
            ApplyError::Exists { .. } | ApplyError::NameTaken { .. } | ApplyError::InUse { .. } => {
                ErrorKind::Conflict
            }
            ApplyError::PortTaken { .. } => ErrorKind::InvalidArgument,
            ApplyError::AddressTaken { .. }
            | ApplyError::VniTaken { .. }
            | ApplyError::OldEntry { .. } => ErrorKind::Internal,
        };
        Self::new(kind, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::codec;

    #[test]
    fn an_ended_membership_survives_the_codec() {
        for manager in [
            None,
            Some(None),
            Some(Some(ManagerMember {
                raft_id: 7,
                addr: "10.0.0.1:2377".parse().unwrap(),
            })),
        ] {
            let patch = NodePatch {
                manager,
                ..NodePatch::default()
            };
            assert_eq!(
                codec::decode::<NodePatch>(&codec::encode(&patch)).unwrap(),
                patch
            );
        }
    }

    #[test]
    fn a_status_patch_is_small() {
        let status = TaskStatus {
            state: TaskState::Running,
            message: "started".into(),
            ..TaskStatus::default()
        };
        let change = Change::Task {
            id: TaskId::from_bits(1),
            patch: Box::new(TaskPatch {
                status: Some(status),
                ..TaskPatch::default()
            }),
        };
        let bytes = codec::encode(&change);
        assert!(bytes.len() < 160, "{} bytes", bytes.len());
        assert_eq!(codec::decode::<Change>(&bytes).unwrap(), change);
    }

    #[test]
    fn a_stale_change_reads_as_swarm_puts_it() {
        let failure: Failure = ApplyError::Stale {
            key: ObjectKey::Service(ServiceId::from_bits(1)),
            expected: 3,
            found: 4,
        }
        .into();
        assert_eq!(failure.message, "update out of sequence");
        assert_eq!(failure.kind, ErrorKind::StaleVersion);
    }
}
