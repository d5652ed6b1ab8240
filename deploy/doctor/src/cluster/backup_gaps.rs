//! The check of the volumes that have no backup, although the cluster has a target.

use shoal_proto::object::backup::Omission;

use crate::check::{BACKUP_PENDING, BACKUP_VOLUME};
use crate::finding::{Finding, Object};

#[derive(Debug, Clone)]
pub struct Unsaved {
    pub service: String,
    /// The words for the volume and its node.
    pub volume: String,
    pub reason: Omission,
}

pub(super) fn check(unsaved: &Unsaved) -> Finding {
    let Unsaved {
        service,
        volume,
        reason,
    } = unsaved;
    let (check, detail, cure) = match reason {
        Omission::NotYet => (BACKUP_PENDING, "", format!("shoal backup run {service}")),
        Omission::NoTarget => (
            BACKUP_VOLUME,
            "; --backup none says that it needs none",
            format!("shoal service update --backup TARGET {service}"),
        ),
        Omission::NoShadow => (
            BACKUP_VOLUME,
            ", which is a mounted file system",
            format!("shoal service update --backup-command COMMAND {service}"),
        ),
        Omission::NoRoom => (
            BACKUP_VOLUME,
            ", which had no room for a shadow; free some space there first",
            "shoal backup target update --all-services TARGET".to_owned(),
        ),
    };
    check.found(
        &Object::new("service", service),
        format!("{volume}{detail}"),
        cure,
    )
}
