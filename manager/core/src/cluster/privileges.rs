//! Decides whether a service may have devices, privileges and the other options of `run`.
//!
//! ## Design notes
//! Rights are checked on typed fields, at two places. Each spec that becomes current is validated, whether it comes
//! from a user, a rollback or the history. The scheduler checks each task again, because a task can have an older
//! spec, and because a service can be created while the setting is being lowered.

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::host::SERVICE_PRIVILEGES;
use shoal_proto::spec::{ClusterSpec, ServicePrivileges, TaskSpec};

use crate::store::Store;

fn allowed(store: &Store) -> ServicePrivileges {
    store
        .cluster()
        .and_then(|cluster| cluster.spec.service_privileges)
        .unwrap_or_default()
}

/// Returns the setting that a task needs, and the option that needs it, if `allowed` is not enough.
fn excess(
    task: &TaskSpec,
    allowed: ServicePrivileges,
) -> Option<(ServicePrivileges, &'static str)> {
    task.container
        .host
        .as_ref()?
        .needed_privileges()
        .filter(|(needed, _)| *needed > allowed)
}

/// Fails if the cluster does not allow the devices or privileges of a task.
pub(crate) fn check_task(task: &TaskSpec, store: &Store) -> Result<(), Failure> {
    let Some((needed, label)) = excess(task, allowed(store)) else {
        return Ok(());
    };
    let needed = needed.into_str();
    let message = format!(
        "{label} needs the setting {SERVICE_PRIVILEGES}={needed} of the cluster: run \
         'shoal swarm update --service-privileges {needed}'"
    );
    Err(Failure::new(ErrorKind::PermissionDenied, message))
}

/// Fails if an update of the cluster would forbid the options of a service. Its tasks would keep their access, and
/// could not be replaced.
pub(crate) fn check_cluster(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    let wanted = spec.service_privileges.unwrap_or_default();
    if wanted >= allowed(store) {
        return Ok(());
    }

    let mut users = Vec::new();
    for service in store.services().filter(|service| !service.pending_delete) {
        let tasks = store.tasks_of_service(service.id);
        let alive = tasks.filter(|task| task.is_alive());
        let mut specs = std::iter::once(&service.spec.task).chain(alive.map(|task| &task.spec));
        if let Some((_, label)) = specs.find_map(|task| excess(task, wanted)) {
            users.push(format!("{} ({label})", service.spec.name));
        }
    }
    if users.is_empty() {
        return Ok(());
    }
    Err(Failure::conflict(format!(
        "cannot lower {SERVICE_PRIVILEGES} to {}: first update or remove the services {}",
        wanted.into_str(),
        users.join(", ")
    )))
}
