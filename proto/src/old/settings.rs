//! The level of each setting, and its treatment below that level.

use crate::extension::{self as own, access, backups, host, images, ports, routes};
use crate::level::{FIRST_LEVEL, Feature};

/// The feature that a setting needs, and its treatment while the cluster's level lacks that feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Below {
    /// The setting has no typed field, and works at every level.
    Works,
    /// The label is stored, and takes effect when the level rises.
    Waits(Feature),
    /// As `Waits`, with a warning. Only the answers about services have a place for warnings.
    Warns(Feature),
    /// A new value is refused. A label that an older release has stored does not block updates.
    RefusedIfNew(Feature, OldLabel),
    /// Every spec with the setting is refused, because ignoring the setting would do harm.
    Refused(Feature, OldLabel),
}

/// The treatment of a label that an older release has stored, when the level rises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldLabel {
    Applied,
    /// The label becomes `ignored.shoal.NAME`, so that an upgrade gives no privileges and replaces no tasks.
    Renamed,
}

impl Below {
    /// Returns the treatment of the setting with this label. A test in the manager's core fails if a setting with a
    /// typed field is missing here.
    pub fn of(label: &str) -> Self {
        use Feature as F;
        use OldLabel::{Applied, Renamed};

        match label {
            // Level 3.
            own::HEARTBEAT_RATE | own::NODE_DOWN_AFTER => Self::Waits(F::SuspectNodes),
            own::NODE_REMOVE_AFTER => Self::Refused(F::NodeRemoval, Applied),
            own::VOLUME_AFFINITY => Self::Warns(F::VolumeAffinity),
            own::DRAIN_DEADLINE => Self::Waits(F::Rollouts),
            own::UPDATE_CANARY | own::REBALANCE => Self::RefusedIfNew(F::Rollouts, Applied),
            own::SCHEDULE
            | own::SCHEDULE_TIME_ZONE
            | own::SCHEDULE_OVERLAP
            | own::SCHEDULE_MISSED => Self::Refused(F::Jobs, Applied),
            own::ENCRYPT_NETWORKS | own::ENCRYPTION_PORT => Self::Refused(F::Encryption, Renamed),
            own::ENCRYPTION_KEY_GENERATION => Self::Refused(F::Encryption, Applied),
            ports::CLIENT_ADDRESS | ports::PUBLISH_ON => Self::Refused(F::PortOptions, Renamed),
            images::POLICY
            | images::REGISTRIES
            | images::KEYS
            | images::MAX_SEVERITY
            | images::EXCEPTIONS => Self::Refused(F::ImagePolicy, Renamed),
            host::SERVICE_PRIVILEGES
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
            | host::LIMIT_BANDWIDTH => Self::RefusedIfNew(F::HostOptions, Renamed),

            // Level 4.
            own::EXCLUDE_SUBNETS | own::DNS_TASKS => Self::Waits(F::Growth),
            own::DEFAULT_VOLUME_AFFINITY => Self::RefusedIfNew(F::Volumes, Applied),
            own::VOLUME_BANDWIDTH => Self::Waits(F::Volumes),
            own::WAIT_FOR_PORT => Self::Waits(F::Listening),
            own::STOP_DELAY => Self::RefusedIfNew(F::StopDelay, Applied),
            own::JOB_TIMEOUT => Self::RefusedIfNew(F::Problems, Renamed),
            // An older release has stored such a label without any check of rights.
            backups::BACKUP
            | backups::BACKUP_COMMAND
            | backups::BACKUP_KEEP
            | backups::BACKUP_PAUSE
            | backups::BACKUP_SCHEDULE
            | backups::VOLUME_COPIES
            | backups::VOLUME_COPY_EVERY => Self::RefusedIfNew(F::Backups, Renamed),
            // No label that an older release has stored opens a port, agrees to terms or changes a service.
            routes::ACME_AGREE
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
            | routes::UPDATE_PROMOTE => Self::RefusedIfNew(F::Routes, Renamed),

            // Level 5.
            routes::ROUTE_FAILURE_SHARE => Self::Waits(F::SiteFailures),
            // No node boots alone or stores a secret below it, so a service may opt out beforehand.
            own::BOOT_ALONE | own::STORE_SECRETS => Self::Waits(F::Alone),
            // An old label must not lock a balancer out that sends no header.
            routes::ROUTE_PROXY_PROTOCOL => Self::RefusedIfNew(F::Edge, Renamed),
            // No label that an older release has stored opens a port.
            access::DASHBOARD | access::DASHBOARD_ALLOW | access::USERS_PORT => {
                Self::RefusedIfNew(F::Teams, Renamed)
            }
            _ => Self::Works,
        }
    }

    /// Returns the lowest level at which the setting takes effect.
    pub const fn level(self) -> u32 {
        match self {
            Self::Works => FIRST_LEVEL,
            Self::Waits(feature)
            | Self::Warns(feature)
            | Self::RefusedIfNew(feature, _)
            | Self::Refused(feature, _) => feature.level(),
        }
    }
}
