//! Tasks and their slots.

pub mod alone;
pub mod cause;
mod state;
pub mod template;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use self::alone::Restraint;
use self::cause::Cause;
use super::Meta;
use super::rollout::Move;
use crate::codec::is_default;
use crate::id::{NetworkId, NodeId, ServiceId, TaskId};
use crate::spec::{EndpointMode, Labels, LogDriver, NamedResources, PortConfig, TaskSpec};
use crate::time::Timestamp;
use crate::volume::{Found, MountSet};

pub use state::*;

/// The connection of a task to one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    pub network: NetworkId,
    /// Address with the prefix length of the subnet; `None` on predefined networks, which have no
    /// addresses managed by the cluster.
    pub addr: Option<Ipv4Net>,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
}

/// State of a task's container, as the agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerStatus {
    /// Id of the container; empty until it is created.
    pub container_id: String,
    /// Process id on the node; 0 if the container is not running.
    pub pid: u32,
    /// Exit code; `None` while the container is running.
    pub exit_code: Option<i32>,
    /// Time after its start by which the container's health check has a result; `None` without a check. The image may
    /// define the check, so only the node knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_time: Option<std::time::Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct TaskStatus {
    pub state: TaskState,
    /// Time when the agent or a manager set the status.
    pub timestamp: Timestamp,
    /// Description of the current step, as text for users.
    pub message: String,
    /// Reason why the task waits or has failed; empty if there is no problem.
    pub error: String,
    /// State of the container; `None` before it is created.
    pub container: Option<ContainerStatus>,
    /// Ports published in host mode, with the numbers that the node selected.
    pub ports: Vec<PortConfig>,
    /// Whether the node has seen the task listen on a TCP port. Managers drop a report whose only news is this field,
    /// unless they need it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub listens: bool,
    /// Read this field by [`TaskStatus::cause`], which also understands older data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// Time on the managers' clock when they learned of the cause; zero if it is not stored.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub cause_since: Timestamp,
    /// Whether the task has ended because its machine shut down or lost power. This is no [`Cause`], because older
    /// nodes cannot decode a new one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
    /// Whether the task has ended in the cluster from which its service was imported. It has no container here.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_imported: bool,
    /// Whether the node has found that none of the task's volumes is on its own disk. The spec does not show this
    /// for volumes that were created beforehand.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_shared_volumes: bool,
    /// The same finding for each volume, including the read-only ones.
    #[serde(skip_serializing_if = "MountSet::is_empty")]
    pub shared_mounts: MountSet,
    /// Number of times that the node has restarted the container after a failure of its own, because it had no manager.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// Time for which the task had run before the first of these failures.
    #[serde(skip_serializing_if = "is_default")]
    pub first_run: Duration,
    /// Whether the running task takes no requests: its machine is shutting down, or it is not ready after a restart in place.
    #[serde(skip_serializing_if = "is_default")]
    pub is_out_of_service: bool,
    /// With [`Cause::OutOfMemory`]: whether the node had no memory left, while the task was within its own limit. This
    /// is no cause of its own, because older nodes cannot decode a new one.
    #[serde(skip_serializing_if = "is_default")]
    pub is_shortage: bool,
    /// Whether the kernel keeps killing processes of the running task at the task's own memory limit.
    #[serde(skip_serializing_if = "is_default")]
    pub is_starving: bool,
    /// The data that the node has found in the mounts of a task that has started. Entries are never taken back.
    #[serde(skip_serializing_if = "is_default")]
    pub found: Box<[Found]>,
    /// `None` unless a person has ended the task by stopping, killing or removing its container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// Whether the container of the running task is paused. The short freeze for a backup is no pause.
    #[serde(skip_serializing_if = "is_default")]
    pub is_paused: bool,
}

/// The course of a task that was stopped from outside the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Halt {
    /// The restart policy decides by the exit code. After the code 0, the managers store `SHUTDOWN` for `COMPLETE`.
    Stopped,
    /// A person has asked to start the container again, so the slot gets a new task whatever the policy says.
    Resumed,
}

impl TaskStatus {
    /// Returns whether the program has exited with 0 after a person stopped it. Restart policies take that for a
    /// success, but the task has not completed.
    pub fn is_halted_cleanly(&self) -> bool {
        self.state == TaskState::Shutdown && self.halt == Some(Halt::Stopped)
    }

    /// Returns `None` until the program has ended. The task itself ends when its last bytes have arrived.
    pub fn exit_code(&self) -> Option<i32> {
        self.container.as_ref()?.exit_code
    }
}

/// Restart counters of a slot. Each task passes them to its replacement, so no leader has to
/// remember them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartTrack {
    /// Number of restarts in the current window.
    pub attempts: u64,
    /// Start of the current window.
    pub window_start: Timestamp,
    /// Number of consecutive tasks in this slot that failed soon after their start.
    pub crash_streak: u32,
}

