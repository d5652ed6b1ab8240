//! The checks of the cluster's volumes.

use shoal_proto::spec::VolumeAffinity;

use super::Cluster;
use crate::check::{
    BACKUP_FAILED, BACKUP_NODE, RESTORE_UNCONFIRMED, STANDBY_COPY, VOLUME_AWAITED, VOLUME_DEFAULT,
    VOLUME_LEFT, VOLUME_MOVE,
};
use crate::finding::{Finding, Object};

/// A problem as `service why` explains it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeTrouble {
    /// The volume, or the service of a backup; empty for the cluster itself.
    pub name: String,
    pub fault: VolumeFault,
    pub detail: String,
    pub command: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeFault {
    Left,
    Awaited,
    Unmoved,
    Backup,
    BackupOnOwnNode,
    Standby,
    Unconfirmed,
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_chosen = cluster.spec.default_volume_affinity.is_some();
    if cluster.default_affinity == Some(VolumeAffinity::Preferred) && !is_chosen {
        let cure = "shoal swarm update --default-volume-affinity follow";
        findings.push(VOLUME_DEFAULT.found(&Object::cluster(), "", cure));
    }

    for trouble in &cluster.volume_troubles {
        let check = match trouble.fault {
            VolumeFault::Left => VOLUME_LEFT,
            VolumeFault::Awaited => VOLUME_AWAITED,
            VolumeFault::Unmoved => VOLUME_MOVE,
            VolumeFault::Backup => BACKUP_FAILED,
            VolumeFault::BackupOnOwnNode => BACKUP_NODE,
            VolumeFault::Standby => STANDBY_COPY,
            VolumeFault::Unconfirmed => RESTORE_UNCONFIRMED,
        };
        let object = match trouble.fault {
            _ if trouble.name.is_empty() => Object::cluster(),
            VolumeFault::Left | VolumeFault::Awaited | VolumeFault::Unmoved => {
                Object::new("volume", &trouble.name)
            }
            _ => Object::new("service", &trouble.name),
        };
        findings.push(check.found(&object, &trouble.detail, &trouble.command));
    }
    findings
}
