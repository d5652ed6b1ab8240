//! Keeps the labels that a lower level has stored from giving privileges or replacing tasks.
//!
//! ## Design notes
//! Leaving such a label unparsed is not enough: clients send all labels back with their next update, and the API
//! would parse it then. So the entry that raises the level renames it.

use std::sync::Arc;

use shoal_proto::extension::{
    self as own, Below, Extended, OldLabel, access, backups, host, images, ports, routes,
};
use shoal_proto::object::Service;
use shoal_proto::spec::{ClusterSpec, Labels, ServiceSpec};

/// Returns the spec with its labels renamed, if `level`, at which it was stored, lacks their settings.
pub(super) fn cluster(spec: &ClusterSpec, level: u32) -> ClusterSpec {
    let mut spec = spec.clone();
    rename::<ClusterSpec>(&mut spec.labels, level);
    spec
}

/// Returns the service with the labels of its specs renamed, if `level` lacks their settings.
pub(super) fn service(service: &Service, level: u32) -> Service {
    let mut service = service.clone();
    rename::<ServiceSpec>(&mut service.spec.labels, level);
    if let Some(previous) = &mut service.previous_spec {
        rename::<ServiceSpec>(&mut Arc::make_mut(previous).labels, level);
    }
    if let Some(proven) = &mut service.proven {
        rename::<ServiceSpec>(&mut Arc::make_mut(proven).spec.labels, level);
    }
    for former in &mut service.history {
        rename::<ServiceSpec>(&mut Arc::make_mut(former).spec.labels, level);
    }
    service
}

pub(super) fn rename<S: Extended>(labels: &mut Labels, level: u32) {
    for row in S::extensions() {
        if level < renamed_below(row.label)
            && let Some(value) = labels.remove(row.label)
        {
            labels.insert(format!("ignored.{}", row.label), value);
        }
    }
}

/// Returns the level below which a stored label must not take effect; 0 if it may. The releases of the lower levels
/// have stored such labels without any check of rights.
fn renamed_below(label: &str) -> u32 {
    match label {
        own::ENCRYPT_NETWORKS
        | own::ENCRYPTION_PORT
        | ports::CLIENT_ADDRESS
        | ports::PUBLISH_ON
        | images::POLICY
        | images::REGISTRIES
        | images::KEYS
        | images::MAX_SEVERITY
        | images::EXCEPTIONS
        | host::SERVICE_PRIVILEGES
        | host::PRIVILEGED
        | host::SECURITY_OPT
        | host::DEVICE
        | host::GPUS
        | host::SHM_SIZE
        | host::BLKIO_WEIGHT
        | host::BLKIO_WEIGHT_DEVICE
        | host::DEVICE_READ_BPS
        | host::DEVICE_WRITE_BPS
        | host::DEVICE_READ_IOPS
        | host::DEVICE_WRITE_IOPS
        | host::LIMIT_BANDWIDTH => 3,
        own::JOB_TIMEOUT
        | backups::BACKUP
        | backups::BACKUP_COMMAND
        | backups::BACKUP_KEEP
        | backups::BACKUP_PAUSE
        | backups::BACKUP_SCHEDULE
        | backups::VOLUME_COPIES
        | backups::VOLUME_COPY_EVERY
        | routes::ACME_AGREE
        | routes::ACME_DIRECTORY
        | routes::ACME_EMAIL
        | routes::ACME_EXTERNAL_ACCOUNT
        | routes::ACME_ROOT
        | routes::AUTOSCALE
        | routes::AUTOSCALE_TARGET
        | routes::ROUTE
        | routes::ROUTE_ACCESS_LOG
        | routes::ROUTE_ENCRYPTION
        | routes::ROUTE_NODES
        | routes::ROUTE_SHARED_HOSTS
        | routes::ROUTE_TRUSTED_PROXIES
        | routes::UPDATE_PROMOTE => 4,
        routes::ROUTE_PROXY_PROTOCOL
        | access::DASHBOARD
        | access::DASHBOARD_ALLOW
        | access::USERS_PORT => 5,
        _ => match Below::of(label) {
            Below::Refused(feature, OldLabel::Renamed)
            | Below::RefusedIfNew(feature, OldLabel::Renamed) => feature.level(),
            _ => 0,
        },
    }
}
