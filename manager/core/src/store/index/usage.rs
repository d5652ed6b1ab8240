//! Resources in use on nodes.

use std::collections::BTreeMap;

use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::spec::{PortConfig, Protocol, PublishMode};
use shoal_proto::time::Timestamp;

/// Resources used by the tasks that are assigned to a node and have not terminated.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeUsage {
    /// Number of tasks that should run. Tasks that are being stopped do not count.
    pub active: u32,
    /// Number of all tasks that have not terminated.
    pub tasks: u32,
    /// Reserved CPU time, in billionths of a core.
    pub nano_cpus: i64,
    /// Reserved memory in bytes.
    pub memory_bytes: i64,
    /// Reserved generic resources by kind.
    pub generic: BTreeMap<String, i64>,
    /// Ports published in host mode, sorted.
    pub host_ports: Vec<(Protocol, u16)>,
}

impl NodeUsage {
    pub(super) fn add(&mut self, task: &Task, active: bool) {
        self.active += u32::from(active);
        self.tasks += 1;
        let reserved = &task.spec.resources.reservations;
        self.nano_cpus = self.nano_cpus.saturating_add(reserved.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_add(reserved.memory_bytes);
        for (kind, amount) in &reserved.generic {
            *self.generic.entry(kind.clone()).or_default() += amount;
        }

        for port in host_ports(&task.ports) {
            let at = self.host_ports.partition_point(|taken| *taken < port);
            self.host_ports.insert(at, port);
        }
    }

    pub(super) fn remove(&mut self, task: &Task, active: bool) {
        self.active -= u32::from(active);
        self.tasks -= 1;
        let reserved = &task.spec.resources.reservations;
        self.nano_cpus = self.nano_cpus.saturating_sub(reserved.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_sub(reserved.memory_bytes);
        for (kind, amount) in &reserved.generic {
            if let Some(total) = self.generic.get_mut(kind) {
                *total -= amount;
                if *total == 0 {
                    self.generic.remove(kind);
                }
            }
        }

        for port in host_ports(&task.ports) {
            if let Ok(at) = self.host_ports.binary_search(&port) {
                self.host_ports.remove(at);
            }
        }
    }
}

/// Returns the ports that are published in host mode with a fixed number.
pub(crate) fn host_ports(ports: &[PortConfig]) -> impl Iterator<Item = (Protocol, u16)> + '_ {
    ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host && port.published != 0)
        .map(|port| (port.protocol, port.published))
}

/// Returns the ports that are published on the routing mesh with a known number.
pub(crate) fn ingress_ports(ports: &[PortConfig]) -> impl Iterator<Item = (Protocol, u16)> + '_ {
    ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress && port.published != 0)
        .map(|port| (port.protocol, port.published))
}

/// Number of tasks of one service on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PlacementCount {
    /// Number of tasks that are assigned to the node, have not terminated, and should run.
    pub active: u32,
    /// Failed tasks that are still stored: time of the failure, spec version and task.
    pub failures: Vec<(Timestamp, u64, TaskId)>,
}
