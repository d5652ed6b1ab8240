//! The checks of the cluster's volumes.

use shoal_proto::spec::VolumeAffinity;

use super::Cluster;
use crate::check::{VOLUME_AWAITED, VOLUME_DEFAULT, VOLUME_LEFT, VOLUME_MOVE};
use crate::finding::{Finding, Object};

/// A problem as `service why` explains it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeTrouble {
    pub volume: String,
    pub fault: VolumeFault,
    pub detail: String,
    pub command: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeFault {
    Left,
    Awaited,
    Unmoved,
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
        };
        let object = Object::new("volume", &trouble.volume);
        findings.push(check.found(&object, &trouble.detail, &trouble.command));
    }
    findings
}
