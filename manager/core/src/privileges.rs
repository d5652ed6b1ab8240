//! Decides whether a service may have devices, privileges and the other options of `run`.
//!
//! ## Design notes
//! Rights are checked on typed fields, at two places. Each spec that becomes current is validated, whether it comes
//! from a user, a rollback or the history. The scheduler checks each task again, because a task can have an older
//! spec, and because a service can be created while the setting is being lowered.

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::host::{LABELS, SERVICE_PRIVILEGES};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::spec::{ClusterSpec, LogDriver, ServicePrivileges, ServiceSpec, TaskSpec};
use shoal_proto::task_state::TaskState;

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
    let needed = needed.as_str();
    let message = format!(
        "{label} needs the setting {SERVICE_PRIVILEGES}={needed} of the cluster: run \
         'shoal swarm update --service-privileges {needed}'"
    );
    Err(Failure::new(ErrorKind::PermissionDenied, message))
}

fn too_early(option: &str) -> Failure {
    Failure::invalid(format!(
        "{option} can be used only after all managers are upgraded"
    ))
}

/// Fails if the level of the cluster lacks an option of the spec. Labels that the service `own` has from an older
/// release pass, and stay without effect. The API asks this, too, because an older leader would drop the options.
pub fn check_service_level(
    spec: &ServiceSpec,
    own: Option<&Service>,
    store: &Store,
) -> Result<(), Failure> {
    if store.allows(Feature::HostOptions) {
        return Ok(());
    }

    let known = [
        own.map(|own| &own.spec),
        own.and_then(|own| own.previous_spec.as_deref()),
    ];
    for label in LABELS {
        let value = spec.labels.get(label);
        if value.is_some()
            && !known
                .iter()
                .flatten()
                .any(|old| old.labels.get(label) == value)
        {
            return Err(too_early(label));
        }
    }

    check_log_driver(
        spec.task.log_driver.as_ref(),
        own.and_then(|own| own.spec.task.log_driver.as_ref()),
    )?;
    let container = &spec.task.container;
    if let Some(plugin) = container.volume_plugins().next() {
        return Err(too_early(&format!("the volume driver {plugin:?}")));
    }
    container
        .newer_mount_option()
        .map_or(Ok(()), |option| Err(too_early(option)))
}

/// Fails if a spec changes to a log driver that older releases lack.
fn check_log_driver(wanted: Option<&LogDriver>, stored: Option<&LogDriver>) -> Result<(), Failure> {
    match wanted {
        Some(driver) if driver.is_newer() && wanted != stored => {
            Err(too_early(&format!("the log driver {}", driver.name)))
        }
        _ => Ok(()),
    }
}

/// Fails if an update of the cluster changes a setting below its level. The API asks this, too.
pub fn check_cluster_level(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    if store.allows(Feature::HostOptions) {
        return Ok(());
    }

    let stored = store.cluster().map(|cluster| &cluster.spec);
    let value = spec.labels.get(SERVICE_PRIVILEGES);
    if value.is_some() && value != stored.and_then(|old| old.labels.get(SERVICE_PRIVILEGES)) {
        return Err(too_early(SERVICE_PRIVILEGES));
    }
    check_log_driver(
        spec.default_log_driver.as_ref(),
        stored.and_then(|old| old.default_log_driver.as_ref()),
    )
}

/// Fails if an update of the cluster would forbid the options of a service. Its tasks would keep their access, and
/// could not be replaced.
pub(crate) fn check_cluster(spec: &ClusterSpec, store: &Store) -> Result<(), Failure> {
    check_cluster_level(spec, store)?;
    let wanted = spec.service_privileges.unwrap_or_default();
    if wanted >= allowed(store) {
        return Ok(());
    }

    let mut users = Vec::new();
    for service in store.services().filter(|service| !service.pending_delete) {
        let tasks = store.tasks_of_service(service.id);
        let alive = tasks.filter(|task| {
            task.desired_state <= TaskState::Running && !task.status.state.is_terminal()
        });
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
        wanted.as_str(),
        users.join(", ")
    )))
}
