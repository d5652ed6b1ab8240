//! The store and the daemons stay small, whatever happens.

use shoal_manager_core::store::Store;
use shoal_proto::spec::{ClusterSpec, ServiceMode};

use crate::checks::Violation;
use crate::host::Host;

/// Number of tasks beyond the history that a slot may have for a while: the present one, its successor,
/// and tasks of unreachable nodes.
const PRESENT: u64 = 12;

/// Limits for one daemon.
const TOKIO_TASKS: usize = 1_000;
const SOCKETS: usize = 300;
/// Limit for the memory of the process, which holds all daemons and their disks.
const RESIDENT_KIB: u64 = 256 << 10;

fn violation(text: String) -> Violation {
    Violation::new("memory", text)
}

/// Checks that no daemon piles up tasks or connections.
pub(crate) fn check_daemons(hosts: &[Host]) -> Result<(), Violation> {
    for host in hosts {
        let tasks = host.task_count();
        let sockets = host.interface().socket_count();
        if tasks > TOKIO_TASKS || sockets > SOCKETS {
            let name = host.name();
            return Err(violation(format!(
                "{name} has {tasks} tokio tasks and {sockets} sockets"
            )));
        }
    }
    Ok(())
}

/// Checks the most memory that the process has used so far.
pub(crate) fn check_peak() -> Result<(), Violation> {
    match peak_kib() {
        Some(..=RESIDENT_KIB) => Ok(()),
        Some(size) => Err(violation(format!("the daemons used {size} KiB"))),
        None => Err(violation("cannot read /proc/self/status".to_owned())),
    }
}

fn peak_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, rest) = status.split_once("VmHWM:")?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Checks that the store keeps no more terminated tasks than the cluster's settings allow.
pub(super) fn check(store: &Store) -> Result<(), Violation> {
    let limit = store.cluster().map_or_else(
        || ClusterSpec::default().task_history_limit,
        |cluster| cluster.spec.task_history_limit,
    );
    for service in store.services() {
        let slots = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { completions, .. } => completions,
            ServiceMode::Global | ServiceMode::GlobalJob => store.nodes().len() as u64,
        };
        let previous = match service.previous_spec.as_deref().map(|spec| spec.mode) {
            Some(ServiceMode::Replicated { replicas }) => replicas,
            _ => 0,
        };
        let most = (slots.max(previous).max(10)) * (limit + PRESENT);
        let tasks = store.tasks_of_service(service.id).count() as u64;
        if tasks > most {
            return Err(violation(format!(
                "service {} with {slots} slots has {tasks} tasks, more than {most}",
                service.spec.name
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::ServiceId;
    use shoal_proto::object::{Service, TaskState};

    use super::*;
    use crate::checks::unique::tests::{Built, task};

    #[test]
    fn a_growing_history_is_found() {
        let mut built = Built::default();
        built.add(Service {
            id: ServiceId::from_bits(1),
            ..Service::default()
        });
        let found = (0..1000).find(|id| {
            built.add(task(*id, 1, 1, TaskState::Failed));
            check(&built.store).is_err()
        });
        assert_eq!(found, Some(170));
    }
}