/// One instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    pub service_id: ServiceId,
    /// Name of the service when the task was created.
    pub service_name: Arc<str>,
    /// Number of the slot, from 1; 0 for global services.
    pub slot: u64,
    /// Node of the task; `None` until it is scheduled. Tasks of global services have a node from
    /// the start.
    pub node_id: Option<NodeId>,
    /// Spec of the task, shared with the service.
    pub spec: Arc<TaskSpec>,
    /// Version of the service's spec from which the task was created.
    pub spec_version: u64,
    pub desired_state: TaskState,
    pub status: TaskStatus,
    /// Connections in the order of the spec's networks. The routing mesh comes first if it is used.
    pub networks: Vec<NetworkAttachment>,
    /// Published ports of the service. The task's node publishes the ports in host mode; the
    /// routing mesh publishes the others.
    pub ports: Vec<PortConfig>,
    /// Earliest start time (restart delay); zero allows a start at once.
    pub not_before: Timestamp,
    /// Restart counters of the slot.
    pub restart: RestartTrack,
    /// Endpoint mode of the service when the task was created.
    pub endpoint_mode: EndpointMode,
    /// Whether an update or a rollback created the task or a predecessor that it replaces. A
    /// failure of such a task counts as a failure of the update.
    pub by_update: bool,
    /// Whether an update, and no rollback, gives the task another image than the proven one. Only the store sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_new_image: bool,
    /// Whether the task is unwanted only because its node went down, and no replacement was told to start. If the
    /// node returns now, it keeps the task.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_on_standby: bool,
    /// Time on the managers' clock when they learned that the task is running; zero if it has never
    /// run.
    pub running_since: Timestamp,
    /// Time on the managers' clock when they learned that the task terminated; zero before that.
    pub ended_at: Timestamp,
    /// Default log driver of the cluster when the task was created. Used only if the spec names no
    /// log driver; `None` selects the node's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_log_driver: Option<Arc<LogDriver>>,
    /// Labels of the service when the task was created; `None` if there are none or no template of
    /// the task uses them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_labels: Option<Arc<Labels>>,
    /// Name of the node that has the slot's volumes, if the task was placed on another node. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_left_on: Option<Arc<str>>,
    /// The slot's unnamed volumes on the task's node, the current ones first. At each path, the container gets the first
    /// one that was filled with the files of its image. Only the store sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub slot_volumes: Box<[Found]>,
    /// Whether the task stays `STARTING` until it listens, unless it has a health check. Only the store sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_port: bool,
    /// `None` unless the task was told to stop while it served, and its service has a stop delay. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_delay_ms: Option<NonZeroU32>,
    /// `None` unless a drain or a rebalancing has created the task, or a predecessor that never ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_move: Option<Box<Move>>,
    /// The node's named resources that the scheduler has given the task; `None` if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_resources: Option<Arc<NamedResources>>,
    /// `None` if the managers let the node boot the task alone. Only dispatchers set it, so no store has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restraint: Option<Restraint>,
}

/// A place in a service for one task at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// A slot of a global service.
    OnNode(NodeId),
    /// A slot of a replicated service, from 1.
    Numbered(u64),
}

impl Slot {
    /// Returns the number that tasks store, which is 0 in global services.
    pub const fn number(self) -> u64 {
        match self {
            Self::OnNode(_) => 0,
            Self::Numbered(number) => number,
        }
    }

    /// Returns the node to which the slot is bound; `None` in replicated services.
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::OnNode(node) => Some(node),
            Self::Numbered(_) => None,
        }
    }
}

impl Task {
    /// Returns whether the task should run, now or after its preparation.
    pub fn is_runnable(&self) -> bool {
        self.desired_state <= TaskState::Running
    }

    /// Returns whether the task is runnable and has not terminated.
    pub fn is_alive(&self) -> bool {
        self.is_runnable() && !self.status.state.is_terminal()
    }

    /// Returns whether the task runs, and is meant to.
    pub fn is_serving(&self) -> bool {
        self.desired_state == TaskState::Running && self.status.state == TaskState::Running
    }

    /// Returns whether the scheduler has given the task to a node.
    pub fn is_placed(&self) -> bool {
        self.status.state >= TaskState::Assigned
    }

    /// Returns whether the task was placed, and its end has not been reported.
    pub fn is_on_node(&self) -> bool {
        self.is_placed() && !self.status.state.is_terminal()
    }

    /// Returns how long the task keeps running after it was told to stop.
    pub fn stop_delay(&self) -> Duration {
        Duration::from_millis(self.stop_delay_ms.map_or(0, NonZeroU32::get).into())
    }

    /// Returns the kind and the name of each named resource of the task.
    pub fn resource_names(&self) -> impl Iterator<Item = (&String, &String)> {
        let kinds = self.named_resources.as_deref().into_iter().flatten();
        kinds.flat_map(|(kind, names)| names.iter().map(move |name| (kind, name)))
    }

    pub const fn slot(&self) -> Slot {
        match (self.slot, self.node_id) {
            (0, Some(node)) => Slot::OnNode(node),
            (number, _) => Slot::Numbered(number),
        }
    }

    /// Returns the name of the task as in Swarm: `<service>.<slot>.<task id>`, or `<service>.<node
    /// id>.<task id>` for global services.
    pub fn name(&self) -> String {
        match self.slot() {
            Slot::OnNode(node) => format!("{}.{}.{}", self.service_name, node, self.id),
            Slot::Numbered(slot) => format!("{}.{}.{}", self.service_name, slot, self.id),
        }
    }
}
